//! Upgrades of a node. Its later processes are no children of the test.

use cluster_tests::upgrade::{Successor, has_ended};
use serde_json::Value;

use super::{Node, wait};

impl Node {
    pub fn upgrade(&self) -> Successor {
        let printed = self.run("upgrade --json", 0);
        // A warning follows on stderr if the directory is not available yet.
        let upgraded: Value = serde_json::from_str(printed.lines().next().unwrap()).unwrap();
        Successor(upgraded["pid"].as_u64().unwrap() as u32)
    }
}

pub fn wait_for_end(pid: u32) {
    wait("the end of the old process", || has_ended(pid).then_some(()));
}
