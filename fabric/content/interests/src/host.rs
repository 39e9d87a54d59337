//! The messages between workers and the host.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use crossbeam_queue::ArrayQueue;
use fabric_dataplane::packet::MacAddr;

use crate::packet::Data;
use crate::request::{Part, Subject};
use crate::segment::Chunk;
use crate::signatures::{Segment, Signatures};

/// Questions of one worker that are open at a time. Interests that need a further one are dropped.
pub const QUESTIONS: usize = 1024;
/// The time within which the host answers each question.
pub const TIMEOUT: Duration = Duration::from_secs(10);

/// Asks the host: gets an encoded [`Question`], and returns whether there was room for it. Must not wait.
pub type AskHost = Box<dyn FnMut(&[u8]) -> bool + Send>;

/// The host's knowledge of a subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Known {
    /// A finished packet.
    Data(Data),
    /// A chunk, from which the worker cuts segments.
    Chunk(Chunk),
    /// A neighbour on the same network has the content.
    Neighbour(MacAddr),
    /// There is no such content.
    Nothing,
}

/// A worker's request for a subject that is not in its table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Question<'a> {
    /// The subject.
    pub subject: Subject<'a>,
    /// The client whose Interest came first.
    pub client: Ipv4Addr,
    /// Whether a neighbour may answer the Interest.
    pub may_pass_on: bool,
}

impl<'a> Question<'a> {
    /// Encodes the question.
    pub fn write(&self, out: &mut Vec<u8>) {
        let (part, index) = match self.subject.part {
            Part::Packet => (0, 0),
            Part::Newest => (1, 0),
            Part::Chunk(index) => (2, index),
        };
        out.extend([self.may_pass_on.into(), part]);
        out.extend(self.client.octets());
        out.extend(index.to_be_bytes());
        out.extend(self.subject.name);
    }

    /// Decodes a question.
    pub fn read(bytes: &'a [u8]) -> Option<Self> {
        let (&[may_pass_on, part, ref client @ ..], rest) = bytes.split_first_chunk::<6>()?;
        let (index, name) = rest.split_first_chunk()?;
        let part =
            *[Part::Packet, Part::Newest, Part::Chunk(u64::from_be_bytes(*index))].get(usize::from(part))?;
        Some(Self {
            subject: Subject { name, part },
            client: (*client).into(),
            may_pass_on: may_pass_on == 1,
        })
    }

    /// Returns the answer to this question. With a `lifetime` of zero, only the Interests that wait for it get it.
    pub fn answer(&self, known: Known, lifetime: Duration) -> Answer {
        let signatures = match &known {
            Known::Chunk(chunk) => Signatures::new(chunk),
            _ => Signatures::default(),
        };
        Answer { name: self.subject.name.into(), part: self.subject.part, known, signatures, lifetime }
    }
}

/// The host's answer to a [`Question`].
#[derive(Debug)]
pub struct Answer {
    name: Box<[u8]>,
    part: Part,
    pub(crate) known: Known,
    /// The signatures of a chunk's segments. They stay valid because `name` and `known` never change.
    signatures: Signatures,
    /// How long the worker may use it.
    pub(crate) lifetime: Duration,
}

impl Answer {
    #[inline]
    pub(crate) fn subject(&self) -> Subject<'_> {
        Subject { name: &self.name, part: self.part }
    }

    /// Returns the packet of a segment, whose head replaces the bytes in `head`. `None` if this answer lacks the segment.
    pub(crate) fn segment<'a>(&'a self, number: u64, head: &'a mut Vec<u8>) -> Option<Segment<'a>> {
        let Known::Chunk(chunk) = &self.known else { return None };
        self.signatures.segment(chunk, &self.name, number, head)
    }
}

/// The queues between the host and one worker.
#[derive(Clone, Debug)]
pub struct Answers {
    new: Arc<ArrayQueue<Answer>>,
    /// Answers with chunks that the worker no longer needs. Freeing a chunk may take a lock, so the host does it.
    spent: Arc<ArrayQueue<Answer>>,
}

impl Answers {
    /// Returns empty queues.
    pub fn new() -> Self {
        Self { new: Arc::new(ArrayQueue::new(QUESTIONS)), spent: Arc::new(ArrayQueue::new(QUESTIONS)) }
    }

    /// Sends an answer. Returns `false` if there is no room for it, because the worker hangs or has ended.
    pub fn send(&self, answer: Answer) -> bool {
        self.free_spent();
        self.new.push(answer).is_ok()
    }

    /// Frees the chunks that the worker has given back. The host calls this from time to time.
    pub fn free_spent(&self) {
        while self.spent.pop().is_some() {}
    }

    pub(crate) fn next(&self) -> Option<Answer> {
        if self.new.is_empty() { None } else { self.new.pop() }
    }

    /// Gives an answer back to the host. If the queue is full, the worker frees it.
    pub(crate) fn give_back(&self, answer: Answer) {
        _ = self.spent.push(answer);
    }
}

impl Default for Answers {
    fn default() -> Self {
        Self::new()
    }
}
