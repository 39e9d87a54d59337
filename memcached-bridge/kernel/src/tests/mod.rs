//! Tests of the compiled programs in this machine's kernel. Each has a network namespace of its own.

#![allow(clippy::unwrap_used, reason = "what goes wrong in a test fails it")]

mod hooks;
mod peer;
mod requests;
mod segment;
mod simulation;

use nix::sched::{CloneFlags, unshare};

fn enter_new_network() {
    unshare(CloneFlags::CLONE_NEWNET).expect("this test needs root");
}
