//! The log: segments of equal length that are filled in memory, written one by one, and emptied in the same order.
//!
//! ```text
//! free ─► open (in memory) ─► waits for the disk (in memory) ─► written ─► emptied ─► free
//! ```

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use super::places::Place;
use super::record;
use crate::store::Item;

/// Full segments that wait for the disk, at most. With more, items that leave memory are lost.
const MAX_WAITING: usize = 4;
/// Segments that are kept free, so that items need not wait until one is emptied.
const RESERVE: usize = 2;

/// The number of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentId(pub(super) u32);

/// A place in the order in which records were written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    /// When the segment was opened, as [`Log::opened`] counts.
    opened: u64,
    /// Bytes of the segment that are before it.
    bytes: usize,
}

impl Position {
    /// The position so many bytes behind this one.
    pub(super) fn plus(self, bytes: usize) -> Self {
        Self { bytes: self.bytes + bytes, ..self }
    }

    /// The beginning of the segment that follows.
    pub(super) fn next_segment(self) -> Self {
        Self { opened: self.opened + 1, bytes: 0 }
    }
}

/// Records that follow each other in a segment.
pub(super) struct Records<'a> {
    pub(super) position: Position,
    /// Where on disk they begin.
    pub(super) offset: u64,
    pub(super) length: usize,
    /// Their bytes, if they are not on disk yet.
    pub(super) in_memory: Option<&'a [u8]>,
}

pub(super) struct Log {
    pub(super) segment_bytes: u64,
    segments: Vec<Segment>,
    free: VecDeque<SegmentId>,
    open: Option<(SegmentId, Vec<u8>)>,
    waiting: VecDeque<(SegmentId, Arc<Vec<u8>>)>,
    /// The oldest is first.
    written: VecDeque<SegmentId>,
    /// A buffer for the next open segment.
    spare: Vec<u8>,
    /// How many segments were opened. Each time there may be something to do.
    pub(super) opened: u64,
    /// A table of places is full, so the oldest segment is emptied although others are free.
    pub(super) is_crowded: bool,
    /// The store is closed: waiting segments are written, and no segment is emptied.
    pub(super) is_stopped: bool,
}

#[derive(Clone, Copy, Default)]
struct Segment {
    /// How often it was emptied.
    generation: u32,
    /// Bytes that have records.
    used: u32,
    /// The value of [`Log::opened`] since it was opened.
    opened: u64,
}

/// What has to be done next with the disk.
#[derive(Debug)]
pub enum Job {
    /// Write the bytes at the offset. Report to [`wrote`](crate::store::Store::wrote).
    Write {
        /// The segment.
        segment: SegmentId,
        /// Where it begins.
        offset: u64,
        /// Its records.
        bytes: Arc<Vec<u8>>,
    },
    /// Read so many bytes at the offset, and hand them to [`empty`](crate::store::Store::empty).
    Empty {
        /// The segment.
        segment: SegmentId,
        /// Where it begins.
        offset: u64,
        /// How much of it has records.
        length: usize,
    },
}

impl Log {
    pub(super) fn new(segment_bytes: u64, segments: u32) -> Self {
        Self {
            segment_bytes,
            segments: vec![Segment::default(); segments as usize],
            free: (0..segments).map(SegmentId).collect(),
            open: None,
            waiting: VecDeque::new(),
            written: VecDeque::new(),
            spare: Vec::new(),
            opened: 0,
            is_crowded: false,
            is_stopped: false,
        }
    }

    /// Restores which segments were written, the oldest first, and how much of each.
    pub(super) fn restore(&mut self, written: impl Iterator<Item = (SegmentId, u32)>) {
        let mut is_free = vec![true; self.segments.len()];
        for (segment, used) in written {
            self.opened += 1;
            self.segments[segment.0 as usize] = Segment { generation: 0, used, opened: self.opened };
            is_free[segment.0 as usize] = false;
            self.written.push_back(segment);
        }
        self.free.retain(|segment| is_free[segment.0 as usize]);
    }

    /// The segments that were written, the oldest first, and how much of each.
    pub(super) fn written(&self) -> impl ExactSizeIterator<Item = (SegmentId, u32)> + '_ {
        self.written.iter().map(|segment| (*segment, self.segments[segment.0 as usize].used))
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.segments.len().saturating_sub(self.free.len()) as u64 * self.segment_bytes
    }

    pub(super) fn bytes_of(&self, segment: SegmentId) -> Range<u64> {
        let start = u64::from(segment.0) * self.segment_bytes;
        start..start + self.segment_bytes
    }

    pub(super) fn segment_of(&self, place: Place) -> SegmentId {
        SegmentId((place.offset() / self.segment_bytes) as u32)
    }

    /// Appends a record. Returns where it is, or `None` if the disk is behind. The last free segment is for records that move within the log.
    pub(super) fn append(&mut self, item: &Item, ends: u32, moves: bool) -> Option<Place> {
        let space = record::space(item);
        if space as u64 > self.segment_bytes {
            return None;
        }
        if self.open.as_ref().is_some_and(|(_, bytes)| (bytes.len() + space) as u64 > self.segment_bytes) {
            if self.waiting.len() >= MAX_WAITING {
                return None;
            }
            self.seal();
        }
        if self.open.is_none() {
            if self.free.len() == 1 && !moves {
                return None;
            }
            let segment = self.free.pop_front()?;
            let mut bytes = std::mem::take(&mut self.spare);
            bytes.clear();
            bytes.reserve_exact(self.segment_bytes as usize);
            self.open = Some((segment, bytes));
            self.opened += 1;
            self.segments[segment.0 as usize].opened = self.opened;
        }
        let (segment, bytes) = self.open.as_mut()?;
        let offset = u64::from(segment.0) * self.segment_bytes + bytes.len() as u64;
        record::append(bytes, item, ends);
        Some(Place::at(offset))
    }

    /// Lets the open segment wait for the disk.
    pub(super) fn seal(&mut self) {
        if let Some((segment, bytes)) = self.open.take() {
            self.segments[segment.0 as usize].used = bytes.len() as u32;
            self.waiting.push_back((segment, Arc::new(bytes)));
        }
    }

    /// Returns the record at `place` if it is still in memory, or else no bytes.
    pub(super) fn find(&self, place: Place) -> Vec<u8> {
        let segment = self.segment_of(place);
        let open = self.open.iter().map(|(open, bytes)| (*open, bytes));
        let waiting = self.waiting.iter().map(|(waiting, bytes)| (*waiting, &**bytes));
        let Some((_, bytes)) = open.chain(waiting).find(|(buffered, _)| *buffered == segment) else {
            return Vec::new();
        };
        // The segment may be another one by now, and shorter.
        let bytes = bytes.get((place.offset() % self.segment_bytes) as usize..).unwrap_or_default();
        bytes[..record::length(bytes).unwrap_or(0).min(bytes.len())].to_vec()
    }

    /// Where the next record will be, or before it.
    pub(super) fn end(&self) -> Position {
        match &self.open {
            Some((_, bytes)) => Position { opened: self.opened, bytes: bytes.len() },
            None => Position { opened: self.opened, bytes: 0 }.next_segment(),
        }
    }

    /// The first records at `position` or behind it, at most so many bytes. The last one may be cut. `None` if the log ends there.
    pub(super) fn records_from(&self, position: Position, bytes: usize) -> Option<Records<'_>> {
        let opened = |segment: SegmentId| self.segments[segment.0 as usize].opened;
        let is_before = |segment: SegmentId, used: usize| {
            opened(segment) < position.opened || opened(segment) == position.opened && used <= position.bytes
        };
        let written = self
            .written
            .partition_point(|&segment| is_before(segment, self.segments[segment.0 as usize].used as usize));
        let written = self.written.get(written).map(|&segment| (segment, None));
        let waiting = self.waiting.iter().map(|(segment, bytes)| (*segment, &***bytes));
        let open = self.open.iter().map(|(segment, bytes)| (*segment, &**bytes));
        let buffered = || waiting.chain(open).find(|(segment, bytes)| !is_before(*segment, bytes.len()));
        let (segment, buffer) =
            written.or_else(|| buffered().map(|(segment, bytes)| (segment, Some(bytes))))?;

        let start = if opened(segment) == position.opened { position.bytes } else { 0 };
        let used = buffer.map_or(self.segments[segment.0 as usize].used as usize, <[u8]>::len);
        let end = used.min(start + bytes);
        Some(Records {
            position: Position { opened: opened(segment), bytes: start },
            offset: self.bytes_of(segment).start + start as u64,
            length: end - start,
            in_memory: buffer.map(|bytes| &bytes[start..end]),
        })
    }

    /// How often the segment of `place` was emptied.
    pub(super) fn generation(&self, place: Place) -> u32 {
        self.segments[self.segment_of(place).0 as usize].generation
    }

    pub(super) fn next_job(&self) -> Option<Job> {
        if let Some((segment, bytes)) = self.waiting.front() {
            let (segment, bytes) = (*segment, Arc::clone(bytes));
            return Some(Job::Write { segment, offset: self.bytes_of(segment).start, bytes });
        }
        let needs_space = !self.is_stopped && (self.free.len() < RESERVE || self.is_crowded);
        let segment = *self.written.front().filter(|_| needs_space)?;
        let length = self.segments[segment.0 as usize].used as usize;
        Some(Job::Empty { segment, offset: self.bytes_of(segment).start, length })
    }

    /// Ends the log as soon as all records are written.
    pub(super) fn stop(&mut self) {
        self.is_stopped = true;
        self.seal();
    }

    /// The disk has the segment now.
    pub(super) fn wrote(&mut self, segment: SegmentId) {
        if let Some((_, bytes)) = self.waiting.pop_front_if(|(first, _)| *first == segment) {
            self.written.push_back(segment);
            // The writer may still hold it.
            self.spare = Arc::try_unwrap(bytes).unwrap_or_default();
        }
    }

    /// No item is in the segment any more.
    pub(super) fn emptied(&mut self, segment: SegmentId) {
        self.waiting.retain(|(waiting, _)| *waiting != segment);
        self.written.retain(|written| *written != segment);
        self.segments[segment.0 as usize].generation += 1;
        self.free.push_back(segment);
        self.is_crowded = false;
        if self.is_stopped {
            self.seal();
        }
    }
}
