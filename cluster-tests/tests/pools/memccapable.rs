//! libmemcached's `memccapable`, which tries every command of a protocol, through the node.

use std::process::Command;
use std::time::Duration;

use cluster_tests::proxied::Proxied;
use cluster_tests::rack::{Process, find_program};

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

fn passes(protocol: &str, servers: usize) {
    let pool = Proxied::start(&format!("memccapable{protocol}-{servers}"), servers, "").unwrap();
    let (host, port) = (pool.address().ip().to_string(), pool.address().port().to_string());
    let mut command = Command::new(find_program("memccapable").unwrap());
    command.args(["-h", &host, "-p", &port, "-t", "5", "-v", protocol]);
    let mut process = Process::start("memccapable", pool.directory(), &mut command).unwrap();
    let (status, report) = (process.wait_end(DEADLINE).unwrap(), process.log_tail());
    assert!(status.success() && report.contains("All tests passed"), "{report}");
}
