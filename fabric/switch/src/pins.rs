//! The stations that are always at one port: the node itself, and the servers whose port is configured.

use std::collections::BTreeMap;
use std::sync::Arc;

use fabric_dataplane::io::PortId;
use fabric_dataplane::packet::MacAddr;
use fabric_dataplane::stations::{NoRoomToPin, Stations};

use crate::{Config, Functions};

/// The port of each pinned station, by VLAN and MAC address.
pub(crate) type Pinned = BTreeMap<(u16, MacAddr), PortId>;

pub(crate) struct Pins {
    functions: Vec<Arc<dyn Functions>>,
    /// The node itself, on each of its VLANs.
    own: Pinned,
    pub(crate) current: Pinned,
}

impl Pins {
    pub(crate) fn new(config: &Config, functions: &[Arc<dyn Functions>]) -> Self {
        let port = config.host_port();
        let addresses = functions.iter().flat_map(|functions| functions.virtual_addresses());
        let vlans = addresses.map(|(vlan, _)| vlan).chain([0]).chain(config.vlan);
        let own = match config.beside {
            // The worker would drop a filter's datagram that has a pinned source. That is the kernel's decision.
            Some(_) => Pinned::new(),
            None => vlans.map(|vlan| ((vlan, config.mac), port)).collect(),
        };
        Self { functions: functions.to_vec(), own, current: Pinned::new() }
    }

    /// Pins the stations that the functions name now, and releases the others.
    pub(crate) fn apply(&mut self, stations: &Stations) -> Result<(), NoRoomToPin> {
        let servers = self.functions.iter().flat_map(|functions| functions.stations());
        let before = std::mem::replace(&mut self.current, self.own.clone());
        self.current
            .extend(servers.map(|station| ((station.vlan, station.mac), PortId(station.port as u16))));
        before
            .keys()
            .filter(|station| !self.current.contains_key(station))
            .for_each(|(vlan, mac)| stations.unpin(*vlan, *mac));
        // All are pinned each time, because a worker may have undone a new pin.
        self.current.iter().try_for_each(|((vlan, mac), port)| stations.pin(*vlan, *mac, *port))
    }
}
