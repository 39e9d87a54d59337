//! Slow readers take no more memory than `check` prints, and stop nobody.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};

use cluster_tests::loopback::free_address;
use cluster_tests::nginx::Nginx;
use serde_json::Value;
use socket2::{Domain, Socket, Type};

use crate::client::{Shell, get};
use crate::nodes::listener;
use crate::support::{DEADLINE, Node, smartswitch};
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

fn peak_bytes(node: &Node) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim_end_matches("kB").trim().parse::<u64>().unwrap() << 10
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
    for mut reader in &readers {
        let mut start = [0; 2000];
        reader.read_exact(&mut start).unwrap();
        assert!(start.starts_with(b"HTTP/1.1 200"), "{}", start.escape_ascii());
    }
    for source in SOURCES {
        get(&format!("{url}/{source}/checked"), &[]).assert(200, file);
    }
    get(&format!("{url}/folder/checked"), &[("range", "bytes=7-199999")]).assert(206, &file[7..200_000]);
    get(&format!("{url}/web/gaps"), &[]).assert(200, file);

    let (peak, limit) = (peak_bytes(&node), report["memory"]["total"].as_u64().unwrap());
    println!("{} MiB at most, of {} MiB", peak >> 20, limit >> 20);
    assert!(peak <= limit, "{peak} of {limit} bytes");
    assert!(node.metric("smartswitch_buffers_refusals_total") > 0.0, "the budget was never used up");
    drop(readers);
    node.wait_metric("smartswitch_buffers_bytes", 0.0);
}
