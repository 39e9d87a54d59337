//! Checks many of HDFS's usual checksums at once: CRC32C of 512 bytes each.
//!
//! The library computes a long CRC in three lanes, and a short one in only one. So the checksums of the pieces are joined into the CRC of the
//! whole, which is then compared with the data. One wrong piece always shows. Several hide each other with a chance of 2⁻³².

use std::array;
use std::sync::LazyLock;

use crc32c::{crc32c, crc32c_combine};

/// Bytes of data for each checksum.
pub(super) const UNIT: usize = 512;

/// The share that each four bits of a CRC have in the CRC of [`UNIT`] more bytes. `crc32c_combine` is too slow to call for each piece.
static SHARES: LazyLock<[[u32; 16]; 8]> = LazyLock::new(|| {
    array::from_fn(|place| array::from_fn(|bits| crc32c_combine((bits as u32) << (4 * place), 0, UNIT)))
});

/// Whether `values` are the checksums of `data`, which has [`UNIT`] bytes for each.
pub(super) fn matches(data: &[u8], values: &[u8]) -> bool {
    let shares = &*SHARES;
    let join = |before: u32, value: &[u8; 4]| {
        let share = |place: usize| shares[place][(before >> (4 * place)) as usize % 16];
        (0..shares.len()).fold(u32::from_be_bytes(*value), |joined, place| joined ^ share(place))
    };
    values.as_chunks().0.iter().fold(0, join) == crc32c(data)
}
