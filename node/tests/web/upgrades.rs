//! Transfers that are under way while a node is upgraded or stopped.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use nix::sys::signal::Signal;

use crate::client::{Headers, Received, begin, get};
use crate::nodes::{Nodes, STALE};
use crate::origin::{Flag, Origin, Reply};
use crate::support::upgrade::wait_for_end;
use crate::support::{connect, wait};
use crate::{MIB, random};

/// More than the sockets and the read-ahead hold, so a paused download needs its source again.
const LENGTH: usize = 40 * MIB;

#[test]
fn cached_downloads_outlast_two_upgrades_without_their_origin() {
    let file = random(1, LENGTH);
    let origin = Origin::start(move |request| request.file("1", file));
    let mut nodes = Nodes::start(&origin.section("web", STALE));
    let token = [("authorization", "Bearer expiring")];
    get(&nodes.url(0, "web/private"), &token).assert(200, file);
    get(&nodes.url(0, "web/public"), &[]).assert(200, file);
    // Now only the disk has the files.
    nodes.restart(0);
    let download = |path, headers: Headers| begin("GET", &nodes.url(0, path), headers, b"").unwrap();
    let private = download("web/private", &token);
    let second = nodes[0].upgrade();
    let range = download("web/public", &[("range", "bytes=7-")]);
    origin.leave();
    let _third = nodes[0].upgrade();
    Received::read(private).assert(200, file);
    Received::read(range).assert(206, &file[7..]);
    [nodes[0].pid(), second.0].into_iter().for_each(wait_for_end);
    get(&nodes.url(0, "web/public"), &[]).assert(200, file);
}

#[test]
fn long_downloads_through_a_peer_outlast_upgrades_of_both_nodes() {
    let (file, release) = (random(2, LENGTH), Flag::new());
    let origin = Origin::start(move |request| match request.target.as_str() {
        "/uncacheable" => Reply::new(200, file).with("cache-control", "no-store"),
        _ => request.file("1", file),
    });
    let slow = Origin::start(move |request| request.file("1", file).hold(2 * MIB, release));
    // On a busy machine, the pause is long enough for hedges and splits. They abandon responses, whose unread bytes would count.
    slow.use_small_buffers();
    let sections = origin.section("web", "") + &slow.section("slow", "parallel_ranges = 0");
    let nodes = Nodes::start_each([&sections, ""]);
    nodes.shell.write("folder-0/file", file);
    get(&nodes.url(0, "web/cached"), &[]).assert(200, file);
    let downloads = ["web/cached", "slow/filling", "web/uncacheable", "folder-0/file"]
        .map(|path| [0, 1].map(|node| begin("GET", &nodes.url(node, path), &[], b"").unwrap()));
    let _successors = [0, 1, 1].map(|node| nodes[node].upgrade());
    release.set();
    downloads.into_iter().flatten().for_each(|download| Received::read(download).assert(200, file));
    (0..2).for_each(|node| wait_for_end(nodes[node].pid()));
    assert!(origin.sent() < 3 * LENGTH + MIB, "{}", origin.sent());
    // The old process cannot write the filling file to disk, so the later of its two readers may fetch it again.
    assert!(slow.sent() < 2 * LENGTH + MIB, "{}", slow.sent());
}

#[test]
fn an_upload_outlasts_an_upgrade() {
    let origin = Origin::start(|request| Reply::new(200, request.body.clone()));
    let nodes = Nodes::start(&origin.section("web", ""));
    let mut client = connect(nodes[0].address("files http://"));
    client
        .write_all(b"PUT /web/a HTTP/1.1\r\nHost: node\r\nConnection: close\r\nContent-Length: 4\r\n\r\nab")
        .unwrap();
    let _successor = nodes[0].upgrade();
    client.write_all(b"cd").unwrap();
    let mut reply = String::new();
    client.read_to_string(&mut reply).unwrap();
    assert!(reply.starts_with("HTTP/1.1 200") && reply.ends_with("abcd"), "{reply}");
}

#[test]
fn long_a_stop_and_an_upgrade_each_have_their_own_drain_time() {
    let keys =
        ["[node]\ndrain_s = 600\nupgrade_drain_s = 0\n", "[node]\ndrain_s = 600\nupgrade_drain_s = 7\n"];
    let nodes = Nodes::start_adjusted(["", ""], |texts| {
        texts.iter_mut().zip(keys).for_each(|(text, keys)| *text = text.replace("[node]\n", keys));
    });
    let file = random(3, LENGTH);
    let [stopped, upgraded] = [0, 1].map(|node| {
        let path = format!("folder-{node}/file");
        nodes.shell.write(&path, file);
        begin("GET", &nodes.url(node, &path), &[], b"").unwrap()
    });
    nodes[0].signal(Signal::SIGTERM);
    wait("the end of accepting", || TcpStream::connect(nodes[0].address("files http://")).err());
    let _successor = nodes[1].upgrade();
    // This takes longer than the default drain time of a stop.
    wait_for_end(nodes[1].pid());
    assert!(!Received::read(upgraded).is_whole);
    Received::read(stopped).assert(200, file);
    wait_for_end(nodes[0].pid());
}
