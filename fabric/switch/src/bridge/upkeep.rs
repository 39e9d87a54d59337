//! Follows the bridge, which belongs to the operator and may change at any time: it can vanish, return, and gain or lose ports.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use fabric_dataplane::packet::MacAddr;
use fabric_dpdk::KernelError;
use fabric_dpdk::bridge::{BridgePrograms, BridgeState, Role};
use fabric_tc::{Attachment, Removals};

use super::FilteredPorts;
use super::addresses::Addresses;
use super::interfaces::Interface;
use super::veth::Veth;
use crate::{Config, Functions, StartError};

/// The reason why the node cannot work beside its bridge.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BridgeError {
    #[error("this machine has no bridge {0}; create it, or name one that `ip link show type bridge` lists")]
    Missing(String),
    #[error("{0} is no Linux bridge; name one that `ip link show type bridge` lists")]
    NoBridge(String),
    #[error(
        "the bridge {0} lacks the node's address {1}; add it to the bridge, or correct `address` in [node]"
    )]
    NoAddress(String, Ipv4Addr),
    #[error("the bridge {0} is down; run `ip link set {0} up`")]
    Down(String),
    #[error("the VIP {0} cannot be added to the bridge: {1}; the node needs CAP_NET_ADMIN")]
    Vip(Ipv4Addr, io::Error),
    #[error("the bridge's settings cannot be read: {0}; the node needs netlink sockets")]
    Netlink(#[from] io::Error),
}

/// Checks that the bridge `name` exists, and has the node's `address`.
pub(crate) fn probe(name: &str, address: Ipv4Addr) -> Result<(), BridgeError> {
    if !Addresses::read(find(name)?.index)?.contains(address) {
        return Err(BridgeError::NoAddress(name.to_owned(), address));
    }
    Ok(())
}

fn find(name: &str) -> Result<Interface, BridgeError> {
    match Interface::find(name)? {
        Some(interface) if interface.is_bridge => Ok(interface),
        Some(_) => Err(BridgeError::NoBridge(name.to_owned())),
        None => Err(BridgeError::Missing(name.to_owned())),
    }
}

/// The node's programs, `veth` and VIPs at a bridge. Dropping this removes them all.
pub(crate) struct Bridge {
    name: String,
    address: Ipv4Addr,
    vips: Vec<Ipv4Addr>,
    /// The programs that run, by their role and the index of their interface.
    attachments: BTreeMap<(Role, u32), Attachment>,
    programs: BridgePrograms,
    removals: Removals,
    veth: Veth,
    /// The index of the `veth`'s end in the kernel, while that has its program.
    veth_index: Option<u32>,
    /// The MAC address of the bridge at the last check.
    mac: MacAddr,
    has_new_mac: bool,
}

impl Bridge {
    /// Creates the `veth` and loads the programs. Returns `None` if the configuration has no bridge.
    pub(crate) fn open(
        config: &Config,
        functions: &[Arc<dyn Functions>],
    ) -> Result<Option<Self>, StartError> {
        let Some((name, address)) = config.bridge.clone().zip(config.address) else { return Ok(None) };
        let named: Vec<_> = functions.iter().flat_map(|functions| functions.named_flows()).collect();
        let programs = BridgePrograms::load(config.mac, config.mtu, &named).map_err(StartError::Bridge)?;
        functions.iter().for_each(|functions| functions.select_filtered(FilteredPorts(programs.receivers)));
        let vips = functions.iter().flat_map(|functions| functions.virtual_addresses());
        Ok(Some(Self {
            veth: Veth::create(&name, config.mtu)?,
            name,
            address: address.addr(),
            vips: vips.map(|(_, vip)| vip).collect(),
            attachments: BTreeMap::new(),
            programs,
            removals: Removals::default(),
            veth_index: None,
            mac: MacAddr::default(),
            has_new_mac: false,
        }))
    }

    pub(crate) fn state(&self) -> BridgeState {
        self.programs.state
    }

    /// Repairs what the node can, and returns the troubles that remain.
    pub(crate) fn maintain(&mut self) -> Vec<String> {
        let mut troubles = Vec::new();
        let mut wanted = Vec::new();
        match self.veth.restore() {
            Ok(kernel_end) => wanted.push((Role::Veth, kernel_end)),
            Err(error) => troubles.push(error.to_string()),
        }
        match find(&self.name).and_then(|bridge| Ok((bridge.ports()?, bridge))) {
            Ok((ports, bridge)) => {
                troubles.extend(self.follow(&bridge).err().map(|error| error.to_string()));
                wanted.push((Role::Bridge, bridge));
                wanted.extend(ports.into_iter().map(|port| (Role::Port, port)));
            }
            Err(error) => troubles.push(error.to_string()),
        }
        troubles.extend(self.attach_all(&wanted));
        troubles
    }

    /// Lets the programs divert datagrams only while the worker's port works.
    pub(crate) fn set_port_up(&self, is_up: bool) {
        self.state().set_veth(if is_up { self.veth_index } else { None });
    }

    /// Returns whether the bridge's MAC address has changed since the last call. The VIPs must then be announced again.
    pub(crate) fn take_mac_change(&mut self) -> bool {
        std::mem::take(&mut self.has_new_mac)
    }

    /// Returns the note about programs that somebody has removed.
    pub(crate) fn note(&self) -> Option<String> {
        self.removals.note()
    }

    /// Tells the programs of the bridge, and renews its VIPs.
    fn follow(&mut self, bridge: &Interface) -> Result<(), BridgeError> {
        self.state().set_bridge(bridge.index, bridge.mac);
        self.has_new_mac |= self.mac != bridge.mac;
        self.mac = bridge.mac;
        let addresses = Addresses::read(bridge.index)?;
        for &vip in &self.vips {
            addresses.renew(vip).map_err(|error| BridgeError::Vip(vip, error))?;
        }
        if !addresses.contains(self.address) {
            return Err(BridgeError::NoAddress(self.name.clone(), self.address));
        }
        if bridge.is_up { Ok(()) } else { Err(BridgeError::Down(self.name.clone())) }
    }

    /// Runs the programs on the `wanted` interfaces, and on no others. Returns a trouble for each interface that refuses.
    fn attach_all(&mut self, wanted: &[(Role, Interface)]) -> Vec<String> {
        self.attachments
            .retain(|key, _| wanted.iter().any(|(role, interface)| (*role, interface.index) == *key));
        self.veth_index = None;
        let mut troubles = Vec::new();
        for (role, interface) in wanted {
            match self.attach(*role, interface) {
                Ok(()) if *role == Role::Veth => self.veth_index = Some(interface.index),
                Ok(()) => {}
                Err(error) => troubles.push(format!(
                    "{} does not take the node's TC program: {error}; the node needs the modules sch_ingress and cls_bpf",
                    interface.name
                )),
            }
        }
        troubles
    }

    fn attach(&mut self, role: Role, Interface { name, index, .. }: &Interface) -> Result<(), KernelError> {
        match self.attachments.entry((role, *index)) {
            Entry::Vacant(entry) => {
                entry.insert(self.programs.attach(role, name)?);
            }
            Entry::Occupied(mut entry) => {
                if self.programs.restore(entry.get_mut(), role, name)? {
                    self.removals.record(name);
                }
            }
        }
        Ok(())
    }
}

impl Drop for Bridge {
    fn drop(&mut self) {
        // A VIP that cannot be removed ends with its lifetime.
        if let Ok(bridge) = find(&self.name)
            && let Ok(addresses) = Addresses::read(bridge.index)
        {
            self.vips.iter().for_each(|vip| _ = addresses.remove(*vip));
        }
    }
}
