//! Decides which chunks stay. No I/O, and no clock but the count of uses.
//!
//! Memory and disk follow the same three rules:
//!
//! 1. Every chunk is admitted, because its reader comes for it soon.
//! 2. Chunks that were used again are *hot*. New chunks do not evict them, so a scan evicts only chunks that were read once.
//! 3. An evicted chunk that returns is only *passing* if the stored chunks were all used since its last use. It leaves first. So a loop
//!    over more than fits does not evict the chunks that it needs next. LIRS compares reuse with recency in the same way.

mod history;
mod line;
mod ranking;
mod rotation;
#[cfg(test)]
mod tests;

pub(crate) use history::{History, Key, KeyMap, Use};
pub(crate) use ranking::Ranking;
pub(crate) use rotation::{Item, Rotation};

/// The share of a tier that is protected as hot, at most.
const HOT_PERCENT: u64 = 70;
/// The share of a tier in which passing chunks wait for their readers.
pub(crate) const PASSING_PERCENT: u64 = 10;
