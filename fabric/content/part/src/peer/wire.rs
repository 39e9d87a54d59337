//! What nodes say to each other about content. Both ends have a certificate of the same authority.
//!
//! | channel | question | answer |
//! |---|---|---|
//! | [`TREES`] | a [claim](fabric_content::claim) | the sources of the two stripes |
//! | [`SPANS`] | a [query](fabric_content::span) for a large range | its sources |
//! | [`RUNS`] | a [range](fabric_content::read::wire) of a file or a block | its frames, up to the first byte that the node cannot get |
//! | [`DISCARDS`] | the name of a pooled object whose digest is wrong | nothing, once it is removed |
//! | [`ORIGINS`] | [`Question`] about an origin of the node | [`Thing`] or a chunk; or [`Failure`] |
//! | [`STATIONS`] | [`Serves`] | the MAC address at which the node answers Interests of the same clients; else nothing |
//!
//! Do not reuse the channel numbers 16 and 21. Releases up to 0.4.0 have used them.

use bytes::{Buf as _, Bytes};
use fabric_content::{OriginError, chunk};
use fabric_quic::{Calls, Streams};
use prost::Message;
use serde::{Deserialize, Serialize};

/// The longest chunk: data, appendix and the length in front.
pub(crate) const MAX_CHUNK: usize = chunk::CHUNK_LEN as usize + chunk::MAX_APPENDIX + 4;
/// A listing of 100,000 files is about 6 MiB long.
const MAX_ANSWER: usize = 128 << 20;

/// Sends claims to an arbiter. The numbers are part of the protocol between nodes.
pub(crate) const TREES: Calls = Calls::new(23, "content-trees").max_bytes(32 << 10, 1 << 10).concurrent(4096);
/// Asks an arbiter for the sources of a large range.
pub(crate) const SPANS: Calls = Calls::new(29, "content-spans").max_bytes(32 << 10, 1 << 10).concurrent(4096);
/// Streams ranges over TCP. On QUIC, a run that stands still would use up the window of the connection.
pub(crate) const RUNS: Streams = Streams::new(28, "content-runs").max_chunk_bytes(MAX_CHUNK).concurrent(4096);
/// Has an owner remove its slices of an object.
pub(crate) const DISCARDS: Calls = Calls::new(31, "content-discards").max_bytes(8 << 10, 16).concurrent(64);
/// Asks a node about the files of its origins.
pub(crate) const ORIGINS: Calls =
    Calls::new(17, "content-origins").max_bytes(8 << 10, MAX_ANSWER).concurrent(4096);
/// Asks a node for its MAC address. An empty request serves as a ping, because all releases answer it.
pub(crate) const STATIONS: Calls = Calls::new(18, "content-stations").max_bytes(64, 16).concurrent(64);
/// Maximum number of peers' reads that one origin serves at a time. With [`MAX_LOOKUPS`], it keeps an origin that hangs from
/// taking all calls of [`ORIGINS`].
pub(crate) const MAX_READS: usize = 256;
/// Maximum number of peers' lookups that wait for one origin's file system. It is higher than [`MAX_READS`], because each client
/// request at another node causes a lookup.
pub(crate) const MAX_LOOKUPS: usize = 1024;

/// Ends the name of an HTTP origin in the directory: `/origin/NAME/IDENTITY/web`. An origin without such a name is a folder.
pub(crate) const MARK: &[u8] = b"web";
/// Ends a further name of a folder or an HTTP origin that has `stale_if_error`. It lets nodes without the origin's section serve stale content too.
pub(crate) const STALE_MARK: &[u8] = b"stale-if-error";

/// The settings of an HTTP origin that commands need.
#[derive(Clone, PartialEq, Message, Serialize, Deserialize)]
pub(crate) struct Server {
    /// Its `kind`; empty if it has none.
    #[prost(string, tag = "1")]
    pub(crate) kind: String,
    /// Its `url` without credentials.
    #[prost(string, tag = "2")]
    pub(crate) url: String,
}

/// A question about a file or a folder.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Question {
    /// The components of the name, as NDN encodes them: `/files/ORIGIN/PATH`.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) name: Bytes,
    /// Absent: describe the file or list the folder.
    #[prost(message, tag = "2")]
    pub(crate) read: Option<Read>,
    /// The place in a [trace](crate::trace), if there is one.
    #[prost(bytes = "vec", tag = "3")]
    pub(crate) trace: Vec<u8>,
}

/// Asks for the MAC address of a node that serves the same clients on the same network.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Serves {
    /// Digest of both.
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) digest: Vec<u8>,
}

/// Which chunk of a file to read.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct Read {
    #[prost(message, required, tag = "1")]
    pub(crate) file: File,
    #[prost(uint64, tag = "2")]
    pub(crate) chunk: u64,
}

/// A file, or a folder with its entries.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Thing {
    #[prost(message, tag = "1")]
    pub(crate) file: Option<File>,
    /// Of a folder, in the order of their names.
    #[prost(message, repeated, tag = "2")]
    pub(crate) entries: Vec<Entry>,
    /// The `remember_s` of the origin: seconds for which the receiver may use the description of a file without a revalidation.
    #[prost(uint64, tag = "3")]
    pub(crate) remember_s: u64,
}

/// A version of a file.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct File {
    /// Changes with the content.
    #[prost(fixed64, tag = "1")]
    pub(crate) version: u64,
    /// Bytes.
    #[prost(uint64, tag = "2")]
    pub(crate) length: u64,
    /// Seconds since 1970; 0 if unknown.
    #[prost(uint64, tag = "3")]
    pub(crate) modified: u64,
    /// The version in NDN names, which grows. 0 if the origin does not number its versions.
    #[prost(uint64, tag = "4")]
    pub(crate) number: u64,
}

impl From<File> for Thing {
    fn from(file: File) -> Self {
        Self { file: Some(file), ..Self::default() }
    }
}

/// An entry of a folder.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Entry {
    /// The name in bytes. It may not be valid UTF-8.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) name: Bytes,
    #[prost(bool, tag = "2")]
    pub(crate) is_folder: bool,
    #[prost(uint64, tag = "3")]
    pub(crate) length: u64,
    #[prost(uint64, tag = "4")]
    pub(crate) modified: u64,
}

/// Why there is no answer.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Failure {
    #[prost(enumeration = "Kind", tag = "1")]
    pub(crate) kind: i32,
    #[prost(string, tag = "2")]
    pub(crate) text: String,
}

/// Kinds of failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum Kind {
    /// The origin does not answer, or fails.
    Unavailable = 0,
    /// There is no such file.
    Gone = 1,
    /// The file has another version by now.
    Changed = 2,
    /// The file may not be read.
    Refused = 3,
}

impl Failure {
    pub(crate) fn unavailable(text: impl ToString) -> Self {
        Self { kind: Kind::Unavailable.into(), text: text.to_string() }
    }

    pub(crate) fn gone(text: impl ToString) -> Self {
        Self { kind: Kind::Gone.into(), text: text.to_string() }
    }
}

impl From<OriginError> for Failure {
    fn from(error: OriginError) -> Self {
        let kind = match error {
            OriginError::Changed => Kind::Changed,
            OriginError::Gone => Kind::Gone,
            OriginError::Refused(_) => Kind::Refused,
            OriginError::Unavailable(_) => Kind::Unavailable,
        };
        let text = match error {
            OriginError::Refused(text) | OriginError::Unavailable(text) => text,
            other => other.to_string(),
        };
        Self { kind: kind.into(), text }
    }
}

impl From<Failure> for OriginError {
    fn from(failure: Failure) -> Self {
        match failure.kind() {
            Kind::Changed => Self::Changed,
            Kind::Gone => Self::Gone,
            Kind::Refused => Self::Refused(failure.text),
            Kind::Unavailable => Self::Unavailable(failure.text),
        }
    }
}

/// Marks a failure. It stands where a chunk has its length, and no chunk is so long.
const FAILED: [u8; 4] = [0xff; 4];

/// Encodes an answer. Chunks go as they are, without copying them.
pub(crate) fn answer(answer: Result<Bytes, Failure>) -> Bytes {
    answer.unwrap_or_else(|failure| {
        let mut bytes = FAILED.to_vec();
        // Fails only if there is no room, and a vector grows.
        _ = failure.encode(&mut bytes);
        bytes.into()
    })
}

/// Decodes an answer.
pub(crate) fn read_answer(mut answer: Bytes) -> Result<Bytes, Failure> {
    if !answer.starts_with(&FAILED) {
        return Ok(answer);
    }
    answer.advance(FAILED.len());
    Err(Failure::decode(answer).unwrap_or_else(Failure::unavailable))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_read_back() {
        let chunk = Bytes::from_static(&[3, 0, 0, 0, 1, 2, 3]);
        assert_eq!(read_answer(answer(Ok(chunk.clone()))), Ok(chunk));
        let failure = Failure::from(OriginError::Refused("no".to_owned()));
        assert_eq!(read_answer(answer(Err(failure.clone()))), Err(failure));
        assert!(read_answer(Bytes::from_static(&[0xff; 9])).is_err());
    }
}
