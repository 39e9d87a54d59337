//! The cost of a byte on each path through a lone node, beside nginx: for the cache's processes, and for the whole machine.

use std::error::Error;
use std::fs::File;
use std::io;
use std::path::Path;

use cluster_tests::bench::comparison::{Comparison, Sheet};
use cluster_tests::bench::cpu_time;
use cluster_tests::bench::rounds::Rounds;
use cluster_tests::bench::spread::Spread;
use fastrand::Rng;

use crate::ground::{
    Cache, FIRST, Ground, LEAST_MEMORY_BYTES, Revalidation, fresh_paths, in_turn, random_file,
};
use crate::lone::{LoneNode, Settings};
use crate::reader::{self, Measured};
use crate::small::{FILE_BYTES, HOT_FILES, HOT_READERS, repeat_hot};
use crate::{idle, ranges};

const LARGE_BYTES: u64 = 384 << 20;
const PACKAGE_BYTES: u64 = 900 << 10;
/// Connections that read packages or ranges.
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
    Ok(SHEET.fill([
        ("first read into a disk cache", first_read(files, rounds)?),
        ("large file from disk", from_disk(files, rounds)?),
        ("hit of 900 KiB", hits(files, rounds, PACKAGE_BYTES, READERS)?),
        ("hit of 4 KB", hits(files, rounds, FILE_BYTES, HOT_READERS)?),
        ("cached ranges, revalidated", cached_ranges(files, rounds)?),
    ]))
}

fn first_read(files: &Path, rounds: usize) -> Result<Row, Box<dyn Error>> {
    let pair = Pair::start(files, LARGE_BYTES, Ground::nginx_without_slices)?;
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
    let pair = Pair::start(files, LEAST_MEMORY_BYTES, Ground::nginx_without_slices)?;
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

fn hits(files: &Path, rounds: usize, file_bytes: u64, readers: usize) -> Result<Row, Box<dyn Error>> {
    random_file(&files.join("hot"), file_bytes)?;
    let pair = Pair::start(files, LARGE_BYTES, Ground::nginx_without_slices)?;
    let paths = fresh_paths("hot", HOT_FILES, "hot");
    pair.compare(rounds, |cache, _| {
        reader::read(cache.address, &paths)?;
        Sample::take(cache, || repeat_hot(cache, &paths, readers))
    })
}

fn cached_ranges(files: &Path, rounds: usize) -> Result<Row, Box<dyn Error>> {
    let pair = Pair::start(files, LARGE_BYTES, |ground| {
        ground.nginx_with(Revalidation::EachTime, "tcp_nopush off;")
    })?;
    let file = File::open(files.join("large"))?;
    let cached = ranges::scattered(&mut Rng::with_seed(0), LARGE_BYTES);
    pair.compare(rounds, |cache, round| {
        let wanted = match round {
            0 => cached.clone(),
            _ => ranges::inside(&mut Rng::with_seed(round as u64), &cached),
        };
        let read = |reader| {
            reader::read_ranges(cache.address, "/large", wanted.iter().skip(reader).step_by(READERS), &file)
        };
        Sample::take(cache, || reader::measure([cache], READERS, read))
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
    fn start(
        files: &Path,
        memory_bytes: u64,
        start_nginx: impl Fn(&mut Ground) -> Result<Cache, Box<dyn Error>>,
    ) -> Result<Self, Box<dyn Error>> {
        let mut ground = Ground::new(files)?;
        let settings = Settings {
            node: FIRST,
            memory_bytes,
            capacity_bytes: 2 << 30,
            keys: "honor_max_age = true",
            environment: &[],
        };
        let node = LoneNode::start(&ground, &settings)?;
        let nginx = start_nginx(&mut ground)?;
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
