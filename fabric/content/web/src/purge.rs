//! The recent purges of this node. A purge removes what the store has when it begins, and its note deals with everything else: responses
//! that are under way, the cached responses of peers, and decoded records.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use naming::{Digest, Name};
use parking_lot::RwLock;

use crate::{Freshness, name};

/// Maximum number of notes of finished purges. Older ones are merged.
const MAX_NOTES: usize = 1024;
/// The assumed age of a peer's cached response that has no lifetime, and so tells no age. Within this time the entry in the fleet's log
/// follows a purge, and nodes then exclude the peers that are behind.
const UNKNOWN_AGE: Duration = Duration::from_secs(10);

/// Tells whether peers may still have what a purge removes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PurgeTiming {
    /// The purge is new. Peers may finish it later, or miss it.
    Live,
    /// The node replays the purge at its start. Its requests name the purge's number, so only peers that have finished it answer.
    Replayed,
}

/// The cache keys that a purge concerns.
#[derive(Clone)]
pub struct Scope {
    /// The prefix of an origin's keys.
    origin: Name,
    /// A file or a folder, without a slash at its end. It is empty for the whole origin.
    path: Vec<u8>,
}

impl Scope {
    /// Returns the scope of all keys.
    pub fn everything() -> Self {
        Self { origin: Name::root(), path: Vec::new() }
    }

    /// Returns the path of a key with all its queries, and all paths below it.
    pub fn of(key: &Name) -> Self {
        let mut path = name::path_of(key.as_name()).to_vec();
        while path.pop_if(|last| *last == b'/').is_some() {}
        Self { origin: key.as_name().prefix(2).to_name(), path }
    }

    /// Whether a key is within the scope.
    pub fn covers(&self, key: &Name) -> bool {
        if !key.as_name().starts_with(self.origin.as_name()) {
            return false;
        }
        let path = name::path_of(key.as_name());
        // A very long path stands in its key as a digest, so it may be inside.
        let is_digest = path.len() >= Digest::LEN && !path.starts_with(b"/");
        is_digest
            || self.path.is_empty()
            || path.strip_prefix(&self.path[..]).is_some_and(|rest| rest.is_empty() || rest[0] == b'/')
    }
}

struct Note {
    id: u64,
    scope: Scope,
    timing: PurgeTiming,
    began: Instant,
    /// The [epoch](Purges::epoch) that began with the end of the purge. `None` while the purge runs.
    ended: Option<u64>,
}

/// The notes of the recent purges.
#[derive(Default)]
pub struct Purges {
    /// The notes in the order of their beginning.
    notes: RwLock<VecDeque<Note>>,
    epoch: AtomicU64,
}

/// A purge that has begun. It ends when this is dropped.
#[must_use]
pub struct RunningPurge<'a> {
    purges: &'a Purges,
    id: u64,
}

impl Purges {
    /// Notes the beginning of a purge.
    pub fn begin(&self, scope: Scope, timing: PurgeTiming, now: Instant) -> RunningPurge<'_> {
        let mut notes = self.notes.write();
        // The second note takes over from the first. Peers have long had these purges, so it need not distrust them.
        while notes.len() > MAX_NOTES && notes[0].ended.is_some() && notes[1].ended.is_some() {
            notes[1].ended = notes[1].ended.max(notes[0].ended);
            notes[1].scope = Scope::everything();
            notes[1].timing = PurgeTiming::Replayed;
            notes.pop_front();
        }
        let id = notes.back().map_or(0, |last| last.id + 1);
        notes.push_back(Note { id, scope, timing, began: now, ended: None });
        RunningPurge { purges: self, id }
    }

    /// Returns the number of purges that have ended.
    pub fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::SeqCst)
    }

    /// Whether a purge of a key has begun after `time`.
    pub fn has_begun_since(&self, key: &Name, time: Instant) -> bool {
        let notes = self.notes.read();
        notes.iter().rev().take_while(|note| note.began > time).any(|note| note.scope.covers(key))
    }

    /// Whether a purge of a key has ended since the node was in `epoch`.
    pub fn has_ended_since(&self, key: &Name, epoch: u64) -> bool {
        self.notes.read().iter().any(|note| note.ended > Some(epoch) && note.scope.covers(key))
    }

    /// Whether a purge of a key is running, or has ended since the node was in `epoch`.
    pub fn has_run_since(&self, key: &Name, epoch: u64) -> bool {
        let is_recent = |note: &Note| note.ended.is_none_or(|ended| ended > epoch);
        self.notes.read().iter().any(|note| is_recent(note) && note.scope.covers(key))
    }

    /// Whether the origin may last have confirmed a peer's cached response before a purge of its key. `began` is a time before the
    /// request to the peer. The peer tells an age and no time, so the clocks of the nodes may differ.
    pub fn outdates_peer(&self, key: &Name, freshness: Option<Freshness>, began: Instant) -> bool {
        let age = freshness.map_or(UNKNOWN_AGE, Freshness::unconfirmed);
        let notes = self.notes.read();
        let mut later =
            notes.iter().rev().take_while(|note| began.saturating_duration_since(note.began) <= age);
        later.any(|note| note.timing == PurgeTiming::Live && note.scope.covers(key))
    }
}

impl Drop for RunningPurge<'_> {
    fn drop(&mut self) {
        let mut notes = self.purges.notes.write();
        if let Some(note) = notes.iter_mut().rfind(|note| note.id == self.id) {
            note.ended = Some(self.purges.epoch.fetch_add(1, Ordering::SeqCst) + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(origin: &str, path: &str, query: &str) -> Name {
        name::of_url(&Digest::of(origin.as_bytes()), None, path, query).unwrap()
    }

    #[test]
    fn a_scope_has_all_queries_and_ends_at_a_slash() {
        let long = format!("/a/{}", "b".repeat(2000));
        for (purged, path, is_covered) in [
            ("/a", "/a", true),
            ("/a", "/a/b", true),
            ("/a/", "/a/", true),
            ("/a:b/", "/a%3ab/c", true),
            ("/a/", &long, true),
            ("", "/a", true),
            ("/", "", true),
            ("/a", "/ab", false),
            ("/a/b", "/a", false),
        ] {
            let scope = Scope::of(&key("web", purged, ""));
            assert_eq!(scope.covers(&key("web", path, "q=1")), is_covered, "{purged} {path}");
            assert!(!scope.covers(&key("other", path, "")));
        }
    }

    #[test]
    fn a_purge_whose_note_is_merged_still_counts() {
        let purges = Purges::default();
        let began = Instant::now();
        let now = began + Duration::from_millis(1);
        for number in 0..2 * MAX_NOTES {
            drop(purges.begin(Scope::of(&key("web", &format!("/{number}"), "")), PurgeTiming::Live, now));
        }
        assert!(purges.notes.read().len() <= MAX_NOTES + 1);
        let first = key("web", "/0", "");
        assert!(purges.has_begun_since(&first, began) && purges.has_ended_since(&first, 0));
        assert!(!purges.has_begun_since(&first, now));
        assert!(!purges.has_run_since(&first, purges.epoch()));
    }
}
