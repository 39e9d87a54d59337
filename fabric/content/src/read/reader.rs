//! Returns a range to one client, fragment by fragment: from the store, or from a transfer.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fabric_chunk::Keep;
use node_budget::{PIECE_BYTES, Reservation};
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use super::download::Position;
use super::plan::{Arrival, reserve_transfer};
use super::seek::MAX_FINISHED_LEN;
use super::transfer::{self, Failure, FirstGap, GapRequest, Gaps};
use super::{FRAME_TIMEOUT, Fragment, MIN_PAGE, Read, ReadError, Resolved, Run, STALL, Upstream, late};
use crate::chunk::CHUNK_LEN;
use crate::counters::add;
use crate::extents::chunk_around;
use crate::sources::RETRY_TIMEOUT;
use crate::{Content, Fault, FetchedFrom, Object, Stripe};

/// Maximum number of transfers that a reader starts for one byte.
const ATTEMPTS: usize = 3;
/// Chunks that the disk reads before the reader wants them. They wait in the store's memory, not with the reader.
const DISK_AHEAD: u64 = 4;

/// Reads a [`Resolved`] range. It holds no fragment, so a slow client costs only the bytes that it has been lent.
pub struct Reader {
    read: Arc<Read>,
    position: Position,
    /// The bytes that are not consumed yet.
    rest: Range<u64>,
    /// The range of the last fragment. While the budget is short, a fragment is consumed in pieces.
    last: Range<u64>,
    /// The next chunks, which the disk reads already, with their indices.
    loading: VecDeque<(u64, JoinHandle<bool>)>,
    /// The run with the remaining bytes, if there was no memory to cache them. It is relayed to this client alone.
    relayed: Option<Box<Run>>,
    /// Present once the reader has met a gap in plain bytes.
    gaps: Option<Gaps>,
    /// Present once the reader has begun a transfer of frames.
    failure: Option<Failure>,
    /// Whether hits count as bytes for clients.
    pub(super) counts_hits: bool,
}

impl Reader {
    /// Begins a read. Nothing is fetched before the first call.
    pub fn new(content: &Content, mut resolved: Resolved) -> Self {
        let download = content.downloads().of(&resolved.object);
        resolved.verifier = resolved.verifier.map(|own| Arc::clone(download.verifier.get_or_init(|| own)));
        let Range { start, end } = resolved.range;
        let rest = resolved.stripe.map_or(start, |stripe| stripe.next(start))..end;
        let position = download.add_reader(&rest);
        if let Some(upstream) = &resolved.upstream
            && resolved.framing.is_none()
        {
            position.join_transfers(Arc::clone(upstream));
        }
        let read = Arc::new(Read { content: content.clone(), resolved, download });
        transfer::hold_borrowed(&read);
        // With pooled disks, the next slices are requested ahead of the reader. That hides their owners' round trips to the origin.
        let first_end = read.first_slice(rest.clone()).end;
        let gaps = (first_end < end && !read.is_framed()).then(|| Gaps::after(first_end));
        Self {
            read,
            position,
            rest,
            last: 0..0,
            loading: VecDeque::new(),
            relayed: None,
            gaps,
            failure: None,
            counts_hits: true,
        }
    }

    /// Fills the range from a run of plain bytes that is open already: the response by which the front end has resolved it.
    pub fn follow(&self, run: Run, memory: Reservation) {
        self.read.download.note_sender(run.from);
        transfer::follow(&self.read, self.read.first_slice(self.read.resolved.range.clone()), run, memory);
    }

    /// Returns the first gap of plain bytes, for a front end that requests it itself. With `may_widen`, the gap of a densely read object
    /// extends beyond the range. Returns `None` if no byte is missing, if there is no memory, or if a peer wants only a stripe.
    /// It also does so after it has waited for another reader's request that has not brought the gap.
    pub async fn first_gap(&mut self, may_widen: bool) -> Option<FirstGap> {
        if self.read.resolved.stripe.is_some() {
            return None;
        }
        let request = if may_widen { GapRequest::WidenedProbe } else { GapRequest::Probe };
        FirstGap::find(&self.read, self.read.first_slice(self.rest.clone()), request).await
    }

    /// Fills the [first gap](Self::first_gap) from a run that begins with it.
    pub fn fill(&mut self, gap: FirstGap, run: Run) {
        self.gaps = Some(Gaps::begin_with(&self.read, gap, run));
    }

    /// Opens the requests for the missing plain bytes, so that a response can promise them. A later request may meet an expired
    /// token or another version, but an open one goes on, as it does with direct access.
    ///
    /// # Errors
    /// If the origin does not send a gap.
    pub async fn secure(&mut self) -> Result<(), ReadError> {
        let read = &self.read;
        if read.resolved.upstream.is_none() || read.resolved.stripe.is_some() {
            return Ok(());
        }
        read.ensure_digest().await?;
        self.gaps.get_or_insert_with(|| Gaps::after(self.rest.start)).secure(read, &self.rest).await
    }

    /// Returns the object.
    pub fn object(&self) -> &Object {
        self.read.object()
    }

    /// Returns the bytes that are not consumed yet.
    pub fn rest(&self) -> &Range<u64> {
        &self.rest
    }

    /// Consumes and returns the next bytes, which may [wait for a client](node_budget::Budget::lend).
    ///
    /// # Errors
    /// If no source has them.
    pub async fn next(&mut self) -> Result<(FetchedFrom, Bytes), ReadError> {
        let fragment = self.peek().await?;
        let Range { start, mut end } = self.rest;
        if self.read.resolved.stripe.is_some() {
            end = end.min(chunk_around(self.object(), start).end);
        }
        let bytes = self.read.content.budget().lend(&fragment.data, fragment.slice(&(start..end)));
        self.consume(start + bytes.len() as u64);
        Ok((fragment.from, bytes))
    }

    /// Returns a fragment that has the next byte. A further call may return a fragment with other borders.
    ///
    /// # Errors
    /// If no source has that byte.
    pub async fn peek(&mut self) -> Result<Fragment, ReadError> {
        self.position.set(self.relayed.is_none().then_some(self.rest.start));
        self.request_later_gaps().await;
        let fragment = self.fragment(self.rest.start).await?;
        if self.read.resolved.verified.is_none() {
            self.read.check(&fragment).await?;
        }
        self.last = fragment.range();
        Ok(fragment)
    }

    /// Continues the read at `position`.
    pub fn consume(&mut self, position: u64) {
        self.rest.start = self.read.resolved.stripe.map_or(position, |stripe| stripe.next(position));
    }

    /// Brings the next fragment into the store, and returns the number of bytes that were fetched for it. Does not read a cached one:
    /// the store would take a client's first read for a second one.
    ///
    /// # Errors
    /// If no source has it.
    pub async fn prefetch(&mut self) -> Result<u64, ReadError> {
        let start = self.rest.start;
        self.position.set(Some(start));
        let mut attempts = 0;
        let began = Instant::now();
        let (end, is_new) = loop {
            if let Some(arrival) = self.position.wait().await {
                break (arrival.range().end, true);
            }
            match self.read.cached_until(start..chunk_around(self.read.object(), start).end).await {
                end if end > start => break (end, false),
                _ => self.request(&mut attempts, began).await?,
            }
        };
        self.consume(end);
        Ok(if is_new { end - start } else { 0 })
    }

    /// Whether this node has the byte at `position`.
    pub async fn is_cached(&mut self, position: u64) -> bool {
        self.read.cached_until(position..position + 1).await > position
    }

    /// Ends the read of a client that has left. A short request of its seek is still received, so that the origin's connection serves
    /// the next one. Dropping the reader would close that connection.
    pub async fn leave(mut self) {
        let Some(seek) = self.read.upstream().ok().and_then(Upstream::seek) else { return };
        let end = seek.request_end(self.rest.start).min(self.rest.end);
        if end.saturating_sub(self.rest.start) <= MAX_FINISHED_LEN {
            while self.rest.start < end && self.prefetch().await.is_ok() {}
        }
    }

    async fn fragment(&mut self, position: u64) -> Result<Fragment, ReadError> {
        // A transfer of frames passes over cached bytes. They need not wait for its source.
        let is_queued = self.read.is_framed() && self.read.download.plan().is_queued(position);
        let may_wait = self.read.resolved.upstream.is_some();
        if !may_wait || is_queued {
            match self.stored(position).await {
                None if may_wait => {}
                stored => return stored.ok_or(ReadError::NotCached),
            }
        }
        let mut attempts = 0;
        let began = Instant::now();
        loop {
            if let Some(run) = &mut self.relayed {
                match Box::pin(relay(&self.read.content, run)).await {
                    Some(fragment) => return Ok(fragment),
                    None => self.relayed = None,
                }
                self.position.set(Some(position));
            }
            if let Some(fragment) = self.position.wait().await.and_then(|arrival| self.take(arrival)) {
                return Ok(fragment);
            }
            if let Some(fragment) = self.stored(position).await {
                return Ok(fragment);
            }
            if let Some(fragment) = self.read.download.plan().kept(position) {
                return Ok(fragment);
            }
            Box::pin(self.request(&mut attempts, began)).await?;
        }
    }

    /// Returns bytes that a transfer has brought, unless they have left the memory.
    fn take(&mut self, arrival: Arrival) -> Option<Fragment> {
        let Read { content, download, .. } = &*self.read;
        // The lookup also tells the store that a new chunk has had its first reader.
        let stored = content.objects().in_memory(self.object(), &arrival.range());
        if self.read.is_framed() && self.counts_hits && self.failure.is_none() && self.last != arrival.range()
        {
            add(&content.counts().totals.shared_fetches, 1);
        }
        match (arrival, stored) {
            (Arrival::Held(fragment), _) => Some(fragment),
            (Arrival::Stored(_, from), Some(fragment)) => Some(Fragment { from, ..fragment }),
            (evicted, None) => {
                download.plan().forget(&evicted);
                self.last = evicted.range();
                None
            }
        }
    }

    /// Begins a transfer for the next byte, unless another reader just has. The reader has wanted that byte since `began`.
    async fn request(&mut self, attempts: &mut usize, began: Instant) -> Result<(), ReadError> {
        let read = Arc::clone(&self.read);
        let rest = self.rest.clone();
        // The failure of another reader's transfer may be due to its credentials. That of a read ahead may be over.
        if let Some(failure) = &mut self.failure
            && let Ok(error) = failure.try_recv()
            && *attempts > 0
        {
            return Err(error);
        }
        if let Some((_, error)) = read.download.final_error.lock().clone().filter(|(at, _)| *at > began) {
            return Err(error);
        }
        if read.is_framed() && began.elapsed() >= FRAME_TIMEOUT {
            return Err(late().into());
        }
        let _alone = read.download.lock_request(read.align(rest.clone()).start).await;
        let is_coming = self.position.expect();
        *attempts += usize::from(!is_coming || !read.is_framed());
        if *attempts > ATTEMPTS {
            return Err(ReadError::Broken);
        }
        match is_coming {
            true => {}
            false if read.is_framed() => {
                // The store has evicted a fragment before its use, and would do the same with a further read-ahead.
                let end =
                    if self.last.contains(&rest.start) { rest.end.min(self.last.end) } else { rest.end };
                self.failure = Some(transfer::fill(&read, rest.start..end));
            }
            // The transfer of a short gap may have ended while this reader waited for the lock.
            false if *attempts == 1 && read.cached_until(rest.start..rest.start + 1).await > rest.start => {}
            // Readers of the same gap retry one after the other, so the time in the queue counts.
            false => self.request_bytes(&read, rest, RETRY_TIMEOUT.saturating_sub(began.elapsed())).await?,
        }
        Ok(())
    }

    /// Begins a transfer for the first gap. Without memory for one, requests all the `rest` for this reader alone.
    async fn request_bytes(
        &mut self,
        read: &Arc<Read>,
        rest: Range<u64>,
        timeout: Duration,
    ) -> Result<(), ReadError> {
        read.ensure_digest().await?;
        let stripe = read.resolved.stripe;
        match reserve_transfer(read.content.budget(), &rest) {
            Some(memory) => {
                let gap = read.gap(rest.clone()).await;
                let run = read.open_gap(gap.clone(), &mut read.retries(timeout)).await?;
                if run.can_seek && stripe.is_none() {
                    self.gaps.get_or_insert_with(|| Gaps::after(gap.end)).restart(gap.end);
                } else {
                    self.gaps = None;
                }
                // Otherwise each later gap would cost all the bytes before it again.
                transfer::follow(read, if run.can_seek { gap } else { rest }, run, memory);
                self.request_later_gaps().await;
            }
            // The peer gets its stripe elsewhere.
            None if stripe.is_some() => return Err(ReadError::NotCached),
            None => self.relayed = Some(Box::new(read.open(rest, None, &mut read.retries(timeout)).await?)),
        }
        Ok(())
    }

    async fn request_later_gaps(&mut self) {
        if self.relayed.is_none()
            && let Some(gaps) = self.gaps.as_mut()
        {
            Box::pin(gaps.request_next(&self.read, &self.rest)).await;
        }
    }

    /// Returns a fragment from this node's memory or disk.
    async fn stored(&mut self, position: u64) -> Option<Fragment> {
        let read = Arc::clone(&self.read);
        let index = position / CHUNK_LEN;
        let objects = read.content.objects();
        let own = read.object();
        let candidates = || read.resolved.verified.iter().chain([own]);
        let in_memory = |range: &Range<u64>| candidates().find_map(|object| objects.in_memory(object, range));
        if self.last.contains(&position)
            && let Some(fragment) = in_memory(&self.last)
        {
            return Some(fragment);
        }
        self.loading.retain(|(loading, _)| *loading >= index);
        let was_on_disk = match self.loading.pop_front_if(|(loading, _)| *loading == index) {
            Some((_, load)) => load.await.unwrap_or(false),
            None => false,
        };
        let mut found = objects.in_memory(candidates().next()?, &chunk_around(own, position));
        let end = read.resolved.range.end;
        let wants_part = position < end && !self.wants_all_of(index);
        for object in candidates() {
            if found.is_none() && read.keep() == Keep::Disk && wants_part {
                found = Box::pin(objects.excerpt(object, &(position..end), read.is_framed())).await;
            }
            if found.is_none() && read.keep() == Keep::Disk {
                found = Box::pin(objects.find(object, position)).await;
            }
        }
        let mut fragment = found?;
        // It ends where an HDFS block ended in a snapshot, perhaps inside a checksum.
        if read.is_framed()
            && fragment.range().end < own.length
            && !fragment.range().end.is_multiple_of(MIN_PAGE)
        {
            objects.remove(own, fragment.range());
            return None;
        }
        if was_on_disk || fragment.from == FetchedFrom::Disk {
            fragment.from = FetchedFrom::Disk;
            self.load_ahead(candidates().next()?, index);
        }
        if self.counts_hits {
            read.content.counts().hit(&fragment);
        }
        Some(fragment)
    }

    /// Whether the range has all bytes of the chunk `index`. Of any other chunk, the disk reads only the pages that the range needs.
    fn wants_all_of(&self, index: u64) -> bool {
        let chunk = chunk_around(self.object(), index * CHUNK_LEN);
        let range = &self.read.resolved.range;
        range.start <= chunk.start && chunk.end <= range.end
    }

    /// Lets the disk read the whole chunks of the range behind `index`.
    fn load_ahead(&mut self, object: &Object, index: u64) {
        let last = self.loading.back().map_or(index, |(last, _)| *last);
        let next = last + 1..self.rest.end.div_ceil(CHUNK_LEN).min(index + 1 + DISK_AHEAD);
        for index in next {
            let stripe = Stripe::at(index * CHUNK_LEN);
            if self.wants_all_of(index)
                && self.read.resolved.stripe.is_none_or(|wanted| wanted == stripe)
                && let Ok(name) = object.chunk(index)
                && let Some(load) = self.read.content.objects().loads.prefetch(name)
            {
                self.loading.push_back((index, load));
            }
        }
    }
}

/// Reads the next piece of a run that is not cached. `None` if it breaks off.
async fn relay(content: &Content, run: &mut Run) -> Option<Fragment> {
    let start = run.rest.start;
    let mut piece = vec![0; PIECE_BYTES];
    let attempt = run.attempt.clone();
    while run.rest.start == start {
        let read = tokio::select! {
            biased;
            read = timeout(STALL, run.read(&mut piece)) => read,
            _ = attempt.lost(&[]) => return None,
        };
        let Ok(Some(len)) = read else {
            attempt.report(Fault::BrokeOff);
            return None;
        };
        content.counts().streamed(run.from, len);
    }
    // A copy, because the client's connection may hold many short pieces.
    let data = Bytes::copy_from_slice(&piece[..(run.rest.start - start) as usize]);
    Some(Fragment { from: run.from, start, data, entry: None })
}
