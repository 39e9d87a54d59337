//! Interests that wait for the host. It is asked once for each subject, however many Interests wait.

use std::collections::HashMap;
use std::time::Duration;

use fabric_dataplane::io::PortId;
use fabric_dataplane::time::Nanos;
use foldhash::fast::RandomState;

use crate::host::{AskHost, QUESTIONS, Question, TIMEOUT};
use crate::table::Key;

/// Bytes of the frames that wait for one subject, about a thousand Interests, and for all subjects. Further Interests are dropped.
const SUBJECT_BYTES: usize = 128 << 10;
const ALL_BYTES: usize = 4 << 20;
/// Empty lists that are kept for their memory.
const SPARE_LISTS: usize = 64;
/// Pause between two searches for questions that the host has not answered.
const SWEEP: Duration = Duration::from_secs(1);

/// Frames, each behind its port and its length.
#[derive(Default)]
pub(crate) struct Frames(Vec<u8>);

impl Frames {
    pub(crate) fn iter(&self) -> impl Iterator<Item = (PortId, &[u8])> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let (port, behind) = rest.split_first_chunk()?;
            let (len, behind) = behind.split_first_chunk()?;
            let (frame, behind) = behind.split_at_checked(u32::from_ne_bytes(*len) as usize)?;
            rest = behind;
            Some((PortId(u16::from_ne_bytes(*port)), frame))
        })
    }
}

pub(crate) struct Pending {
    ask_host: AskHost,
    /// The open questions, each with its time.
    open: HashMap<Key, (Nanos, Frames), RandomState>,
    bytes: usize,
    spare: Vec<Frames>,
    scratch: Vec<u8>,
    next_sweep: Nanos,
}

impl Pending {
    pub(crate) fn new(ask_host: AskHost) -> Self {
        let (open, spare, scratch) = Default::default();
        Self { ask_host, open, bytes: 0, spare, scratch, next_sweep: Nanos(0) }
    }

    /// Asks the host, unless the question is open already. Returns whether it has asked now.
    pub(crate) fn ask(&mut self, key: Key, question: &Question<'_>, now: Nanos) -> bool {
        if self.open.contains_key(&key) || self.open.len() >= QUESTIONS {
            return false;
        }
        self.scratch.clear();
        question.write(&mut self.scratch);
        let has_asked = (self.ask_host)(&self.scratch);
        if has_asked {
            self.open.insert(key, (now, self.spare.pop().unwrap_or_default()));
        }
        has_asked
    }

    /// Lets a frame wait for an answer. Returns `false` if the question is not open, or there is no room.
    pub(crate) fn wait(&mut self, key: Key, port: PortId, frame: &[u8]) -> bool {
        let Some((_, Frames(frames))) = self.open.get_mut(&key) else { return false };
        let parts = [&port.0.to_ne_bytes()[..], &(frame.len() as u32).to_ne_bytes(), frame];
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let has_room = frames.len() + len <= SUBJECT_BYTES && self.bytes + len <= ALL_BYTES;
        if has_room {
            parts.into_iter().for_each(|part| frames.extend(part));
            self.bytes += len;
        }
        has_room
    }

    /// Closes a question, and returns the frames that have waited for it.
    pub(crate) fn close(&mut self, key: Key) -> Option<Frames> {
        let (_, frames) = self.open.remove(&key)?;
        self.bytes -= frames.0.len();
        Some(frames)
    }

    /// Keeps the memory of a list for another question.
    pub(crate) fn recycle(&mut self, mut frames: Frames) {
        if self.spare.len() < SPARE_LISTS {
            frames.0.clear();
            self.spare.push(frames);
        }
    }

    /// Closes the questions whose answers are overdue. Returns the number of Interests that are dropped.
    pub(crate) fn expire(&mut self, now: Nanos) -> u64 {
        if now < self.next_sweep {
            return 0;
        }
        self.next_sweep = now + SWEEP;
        let mut dropped = 0;
        for (_, (_, frames)) in self.open.extract_if(|_, (at, _)| now.since(*at) > TIMEOUT + SWEEP) {
            self.bytes -= frames.0.len();
            dropped += frames.iter().count() as u64;
        }
        dropped
    }
}
