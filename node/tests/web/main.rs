//! The relay for HTTP origins, with real clients and servers: large bodies come to the nodes once, and only permitted readers get them.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on ends here")]

// The parts that tests are built from.
mod client;
mod nodes;
mod origin;
#[path = "../support/mod.rs"]
mod support;

// Real clients.
mod analytics;
mod arguments;
mod buckets;
mod hub;
mod images;
mod lfs;
mod mirror;
mod packages;
mod presets;
mod s3;

// Rules that hold for all clients.
mod absent;
mod client_ca;
mod commands;
mod connect;
mod credentials;
mod digests;
mod downloads;
mod input_limits;
mod jobs;
mod leaks;
mod lifetimes;
mod loading;
mod loops;
mod memory;
mod node_names;
mod outages;
mod pages;
mod parallel;
mod passwords;
mod peers;
mod permissions;
mod pipelining;
mod pooled;
mod ranges;
mod rate_limits;
mod relay;
mod reloaded_keys;
mod responses;
mod services;
mod tls;
mod transfers;
mod upgrades;
mod uploads;

const MIB: usize = 1 << 20;
/// An `ETag` that can be a hash of the content, as those of S3 are. Users share such a body.
const MD5: &str = "0f343b0931126a20f133d67c2b018a3b";

/// Returns a body that does not compress. Each seed gives another body.
fn random(seed: u64, length: usize) -> &'static [u8] {
    test_kit::random::Random::new(seed).bytes(length).leak()
}

/// Runs `read` for both nodes. The first read must cost the origin one body of `length` bytes, the second less than 1 % of that.
/// `sent` returns the origin's total.
#[track_caller]
fn assert_comes_once(length: usize, sent: impl Fn() -> usize, read: impl Fn(usize)) {
    let [first, second] = [0, 1].map(|node| {
        let before = sent();
        read(node);
        sent() - before
    });
    println!("{length} bytes cost the origin {first} at the first node, {second} at the second");
    assert!((length..length + length / 20).contains(&first), "the first node's reader cost {first}");
    assert!(second < length / 100, "the second node's reader cost {second}");
}
