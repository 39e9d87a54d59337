//! Epochs over a data set of small files in a distant bucket: directly, through a lone node, and through nginx.

use std::error::Error;
use std::net::SocketAddr;
use std::path::Path;
use std::{fs, io};

use cluster_tests::bench::comparison::{Comparison, Sheet};
use cluster_tests::bench::rounds::Rounds;
use cluster_tests::line;

use crate::ground::{Cache, FIRST, Ground, random_file};
use crate::lone::{LoneNode, Settings};
use crate::{ROUND_TRIP, idle, reader};

/// The number of files in a full run.
pub(crate) const FILES: usize = 5000;
const FILE_BYTES: u64 = 18_000;
const READERS: usize = 32;
/// The origin states no lifetime, as S3 does.
const KEYS: &str = "honor_max_age = true\nimmutable_paths = [\"/sets/*\"]";

const SHEET: Sheet<7> = Sheet {
    title: "Epochs over files of 18 KB, by 32 readers at 20 ms from the origin; CPU time is in microseconds per file",
    arm: ("epoch", "epoch"),
    figures: [
        ("direct_files_per_s", "direct, files/s", 0),
        ("files_per_s", "node", 0),
        ("nginx_files_per_s", "nginx", 0),
        ("speed_ratio", "node / nginx", 2),
        ("cpu_us", "CPU time of the node", 0),
        ("nginx_cpu_us", "nginx", 0),
        ("cpu_ratio", "node / nginx", 2),
    ],
};

struct Sample {
    files_per_s: f64,
    cpu_us: f64,
}

/// All rounds of one epoch.
#[derive(Default)]
struct Epoch {
    node: Rounds<Sample>,
    nginx: Rounds<Sample>,
}

impl Epoch {
    /// Lets both caches serve the epoch. They take turns in being the first.
    fn add(
        &mut self,
        round: usize,
        node: &Cache,
        nginx: &Cache,
        paths: &[String],
    ) -> Result<(), Box<dyn Error>> {
        let mut arms = [(node, &mut self.node), (nginx, &mut self.nginx)];
        arms.rotate_left(round % 2);
        for (cache, samples) in arms {
            let before = cache.cpu_s();
            let seconds = read_shuffled(cache.address, paths)?;
            // The writes to disk count too.
            idle::wait_quiet(cache)?;
            let count = paths.len() as f64;
            let cpu_us = (cache.cpu_s() - before) * 1e6 / count;
            samples.insert(round, Sample { files_per_s: count / seconds, cpu_us });
        }
        Ok(())
    }
}

/// Reads a new data set of `count` files in each round.
pub(crate) fn measure(files: &Path, count: usize, rounds: usize) -> Result<Comparison, Box<dyn Error>> {
    let mut ground = Ground::new(files)?;
    ground.upstream = line::to(ground.upstream, ROUND_TRIP)?;
    let settings = Settings {
        node: FIRST,
        memory_bytes: 256 << 20,
        capacity_bytes: 2 << 30,
        keys: KEYS,
        environment: &[],
    };
    let mut node = LoneNode::start(&ground, &settings)?;
    let nginx = ground.nginx_without_slices()?;
    let mut direct = Rounds::default();
    let [mut first, mut second, mut from_disk] = <[Epoch; 3]>::default();
    for round in 0..rounds {
        let paths = data_set(files, round, count)?;
        direct.insert(round, count as f64 / read_shuffled(ground.upstream, &paths)?);
        first.add(round, &node.cache, &nginx, &paths)?;
        second.add(round, &node.cache, &nginx, &paths)?;
        node.stop()?;
        node.start_again()?;
        idle::wait_quiet(&node.cache)?;
        ground.empty_page_cache()?;
        from_disk.add(round, &node.cache, &nginx, &paths)?;
    }
    let row = |Epoch { node, nginx }: &Epoch| {
        let speed = |sample: &Sample| sample.files_per_s;
        let cpu = |sample: &Sample| sample.cpu_us;
        [
            direct.spread(|files_per_s| *files_per_s),
            node.spread(speed),
            nginx.spread(speed),
            node.relative(nginx, speed),
            node.spread(cpu),
            nginx.spread(cpu),
            node.relative(nginx, cpu),
        ]
    };
    Ok(SHEET.fill([
        ("first", row(&first)),
        ("second, from memory", row(&second)),
        ("third, from disk", row(&from_disk)),
    ]))
}

/// Gives the origin a data set that no cache has. Returns its paths in URLs.
fn data_set(files: &Path, number: usize, count: usize) -> io::Result<Vec<String>> {
    let folder = files.join(format!("sets/{number}"));
    fs::create_dir_all(&folder)?;
    random_file(&folder.join("original"), FILE_BYTES)?;
    let link = |file| {
        fs::hard_link(folder.join("original"), folder.join(format!("{file}.jpg")))?;
        Ok(format!("/sets/{number}/{file}.jpg"))
    };
    (0..count).map(link).collect()
}

/// Reads each path once, in a new order, and returns the seconds.
fn read_shuffled(server: SocketAddr, paths: &[String]) -> io::Result<f64> {
    let mut paths: Vec<&String> = paths.iter().collect();
    fastrand::shuffle(&mut paths);
    let read = |reader| reader::read(server, paths.iter().copied().skip(reader).step_by(READERS));
    Ok(reader::measure([], READERS, read)?.seconds)
}
