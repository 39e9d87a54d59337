//! Pools over TCP, with real memcached servers and real clients.

#![allow(clippy::unwrap_used, reason = "what goes wrong in a test fails it")]

mod client_suites;
mod clients;
mod differential;
mod failures;
mod host_settings;
mod idle;
mod in_kernel;
mod keys_on_disk;
mod linearizable;
mod memccapable;
mod placement;
mod routes;
mod shared_pools;
#[path = "../support/mod.rs"]
mod support;
