//! The CPU time of a hit of 4 KB, by the number of the node's threads.

use std::error::Error;
use std::ffi::OsStr;
use std::path::Path;

use cluster_tests::bench::spread::Spread;
use cluster_tests::bench::table::Table;
use serde::Serialize;

use crate::ground::{Ground, LEAST_MEMORY_BYTES, fresh_paths, in_turn, random_file};
use crate::idle::Meter;
use crate::lone::{LoneNode, Settings};
use crate::report::{show, show_ratio};
use crate::small::{FILE_BYTES, HOT_FILES, read_hot};

const THREADS: [usize; 3] = [1, 2, 64];
/// The position in [`THREADS`] with which the others are compared.
const BASELINE: usize = 1;
/// One connection for each thread of the largest node.
const READERS: usize = 64;
const FILE: &str = "small";

/// One row for each of [`THREADS`].
#[derive(Debug, Serialize)]
pub(crate) struct Scaling([Row; THREADS.len()]);

/// All rounds of one node.
#[derive(Debug, Serialize)]
struct Row {
    threads: usize,
    hits_per_s: Vec<f64>,
    hit_cpu_us: Vec<f64>,
}

/// Measures lone nodes that differ only in their threads.
pub(crate) fn measure(files: &Path, rounds: usize) -> Result<Scaling, Box<dyn Error>> {
    random_file(&files.join(FILE), FILE_BYTES)?;
    let ground = Ground::new(files)?;
    let mut nodes = Vec::new();
    for (node, threads) in (1..).zip(THREADS) {
        nodes.push(start(&ground, node, threads)?);
    }
    let paths = fresh_paths("hot", HOT_FILES, FILE);
    let mut rows = THREADS.map(|threads| Row { threads, hits_per_s: Vec::new(), hit_cpu_us: Vec::new() });
    for round in 0..rounds {
        let meters = Meter::calibrate(nodes.iter().map(|node| &node.cache));
        let arms: Vec<_> = meters.iter().enumerate().collect();
        for &(index, meter) in in_turn(&arms, round) {
            let measured = meter.net(read_hot(&nodes[index].cache, &paths, READERS)?);
            let hits = (measured.bytes / FILE_BYTES) as f64;
            rows[index].hits_per_s.push(hits / measured.seconds);
            rows[index].hit_cpu_us.push(measured.cpu_s * 1e6 / hits);
        }
    }
    Ok(Scaling(rows))
}

fn start(ground: &Ground, node: u64, threads: usize) -> Result<LoneNode, Box<dyn Error>> {
    let threads = threads.to_string();
    let settings = Settings {
        node,
        memory_bytes: LEAST_MEMORY_BYTES,
        capacity_bytes: 1 << 30,
        keys: "honor_max_age = true",
        environment: &[("TOKIO_WORKER_THREADS", OsStr::new(&threads))],
    };
    LoneNode::start(ground, &settings)
}

impl Scaling {
    pub(crate) fn table(&self) -> Table {
        let heads = ["threads", "hits/s", "CPU µs per hit", "CPU time relative to two threads"];
        let mut table = Table::new("Hits of 4 KB, by the number of threads", &heads);
        for Row { threads, hits_per_s, hit_cpu_us } in &self.0 {
            let ratio = Spread::of_ratios(hit_cpu_us, &self.0[BASELINE].hit_cpu_us);
            table.row([
                threads.to_string(),
                show(hits_per_s, 0),
                show(hit_cpu_us, 1),
                show_ratio(ratio.as_ref()),
            ]);
        }
        table
    }
}
