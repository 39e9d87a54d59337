//! Files of 4 KB: many readers of hot files, and one reader whose origin is far away.

use std::error::Error;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use cluster_tests::line;

use crate::ground::{Cache, FIRST, Ground, LEAST_MEMORY_BYTES, Revalidation, in_turn, random_file};
use crate::idle::Meter;
use crate::lone::{LoneNode, Settings};
use crate::reader::Measured;
use crate::report::{LONE_NODE, NGINX, NODE, Report};
use crate::{Case, ROUND_TRIP, reader};

pub(crate) const FILE_BYTES: u64 = 4096;
pub(crate) const HOT_FILES: usize = 100;
pub(crate) const HOT_READERS: usize = 32;
const HOT_TIME: Duration = Duration::from_secs(1);
/// The wait after writing the files. A node opens a younger file on a blocking thread for each request, because it may still grow.
const SETTLED: Duration = Duration::from_secs(2);
const FAR_FILES: usize = 25;
const REMEMBER: &str = "remember_s = 10";

/// A cache with the names of its setting and of its program.
type Arm = (&'static str, &'static str, Cache);

/// Measures many readers of files that the caches have.
pub(crate) fn hot(files: &Path, rounds: usize, report: &mut Report) -> Result<(), Box<dyn Error>> {
    let mut ground = Ground::new(files)?;
    let (arms, _running) = start(&mut ground)?;
    for round in 0..rounds {
        for (setting, program, cache) in in_turn(&arms, round) {
            let measured = read_hot(cache, &new_files(files, HOT_FILES)?, HOT_READERS)?;
            report.add_small(Case::Small, &format!("hot, {setting}"), program, measured);
        }
    }
    Ok(())
}

/// Measures many readers of files in a folder, which a node and nginx serve themselves.
pub(crate) fn folder(files: &Path, rounds: usize, report: &mut Report) -> Result<(), Box<dyn Error>> {
    let mut ground = Ground::new(files)?;
    let paths: Vec<String> =
        new_files(files, HOT_FILES)?.iter().map(|path| format!("/files{path}")).collect();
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
            report.add_small(Case::Folder, "hot, folder", program, read_hot(cache, &paths, HOT_READERS)?);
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

/// Measures one reader who reads new files twice, with a long line between the caches and the origin.
pub(crate) fn far(files: &Path, rounds: usize, report: &mut Report) -> Result<(), Box<dyn Error>> {
    let mut ground = Ground::new(files)?;
    ground.upstream = line::to(ground.upstream, ROUND_TRIP)?;
    let (arms, _running) = start(&mut ground)?;
    for round in 0..rounds {
        let meters = Meter::calibrate(arms.iter().map(|(_, _, cache)| cache));
        let pairs: Vec<_> = arms.iter().zip(meters).collect();
        for ((setting, program, cache), meter) in in_turn(&pairs, round) {
            let paths = new_files(files, FAR_FILES)?;
            let read = || reader::read(cache.address, &paths);
            report.add_small(Case::Far, &format!("20 ms, first, {setting}"), program, meter.writes(read)?);
            report.add_small(Case::Far, &format!("20 ms, repeated, {setting}"), program, meter.reads(read)?);
        }
    }
    Ok(())
}

fn start(ground: &mut Ground) -> Result<([Arm; 6], [LoneNode; 2]), Box<dyn Error>> {
    let asks = start_lone(ground, FIRST + 2, "")?;
    let remembers = start_lone(ground, FIRST + 3, REMEMBER)?;
    let arms = [
        ("asks each time", LONE_NODE, asks.cache.clone()),
        ("asks each time", NODE, ground.node(FIRST, LEAST_MEMORY_BYTES, 0, "")),
        ("asks each time", NGINX, ground.nginx(Revalidation::EachTime)?),
        ("remembers", LONE_NODE, remembers.cache.clone()),
        ("remembers", NODE, ground.node(FIRST + 1, LEAST_MEMORY_BYTES, 0, REMEMBER)),
        ("remembers", NGINX, ground.nginx(Revalidation::Never)?),
    ];
    Ok((arms, [asks, remembers]))
}

fn start_lone(ground: &Ground, node: u64, keys: &str) -> Result<LoneNode, Box<dyn Error>> {
    let settings =
        Settings { node, memory_bytes: LEAST_MEMORY_BYTES, capacity_bytes: 1 << 30, keys, environment: &[] };
    let node = LoneNode::start(ground, &settings)?;
    reader::read(node.cache.address, [&"/probe-1".to_owned()])?;
    Ok(node)
}

/// Gives the origin files that no cache has. Returns their paths in URLs.
fn new_files(files: &Path, count: usize) -> io::Result<Vec<String>> {
    let name = fastrand::u64(..).to_string();
    random_file(&files.join(&name), FILE_BYTES)?;
    let link = |number| {
        fs::hard_link(files.join(&name), files.join(format!("{name}-{number}")))?;
        Ok(format!("/{name}-{number}"))
    };
    (0..count).map(link).collect()
}
