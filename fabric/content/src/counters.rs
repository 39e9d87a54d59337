//! Counts where bytes come from.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use naming::NodeId;
use parking_lot::Mutex;
use serde::Serialize;

use crate::Object;
use crate::read::Fragment;

/// Where a chunk came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FetchedFrom {
    /// The memory of this node.
    Memory,
    /// The disk of this node.
    Disk,
    /// Another node.
    Node(NodeId),
    /// The origin.
    Origin,
}

/// Counters of chunks and bytes since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Counters {
    /// Bytes that readers got from memory.
    pub memory_bytes: u64,
    /// Bytes that readers got from disk.
    pub disk_bytes: u64,
    /// Bytes that were fetched from other nodes.
    pub nodes_bytes: u64,
    /// Bytes that were fetched from origins.
    pub origin_bytes: u64,
    /// Bytes that other nodes got from this one.
    pub sent_bytes: u64,
    /// Fetches that readers shared with an earlier reader.
    pub shared_fetches: u64,
    /// Nodes that were asked and had no copy.
    pub missing_copies: u64,
    /// Chunks from other nodes with a wrong digest.
    pub damaged_copies: u64,
    /// Times that a source or an arbiter did not answer.
    pub silent_nodes: u64,
    /// First chunks of objects that differ from what the directory knows. They are not kept.
    pub differing_chunks: u64,
    /// Chunks on this node's disk whose objects it has published.
    pub published_copies: u64,
}

/// The bytes that were fetched for one kind of object.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FetchedBytes {
    /// Bytes from other nodes.
    pub nodes: u64,
    /// Bytes from origins.
    pub origin: u64,
}

#[derive(Default)]
pub(crate) struct Counts {
    /// By the first component of the chunks' names. The parts choose these, so there are few.
    by_space: Mutex<HashMap<Vec<u8>, FetchedBytes>>,
    /// The share of `nodes` that came as plain bytes.
    pub(crate) streamed: AtomicU64,
    memory: AtomicU64,
    disk: AtomicU64,
    nodes: AtomicU64,
    origin: AtomicU64,
    pub(crate) sent: AtomicU64,
    pub(crate) shared: AtomicU64,
    pub(crate) missing: AtomicU64,
    pub(crate) damaged: AtomicU64,
    pub(crate) differing: AtomicU64,
    pub(crate) published: AtomicU64,
}

impl Counts {
    fn count(&self, from: FetchedFrom, bytes: usize) {
        let counter = match from {
            FetchedFrom::Memory => &self.memory,
            FetchedFrom::Disk => &self.disk,
            FetchedFrom::Node(_) => &self.nodes,
            FetchedFrom::Origin => &self.origin,
        };
        add(counter, bytes);
    }

    /// Counts a fragment from the store.
    pub(crate) fn hit(&self, fragment: &Fragment) {
        self.count(fragment.from, fragment.entry.as_ref().map_or(0, |entry| entry.bytes.len()));
    }

    /// Counts plain bytes of a run.
    pub(crate) fn streamed(&self, from: FetchedFrom, bytes: usize) {
        self.count(from, bytes);
        if matches!(from, FetchedFrom::Node(_)) {
            add(&self.streamed, bytes);
        }
    }

    /// Counts a frame of so many `bytes`.
    pub(crate) fn framed(&self, object: &Object, fragment: &Fragment, bytes: usize) {
        self.count(fragment.from, bytes);
        let Some(space) = object.name.as_name().components().next() else { return };
        let mut spaces = self.by_space.lock();
        let FetchedBytes { nodes, origin } = spaces.entry(space.value().to_vec()).or_default();
        *(if fragment.from == FetchedFrom::Origin { origin } else { nodes }) += fragment.data.len() as u64;
    }

    pub(crate) fn in_space(&self, space: &str) -> FetchedBytes {
        self.by_space.lock().get(space.as_bytes()).copied().unwrap_or_default()
    }

    pub(crate) fn snapshot(&self, silent_nodes: u64) -> Counters {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Counters {
            memory_bytes: read(&self.memory),
            disk_bytes: read(&self.disk),
            nodes_bytes: read(&self.nodes),
            origin_bytes: read(&self.origin),
            sent_bytes: read(&self.sent),
            shared_fetches: read(&self.shared),
            missing_copies: read(&self.missing),
            damaged_copies: read(&self.damaged),
            silent_nodes,
            differing_chunks: read(&self.differing),
            published_copies: read(&self.published),
        }
    }
}

pub(crate) fn add(counter: &AtomicU64, count: usize) {
    counter.fetch_add(count as u64, Ordering::Relaxed);
}
