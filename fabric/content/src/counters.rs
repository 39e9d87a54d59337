//! Counts where bytes come from.

use std::collections::HashMap;

use naming::NodeId;
use node_budget::Counter;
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

node_budget::atomic_counters! {
    pub(crate) struct Totals {
        /// Bytes that readers got from memory.
        memory_bytes,
        /// Bytes that readers got from disk.
        disk_bytes,
        /// Bytes that were fetched from other nodes.
        nodes_bytes,
        /// Bytes that were fetched from origins.
        origin_bytes,
        /// Bytes that other nodes got from this one.
        sent_bytes,
        /// Fetches that readers shared with an earlier reader.
        shared_fetches,
        /// Nodes that were asked and had no copy.
        missing_copies,
        /// Chunks from other nodes with a wrong digest.
        damaged_copies,
        /// Times that a source or an arbiter did not answer.
        silent_nodes,
        /// First chunks of objects that differ from what the directory knows. They are not kept.
        differing_chunks,
        /// Chunks on this node's disk whose objects it has published.
        published_copies,
    }

    /// Counters of chunks and bytes since the start.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
    pub struct Counters;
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
    /// Its `silent_nodes` stays 0, because the routes count those.
    pub(crate) totals: Totals,
}

impl Counts {
    fn count(&self, from: FetchedFrom, bytes: usize) {
        let counter = match from {
            FetchedFrom::Memory => &self.totals.memory_bytes,
            FetchedFrom::Disk => &self.totals.disk_bytes,
            FetchedFrom::Node(_) => &self.totals.nodes_bytes,
            FetchedFrom::Origin => &self.totals.origin_bytes,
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
    }

    /// Counts a received frame of `bytes` bytes. In the traffic report, a frame from another node's folder counts as peer traffic,
    /// because that node already counts it as origin traffic.
    pub(crate) fn framed(&self, object: &Object, fragment: &Fragment, bytes: usize, is_origin_at_peer: bool) {
        self.count(fragment.from, bytes);
        let Some(space) = object.name.as_name().components().next() else { return };
        let mut spaces = self.by_space.lock();
        let FetchedBytes { nodes, origin } = spaces.entry(space.value().to_vec()).or_default();
        let is_from_origin = fragment.from == FetchedFrom::Origin && !is_origin_at_peer;
        *(if is_from_origin { origin } else { nodes }) += fragment.data.len() as u64;
    }

    pub(crate) fn in_space(&self, space: &str) -> FetchedBytes {
        self.by_space.lock().get(space.as_bytes()).copied().unwrap_or_default()
    }

    pub(crate) fn snapshot(&self, silent_nodes: u64) -> Counters {
        Counters { silent_nodes, ..self.totals.snapshot() }
    }
}

pub(crate) fn add(counter: &Counter, count: usize) {
    counter.add(count as u64);
}
