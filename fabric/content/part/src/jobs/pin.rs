//! Pins a prefetched file on this node's disk. Of a pooled file, that is only the node's `share`: the slices that it owns.

use std::ops::Range;
use std::time::{Duration, Instant};

use axum::http::{HeaderMap, Uri};
use fabric_content::Object;
use fabric_content::extents::Extent;
use fabric_store::{Pin, PinError};
use naming::Name;
use node_part::BoxError;

use super::Prefetcher;
use crate::folder::origin;

/// How long the last chunks and the record of a file may take to reach the disk.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The pause between two looks at them.
const POLL: Duration = Duration::from_millis(5);

/// A file whose pins hold until it is dropped.
pub(super) struct Reserved {
    object: Object,
    /// The prefixes of the records by which readers find the object.
    records: Vec<Name>,
    pins: Vec<Pin>,
}

pub(super) fn bytes_in(share: &[Range<u64>]) -> u64 {
    share.iter().map(|slice| slice.end - slice.start).sum()
}

impl Prefetcher {
    /// Returns the version of a folder's file that the prefetch has just opened, or else the current one.
    pub(super) async fn current_object(&self, uri: &Uri) -> Result<Object, BoxError> {
        let name = origin::name(uri.path())?;
        let thing = self.frontend.files.find_recent(name.as_name()).await.map_err(|failure| failure.text)?;
        Ok(origin::object(name.as_name(), thing.file.ok_or("it is a folder")?)?)
    }

    /// Pins the current version of a file for as long as the result lives. `None` if the node has no record of it yet.
    pub(super) async fn reserve(
        &self,
        uri: &Uri,
        headers: &HeaderMap,
        share: Option<&[Range<u64>]>,
    ) -> Result<Option<Reserved>, BoxError> {
        let (object, records) = match self.frontend.web_request_with(&uri.to_string(), headers.clone()) {
            Some(request) => {
                let Some(stored) = self.frontend.web.stored(&request).await else { return Ok(None) };
                stored
            }
            None => (self.current_object(uri).await?, Vec::new()),
        };
        let mut pins =
            vec![self.store.pin(object.name.clone(), share.map_or(object.length, bytes_in)).await?];
        for prefix in &records {
            pins.push(self.store.pin(prefix.clone(), 0).await?);
        }
        Ok(Some(Reserved { object, records, pins }))
    }

    /// Pins a file that has just been read, once all of it is on the disk.
    pub(super) async fn pin(
        &self,
        uri: &Uri,
        headers: &HeaderMap,
        share: Option<&[Range<u64>]>,
        time: Duration,
    ) -> Result<(), BoxError> {
        let mut retry = Retry::new();
        let Reserved { object, records, pins } = loop {
            match self.reserve(uri, headers, share).await? {
                Some(reserved) => break reserved,
                None => retry.pause().await?,
            }
        };
        if let Some(share) = share {
            self.remove_copies(&object, share).await;
        }
        let ranges = share.unwrap_or(std::slice::from_ref(&(0..object.length))).to_vec();
        for piece in ranges.into_iter().flat_map(|range| object.pieces(range)) {
            retry = Retry::new();
            while !self.store.persist(&object.chunk(piece.chunk)?).await {
                retry.pause().await?;
            }
        }
        for prefix in &records {
            self.persist_below(prefix).await?;
        }
        // Only now does each drive know how much of the file it has.
        drop(self.store.pin(object.name.clone(), share.map_or(object.length, bytes_in)).await?);
        for pin in pins {
            self.store.keep_pin(pin, time).await?;
        }
        Ok(())
    }

    /// Removes the copies of other owners' slices. The pin would hold them too, but has no space for them.
    async fn remove_copies(&self, object: &Object, share: &[Range<u64>]) {
        for stored in self.store.list(object.name.as_name(), usize::MAX).await {
            let Some(Extent { range, .. }) = Extent::parse(object, stored.name.as_name()) else { continue };
            let next = share.get(share.partition_point(|slice| slice.end <= range.start));
            if next.is_none_or(|slice| range.start < slice.start) {
                self.store.remove(stored.name.as_name());
            }
        }
    }

    /// Pins the records of URLs that have no bytes: redirects and empty files.
    pub(super) async fn pin_records(
        &self,
        uris: &[Uri],
        headers: &HeaderMap,
        time: Duration,
    ) -> Result<(), BoxError> {
        for uri in uris {
            let request = self.frontend.web_request_with(&uri.to_string(), headers.clone());
            let Some(prefix) = request.and_then(|request| request.record_prefix()) else { continue };
            let pin = self.store.pin(prefix.clone(), 0).await?;
            self.persist_below(&prefix).await?;
            self.store.keep_pin(pin, time).await?;
        }
        Ok(())
    }

    /// Waits until all chunks below a prefix are on the disk. Each round lists them again, because a changed record has a new name.
    async fn persist_below(&self, prefix: &Name) -> Result<(), BoxError> {
        let retry = Retry::new();
        loop {
            let mut is_done = true;
            for name in self.store.names_below(prefix.as_name()).await.ok_or(PinError::Unavailable)? {
                is_done &= self.store.persist(&name).await;
            }
            if is_done {
                return Ok(());
            }
            retry.pause().await?;
        }
    }
}

/// The deadline of a wait for the disk.
struct Retry(Instant);

impl Retry {
    fn new() -> Self {
        Self(Instant::now() + TIMEOUT)
    }

    async fn pause(&self) -> Result<(), &'static str> {
        tokio::time::sleep(POLL).await;
        if Instant::now() < self.0 { Ok(()) } else { Err("a part of it is not on the disk; try again") }
    }
}
