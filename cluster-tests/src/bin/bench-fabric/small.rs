//! Files of 4 KB beside nginx: first reads, hits, revalidated hits, and files in a folder.

use std::error::Error;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use crate::ground::{
    Cache, FIRST, Ground, LEAST_MEMORY_BYTES, Revalidation, fresh_paths, in_turn, random_file,
};
use crate::idle::{self, Meter};
use crate::lone::{LoneNode, Settings};
use crate::reader::{self, Measured};
use crate::report::{LONE_NODE, NGINX, NODE, Report};

pub(crate) const FILE_BYTES: u64 = 4096;
pub(crate) const HOT_FILES: usize = 100;
const HOT_READERS: usize = 32;
const HOT_TIME: Duration = Duration::from_secs(1);
/// The wait after writing the files. A node opens a younger file on a blocking thread for each request, because it may still grow.
const SETTLED: Duration = Duration::from_secs(2);
const THREE_NODES: &str = "SmartSwitch, sum of three nodes";
const FILE: &str = "small";
const KEYS: &str = "honor_max_age = true";
/// The number of files that fill a node's memory.
const FULL_FILES: usize = (LEAST_MEMORY_BYTES / FILE_BYTES) as usize;
/// Maximum number of first reads in one measurement.
const NEW_FILES: usize = 900;

/// A program under test.
struct Arm {
    program: &'static str,
    /// All of its processes, with the address of the first.
    cache: Cache,
    /// The address of each of its nodes.
    addresses: Vec<SocketAddr>,
}

impl Arm {
    fn new(program: &'static str, caches: &[Cache]) -> Self {
        let addresses: Vec<_> = caches.iter().map(|cache| cache.address).collect();
        let processes = caches.iter().flat_map(|cache| cache.processes.clone()).collect();
        Self { program, cache: Cache { address: addresses[0], processes }, addresses }
    }
}

/// Measures all rows. The caches for files with a lifetime are first filled with at most `objects` files.
pub(crate) fn measure(
    files: &Path,
    objects: usize,
    rounds: usize,
    report: &mut Report,
) -> Result<(), Box<dyn Error>> {
    random_file(&files.join(FILE), FILE_BYTES)?;
    with_lifetime(files, objects, rounds, report)?;
    let paths = hot_files(files)?;
    revalidated(files, &paths, rounds, report)?;
    in_folder(files, &paths, rounds, report)
}

/// Measures first reads and hits with full memory caches: on a lone node, in a fleet of three, and on nginx.
fn with_lifetime(
    files: &Path,
    objects: usize,
    rounds: usize,
    report: &mut Report,
) -> Result<(), Box<dyn Error>> {
    let mut ground = Ground::new(files)?;
    let fleet = ground.three_voters(KEYS);
    let settings = Settings {
        node: 4,
        memory_bytes: LEAST_MEMORY_BYTES,
        capacity_bytes: 1 << 30,
        keys: KEYS,
        environment: &[],
    };
    let lone = LoneNode::start(&ground, &settings)?;
    let nginx = ground.nginx_without_slices()?;
    let arms = [
        Arm::new(LONE_NODE, std::slice::from_ref(&lone.cache)),
        Arm::new(THREE_NODES, &fleet),
        Arm::new(NGINX, &[nginx]),
    ];
    for arm in &arms {
        for (index, address) in arm.addresses.iter().enumerate() {
            reader::fill(*address, &fresh_paths(&format!("fill{index}"), objects.min(FULL_FILES), FILE))?;
        }
        idle::wait_quiet(&arm.cache)?;
    }
    for round in 0..rounds {
        let meters = Meter::calibrate(arms.iter().map(|arm| &arm.cache));
        let pairs: Vec<_> = arms.iter().zip(meters).collect();
        let new = fresh_paths(&format!("new{round}"), objects.min(NEW_FILES), FILE);
        for (arm, meter) in in_turn(&pairs, round) {
            // Each node of the fleet gets an equal share, because the directory's leader has other costs than its followers.
            let shares = || arm.addresses.iter().zip(new.chunks(new.len().div_ceil(arm.addresses.len())));
            let measured =
                meter.writes(|| shares().map(|(address, share)| reader::read(*address, share)).sum())?;
            report.add_small("first read", arm.program, measured);
        }
        let hot = fresh_paths("hot", HOT_FILES, FILE);
        for (arm, meter) in in_turn(&pairs, round) {
            report.add_small("hit", arm.program, meter.net(read_hot(&arm.cache, &hot, HOT_READERS)?));
        }
    }
    Ok(())
}

/// Measures hits for which the node and nginx each revalidate the file at the origin. That is the node's default.
fn revalidated(
    files: &Path,
    paths: &[String],
    rounds: usize,
    report: &mut Report,
) -> Result<(), Box<dyn Error>> {
    let mut ground = Ground::new(files)?;
    let node = ground.node(FIRST, LEAST_MEMORY_BYTES, 0, "");
    let nginx = ground.nginx(Revalidation::EachTime)?;
    for round in 0..rounds {
        for &(program, cache) in in_turn(&[(NODE, &node), (NGINX, &nginx)], round) {
            report.add_small("hit, revalidated", program, read_hot(cache, paths, HOT_READERS)?);
        }
    }
    Ok(())
}

/// Measures files in a folder, which a node and nginx serve themselves.
fn in_folder(
    files: &Path,
    paths: &[String],
    rounds: usize,
    report: &mut Report,
) -> Result<(), Box<dyn Error>> {
    let mut ground = Ground::new(files)?;
    let paths: Vec<String> = paths.iter().map(|path| format!("/files{path}")).collect();
    let node = ground.node_with(
        FIRST,
        LEAST_MEMORY_BYTES >> 20,
        &format!("[[origin]]\nname = \"files\"\npath = {files:?}\n"),
    );
    let server = format!(
        "access_log off; keepalive_requests 1000000; location /files/ {{ alias \"{}/\"; }}",
        files.display()
    );
    let (nginx, _running) = ground.start_nginx(FIRST, "", &server)?;
    thread::sleep(SETTLED);
    for round in 0..rounds {
        for &(program, cache) in in_turn(&[(NODE, &node), (NGINX, &nginx)], round) {
            report.add_small("in a folder", program, read_hot(cache, &paths, HOT_READERS)?);
        }
    }
    Ok(())
}

/// Reads each path once, and then measures so many readers that repeat them.
pub(crate) fn read_hot(cache: &Cache, paths: &[String], readers: usize) -> io::Result<Measured> {
    reader::read(cache.address, paths)?;
    repeat_hot(cache, paths, readers)
}

/// Measures so many readers that repeat cached paths.
pub(crate) fn repeat_hot(cache: &Cache, paths: &[String], readers: usize) -> io::Result<Measured> {
    let begun = Instant::now();
    reader::measure([cache], readers, |reader| {
        let paths = paths.iter().cycle().skip(reader * paths.len() / readers);
        reader::read(cache.address, paths.take_while(|_| begun.elapsed() < HOT_TIME))
    })
}

/// Gives the origin the hot files, which have no lifetime. Returns their paths in URLs.
fn hot_files(files: &Path) -> io::Result<Vec<String>> {
    let link = |number| {
        fs::hard_link(files.join(FILE), files.join(format!("{FILE}-{number}")))?;
        Ok(format!("/{FILE}-{number}"))
    };
    (0..HOT_FILES).map(link).collect()
}
