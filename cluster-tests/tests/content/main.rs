//! Files from the nearest copy, with real nodes, while nodes, disks and networks fail: readers get the right bytes, a little later.
//!
//! | module | contents |
//! |---|---|
//! | `bulk` | TCP between nodes, the fallback to QUIC, and hot chunks without a copy |
//! | `clients` | curl and wget get from a node what nginx gives them |
//! | `crowd` | many racks read the same new file at once |
//! | `disks` | killed nodes, flipped bits and full disks |
//! | `join` | machines become a fabric with `init` and `join`, and run the tutorial |
//! | `pooled` | the disks of a zone as one cache |
//! | `racks` | what passes the links between racks |
//! | `site` | nodes with content, their files and their readers |
//! | `soak` | three nodes under load, with each fault once |
#![allow(clippy::unwrap_used, reason = "a test that cannot go on ends here")]

mod bulk;
mod clients;
mod crowd;
mod disks;
mod join;
mod pooled;
mod racks;
mod site;
mod soak;

use std::process::Command;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use cluster_tests::fleet::{PATIENCE, id};
use site::{DIRECTORY, FAR, MIB, NEAR, ORIGIN, Site, assert_same, take};

/// A reader may lose so much time to a fault. Busy machines need most of it.
const DELAY: Duration = Duration::from_secs(15);
/// More than sockets and nodes read ahead.
const LARGE: usize = 48 * MIB;

#[test]
fn the_second_read_needs_neither_origin_nor_network() {
    let site = Site::with("content-second", &[NEAR, FAR]);
    let file = site.file("a.bin", 3 * MIB + 7);
    for (node, from) in [(ORIGIN, "origin"), (ORIGIN, "memory"), (NEAR, "origin"), (NEAR, "memory")] {
        let reply = site.read(node, "files/a.bin");
        assert_eq!(reply.from, from, "node {node}");
        assert_same(&reply.body, &file);
    }
    site.wait_copy(NEAR, "files/a.bin");
    let reply = site.read(FAR, "files/a.bin");
    assert_eq!(reply.from, format!("node {}", id(NEAR)));
    assert_same(&reply.body, &file);
    assert_eq!(site.count(FAR, "origin_bytes"), 0);
}

/// Reads a file from the node with a copy, to which something happens after the first MiB.
fn outlives(name: &str, fault: impl FnOnce(&mut Site)) {
    let mut site = Site::with(name, &[NEAR, FAR]);
    let file = site.file("a.bin", LARGE);
    assert_same(&site.read(NEAR, "files/a.bin").body, &file);
    site.wait_copy(NEAR, "files/a.bin");
    let mut reader = site.open(FAR, "files/a.bin");
    let mut read = take(&mut reader, MIB);
    assert!(site.count(FAR, "nodes_bytes") > 0, "it reads from the node with a copy");
    fault(&mut site);
    let failed = Instant::now();
    read.extend(take(&mut reader, LARGE));
    let delay = failed.elapsed();
    assert_same(&read, &file);
    assert!(delay < DELAY, "{delay:?}");
}

#[test]
fn a_reader_outlives_the_end_of_the_node_it_reads_from() {
    outlives("content-end", |site| site.kill(NEAR));
}

#[test]
fn a_reader_outlives_the_pause_of_the_node_it_reads_from() {
    outlives("content-pause", |site| site.pause(NEAR));
}

#[test]
fn a_reader_outlives_a_cut_to_the_node_it_reads_from() {
    outlives("content-cut", |site| site.cut(NEAR, FAR));
}

#[test]
fn a_copy_serves_while_the_origin_is_away() {
    let mut site = Site::with_folder_keys("content-origin-away", &[NEAR, FAR], "stale_if_error = true");
    let file = site.file("a.bin", LARGE);
    assert_same(&site.read(NEAR, "files/a.bin").body, &file);
    site.wait_copy(NEAR, "files/a.bin");
    let mut reader = site.open(FAR, "files/a.bin");
    let mut read = take(&mut reader, MIB);
    site.pause(ORIGIN);
    read.extend(take(&mut reader, LARGE));
    assert_same(&read, &file);
    for node in [NEAR, FAR] {
        let asked = Instant::now();
        assert_same(&site.read(node, "files/a.bin").body, &file);
        assert!(asked.elapsed() < DELAY, "node {node}: {:?}", asked.elapsed());
    }
}

#[test]
fn a_download_from_a_copy_outlives_the_node_with_the_folder() {
    outlives("content-origin-end", |site| site.kill(ORIGIN));
}

#[test]
fn equal_reads_at_once_cause_one_read_at_the_origin() {
    let site = Site::with("content-equal", &[NEAR]);
    let file = site.file("a.bin", 4 * MIB);
    let web = site.start_web("limit_rate 4m;");
    thread::scope(|scope| {
        for reader in 0..200 {
            let (site, file) = (&site, &file);
            let node = if reader % 2 == 0 { ORIGIN } else { NEAR };
            scope.spawn(move || assert_same(&site.read(node, "web/a.bin").body, file));
        }
    });
    let mut reads = web.answered();
    reads.retain(|line| line.starts_with("GET /a.bin"));
    // All others only ask whether they may have the copy.
    reads.retain(|line| line != "GET /a.bin 304 bytes=0-0");
    assert_eq!(reads, ["GET /a.bin 200 -"]);
}

#[test]
fn a_few_bytes_cost_a_few_bytes() {
    let site = Site::with("content-few", &[]);
    let file = site.file("a.bin", 8 * MIB);
    let web = site.start_web("");
    let (url, range) = (site.url(ORIGIN, "web/a.bin"), format!("{}-{}", 5 * MIB + 10, 5 * MIB + 4105));
    let few = site.wait("an answer", |_| {
        let curl = Command::new("curl").args(["-sf", "-r", &range, &url]).output().unwrap();
        curl.status.success().then_some(curl.stdout)
    });
    assert_same(&few, &file[5 * MIB + 10..5 * MIB + 4106]);
    // nginx logs a request after it has sent the response.
    let reads = site.wait("nginx's log", |_| {
        let mut reads = web.answered();
        reads.retain(|line| line.starts_with("GET /a.bin"));
        (!reads.is_empty()).then_some(reads)
    });
    assert_eq!(reads, [format!("GET /a.bin 206 bytes={range}")]);
}

#[test]
fn slow_readers_and_readers_that_leave_disturb_nobody() {
    let site = Site::with("content-slow", &[NEAR]);
    let file = site.file("a.bin", LARGE);
    let mut slow: Vec<_> = (0..20).map(|_| site.open(NEAR, "files/a.bin")).collect();
    let begun: Vec<Vec<u8>> = slow.iter_mut().map(|reader| take(reader, 1000)).collect();
    for _ in 0..20 {
        drop(take(&mut site.open(NEAR, "files/a.bin"), 2 * MIB));
    }
    let asked = Instant::now();
    assert_same(&site.read(NEAR, "files/a.bin").body, &file);
    assert!(asked.elapsed() < DELAY, "{:?}", asked.elapsed());
    for (mut read, mut reader) in begun.into_iter().zip(slow).take(3) {
        read.extend(take(&mut reader, LARGE));
        assert_same(&read, &file);
    }
}

/// Reads files while the directory is away for so long.
fn directory_is_away(name: &str, length: Duration) {
    let mut site = Site::with(name, &[NEAR, FAR]);
    let known = site.file("known", 2 * MIB);
    assert_same(&site.read(NEAR, "files/known").body, &known);
    site.wait_copy(NEAR, "files/known");
    assert_same(&site.read(FAR, "files/known").body, &known);
    site.kill(DIRECTORY);
    let away = Instant::now();
    for number in 0.. {
        let new = site.file(&format!("new-{number}"), 2 * MIB + number);
        for node in [NEAR, FAR] {
            let asked = Instant::now();
            assert_same(&site.read(node, &format!("files/new-{number}")).body, &new);
            assert_same(&site.read(node, "files/known").body, &known);
            assert!(asked.elapsed() < DELAY, "{:?}", asked.elapsed());
        }
        if away.elapsed() > length {
            break;
        }
        thread::sleep(Duration::from_millis(500));
    }
    site.start(DIRECTORY);
    site.wait_copy(NEAR, "files/new-0");
}

#[test]
fn reads_go_on_while_the_directory_is_away() {
    directory_is_away("content-directory", Duration::from_secs(2));
}

#[test]
fn long_reads_go_on_while_the_directory_is_away_for_a_minute() {
    directory_is_away("content-directory-long", Duration::from_secs(60));
}

#[test]
fn no_reply_has_bytes_of_two_versions() {
    let site = Site::with("content-versions", &[NEAR]);
    let write = |version: u64| {
        std::fs::write(site.path("new"), version.to_le_bytes().repeat(6 * MIB / 8)).unwrap();
        std::fs::rename(site.path("new"), site.path("files/a.bin")).unwrap();
    };
    write(0);
    site.read(NEAR, "files/a.bin");
    let began = Instant::now();
    let has_seen_a_change = AtomicBool::new(false);
    // The race goes on for four seconds, and until a reader has seen two versions.
    let goes_on =
        || began.elapsed() < if has_seen_a_change.load(Relaxed) { Duration::from_secs(4) } else { PATIENCE };
    let read_versions = |node: u64| {
        let mut first = None;
        while goes_on() {
            // The node may cut a reply when the file changes.
            let Some(read) = site.try_read(node, "files/a.bin") else { continue };
            let version = *read.first_chunk::<8>().unwrap();
            assert!(read == version.repeat(read.len() / 8), "node {node} mixed two versions");
            has_seen_a_change.fetch_or(*first.get_or_insert(version) != version, Relaxed);
        }
    };
    let last = thread::scope(|scope| {
        for node in [ORIGIN, NEAR] {
            scope.spawn(move || read_versions(node));
        }
        let mut version = 0;
        while goes_on() {
            version += 1;
            write(version);
            thread::sleep(Duration::from_millis(100));
        }
        version
    });
    assert!(has_seen_a_change.load(Relaxed), "no reader saw two versions");
    assert_eq!(site.read(NEAR, "files/a.bin").body.first_chunk(), Some(&last.to_le_bytes()));
}
