//! libmemcached's `memccapable`, which tries every command of a protocol, through the node.

use std::net::SocketAddrV4;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cluster_tests::proxied::Proxied;
use cluster_tests::rack::{Process, find_program};
use cluster_tests::scratch::Scratch;

const DEADLINE: Duration = Duration::from_secs(60);

#[test]
fn ascii_with_one_server() {
    passes("-a", 1);
}

#[test]
fn ascii_with_two_servers() {
    passes("-a", 2);
}

#[test]
fn binary_with_one_server() {
    passes("-b", 1);
}

#[test]
fn binary_with_two_servers() {
    passes("-b", 2);
}

#[test]
fn long_both_protocols_over_faulty_links() {
    let scratch = Scratch::new("memccapable-faulty").unwrap();
    crate::in_kernel::over_many_faulty_links(|address| {
        passes_at(address, "-a", scratch.path());
        passes_at(address, "-b", scratch.path());
    });
}

fn passes(protocol: &str, servers: usize) {
    let pool = Proxied::start(&format!("memccapable{protocol}-{servers}"), servers, "").unwrap();
    passes_at(pool.address(), protocol, pool.directory());
}

fn passes_at(server: SocketAddrV4, protocol: &str, directory: &Path) {
    let (host, port) = (server.ip().to_string(), server.port().to_string());
    let mut command = Command::new(find_program("memccapable").unwrap());
    command.args(["-h", &host, "-p", &port, "-t", "5", "-v", protocol]);
    let mut process = Process::start("memccapable", directory, &mut command).unwrap();
    let (status, report) = (process.wait_end(DEADLINE).unwrap(), process.log_tail());
    assert!(status.success() && report.contains("All tests passed"), "{report}");
}
