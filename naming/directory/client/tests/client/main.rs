//! The client against scripted servers.

#![allow(clippy::unwrap_used, reason = "what goes wrong in a test fails it")]

mod outdated_maps;
mod scripted;
mod splits;
mod strange_servers;
mod watch;
