//! Killed nodes, flipped bits and full disks.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use crate::site::{MIB, NEAR, ORIGIN, Site, assert_same, take};

const FILE: usize = 32 * MIB;

#[test]
fn a_killed_node_serves_from_its_disk_and_publishes_nothing_twice() {
    let mut site = Site::with("content-killed", &[NEAR]);
    let (filling, kept) = (site.file("filling", FILE), site.file("kept", FILE + 1));
    assert_same(&site.read(NEAR, "files/kept").body, &kept);
    site.wait_copy(NEAR, "files/kept");
    drop(take(&mut site.open(NEAR, "files/filling"), FILE / 2));
    site.kill(NEAR);
    site.start(NEAR);
    let published = || site.count(NEAR, "published_copies");
    let reply = site.read(NEAR, "files/kept");
    assert_eq!(reply.from, "disk");
    assert_same(&reply.body, &kept);
    assert_same(&site.read(NEAR, "files/filling").body, &filling);
    site.wait_copy(NEAR, "files/filling");
    // The chunks of the second file, and its description.
    assert!(published() <= (FILE / MIB + 1) as u64, "{} copies were published again", published());
    assert_eq!(site.count(NEAR, "differing_chunks"), 0);
}

#[test]
fn a_restarted_node_serves_its_copy_while_the_node_with_the_folder_is_down() {
    let mut site = Site::with_folder_keys("content-restarted-alone", &[NEAR], "stale_if_error = true");
    let file = site.file("a.bin", 3 * MIB);
    assert_same(&site.read(NEAR, "files/a.bin").body, &file);
    site.wait_copy(NEAR, "files/a.bin");
    site.kill(ORIGIN);
    site.kill(NEAR);
    site.start(NEAR);
    assert_same(&site.read(NEAR, "files/a.bin").body, &file);

    // Without the directory, only the stored description tells of `stale_if_error`.
    site.kill(crate::DIRECTORY);
    site.kill(NEAR);
    site.start(NEAR);
    assert_same(&site.read(NEAR, "files/a.bin").body, &file);
}

#[test]
fn flipped_bits_on_a_disk_are_never_served() {
    let mut site = Site::with("content-flipped", &[NEAR]);
    let file = site.file("a.bin", FILE);
    assert_same(&site.read(NEAR, "files/a.bin").body, &file);
    site.wait_copy(NEAR, "files/a.bin");
    site.kill(NEAR);
    let chunks = site.data(NEAR).join("content/smartswitch-chunks");
    let disk = File::options().read(true).write(true).open(chunks).unwrap();
    // Chunks begin behind the first MiB, and are a little longer than one.
    for at in (2..FILE / MIB).step_by(2) {
        let (mut byte, at) = ([0], (at * MIB + 4711) as u64);
        disk.read_exact_at(&mut byte, at).unwrap();
        disk.write_all_at(&[byte[0] ^ 0x10], at).unwrap();
    }
    disk.sync_all().unwrap();
    site.start(NEAR);
    assert_same(&site.read(NEAR, "files/a.bin").body, &file);
    let status = site.admin(NEAR).status().unwrap();
    let damaged = status["content"]["store"]["counters"]["damaged"].as_u64().unwrap();
    assert!(damaged >= 10, "{status}");
    assert!(site.count(NEAR, "disk_bytes") > 0 && site.count(NEAR, "origin_bytes") > 0, "{status}");
}

#[test]
fn a_full_disk_stops_no_reader() {
    let mut site = Site::prepare("content-full");
    site.small_disk(NEAR, 900 << 20);
    site.start(crate::DIRECTORY);
    site.start_reader(ORIGIN);
    site.start_reader(NEAR);
    let first = site.file("first", FILE);
    assert_same(&site.read(NEAR, "files/first").body, &first);
    site.fill_disk(NEAR);
    for number in 0..4 {
        let (name, len) = (format!("more-{number}"), FILE + number);
        let file = site.file(&name, len);
        assert_same(&site.read(NEAR, &format!("files/{name}")).body, &file);
    }
    assert_same(&site.read(NEAR, "files/first").body, &first);
    site.clear_disk(NEAR);
    site.wait_copy(NEAR, "files/more-3");
}
