//! Upgrades of a node. Its later processes are no children of the test.

use std::process::Command;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::rack::{run, smartswitch_binary};

/// The id of a process that an upgrade has started. The process is killed when this is dropped.
#[derive(Debug)]
pub struct Successor(pub u32);

impl Successor {
    /// Runs `smartswitch upgrade` for the node with this admin server. Panics if the upgrade fails.
    #[allow(clippy::unwrap_used, reason = "an error fails the test")]
    pub fn start(admin: &str) -> Self {
        let mut command = Command::new(smartswitch_binary().unwrap());
        let printed = run(command.args(["upgrade", "--json", "--admin", admin]), "").unwrap();
        Self(serde_json::from_str::<Value>(&printed).unwrap()["pid"].as_u64().unwrap() as u32)
    }
}

impl Drop for Successor {
    fn drop(&mut self) {
        if !has_ended(self.0) {
            _ = kill(Pid::from_raw(self.0.cast_signed()), Signal::SIGKILL);
        }
    }
}

/// Returns whether a process has ended, even if nobody has reaped it yet.
pub fn has_ended(pid: u32) -> bool {
    std::fs::read_link(format!("/proc/{pid}/exe")).is_err()
}
