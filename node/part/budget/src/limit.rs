//! The memory limit of the process, and the capacities that follow it.
//!
//! The binary sets the limit once, before it reads the configuration. Without a limit, all capacities have their full size.

use std::sync::OnceLock;

/// The limit from which tables and queues have their full size.
const FULL_SIZE_LIMIT: u64 = 8 << 30;
/// The smallest limit that the defaults fit. Tables and queues do not shrink further below it.
pub const SMALLEST: u64 = 256 << 20;

static LIMIT: OnceLock<u64> = OnceLock::new();

/// Sets the limit in bytes. Only the first call has an effect.
pub fn set(bytes: u64) {
    _ = LIMIT.set(bytes);
}

/// Returns the limit in bytes, if there is one.
pub fn get() -> Option<u64> {
    LIMIT.get().copied()
}

/// Returns the capacity of a table or queue in proportion to the limit: `full` at 8 GiB or more, and a 32nd of it at [`SMALLEST`].
pub fn scaled(full: u64) -> u64 {
    let limit = get().unwrap_or(u64::MAX).clamp(SMALLEST, FULL_SIZE_LIMIT);
    (u128::from(full) * u128::from(limit)).div_ceil(FULL_SIZE_LIMIT.into()) as u64
}

/// Like [`scaled`], for a `usize`.
pub fn scaled_len(full: usize) -> usize {
    scaled(full as u64) as usize
}

/// Returns `bytes`, but at most the limit divided by `divisor`, rounded up to whole MiB.
pub fn capped(bytes: u64, divisor: u64) -> u64 {
    get().map_or(bytes, |limit| bytes.min((limit / divisor).div_ceil(1 << 20).saturating_mul(1 << 20)))
}
