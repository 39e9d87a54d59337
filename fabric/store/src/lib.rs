//! A node's chunks of immutable content: in memory, and on an NVMe disk.
//!
//! It is a cache: whatever is damaged, too old or too much is thrown away, and content is fetched again. It never
//! returns a wrong byte: chunks from disk are checked against their checksums or their digest.
//!
//! It does not fetch, and knows no other nodes. It says which chunks should be [published](Store::unpublished), and
//! which [leave](Store::leaving).
//!
//! | module | what it is |
//! |---|---|
//! | `store` | [`Store`]: memory in front of the disk |
//! | `interface` | implements the trait of `fabric-chunk` |
//! | `settings`, `status` | what can be set, and what can be observed |
//! | [`space`] | how much of a filesystem a cache may take, and its allocation |
//! | `policy` | which chunks stay, in memory and on disk |
//! | `memory` | the chunks in memory |
//! | `preloaded` | short chunks that were read together with their listing |
//! | `store::prefixes`, `ordered` | finds and removes the chunks below a prefix |
//! | `hashing` | computes digests beside transfers |
//! | `drives` | several drives as one disk |
//! | `disk`, `disk::threads` | the chunks on one drive, and the threads that do its I/O |
//! | `disk::attach` | opens file and index, and throws away a damaged index |
//! | `disk::file` | the file of regions, and the trait for disks |
//! | `disk::index`, `disk::row` | which chunk is where, in RocksDB |
//! | `disk::regions` | which regions are free, written and read |
//! | `disk::queue`, `disk::write` | from [`Store::put`] to the disk |
//! | `disk::read`, `disk::preload`, `disk::integrity` | plans the reads for [`Store::get`] and [`Store::list_and_preload`], and checks their bytes |
//! | `disk::dispatcher`, `disk::plan`, `disk::aio`, `disk::buffer` | runs the jobs of a drive, and submits their reads in batches |
//! | `disk::eviction`, `disk::leaving` | makes space, and tells which names go |
//! | `disk::shares` | limits origins to shares of the disk |
//! | `disk::pins` | chunks that eviction must keep until a time |
//! | `disk::health`, `disk::care`, `disk::scrubber` | bypasses a disk that fails, probes it, and looks for damage |

mod disk;
mod drives;
mod hashing;
mod interface;
mod late;
mod memory;
mod ordered;
mod policy;
mod preloaded;
mod settings;
pub mod space;
mod status;
mod store;
#[cfg(test)]
mod tests;

pub use disk::{Leaving, Pin, PinError, Shares};
pub use fabric_chunk::pages::share_budget;
pub use fabric_chunk::{Buffer, Chunk, DriveState, Excerpt, Keep, Lender, MAX_CHUNK, Stored, Tier};
pub use hashing::hash_beside;
pub use settings::{DiskSettings, OpenError, Settings};
pub use status::{Counters, DiskStatus, MemoryStatus, Status};
pub use store::{Prefetching, Store};
