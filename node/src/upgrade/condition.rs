//! How well a process serves. The old process describes its condition, and the new one must reach it.

use std::collections::BTreeSet;
use std::io;
use std::time::Instant;

use serde::{Deserialize, Serialize};

use super::channel::Offer;
use super::preflight;
use crate::reload::Reloader;

/// The part whose work the old process keeps for a while after the handover. Its clients reach their servers in any case.
const INTERCEPT: &str = "intercept";
const NO_LEASE: &str = "it gets no lease in the directory; check the changes to [node] and [fabric], and `smartswitch directory status`";

#[derive(Deserialize, Serialize)]
pub(super) struct Condition {
    /// The parts that have neither a trouble nor a fault.
    sound_parts: Vec<String>,
    /// Whether the node is registered in the directory.
    pub(super) has_lease: bool,
    /// The ports that the process has, or may be waiting for.
    pub(super) ports: BTreeSet<u16>,
}

impl Condition {
    /// Describes this process. Blocks.
    pub(super) fn of(node: &Reloader) -> io::Result<Self> {
        let mut parts = node.registry.describe();
        for status in &mut parts {
            let Some(part) = node.registry.part(&status.name) else { continue };
            // The registry's troubles may be some seconds old.
            status.troubles.extend(part.troubles());
            // An external fault must not excuse a fault of the new process.
            let external = part.external_faults();
            status.faults.retain(|fault| !external.contains(fault));
        }
        let mut ports = preflight::own_ports()?;
        if parts.iter().any(|part| !part.troubles.is_empty()) {
            let configured = preflight::listen_addresses(&node.file_in_force().document());
            ports.extend(configured.iter().map(|(_, address)| address.port()));
        }
        parts.retain(|part| part.runs && part.troubles.is_empty() && part.faults.is_empty());
        let sound_parts = parts.into_iter().map(|part| part.name).collect();
        Ok(Self { sound_parts, has_lease: has_lease(node), ports })
    }
}

fn has_lease(node: &Reloader) -> bool {
    let registration = node.directory().and_then(|directory| *directory.registration().borrow());
    registration.is_some_and(|registration| Instant::now() < registration.until.into_std())
}

impl Offer {
    /// Names the first thing that worked in the old process, and does not work in this one. Blocks.
    pub(super) fn regression(&self, node: &Reloader) -> Option<String> {
        let mut stopped = node.registry.describe().into_iter().filter(|part| !part.runs);
        if let Some(part) = stopped.find(|part| self.running_parts.contains(&part.name)) {
            return Some(part.lines().join("\n"));
        }
        for name in self
            .running_parts
            .iter()
            .filter(|name| *name != INTERCEPT && self.condition.sound_parts.contains(name))
        {
            let Some(part) = node.registry.part(name) else { continue };
            if let Some(problem) = part.troubles().into_iter().chain(part.faults()).next() {
                return Some(format!("{name}: {problem}"));
            }
        }
        if self.condition.has_lease && node.directory().is_some() && !has_lease(node) {
            return Some(NO_LEASE.to_owned());
        }
        None
    }
}
