//! Racks in network namespaces: real clients, real memcached servers, a real switch between them, real faults.
//!
//! A [`rack::Rack`] is one switch namespace and one namespace per host, wired with `veth` pairs. Tests run code
//! inside a host, break servers and links, capture and inject frames, and check what came out. Everything a rack
//! starts is a child process of the test, and is gone when the rack is dropped. The folder of a failed test stays.
//!
//! This crate is not a simulator: time, loss and scheduling are the kernel's. The deterministic tests live beside
//! the sans-io cores they test.
//!
//! | module | what it is |
//! |---|---|
//! | [`rack`] | the rack: hosts, servers, the switch under test, faults |
//! | `bench` | what benchmarks have in common (feature `bench`) |
//! | [`browser`] | headless Chromium, for the tests of the page |
//! | [`config`] | the configuration file of the `smartswitch` program |
//! | [`crowd`] | many racks with slow uplinks that read the same file at once |
//! | [`admin`] | what the node's admin server says: health, status, metrics |
//! | `fleet` | nodes with a directory in processes of their own, and faults between them (feature `directory`) |
//! | [`hadoop`] | Hadoop's servers, clients and jobs |
//! | [`memcached`] | commands in all three encodings, a UDP client, a TCP client |
//! | [`wire`] | frames made by hand, injected and captured |
//! | [`linearizability`] | histories of concurrent commands and the check that one register per key explains them |
//! | [`kafka`] | a Kafka broker, its tools, and clients in several languages |
//! | [`line`](mod@line) | a relay that puts a server at a distance |
//! | `linked` | a node and its clients on two hosts, with a link that may be faulty (feature `directory`) |
//! | [`load`] | load generators: open and closed loop, UDP and TCP |
//! | [`loopback`] | programs that serve on the loopback interface |
//! | [`nginx`] | nginx, as an origin and to compare with |
//! | [`open_files`] | how many files this process and its children may open |
//! | [`proxied`] | memcached servers and a node that serves them over TCP, as a pool or by a route, on the loopback interface |
//! | [`random`] | a small seeded generator |
//! | `routed` | racks with networks of their own behind a router, whose nodes are their switches (feature `directory`) |
//! | [`rsyslog`] | rsyslog as a relay, to compare filters with |
//! | [`scratch`] | a directory that goes when it is no longer needed |
//! | [`upgrade`] | the processes that `smartswitch upgrade` starts |
//! | [`wait`] | waiting for a condition, with a deadline |

pub mod admin;
#[cfg(feature = "bench")]
pub mod bench;
pub mod browser;
pub mod config;
pub mod crowd;
pub mod error;
#[cfg(feature = "directory")]
pub mod fleet;
#[cfg(feature = "directory")]
pub mod hadoop;
pub mod kafka;
pub mod line;
pub mod linearizability;
#[cfg(feature = "directory")]
pub mod linked;
pub mod load;
pub mod loopback;
pub mod memcached;
pub mod metric_names;
pub mod nginx;
pub mod open_files;
pub mod proxied;
pub mod rack;
#[cfg(feature = "directory")]
pub mod routed;
pub mod rsyslog;
pub mod scratch;
pub mod upgrade;
pub mod wait;
pub mod wire;

use std::path::PathBuf;

pub use error::RackError;
pub use test_kit::random;

/// The folder with what `ops/setup` fetches and builds.
pub fn cache() -> PathBuf {
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let home = || PathBuf::from(std::env::var_os("HOME").unwrap_or_default()).join(".cache");
    cache.unwrap_or_else(home).join("smartswitch")
}
