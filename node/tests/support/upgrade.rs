//! Upgrades of a node. Its later processes are no children of the test.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use super::{Node, wait};

/// A process that an upgrade has started. It is killed when this is dropped.
pub struct Successor(pub u32);

impl Node {
    pub fn upgrade(&self) -> Successor {
        let upgraded: Value = serde_json::from_str(&self.run("upgrade --json", 0)).unwrap();
        Successor(upgraded["pid"].as_u64().unwrap() as u32)
    }
}

impl Drop for Successor {
    fn drop(&mut self) {
        if !has_ended(self.0) {
            _ = kill(Pid::from_raw(self.0 as i32), Signal::SIGKILL);
        }
    }
}

pub fn wait_for_end(pid: u32) {
    wait("the end of the old process", || has_ended(pid).then_some(()));
}

fn has_ended(pid: u32) -> bool {
    std::fs::read_link(format!("/proc/{pid}/exe")).is_err()
}
