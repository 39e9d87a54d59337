//! Finds the obstacles to a node beside the kernel that the node's own probes cannot notice. `check` looks once, and the [`Inspector`]
//! keeps looking for `status`.
//!
//! | module | what it finds |
//! |---|---|
//! | `firewall` | chains that stop the packets that cross the bridge |
//! | `programs` | TC programs that run before the node's |
//! | `conflicts` | other hosts that answer ARP for a VIP |

mod conflicts;
mod firewall;
mod programs;

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;
use std::{fs, thread};

use node_part::config::{Document, Located};
use parking_lot::Mutex;

use self::conflicts::Conflict;
use self::firewall::{Bridge, Obstacle};
use super::interfaces::Interface;
use crate::config::Beside;
use crate::{Config, ruleset};

/// The pause between two inspections.
const INTERVAL: Duration = Duration::from_secs(4);
/// The setting that gives the packets of all bridges to the families `ip` and `inet`. It exists only while `br_netfilter` is loaded.
const CALL_IPTABLES: &str = "/proc/sys/net/bridge/bridge-nf-call-iptables";

/// Takes what `check` needs of the host, in a process that is about to give up its rights.
pub(crate) fn read_early() {
    programs::read_early();
    conflicts::open_early();
}

/// Warns of each chain of the firewall that is in the way of the node's bridge.
pub(crate) fn warn_of_firewall(document: &Document<'_>, config: &Config) {
    let Some(bridge) = config.beside.as_ref().and_then(find_bridge) else { return };
    for Obstacle { problem, remedy, .. } in
        read_obstacles(&bridge).unwrap_or_else(|unreadable| vec![unreadable])
    {
        document.warn(&config.places.section, problem, remedy);
    }
}

/// Warns of each VIP that another host answers for, if the node is beside the kernel and manages its VIPs. Blocks for half a second.
pub fn warn_of_conflicts(document: &Document<'_>, config: &Config, vips: &[Located<Ipv4Addr>]) {
    let Some(beside) = &config.beside else { return };
    let addresses: Vec<Ipv4Addr> = vips.iter().map(|vip| vip.value).collect();
    for Conflict { vip, problem, remedy } in find_conflicts(beside, &addresses) {
        if let Some(key) = vips.iter().find(|key| key.value == vip) {
            document.warn(&key.span, problem, remedy);
        }
    }
}

/// Returns a note for each TC program that runs before the node's.
pub(crate) fn program_notes(beside: &Beside) -> Vec<String> {
    let ports = find_bridge(beside).map(|bridge| bridge.ports).unwrap_or_default();
    programs::notes(&beside.interface, &ports)
}

fn find_conflicts(beside: &Beside, vips: &[Ipv4Addr]) -> Vec<Conflict> {
    if !beside.manages_vips {
        return Vec::new();
    }
    // The supervisor and the probes of `check` report an interface that is missing or down, and missing rights.
    conflicts::find(&beside.interface, vips).unwrap_or_default()
}

/// Returns `None` for a node with `interface`, and while the bridge is missing.
fn find_bridge(beside: &Beside) -> Option<Bridge> {
    if !beside.is_bridge {
        return None;
    }
    let interface = Interface::find(&beside.interface).ok()??;
    let ports = interface.ports().ok()?.into_iter().map(|port| port.name).collect();
    let calls_iptables =
        fs::read_to_string(CALL_IPTABLES).is_ok_and(|value| value.trim() != "0" || interface.calls_iptables);
    Some(Bridge { name: interface.name, ports, calls_iptables })
}

/// The error is the finding that the firewall cannot be read.
fn read_obstacles(bridge: &Bridge) -> Result<Vec<Obstacle>, Obstacle> {
    let family = if bridge.calls_iptables { None } else { Some("bridge") };
    let ruleset = ruleset::read(family).map_err(|error| Obstacle {
        is_total: false,
        problem: format!(
            "the firewall may drop the packets that cross the bridge {}, and `nft` cannot list it: {error}",
            bridge.name
        ),
        remedy: "install or update the package nftables".to_owned(),
    })?;
    Ok(firewall::obstacles(&ruleset, bridge))
}

/// The result of an inspection. Each sentence has its remedy.
#[derive(Clone, Default)]
pub(crate) struct Findings {
    pub(crate) faults: Vec<String>,
    pub(crate) notes: Vec<String>,
}

/// The handle of the thread that inspects the host. Nobody waits for that thread, because `nft` may take long.
pub(crate) struct Inspector {
    findings: Arc<Mutex<Findings>>,
    stop: Sender<()>,
}

impl Inspector {
    pub(crate) fn start(beside: Beside, vips: Vec<Ipv4Addr>) -> Self {
        let findings = Arc::<Mutex<Findings>>::default();
        let published = Arc::clone(&findings);
        let (stop, stopped) = mpsc::channel();
        thread::spawn(move || {
            let mut firewall = FirewallWatch::default();
            loop {
                let found = inspect(&beside, &vips, &mut firewall);
                let known = std::mem::replace(&mut *published.lock(), found.clone());
                log_new(&found.faults, &known.faults);
                log_new(&found.notes, &known.notes);
                if stopped.recv_timeout(INTERVAL) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
            }
        });
        Self { findings, stop }
    }

    pub(crate) fn findings(&self) -> Findings {
        self.findings.lock().clone()
    }

    /// Lets the thread end after its current inspection.
    pub(crate) fn stop(&self) {
        _ = self.stop.send(());
    }
}

fn inspect(beside: &Beside, vips: &[Ipv4Addr], firewall: &mut FirewallWatch) -> Findings {
    let mut findings = Findings { faults: Vec::new(), notes: program_notes(beside) };
    if let Some(bridge) = find_bridge(beside) {
        for Obstacle { is_total, problem, remedy } in firewall.obstacles(bridge) {
            let list = if *is_total { &mut findings.faults } else { &mut findings.notes };
            list.push(format!("{problem}; {remedy}"));
        }
    }
    for Conflict { problem, remedy, .. } in find_conflicts(beside, vips) {
        findings.faults.push(format!("{problem}; {remedy}"));
    }
    findings
}

fn log_new(found: &[String], known: &[String]) {
    found.iter().filter(|finding| !known.contains(finding)).for_each(|finding| tracing::warn!("{finding}"));
}

/// Reads the firewall only when it or the bridge has changed.
#[derive(Default)]
struct FirewallWatch {
    /// The inputs of the last successful reading: the bridge, and the generation of the ruleset.
    inputs: Option<(Bridge, Option<u32>)>,
    obstacles: Vec<Obstacle>,
    budget: ruleset::ReadingBudget,
}

impl FirewallWatch {
    fn obstacles(&mut self, bridge: Bridge) -> &[Obstacle] {
        let inputs = (bridge, ruleset::generation());
        if self.inputs.as_ref() != Some(&inputs)
            && let Some(read) = self.budget.spend(|| read_obstacles(&inputs.0))
        {
            // A failure may end without a change of the ruleset, for example when `nft` is installed.
            self.inputs = if read.is_ok() { Some(inputs) } else { None };
            self.obstacles = read.unwrap_or_else(|unreadable| vec![unreadable]);
        }
        &self.obstacles
    }
}
