//! Files of 4 KB: many readers of hot files, and one reader whose origin is far away.

use std::error::Error;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use cluster_tests::line;

use crate::ground::{Cache, FIRST, Ground, LEAST_MEMORY_BYTES, Revalidation, in_turn, random_file};
use crate::reader::Measured;
use crate::report::{NGINX, NODE, Report};
use crate::{ROUND_TRIP, reader};

pub(crate) const FILE_BYTES: u64 = 4096;
const HOT_FILES: usize = 100;
const HOT_READERS: usize = 32;
const HOT_TIME: Duration = Duration::from_secs(1);
/// The wait after writing the files. A node opens a younger file on a blocking thread for each request, because it may still grow.
const SETTLED: Duration = Duration::from_secs(2);
const FAR_FILES: usize = 25;

/// A cache with the names of its setting and of its program.
type Arm = (&'static str, &'static str, Cache);

/// Measures many readers of files that the caches have.
pub(crate) fn hot(files: &Path, rounds: usize, report: &mut Report) -> Result<(), Box<dyn Error>> {
    let mut ground = Ground::new(files)?;
    let arms = start(&mut ground)?;
    for round in 0..rounds {
        for (setting, program, cache) in in_turn(&arms, round) {
            let measured = read_hot(cache, &new_files(files, HOT_FILES)?)?;
            report.add_small(&format!("hot, {setting}"), program, measured);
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
            report.add_small("hot, folder", program, read_hot(cache, &paths)?);
        }
    }
    Ok(())
}

fn read_hot(cache: &Cache, paths: &[String]) -> io::Result<Measured> {
    reader::read(cache.address, paths)?;
    let begun = Instant::now();
    reader::measure([cache], HOT_READERS, |reader| {
        let paths = paths.iter().cycle().skip(reader * HOT_FILES / HOT_READERS);
        reader::read(cache.address, paths.take_while(|_| begun.elapsed() < HOT_TIME))
    })
}

/// Measures one reader who reads new files twice, with a long line between the caches and the origin.
pub(crate) fn far(files: &Path, rounds: usize, report: &mut Report) -> Result<(), Box<dyn Error>> {
    let mut ground = Ground::new(files)?;
    ground.upstream = line::to(ground.upstream, ROUND_TRIP)?;
    let arms = start(&mut ground)?;
    for round in 0..rounds {
        for (setting, program, cache) in in_turn(&arms, round) {
            let paths = new_files(files, FAR_FILES)?;
            for pass in ["first", "repeated"] {
                let measured = reader::measure([cache], 1, |_| reader::read(cache.address, &paths))?;
                report.add_small(&format!("20 ms, {pass}, {setting}"), program, measured);
            }
        }
    }
    Ok(())
}

fn start(ground: &mut Ground) -> Result<[Arm; 4], Box<dyn Error>> {
    Ok([
        ("asks each time", NODE, ground.node(FIRST, LEAST_MEMORY_BYTES, 0, "")),
        ("asks each time", NGINX, ground.nginx(Revalidation::EachTime)?),
        ("remembers", NODE, ground.node(FIRST + 1, LEAST_MEMORY_BYTES, 0, "remember_s = 10")),
        ("remembers", NGINX, ground.nginx(Revalidation::Never)?),
    ])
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
