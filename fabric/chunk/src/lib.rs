//! Chunks of immutable content, as `fabric-content` and `fabric-store` pass them to each other.
//!
//! It stores nothing itself. So the crates that only decide about chunks build without RocksDB.
//!
//! | module | contents |
//! |---|---|
//! | `chunk` | [`Chunk`], and where it is kept |
//! | `buffer`, [`pages`] | the memory of chunks: a [`Buffer`] to fill, and the [`Lender`] of its pages |
//! | `store` | the trait [`Store`] |

mod buffer;
mod chunk;
pub mod pages;
mod store;

pub use buffer::Buffer;
pub use chunk::{Chunk, Keep, MAX_CHUNK, Stored, Tier};
pub use pages::Lender;
pub use store::Store;
