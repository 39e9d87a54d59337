//! Segments of a large file that one core cuts and signs, beside testpmd's `macswap` with the same Interests.

use std::error::Error;
use std::path::Path;

use bytes::Bytes;
use cluster_tests::bench::table::Table;
use cluster_tests::random::Random;
use fabric_interests::segment::{CHUNK_LEN, SEGMENT_LEN};

use crate::interests::{Capacity, INTERESTS, answer_all, compare};
use crate::report::show_ratio;

/// The file has one segment for each Interest.
const FILE_BYTES: usize = INTERESTS * SEGMENT_LEN;

pub(crate) fn measure(rounds: usize) -> Result<Capacity, Box<dyn Error>> {
    let name = |segment| format!("/files/models/weights.bin/v=1700000000000000/seg={segment}");
    compare("segments", (0..INTERESTS).map(name), rounds)
}

/// Runs in a process of its own.
pub(crate) fn work(file: &Path) -> Result<(), Box<dyn Error>> {
    let content = Bytes::from(Random::new(1).bytes(FILE_BYTES));
    answer_all(file, move |wanted| {
        let start = (wanted.chunk * CHUNK_LEN) as usize;
        (content.slice(start..start + CHUNK_LEN as usize), FILE_BYTES as u64)
    })
}

pub(crate) fn table(capacity: &Capacity) -> Table {
    let Capacity { hit_mpps, macswap_mpps, of_macswap } = capacity;
    let mut table = Table::new(
        "Segments on one core (net_pcap, a file of 4 MiB in segments of 1,024 B, each with its SHA-256)",
        &["program", "M packets/s", "of macswap", "Gbit/s of content"],
    );
    let (ratio, gbit_per_s) = (show_ratio(of_macswap.as_ref()), hit_mpps * (8 * SEGMENT_LEN) as f64 / 1e3);
    table.row(["testpmd macswap".to_owned(), format!("{macswap_mpps:.2}"), "1.00".to_owned(), String::new()]);
    table.row([
        "SmartSwitch, segments".to_owned(),
        format!("{hit_mpps:.2}"),
        ratio,
        format!("{gbit_per_s:.1}"),
    ]);
    table
}
