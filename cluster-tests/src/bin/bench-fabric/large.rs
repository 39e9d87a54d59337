//! A large file: the first read, hot reads, and reads from another node and from disk.

use std::error::Error;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

use cluster_tests::fleet::address;
use cluster_tests::rack::{Process, find_program};
use serde_json::Value;

use crate::ground::{Cache, FIRST, Ground, LEAST_MEMORY_BYTES, in_turn, random_file};
use crate::report::{NGINX, NODE, Report, Sample};
use crate::{Case, idle, reader};

/// The node with memory for the files of all rounds, as nginx has in the page cache.
const LARGE: u64 = FIRST;
/// The node with too little memory for the file. It reads from its disk.
const SMALL: u64 = 2;
/// The node whose memory holds one file, and is full. Each new file reuses the pages of an old one.
const FULL: u64 = 3;
/// Readers at once.
const MANY: usize = 64;
const IPERF_SECONDS: &str = "2";

/// Measures reads of a file of so many MiB.
pub(crate) fn measure(
    files: &Path,
    mib: u64,
    rounds: usize,
    report: &mut Report,
) -> Result<(), Box<dyn Error>> {
    let (file, room) = (files.join("large"), (rounds as u64 + 1) * (mib << 20));
    random_file(&file, mib << 20)?;
    let mut ground = Ground::new(files)?;
    let caches = [(NODE, ground.node(LARGE, room, room, "")), (NGINX, ground.nginx_without_slices()?)];
    let small = ground.node(SMALL, LEAST_MEMORY_BYTES, room, "");
    let full = ground.node(FULL, mib << 20, room, "");
    fs::hard_link(&file, files.join("fill"))?;
    reader::read(full.address, [&"/fill".to_owned()])?;
    for round in 0..rounds {
        // The file has new names in each round, so that each round begins without copies.
        let other_name = format!("full-{round}");
        fs::hard_link(&file, files.join(&other_name))?;
        idle::wait_quiet(&full)?;
        for &(program, cache) in in_turn(&[(NODE, &full), (NGINX, &caches[1].1)], round) {
            report.add(Case::Large, "cold, full cache", program, read(cache, &other_name, 1)?);
        }
        idle::wait_quiet(&full)?;
        let name = &round.to_string();
        fs::hard_link(&file, files.join(name))?;
        let published = [LARGE, SMALL].map(|node| ground.published(node));
        for (case, readers) in [("cold", 1), ("hot, one reader", 1), ("hot", MANY)] {
            for (program, cache) in in_turn(&caches, round) {
                report.add(Case::Large, case, program, read(cache, name, readers)?);
            }
        }
        ground.wait_published(LARGE, published[0] + mib);
        report.add(Case::Large, "from the neighbour", NODE, read_through(&[&small, &caches[0].1], name, 1)?);
        report.add(Case::Large, "from the neighbour", "iperf3", iperf(&ground)?);
        // Chunks that came faster than the disk writes, and have left the memory, are kept at a later read.
        ground.fleet.wait("the file on disk", |_| {
            read(&small, name, 1).ok().filter(|_| ground.published(SMALL) >= published[1] + mib)
        });
        ground.empty_page_cache()?;
        for &(program, cache) in in_turn(&[(NODE, &small), (NGINX, &caches[1].1)], round) {
            report.add(Case::Large, "from disk", program, read(cache, name, 1)?);
        }
        report.add(Case::Large, "from disk", "fio", fio(&file, mib)?);
    }
    Ok(())
}

fn read(cache: &Cache, name: &str, readers: usize) -> io::Result<Sample> {
    read_through(&[cache], name, readers)
}

/// Reads from the first of these caches, and counts the CPU time of all.
fn read_through(caches: &[&Cache], name: &str, readers: usize) -> io::Result<Sample> {
    let read = reader::measure(caches.iter().copied(), readers, |_| {
        reader::read(caches[0].address, &[format!("/{name}")])
    })?;
    let gigabytes = read.bytes as f64 / 1e9;
    Ok(Sample { gb_per_s: gigabytes / read.seconds, cpu_s_per_gb: Some(read.cpu_s / gigabytes) })
}

/// One TCP stream between the addresses of the two nodes.
fn iperf(ground: &Ground) -> Result<Sample, Box<dyn Error>> {
    let program = find_program("iperf3")?;
    let (from, to) = (address(SMALL).to_string(), address(LARGE).to_string());
    let mut command = Command::new(&program);
    let mut server = Process::start(
        "iperf3",
        &ground.fleet.path(""),
        command.args(["-s", "-1", "--forceflush", "-B", &to]),
    )?;
    server
        .wait_ready("listening", Duration::from_secs(10), |server| server.output().contains("listening"))?;
    let output = Command::new(program).args(["-J", "-t", IPERF_SECONDS, "-B", &from, "-c", &to]).output()?;
    let said: Value = serde_json::from_slice(&output.stdout)?;
    let bits = said["end"]["sum_received"]["bits_per_second"].as_f64().ok_or("iperf3 tells no rate")?;
    Ok(Sample { gb_per_s: bits / 8e9, cpu_s_per_gb: None })
}

/// Reads a file of the same size in pieces of 1 MiB, past the page cache, with three threads. This is the limit of the drive.
fn fio(file: &Path, mib: u64) -> Result<Sample, Box<dyn Error>> {
    let output = Command::new(find_program("fio")?)
        .args(["--name=read", "--readonly", "--rw=read", "--bs=1M", "--direct=1", "--numjobs=3", "--thread"])
        .args(["--group_reporting", "--output-format=json"])
        .args([format!("--filename={}", file.display()), format!("--size={}M", mib / 3)])
        .arg(format!("--offset_increment={}M", mib / 3))
        .output()?;
    let said: Value = serde_json::from_slice(&output.stdout)?;
    let job = &said["jobs"][0];
    let bytes = job["read"]["bw_bytes"].as_f64().ok_or("fio tells no rate")?;
    Ok(Sample { gb_per_s: bytes / 1e9, cpu_s_per_gb: None })
}
