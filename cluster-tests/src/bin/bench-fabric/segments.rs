//! Segments of a large file that one core cuts and signs, beside testpmd's `macswap` with the same Interests.

use std::error::Error;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use cluster_tests::bench::table::Table;
use cluster_tests::random::Random;
use fabric_interests::segment::{CHUNK_LEN, SEGMENT_LEN};

use crate::interests::{Capacity, INTERESTS, answer_all, compare};
use crate::report::show_ratio;

/// The file has one segment for each Interest.
const FILE_BYTES: usize = INTERESTS * SEGMENT_LEN;
/// A chunk with this lifetime expires before the capture file repeats, so the worker hashes a segment for each Interest.
pub(crate) const FIRST_LIFETIME_MS: u64 = 1;
/// The lifetime of a chunk in a node. The worker hashes each segment once in this time.
pub(crate) const REPEATED_LIFETIME_MS: u64 = 1000;

pub(crate) fn measure(lifetime_ms: u64, rounds: usize) -> Result<Capacity, Box<dyn Error>> {
    let name = |segment| format!("/files/models/weights.bin/v=1700000000000000/seg={segment}");
    compare(&["segments", &lifetime_ms.to_string()], (0..INTERESTS).map(name), rounds)
}

/// Runs in a process of its own.
pub(crate) fn work(lifetime_ms: u64, file: &Path) -> Result<(), Box<dyn Error>> {
    let content = Bytes::from(Random::new(1).bytes(FILE_BYTES));
    answer_all(file, Duration::from_millis(lifetime_ms), move |wanted| {
        let start = (wanted.chunk * CHUNK_LEN) as usize;
        (content.slice(start..start + CHUNK_LEN as usize), FILE_BYTES as u64)
    })
}

pub(crate) fn table(first: &Capacity, repeated: &Capacity) -> Table {
    let mut table = Table::new(
        "Segments on one core (net_pcap, a file of 4 MiB in segments of 1,024 B, each with its SHA-256)",
        &["Interests", "program", "M packets/s", "of macswap", "Gbit/s of content"],
    );
    for (case, Capacity { hit_mpps, macswap_mpps, of_macswap }) in [("first", first), ("repeated", repeated)]
    {
        let (ratio, gbit_per_s) =
            (show_ratio(of_macswap.as_ref()), hit_mpps * (8 * SEGMENT_LEN) as f64 / 1e3);
        table.row([case, "testpmd macswap", &format!("{macswap_mpps:.2}"), "1.00", ""].map(str::to_owned));
        table.row(
            [case, "SmartSwitch", &format!("{hit_mpps:.2}"), &ratio, &format!("{gbit_per_s:.1}")]
                .map(str::to_owned),
        );
    }
    table
}
