//! Racks with a node that has a packet path.

#![allow(clippy::unwrap_used, reason = "what goes wrong in a test fails it")]

mod beside_kernel;
mod ejection;
mod guests;
mod host_path;
mod hostile;
mod hot_keys;
mod intercept;
mod interests;
mod interfaces;
mod linearizable;
mod memcached_over_udp;
mod other_traffic;
mod rack;
mod routed;
mod same_server;
mod shared_path;
#[path = "../support/mod.rs"]
mod support;
mod tc_fast_path;
mod uplinks;
mod without_servers;
