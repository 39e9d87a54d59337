//! Slow readers take no more memory than `check` prints, and stop nobody.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};

use cluster_tests::loopback::free_address;
use cluster_tests::nginx::Nginx;
use node_part::http::CONNECTION_BYTES;
use serde_json::Value;
use socket2::{Domain, Socket, Type};

use crate::client::{Received, Shell, begin, get};
use crate::nodes::{Nodes, listener};
use crate::origin::{Flag, Origin, Reply};
use crate::support::{DEADLINE, Node, peak_resident_bytes, smartswitch, wait};
use crate::{MIB, random};

const READERS: usize = 4000;
/// A folder, a cacheable file of nginx, and one that is relayed.
const SOURCES: [&str; 3] = ["folder", "web", "web/no-store"];

/// Requests a path, and reads nothing. Small segments keep the kernel's buffers small.
fn stalled_reader(node: SocketAddr, index: usize, path: &str) -> TcpStream {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_recv_buffer_size(4096).unwrap();
    socket.set_tcp_mss(536).unwrap();
    // One address may have only a part of the connections.
    socket.bind(&SocketAddr::from((Ipv4Addr::new(127, 0, 0, 2 + (index % 8) as u8), 0)).into()).unwrap();
    socket.connect(&node.into()).unwrap();
    let mut stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(3 * DEADLINE)).unwrap();
    write!(stream, "GET /{path} HTTP/1.1\r\nhost: node\r\n\r\n").unwrap();
    stream
}

#[track_caller]
fn assert_begins(mut reader: &TcpStream) {
    let mut start = [0; 2000];
    reader.read_exact(&mut start).unwrap();
    assert!(start.starts_with(b"HTTP/1.1 200"), "{}", start.escape_ascii());
}

#[test]
fn a_full_budget_fails_no_download_over_quic_and_counts_each_chunk_once() {
    let file = random(1, 8 * MIB + 3);
    let origin = Origin::start(move |request| match request.target.as_str() {
        "/cached" => request.file("1", file),
        _ => Reply::new(200, file).with("cache-control", "no-store"),
    });
    // The nodes use QUIC, because the TCP port of node 0 is taken.
    let port = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    let nodes = Nodes::start_adjusted([&origin.section("web", ""), ""], |[gateway, reader]| {
        let address = gateway.split_once("[fabric]\nlisten = \"").unwrap().1.split('"').next().unwrap();
        port.bind(&address.parse::<SocketAddr>().unwrap().into()).unwrap();
        *reader = reader.replace("[node]\n", "[node]\nbuffers = '32MiB'\n");
    });
    nodes.shell.write("folder-1/cached", file);
    let cached = ["web/cached", "folder-1/cached"].map(|path| nodes.url(1, path));
    for url in &cached {
        wait("the origin", || (get(url, &[]).status == 200).then_some(()));
    }

    // The budget and the lane have room for eleven of these.
    let address = listener(&nodes[1], "files").trim_start_matches("http://").parse().unwrap();
    let request = |index| stalled_reader(address, index, &format!("web/{index}"));
    let _readers: Vec<TcpStream> = (0..16).map(request).inspect(assert_begins).collect();
    assert!(nodes[1].metric("smartswitch_buffers_bytes") > (16 * MIB) as f64);
    get(&nodes.url(1, "web/checked"), &[]).assert(200, file);

    let from_memory = || nodes[1].status()["content"]["memory_bytes"].as_u64().unwrap() as usize;
    for url in &cached {
        let before = from_memory();
        get(url, &[]).assert(200, file);
        // Each chunk counts with its header.
        assert_eq!(from_memory() - before, file.len() + 4 * file.len().div_ceil(MIB), "{url}");
    }
}

#[test]
fn stalled_readers_of_a_page_that_inflates_take_little_memory_and_stop_nobody() {
    const PAGE_READERS: usize = 100;
    let shell = Shell::new();
    shell.run("yes '<a href=\"/x\">' | head -c 20M | gzip >page.gz");
    let packed = std::fs::read(shell.home.join("page.gz")).unwrap();
    let origin = Origin::start(move |_| Reply::new(200, packed.clone()).with("content-encoding", "gzip"));
    let nodes = Nodes::start_each([&origin.section("web", "kind = 'pypi'"), ""]);
    let address = listener(&nodes[0], "files").trim_start_matches("http://").parse().unwrap();
    let before = peak_resident_bytes(nodes[0].pid());

    let request = |index| stalled_reader(address, index, "web/simple/tool/");
    let _readers: Vec<TcpStream> = (0..PAGE_READERS).map(request).inspect(assert_begins).collect();
    let page = get(&nodes.url(0, "web/simple/tool/"), &[]);
    assert!(page.is_whole && page.body.len() > 20 * MIB && page.body.starts_with(b"<a href=\"/web/x\">"));
    let grown = (peak_resident_bytes(nodes[0].pid()) - before) as usize;
    assert!(grown < PAGE_READERS * MIB, "{grown}");
    assert!(nodes[0].metric("smartswitch_buffers_bytes") as usize >= PAGE_READERS * MIB / 4);
}

/// A node with the Helm chart's default limit has more than this budget.
#[test]
fn thirty_two_downloads_at_a_time_are_cached_with_a_budget_of_96_mib() {
    let file = random(1, 4 * MIB + 3);
    let release = Flag::new();
    let origin = Origin::start(move |request| request.file("1", file).hold(MIB / 2, release));
    let nodes = Nodes::start_adjusted([&origin.section("web", ""), ""], |[node, _]| {
        *node = node.replace("[node]\n", "[node]\nbuffers = '96MiB'\n");
    });
    let start = |index| begin("GET", &nodes.url(0, &format!("web/{index}")), &[], b"").unwrap();
    let downloads: Vec<_> = (0..32).map(start).collect();
    release.set();
    for download in downloads {
        let reply = Received::read(download);
        reply.assert(200, file);
        assert!(reply.header("cache-status").contains("stored"), "{}", reply.header("cache-status"));
    }
}

#[test]
fn long_four_thousand_stalled_readers_stay_within_the_limit_and_stop_nobody() {
    node_part::listen::raise_open_files();
    let (shell, origin, file) = (Shell::new(), free_address().unwrap(), random(1, 5 * MIB + 3));
    shell.write("files/checked", file);
    shell.write("files/gaps", file);
    shell.run(&format!("cd files; seq 0 {READERS} | xargs truncate -s 50M; ln -s . no-store"));
    let home = shell.home.display();
    // The second `listen` has a small send buffer. The kernel would otherwise queue megabytes for each relayed response.
    let server = format!(
        "listen {origin} sndbuf=16k backlog=4096; root {home}/files; location /no-store/ {{ add_header cache-control no-store; }}"
    );
    let _nginx = Nginx::start(&shell.home, free_address().unwrap().into(), "", &server).unwrap();
    let configuration = format!(
        "[admin]\nlisten = '127.0.0.1:0'\n[content]\nlisten = '127.0.0.1:0'\nmemory = '64MiB'\n\
         disk = '{home}/disk'\ncapacity = '1GiB'\n\
         [[origin]]\nname = 'folder'\npath = '{home}/files'\n[[origin]]\nname = 'web'\nurl = 'http://{origin}/'\n"
    );
    shell.write("node.toml", configuration);
    let path = shell.home.join("node.toml");
    let report: Value =
        serde_json::from_str(&smartswitch(&["check", "--json", path.to_str().unwrap()], 0)).unwrap();
    let node = Node::start_file(&path);
    let url = listener(&node, "files");
    get(&format!("{url}/web/gaps"), &[("range", "bytes=0-99999")]).assert(206, &file[..100_000]);

    let address = url.trim_start_matches("http://").parse().unwrap();
    let request =
        |index| stalled_reader(address, index, &format!("{}/{index}", SOURCES[index % SOURCES.len()]));
    let readers: Vec<TcpStream> = (0..READERS).map(request).collect();
    readers.iter().for_each(assert_begins);
    for source in SOURCES {
        get(&format!("{url}/{source}/checked"), &[]).assert(200, file);
    }
    get(&format!("{url}/folder/checked"), &[("range", "bytes=7-199999")]).assert(206, &file[7..200_000]);
    get(&format!("{url}/web/gaps"), &[]).assert(200, file);

    // The total of `check` also has full tables, and TLS for each connection. These readers need neither.
    let share = |name: &str| report["memory"][name].as_u64().unwrap();
    let limit = share("caches") + share("buffers") + READERS as u64 * CONNECTION_BYTES;
    let peak = peak_resident_bytes(node.pid());
    println!("{} MiB at most, of {} MiB", peak >> 20, limit >> 20);
    assert!(peak <= limit.min(share("total")), "{peak} of {limit} bytes");
    assert!(node.metric("smartswitch_buffers_refusals_total") > 0.0, "the budget was never used up");
    drop(readers);
    wait("an empty budget", || (node.metric("smartswitch_buffers_bytes") == 0.0).then_some(()));
}
