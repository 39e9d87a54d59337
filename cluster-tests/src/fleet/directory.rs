//! Questions to the name directory of the nodes.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Output};

use serde_json::Value;

use super::{Fleet, admin, id, smartswitch};
use crate::rack::{Process, command, smartswitch_binary};

impl Fleet {
    /// `smartswitch directory`, asked of a node.
    pub fn directory(&self, node: u64, arguments: &[&str]) -> Output {
        self.asking(node, arguments).output().unwrap()
    }

    /// The same, before it is begun.
    pub fn asking(&self, node: u64, arguments: &[&str]) -> Command {
        let admin = admin(node).to_string();
        let namespace = self.racks.as_ref().map(|racks| racks.rack(node).namespace.as_str());
        let mut command = command(namespace, "env").unwrap();
        command.arg(smartswitch_binary().unwrap());
        command.args(["directory", "--admin", &admin]).args(arguments);
        command
    }

    /// Starts a node that has a directory of its own, which begins with a backup. What data it had is gone.
    pub fn start_restored(&mut self, node: u64, backup: &Path) {
        drop(self.nodes.remove(&node));
        let data = self.data(node);
        if data.exists() {
            std::fs::remove_dir_all(&data).unwrap();
        }
        std::fs::write(self.configuration(node), self.alone(node)).unwrap();
        let configuration = self.configuration(node);
        let restore =
            ["directory", "restore", backup.to_str().unwrap(), "--config", configuration.to_str().unwrap()];
        smartswitch(&restore);
        self.start(node);
    }

    /// What it prints, which has to end well.
    pub fn said(&self, node: u64, arguments: &[&str]) -> String {
        let output = self.directory(node, arguments);
        let log = || self.nodes.get(&node).map(Process::log_tail).unwrap_or_default();
        assert!(
            output.status.success(),
            "{arguments:?}: {}\n{}",
            String::from_utf8_lossy(&output.stderr),
            log()
        );
        String::from_utf8(output.stdout).unwrap()
    }

    pub fn status(&self, node: u64) -> Value {
        serde_json::from_slice(&self.directory(node, &["status", "--json"]).stdout).unwrap_or_default()
    }

    pub fn metric(&self, node: u64, name: &str) -> f64 {
        let metrics = self.admin(node).metrics();
        metrics.map(|metrics| metrics.sum(name)).unwrap_or_default()
    }

    /// Who leads, once somebody does.
    pub fn leader(&self) -> u64 {
        self.wait("a leader", |fleet| {
            let asked = fleet.running().into_iter().map(|node| fleet.status(node));
            let leads = |status: Value| {
                let leader = status["shards"][0]["leader"].as_str()?;
                u64::from_str_radix(leader, 16).ok()
            };
            asked.into_iter().find_map(leads)
        })
    }

    /// A running member that does not lead.
    pub fn follower(&self) -> u64 {
        let leader = self.leader();
        self.running().into_iter().find(|node| *node != leader).unwrap()
    }

    /// The members that vote, as a node tells.
    pub fn voters(&self, node: u64) -> Vec<u64> {
        let status = self.status(node);
        let members = status["shards"][0]["members"].as_array().cloned().unwrap_or_default();
        let votes = |member: &Value| member["role"] == "leader" || member["role"] == "voter";
        let voters = members.iter().filter(|member| votes(member));
        voters.map(|member| u64::from_str_radix(member["node"].as_str().unwrap(), 16).unwrap()).collect()
    }

    /// Waits until `node` is registered, as `asked` sees it.
    pub fn registered(&self, asked: u64, node: u64) {
        self.wait("a registration", |fleet| {
            let listed = String::from_utf8(fleet.directory(asked, &["ls", "/node"]).stdout).unwrap();
            listed.contains(&id(node)).then_some(())
        });
    }

    /// Waits until all members have what is committed now.
    pub fn catch_up(&self) {
        let shards = |fleet: &Self| fleet.status(fleet.running()[0])["shards"].as_array().cloned();
        let committed: BTreeMap<String, u64> = self.wait("leaders of all shards", |fleet| {
            let shards = shards(fleet).filter(|shards| !shards.is_empty())?;
            let led = |shard: &Value| {
                let led = shard["leader"].is_string().then(|| shard["committed"].as_u64())??;
                Some((shard["id"].as_str()?.to_owned(), led))
            };
            shards.iter().map(led).collect()
        });
        self.wait("all members at what was committed", |fleet| {
            let shards = shards(fleet)?;
            let are_there = |(id, committed): (&String, &u64)| {
                let members = shards.iter().find(|shard| shard["id"] == **id)?["members"].as_array()?;
                let has = |member: &Value| member["applied"].as_u64().is_some_and(|at| at >= *committed);
                Some(members.iter().all(has))
            };
            committed.iter().all(|shard| are_there(shard) == Some(true)).then_some(())
        });
    }

    /// Waits until all members of each shard are at the same entry with the same state: once nobody writes.
    pub fn agree(&self) {
        self.wait("all members at the same entry with the same state", |fleet| {
            let status = fleet.status(fleet.running()[0]);
            let shards = status["shards"].as_array().filter(|shards| !shards.is_empty())?;
            shards.iter().all(agrees).then_some(())
        });
    }
}

fn agrees(shard: &Value) -> bool {
    let state = |member: &Value| (member["applied"].clone(), member["checksum"].clone());
    let Some(members) = shard["members"].as_array() else { return false };
    let first = members.first().map(state);
    shard["leader"].is_string()
        && first.as_ref().is_some_and(|(applied, _)| applied.is_number())
        && members.iter().all(|member| Some(state(member)) == first)
}
