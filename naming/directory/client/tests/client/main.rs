//! The client against scripted servers.

#![allow(clippy::unwrap_used, reason = "what goes wrong in a test fails it")]

mod scripted;
mod splits;
mod strange_servers;
mod watch;
