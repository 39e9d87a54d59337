//! The cost of a byte on each path through a lone node, beside nginx: for the cache's processes, and for the whole machine.

use std::error::Error;
use std::io;
use std::path::Path;

use cluster_tests::bench::comparison::{Comparison, Sheet};
use cluster_tests::bench::cpu_time;
use cluster_tests::bench::rounds::Rounds;
use cluster_tests::bench::spread::Spread;

use crate::ground::{Cache, FIRST, Ground, LEAST_MEMORY_BYTES, fresh_paths, in_turn, random_file};
use crate::idle;
use crate::lone::{LoneNode, Settings};
use crate::reader::{self, Measured};
use crate::small::{HOT_FILES, repeat_hot};

const LARGE_BYTES: u64 = 384 << 20;
const PACKAGE_BYTES: u64 = 900 << 10;
/// Connections that read cached files.
const READERS: usize = 8;

const SHEET: Sheet<9> = Sheet {
    title: "The cost of a byte; CPU time is in seconds per GB",
    arm: ("workload", "workload"),
    figures: [
        ("gb_per_s", "GB/s", 2),
        ("nginx_gb_per_s", "nginx", 2),
        ("speed_ratio", "ratio", 2),
        ("cpu_s_per_gb", "CPU time of the cache", 2),
        ("nginx_cpu_s_per_gb", "nginx", 2),
        ("cpu_ratio", "ratio", 2),
        ("machine_cpu_s_per_gb", "CPU time of the machine", 2),
        ("nginx_machine_cpu_s_per_gb", "nginx", 2),
        ("machine_cpu_ratio", "ratio", 2),
    ],
};

/// The figures of one workload, in the order of [`SHEET`].
type Row = [Option<Spread>; 9];

/// Measures each workload with caches of its own.
pub(crate) fn measure(files: &Path, rounds: usize) -> Result<Comparison, Box<dyn Error>> {
    random_file(&files.join("large"), LARGE_BYTES)?;
    random_file(&files.join("package"), PACKAGE_BYTES)?;
    Ok(SHEET.fill([
        ("first read into a disk cache", first_read(files, rounds)?),
        ("large file from disk", from_disk(files, rounds)?),
        ("large file from memory", hits(files, rounds, "large", 1)?),
        ("hit of 900 KiB", hits(files, rounds, "package", HOT_FILES)?),
    ]))
}

fn first_read(files: &Path, rounds: usize) -> Result<Row, Box<dyn Error>> {
    let pair = Pair::start(files, LARGE_BYTES)?;
    pair.compare(rounds, |cache, round| {
        // nginx gets the pages of its last round, as the node does.
        pair.ground.empty_page_cache()?;
        Sample::take(cache, || {
            let measured = read_large(cache, round)?;
            pair.ground.write_back()?;
            idle::wait_quiet(cache).map_err(io::Error::other)?;
            Ok(measured)
        })
    })
}

fn from_disk(files: &Path, rounds: usize) -> Result<Row, Box<dyn Error>> {
    let pair = Pair::start(files, LEAST_MEMORY_BYTES)?;
    // Chunks that came faster than the disk writes, and have left the memory, are kept at a later read.
    pair.ground.fleet.wait("the file on disk", |_| {
        let fetched = || pair.node.status().ok()?["origin_bytes"].as_u64();
        let before = fetched()?;
        read_large(&pair.node.cache, 0).ok()?;
        fetched().filter(|after| *after == before)
    });
    pair.compare(rounds, |cache, _| {
        pair.ground.empty_page_cache()?;
        Sample::take(cache, || read_large(cache, 0))
    })
}

/// Measures so many files of the same content, which both caches have in memory.
fn hits(files: &Path, rounds: usize, file: &str, count: usize) -> Result<Row, Box<dyn Error>> {
    let pair = Pair::start(files, 2 * LARGE_BYTES)?;
    let paths = fresh_paths("hot", count, file);
    pair.compare(rounds, |cache, _| {
        reader::read(cache.address, &paths)?;
        Sample::take(cache, || repeat_hot(cache, &paths, READERS))
    })
}

/// Reads the large file. Each `number` gives it another URL.
fn read_large(cache: &Cache, number: usize) -> io::Result<Measured> {
    reader::measure([cache], 1, |_| {
        reader::read(cache.address, &fresh_paths(&number.to_string(), 1, "large"))
    })
}

/// A node and an nginx in front of the same origin.
struct Pair {
    node: LoneNode,
    nginx: Cache,
    ground: Ground,
}

impl Pair {
    fn start(files: &Path, memory_bytes: u64) -> Result<Self, Box<dyn Error>> {
        let mut ground = Ground::new(files)?;
        let settings = Settings {
            node: FIRST,
            memory_bytes,
            capacity_bytes: 2 << 30,
            keys: "honor_max_age = true",
            environment: &[],
        };
        let node = LoneNode::start(&ground, &settings)?;
        let nginx = ground.nginx_without_slices()?;
        Ok(Self { node, nginx, ground })
    }

    /// Lets both caches take turns. Round 0 fills them, and does not count.
    fn compare(
        &self,
        rounds: usize,
        sample: impl Fn(&Cache, usize) -> io::Result<Sample>,
    ) -> Result<Row, Box<dyn Error>> {
        let caches = [&self.node.cache, &self.nginx];
        for cache in caches {
            sample(cache, 0)?;
            idle::wait_quiet(cache)?;
        }
        self.ground.write_back()?;
        let mut samples = [Rounds::default(), Rounds::default()];
        for round in 1..=rounds {
            for &arm in in_turn(&[0, 1], round) {
                samples[arm].insert(round, sample(caches[arm], round)?);
            }
        }
        let [node, nginx] = &samples;
        let columns = |figure: fn(&Sample) -> f64| {
            [node.spread(figure), nginx.spread(figure), node.relative(nginx, figure)]
        };
        let groups = [
            columns(|sample| sample.gb_per_s),
            columns(|sample| sample.cpu_s_per_gb),
            columns(|sample| sample.machine_cpu_s_per_gb),
        ];
        let mut figures = groups.into_iter().flatten();
        Ok(std::array::from_fn(|_| figures.next().flatten()))
    }
}

struct Sample {
    gb_per_s: f64,
    cpu_s_per_gb: f64,
    machine_cpu_s_per_gb: f64,
}

impl Sample {
    /// Counts the CPU time of all the `work`, which may last longer than its clients.
    fn take(cache: &Cache, work: impl FnOnce() -> io::Result<Measured>) -> io::Result<Self> {
        let cache_before = cache.cpu_s();
        let machine_before = cpu_time::of_machine()?;
        let measured = work()?;
        let gigabytes = measured.bytes as f64 / 1e9;
        Ok(Self {
            gb_per_s: gigabytes / measured.seconds,
            cpu_s_per_gb: (cache.cpu_s() - cache_before) / gigabytes,
            machine_cpu_s_per_gb: cpu_time::of_machine()?.saturating_sub(machine_before).as_secs_f64()
                / gigabytes,
        })
    }
}
