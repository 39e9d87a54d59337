//! The format of a backup: the state of all shards in one file.
//!
//! ```text
//! header    frame of kind 1: format, 4 bytes
//! directory frame of kind 6: the directory's id and generation, 16 bytes; only since format 2
//! shard     frame of kind 2: the shard's id, 8 bytes; then the chunks of a snapshot, each in a frame of kind 3
//! ...
//! end       frame of kind 4: number of shards, 4 bytes
//! failed    frame of kind 5, in place of an end: the reason, as text
//! ```
//! Numbers are big-endian. The client writes backups, the server restores them.

use prost::bytes::Bytes;

use crate::frame::{self, Frame, HEADER_LEN};
use crate::{DirectoryId, ShardId};

/// The newest format that this release writes and reads.
pub const FORMAT: u32 = 2;

const HEADER: u8 = 1;
const SHARD: u8 = 2;
const CHUNK: u8 = 3;
const END: u8 = 4;
const FAILED: u8 = 5;
const DIRECTORY: u8 = 6;

/// Returns the beginning of a backup. A directory without an id keeps the first format, which all releases read.
pub fn header(directory: DirectoryId) -> Vec<u8> {
    if directory == DirectoryId::LEGACY {
        return Part::Header(1).encode();
    }
    [Part::Header(FORMAT).encode(), Part::Directory(directory).encode()].concat()
}

/// A part of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// The first part, with the file's format.
    Header(u32),
    /// The directory of which the backup was taken.
    Directory(DirectoryId),
    /// The beginning of a shard.
    Shard(ShardId),
    /// A chunk of the last shard's snapshot.
    Chunk(Bytes),
    /// The last part of a complete backup, with the number of its shards.
    End(u32),
    /// The last part of an incomplete backup, with the reason.
    Failed(String),
}

impl Part {
    /// The part as a frame.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Header(format) => framed(HEADER, &format.to_be_bytes()),
            Self::Directory(directory) => framed(DIRECTORY, &directory.to_bytes()),
            Self::Shard(shard) => framed(SHARD, &shard.0.to_be_bytes()),
            Self::Chunk(chunk) => framed(CHUNK, chunk),
            Self::End(shards) => framed(END, &shards.to_be_bytes()),
            Self::Failed(reason) => framed(FAILED, reason.as_bytes()),
        }
    }

    /// The part that a frame holds; `None` if it holds none.
    pub fn decode(frame: Frame<'_>) -> Option<Self> {
        let number = || frame.payload.try_into().ok().map(u32::from_be_bytes);
        match frame.kind {
            HEADER => number().map(Self::Header),
            DIRECTORY => frame.payload.try_into().ok().map(DirectoryId::from_bytes).map(Self::Directory),
            SHARD => frame.payload.try_into().ok().map(|id| Self::Shard(ShardId(u64::from_be_bytes(id)))),
            CHUNK => Some(Self::Chunk(Bytes::copy_from_slice(frame.payload))),
            END => number().map(Self::End),
            FAILED => Some(Self::Failed(String::from_utf8_lossy(frame.payload).into_owned())),
            _ => None,
        }
    }
}

fn framed(kind: u8, payload: &[u8]) -> Vec<u8> {
    let mut framed = Vec::with_capacity(HEADER_LEN + payload.len());
    frame::write(&mut framed, kind, payload);
    framed
}
