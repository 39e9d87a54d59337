//! The fleet's log of purges, and the pins that absent nodes have missed. It is one record in the directory. No I/O.
//!
//! Purges have consecutive numbers, and each node keeps a [`Cursor`]. So a node executes a purge once, without any clock, and keeps what it
//! caches afterwards. Of a purge that has left the log only the origin is known. A node that has missed it purges that whole origin.
//!
//! A pin stays until its nodes have executed it, it expires, or a purge covers it. Paths are `/ORIGIN/PATH`, encoded as in a URL.

use std::collections::{BTreeMap, BTreeSet};

use naming::NodeId;
use prost::Message;

/// Maximum number of purges in the log, and of failed purges in a cursor.
pub const MAX_PURGES: usize = 1024;
/// Maximum size of all purges in the log.
const MAX_PURGE_BYTES: usize = 64 << 10;
/// Maximum size of one purge.
const MAX_ENTRY_BYTES: usize = 16 << 10;
/// Maximum size of the origins of the purges that have left the log. Beyond it, the oldest count as [`EVERYTHING`].
const MAX_TRIMMED_BYTES: usize = 16 << 10;
/// Maximum size of all pins. Further ones are refused.
const MAX_PIN_BYTES: usize = 128 << 10;
/// The path that stands for the whole cache.
pub const EVERYTHING: &str = "/";

/// The log has no capacity for an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogFull {
    /// One purge exceeds its limit.
    #[error("its path and its list of nodes exceed {} KiB", MAX_ENTRY_BYTES >> 10)]
    Purge,
    /// All pins together exceed their limit.
    #[error("the pins that wait for absent nodes exceed {} KiB", MAX_PIN_BYTES >> 10)]
    Pins,
}

/// A purge of all files at or below a path.
#[derive(Clone, PartialEq, Message)]
pub struct Purge {
    /// A random number. It is 0 for a purge that stands in for several others.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The file, folder or origin.
    #[prost(string, tag = "2")]
    pub path: String,
    /// The nodes that execute it. An empty list means all nodes.
    #[prost(fixed64, repeated, tag = "3")]
    pub nodes: Vec<u64>,
}

/// A pin that some nodes have missed.
#[derive(Clone, PartialEq, Message)]
pub struct MissedPin {
    /// A random number.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The file.
    #[prost(string, tag = "2")]
    pub path: String,
    /// The nodes that have not executed it yet.
    #[prost(fixed64, repeated, tag = "3")]
    pub nodes: Vec<u64>,
    /// The end of the pin in seconds since 1970.
    #[prost(uint64, tag = "4")]
    pub until_s: u64,
    /// Headers for the origin, one on each line. They never contain credentials.
    #[prost(string, tag = "5")]
    pub headers: String,
}

/// The log.
#[derive(Clone, PartialEq, Message)]
pub struct JobLog {
    /// The number of the last purge.
    #[prost(uint64, tag = "1")]
    last: u64,
    /// The most recent purges, oldest first.
    #[prost(message, repeated, tag = "2")]
    purges: Vec<Purge>,
    /// For each origin, the number of its last purge that has left the log.
    #[prost(btree_map = "string, uint64", tag = "3")]
    trimmed: BTreeMap<String, u64>,
    #[prost(message, repeated, tag = "4")]
    pins: Vec<MissedPin>,
}

/// A node's position in the log.
#[derive(Clone, PartialEq, Message)]
pub struct Cursor {
    /// The number of the last purge that the node has handled.
    #[prost(uint64, tag = "1")]
    number: u64,
    /// The id of that purge. After a restore the log may have another purge with the same number.
    #[prost(fixed64, tag = "2")]
    id: u64,
    /// The paths whose purge has failed, and must be repeated.
    #[prost(string, repeated, tag = "3")]
    pub failed: Vec<String>,
}

impl Purge {
    fn is_for(&self, node: u64) -> bool {
        self.nodes.is_empty() || self.nodes.contains(&node)
    }

    fn covers(&self, path: &str) -> bool {
        let mut theirs = segments(path);
        segments(&self.path).all(|segment| theirs.next() == Some(segment))
    }
}

impl JobLog {
    /// Reads the value of the record. Returns `None` if it is invalid.
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        Self::decode(bytes).ok().filter(|log| (log.purges.len() as u64..1 << 63).contains(&log.last))
    }

    /// Returns the number of the last purge.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// Appends a purge, and cancels the pins that it covers.
    ///
    /// # Errors
    /// If the purge is too large.
    pub fn append(&mut self, purge: Purge) -> Result<(), LogFull> {
        if purge.encoded_len() > MAX_ENTRY_BYTES {
            return Err(LogFull::Purge);
        }
        self.remove_pins(|pin, node| purge.is_for(node) && purge.covers(&pin.path));
        self.purges.push(purge);
        self.last += 1;
        while self.purges.len() > MAX_PURGES || size(&self.purges) > MAX_PURGE_BYTES {
            let oldest = self.purges.remove(0);
            self.trimmed.insert(origin_of(&oldest.path), self.last - self.purges.len() as u64);
        }
        while self.trimmed.keys().map(|origin| origin.len() + 16).sum::<usize>() > MAX_TRIMMED_BYTES {
            let numbers = self.trimmed.iter().filter(|(origin, _)| *origin != EVERYTHING);
            let oldest = numbers.map(|(_, number)| *number).min().unwrap_or_default();
            self.trimmed.retain(|_, number| *number > oldest);
            self.trimmed.insert(EVERYTHING.to_owned(), oldest);
        }
        Ok(())
    }

    /// Returns the purges that a node at `cursor` must execute. A cursor from another history of the log gets all of them.
    pub fn purges_after(&self, cursor: &Cursor, node: NodeId) -> Vec<Purge> {
        let numbered = || (self.last + 1 - self.purges.len() as u64..).zip(&self.purges);
        let is_foreign = cursor.number > self.last
            || numbered().any(|(number, purge)| number == cursor.number && purge.id != cursor.id);
        let done = if is_foreign { 0 } else { cursor.number };
        let origins = self.trimmed.iter().filter(|(_, number)| **number > done);
        let origins = origins.map(|(origin, _)| Purge { path: origin.clone(), ..Purge::default() });
        let recent = numbered().filter(|(number, purge)| *number > done && purge.is_for(node.get()));
        origins.chain(recent.map(|(_, purge)| purge.clone())).collect()
    }

    /// Adds a pin. It replaces earlier pins of its file that end no later.
    ///
    /// # Errors
    /// If there are too many pins. The log must be discarded then.
    pub fn add_pin(&mut self, pin: MissedPin) -> Result<(), LogFull> {
        self.remove_pins(|old, node| {
            (&old.path, &old.headers) == (&pin.path, &pin.headers)
                && old.until_s <= pin.until_s
                && pin.nodes.contains(&node)
        });
        self.pins.push(pin);
        if size(&self.pins) > MAX_PIN_BYTES { Err(LogFull::Pins) } else { Ok(()) }
    }

    /// Returns the pins that wait for a node.
    pub fn pins_for(&self, node: NodeId) -> impl Iterator<Item = &MissedPin> {
        self.pins.iter().filter(move |pin| pin.nodes.contains(&node.get()))
    }

    /// Takes a node off a pin if `is_obsolete` says so. A pin without nodes leaves the log.
    pub fn remove_pins(&mut self, is_obsolete: impl Fn(&MissedPin, u64) -> bool) {
        self.pins.retain_mut(|pin| {
            pin.nodes = pin.nodes.iter().copied().filter(|node| !is_obsolete(pin, *node)).collect();
            !pin.nodes.is_empty()
        });
    }
}

impl Cursor {
    /// Moves to the end of a log. An empty log changes nothing, because the node may only have lost its copy.
    pub fn advance(&mut self, log: &JobLog) {
        if let Some(purge) = log.purges.last() {
            (self.number, self.id) = (log.last, purge.id);
        }
    }

    /// Notes a failed purge. Too many paths are replaced by their origins, and too many origins by [`EVERYTHING`].
    pub fn note_failure(&mut self, path: String) {
        if !self.failed.contains(&path) {
            self.failed.push(path);
        }
        if self.failed.len() > MAX_PURGES {
            self.failed = Vec::from_iter(BTreeSet::from_iter(self.failed.iter().map(|path| origin_of(path))));
        }
        if self.failed.len() > MAX_PURGES {
            self.failed = vec![EVERYTHING.to_owned()];
        }
    }
}

fn segments(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|segment| !segment.is_empty())
}

fn origin_of(path: &str) -> String {
    format!("/{}", segments(path).next().unwrap_or_default())
}

fn size(entries: &[impl Message]) -> usize {
    prost::encoding::message::encoded_len_repeated(1, entries)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Appends a purge, and returns a cursor behind it.
    fn purge(log: &mut JobLog, path: &str, nodes: &[u64]) -> Cursor {
        let id = log.last * 1000 + path.len() as u64;
        log.append(Purge { id, path: path.to_owned(), nodes: nodes.to_vec() }).unwrap();
        let mut cursor = Cursor::default();
        cursor.advance(log);
        cursor
    }

    fn due(log: &JobLog, cursor: &Cursor) -> Vec<String> {
        log.purges_after(cursor, NodeId::FIRST).into_iter().map(|purge| purge.path).collect()
    }

    fn pin(path: &str) -> MissedPin {
        MissedPin { path: path.to_owned(), nodes: vec![1, 2], ..MissedPin::default() }
    }

    #[test]
    fn a_node_executes_only_its_own_new_purges() {
        let mut log = JobLog::default();
        let first = purge(&mut log, "/a/1", &[]);
        let mut restored = log.clone();
        let second = purge(&mut log, "/a/2", &[2]);
        let last = purge(&mut log, "/a/3", &[1]);
        assert_eq!(due(&log, &first), ["/a/3"]);
        assert!(due(&log, &last).is_empty());
        purge(&mut restored, "/a/other", &[]);
        for foreign in [second, last] {
            assert_eq!(due(&restored, &foreign), ["/a/1", "/a/other"]);
        }
    }

    #[test]
    fn a_node_that_is_too_far_behind_drops_the_origins_that_it_missed() {
        let mut log = JobLog::default();
        let [behind, within] = ["/a/1", "/b/1"].map(|path| purge(&mut log, path, &[]));
        (0..MAX_PURGES).for_each(|_| _ = purge(&mut log, "/c/1", &[]));
        assert_eq!(due(&log, &behind)[..2], ["/b", "/c/1"]);
        assert_eq!(due(&log, &within), ["/c/1"; MAX_PURGES]);
    }

    #[test]
    fn a_purge_cancels_the_pins_below_it_for_its_nodes() {
        let mut log = JobLog::default();
        ["/a/b/1", "/a/bb", "/a/bb"].iter().for_each(|path| log.add_pin(pin(path)).unwrap());
        purge(&mut log, "/a/b/", &[1]);
        let paths =
            |node| Vec::from_iter(log.pins_for(NodeId::new(node).unwrap()).map(|pin| pin.path.as_str()));
        assert_eq!([paths(1), paths(2)], [vec!["/a/bb"], vec!["/a/b/1", "/a/bb"]]);
        assert_eq!(log.add_pin(pin(&"a".repeat(MAX_PIN_BYTES))), Err(LogFull::Pins));
    }

    #[test]
    fn failed_purges_are_bounded() {
        let mut cursor = Cursor::default();
        (0..=MAX_PURGES).for_each(|file| cursor.note_failure(format!("/a/{file}")));
        assert_eq!(cursor.failed, ["/a"]);
    }

    proptest! {
        #[test]
        fn the_log_is_bounded_and_loses_no_purge(origins in prop::collection::vec(1..12_usize, 1..40), at: prop::sample::Index) {
            let paths = Vec::from_iter(origins.iter().enumerate().map(|(file, origin)| format!("/{}/{file}", "o".repeat(origin * 900))));
            let mut log = JobLog::default();
            let cursors = Vec::from_iter(paths.iter().map(|path| purge(&mut log, path, &[])));
            prop_assert!(log.encoded_len() <= MAX_PURGE_BYTES + MAX_TRIMMED_BYTES);
            let at = at.index(paths.len());
            let due = JobLog::parse(&log.encode_to_vec()).unwrap().purges_after(&cursors[at], NodeId::FIRST);
            prop_assert!(paths[at + 1..].iter().all(|path| due.iter().any(|purge| purge.covers(path))));
        }

        #[test]
        fn any_bytes_are_a_log_or_not(bytes in prop::collection::vec(0..40_u8, 0..8)) {
            if let Some(mut log) = JobLog::parse(&bytes) {
                purge(&mut log, "/a", &[]);
                prop_assert_eq!(due(&log, &Cursor::default()).pop(), Some("/a".to_owned()));
            }
        }
    }
}
