//! The errors that the node itself reports to clients.

use crate::binary;
use crate::counters::Outcome;
use crate::in_flight::BinaryTag;

/// The reason why a request got no reply from a server. Its text follows `SERVER_ERROR` in the reply to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub(crate) enum Failure {
    #[error("the server of this key cannot be reached")]
    Unreachable,
    #[error("the list of the pool's servers has not arrived yet")]
    NoServers,
    #[error("the server of this key did not answer in time")]
    TimedOut,
    #[error("the server of this key closed the connection")]
    Closed,
    #[error("the server of this key sent an invalid reply")]
    Garbled,
    #[error("too many writes in flight")]
    TooManyWrites,
    #[error("other nodes have the key in their caches; try again")]
    LeasedOut,
    #[error("this node is cut off from the other nodes of the pool")]
    CutOff,
    #[error("the client closed its connection while the write waited")]
    Abandoned,
    #[error("the node did not run while the write waited")]
    Stalled,
    #[error("the servers' statistics are too long")]
    StatsTooLong,
    #[error("too few copies of this key can be written")]
    TooFewCopies,
    #[error("the servers of this key that are up may have missed a write")]
    InDoubt,
    #[error("the old pool has refused the delete or the flush")]
    OlderRefused,
    #[error("this client sends too many requests")]
    ClientRate,
    #[error("the pool gets too many requests")]
    PoolRate,
    #[error("object too large for cache")]
    TooLarge,
    #[error("too many flags")]
    TooManyFlags,
}

/// The statuses `Temporary failure`, `Busy` and `Too large` of the binary protocol.
const TEMPORARY_FAILURE: u16 = 0x86;
const BUSY: u16 = 0x85;
const TOO_LARGE: u16 = 0x03;

impl Failure {
    /// Returns the error line for a text client.
    pub(crate) fn line(self) -> Vec<u8> {
        format!("SERVER_ERROR {self}\r\n").into_bytes()
    }

    /// Returns the error reply in the client's protocol, which is binary if `tag` is given.
    pub(crate) fn reply(self, tag: Option<BinaryTag>) -> Vec<u8> {
        let Some(tag) = tag else { return self.line() };
        let mut reply = Vec::new();
        binary::push_reply(&mut reply, tag, self.status(), b"", self.to_string().as_bytes());
        reply
    }

    /// Returns the status code for a binary client.
    fn status(self) -> u16 {
        match self {
            Failure::ClientRate | Failure::PoolRate => BUSY,
            Failure::TooLarge => TOO_LARGE,
            _ => TEMPORARY_FAILURE,
        }
    }

    /// Returns a description of the server's fault, for the log and the admin page.
    pub(crate) fn of_server(self) -> &'static str {
        match self {
            Failure::TimedOut => "no answer in time",
            Failure::Closed => "closes its connections",
            Failure::Garbled => "sends invalid memcached replies",
            _ => "cannot be reached",
        }
    }

    /// Returns the outcome under which the failed request is counted.
    pub(crate) fn outcome(self) -> Outcome {
        match self {
            Failure::ClientRate | Failure::PoolRate | Failure::TooLarge | Failure::TooManyFlags => {
                Outcome::Refused
            }
            _ => Outcome::Unavailable,
        }
    }
}
