//! The program as its users run it, on the loopback interface.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on ends here")]

#[path = "../released/mod.rs"]
mod released;
#[path = "../support/mod.rs"]
mod support;

mod admin;
mod certificates;
mod cli;
mod dashboard;
mod demo;
mod directory;
mod discovery;
mod disks;
mod embedded;
mod figures;
mod files;
mod health;
mod join;
mod layers;
mod limits;
mod logins;
mod manual;
mod membership;
mod memory_limit;
mod metrics_page;
mod monitoring;
mod mounted_ca;
mod page;
mod pki;
mod proxy;
mod proxy_failures;
mod readme;
mod reload;
mod reloaded_keys;
mod sharing;
mod starting;
mod systemd;
mod terminal;
mod threads;
mod tls;
mod traces;
mod troubles;
mod try_file;
mod unix_sockets;
mod upgrade;
