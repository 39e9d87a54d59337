//! Servers and clients in one process, with real stores and a network in memory.

#![allow(clippy::unwrap_used, reason = "what goes wrong in a test fails it")]

mod archive;
mod backup;
mod balance;
mod beginning;
mod cache;
mod failures;
mod fleet;
mod format;
mod forwarding;
mod panics;
mod records;
mod releases;
mod service;
mod strangers;
mod support;
