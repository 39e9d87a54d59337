//! Follows the links of the ports. A port that loses its link loses its stations, so that their frames find another path.

use fabric_dataplane::io::PortId;
use fabric_dataplane::stations::Stations;
use fabric_dpdk::{Member, PortSpec, Ports};

/// Checks after the loss of a link that flush its stations. Frames in its queues may bring some back after the first.
const FLUSHES: u8 = 2;

/// The link of one port.
pub(crate) struct Link {
    id: PortId,
    name: String,
    /// Whether a cable is expected. Virtual machines come and go, and the host interface has its own checks.
    is_wired: bool,
    /// `None` until the link has been up. A port that is not in use is no fault.
    is_up: Option<bool>,
    flushes: u8,
    members: Vec<Member>,
}

impl Link {
    pub(crate) fn new(id: PortId, name: &str, device: &PortSpec) -> Self {
        Self {
            id,
            name: name.to_owned(),
            is_wired: is_wired(device),
            is_up: None,
            flushes: 0,
            members: Vec::new(),
        }
    }

    /// Reads the link, and acts on its changes. Returns whether a wired link has come up or gone down.
    pub(crate) fn check(&mut self, ports: &Ports, stations: &Stations) -> bool {
        let (port, is_up, members) = (self.name.as_str(), ports.is_up(self.id), ports.members(self.id));
        let has_changed = is_up != self.is_up.unwrap_or(false);
        if has_changed {
            match self.is_up.replace(is_up).filter(|_| self.is_wired) {
                Some(true) => tracing::warn!(port, "the link is down; its stations are forgotten"),
                Some(false) => tracing::info!(port, "the link is up again"),
                None => {}
            }
            self.flushes = if is_up { 0 } else { FLUSHES };
        }
        if self.flushes > 0 {
            self.flushes -= 1;
            stations.flush(|port| port == self.id);
        }
        for (new, old) in members.iter().zip(&self.members) {
            match (old.is_active, new.is_active) {
                (true, false) => tracing::warn!(port, nic = new.device, "a NIC has left its bond"),
                (false, true) => tracing::info!(port, nic = new.device, "a NIC has joined its bond"),
                _ => {}
            }
        }
        self.members = members;
        has_changed && self.is_wired
    }

    /// Returns a sentence for a link that was lost, and for each idle member of a bond.
    pub(crate) fn faults(&self) -> impl Iterator<Item = String> {
        let (name, remedy) = (&self.name, "check the cable, and the port at its other end");
        let is_lost = self.is_wired && self.is_up == Some(false) && self.members.is_empty();
        let idle = self.members.iter().filter(|member| !member.is_active).map(move |Member { device, has_link, .. }| match has_link {
            true => format!("the NIC {device} of port `{name}` has no LACP partner; put the other ends of the bond into one LACP group"),
            false => format!("the NIC {device} of port `{name}` has no link; {remedy}"),
        });
        idle.chain(is_lost.then(|| format!("port `{name}` has lost its link; {remedy}")))
    }
}

/// Returns whether a port should keep its link: it leads neither to a virtual machine nor to the host.
pub(crate) fn is_wired(device: &PortSpec) -> bool {
    !device.is_vhost() && !device.is_host()
}
