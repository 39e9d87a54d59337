//! Chunks of immutable content, as `fabric-content` and `fabric-store` pass them to each other.
//!
//! It stores nothing itself. So the crates that only decide about chunks build without RocksDB.
//!
//! | module | contents |
//! |---|---|
//! | `chunk` | [`Chunk`], and where it is kept |
//! | `checksums` | [`Checksum`] and [`PageChecksums`], which reveal damage on a drive |
//! | `buffer`, [`pages`] | the memory of chunks: a [`Buffer`] to fill, and the [`Lender`] of its pages |
//! | [`placement`] | chooses the node or the drive for a slice of an object |
//! | [`purge`] | removes the chunks below some prefixes from a drive |
//! | `store` | the trait [`Store`] |

mod buffer;
mod checksums;
mod chunk;
pub mod pages;
pub mod placement;
pub mod purge;
mod store;

pub use buffer::Buffer;
pub use checksums::{Checksum, PageChecksums};
pub use chunk::{Chunk, Excerpt, Keep, MAX_CHUNK, Stored, Tier, object_for};
pub use pages::Lender;
pub use store::{DriveState, Store};
