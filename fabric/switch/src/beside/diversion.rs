//! Follows the node's interface, which belongs to the operator and may change at any time. It can vanish and return, and a bridge can gain
//! or lose ports.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use fabric_dataplane::named::NamedFlow;
use fabric_dataplane::packet::MacAddr;
use fabric_dpdk::beside::{DiversionPrograms, DiversionState, Role};
use fabric_dpdk::{Clock, KernelError, KernelProgram};
use fabric_tc::{Attachment, Removals};
use node_part::listen::{self, handover};
use parking_lot::Mutex;

use super::FilteredPorts;
use super::addresses::Addresses;
use super::generation::Claim;
use super::interfaces::Interface;
use super::veth::{self, Veth};
use crate::config::Beside;
use crate::{Config, Functions, StartError};

/// The reason why the node cannot work at its interface.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InterfaceError {
    #[error("this machine has no bridge {0}; create it, or name one that `ip link show type bridge` lists")]
    MissingBridge(String),
    #[error("this machine has no interface {0}; name one that `ip address` lists")]
    MissingInterface(String),
    #[error(
        "{0} is not a Linux bridge; name it as `interface`, or name a bridge that `ip link show type bridge` lists"
    )]
    NotBridge(String),
    #[error("{0} is not an Ethernet interface; name a NIC, a bond or a VLAN device")]
    NotEthernet(String),
    #[error("{0} lacks the node's address {1}; add it there, or correct `address` in [node]")]
    NoAddress(Beside, Ipv4Addr),
    #[error("{0} is down; run `ip link set {name} up`", name = .0.interface)]
    Down(Beside),
    #[error("the VIP {0} cannot be added to the host: {1}; the node needs CAP_NET_ADMIN")]
    Vip(Ipv4Addr, io::Error),
    #[error("the node's TC program cannot be told which datagrams to divert: {0}; restart the node")]
    Flows(#[from] KernelError),
    #[error("the settings of the host's interfaces cannot be read: {0}; the node needs netlink sockets")]
    Netlink(#[from] io::Error),
}

/// Checks that the interface exists, and has the node's `address`.
pub(crate) fn probe(beside: &Beside, address: Ipv4Addr) -> Result<(), InterfaceError> {
    if !Addresses::read(find(beside)?.index)?.contains(address) {
        return Err(InterfaceError::NoAddress(beside.clone(), address));
    }
    Ok(())
}

fn find(beside: &Beside) -> Result<Interface, InterfaceError> {
    let name = beside.interface.clone();
    match Interface::find(&name)? {
        None if beside.is_bridge => Err(InterfaceError::MissingBridge(name)),
        None => Err(InterfaceError::MissingInterface(name)),
        Some(interface) if beside.is_bridge && !interface.is_bridge => Err(InterfaceError::NotBridge(name)),
        Some(interface) if !interface.is_ethernet => Err(InterfaceError::NotEthernet(name)),
        Some(interface) => Ok(interface),
    }
}

/// Where the network finds the VIPs. After a change, its switches and ARP caches are outdated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Location {
    interface: u32,
    mac: MacAddr,
    /// The cable may have moved to another port, even between two checks.
    carrier_changes: u32,
}

/// The node's programs, `veth` and VIPs at an interface. Dropping this removes them, except for VIPs that another process of the node needs.
pub(crate) struct Diversion {
    beside: Beside,
    address: Ipv4Addr,
    vips: Vec<Ipv4Addr>,
    /// The VIPs that another program manages, and that the interface lacked at the last check.
    absent_vips: Vec<Ipv4Addr>,
    named: Vec<NamedFlow>,
    functions: Vec<Arc<dyn Functions>>,
    clock: Clock,
    has_filters: bool,
    /// Whether there was a filter at the last check. Its datagrams may still return from the worker, with a mark that must be cleared.
    had_filters: bool,
    /// The programs that run, by their role and the index of their interface.
    attachments: BTreeMap<(Role, u32), Attachment>,
    programs: DiversionPrograms,
    removals: Removals,
    veth: Veth,
    /// The index of the `veth`'s end in the kernel, while that has its program.
    veth_index: Option<u32>,
    /// The interface at the last check, if it existed.
    interface: Option<Interface>,
    /// Whether the interface had the node's address at the last check. Without it, the node holds no VIP.
    has_address: bool,
    /// Dropped last, because the next process of this generation uses the same names.
    claim: Claim,
}

impl Diversion {
    /// Creates the `veth` and loads the programs. Returns `None` if the node has ports of DPDK. At an upgrade, the old process works at
    /// the interface `predecessor`.
    pub(crate) fn open(
        config: &Config,
        functions: &[Arc<dyn Functions>],
        clock: Clock,
        predecessor: Option<&str>,
    ) -> Result<Option<Arc<Mutex<Self>>>, StartError> {
        let Some((beside, address)) = config.beside.clone().zip(config.address) else { return Ok(None) };
        let claim = Claim::take(&beside.interface, predecessor == Some(&beside.interface))?;
        let named: Vec<_> = functions.iter().flat_map(|functions| functions.named_flows()).collect();
        let programs = DiversionPrograms::load(claim.generation, config.mac, config.mtu, named.len())
            .map_err(StartError::Diversion)?;
        let (entries, _) = programs.ports.as_chunks();
        let vips = functions.iter().flat_map(|functions| functions.virtual_addresses());
        let vips: Vec<Ipv4Addr> = vips.map(|(_, vip)| vip).collect();
        if !beside.manages_vips {
            listen::expect_addresses(&vips);
        }
        let diversion = Arc::new(Mutex::new(Self {
            veth: Veth::create(&beside.interface, claim.generation, config.mtu)?,
            beside,
            address: address.addr(),
            vips,
            absent_vips: Vec::new(),
            named,
            functions: functions.to_vec(),
            clock,
            has_filters: false,
            had_filters: false,
            attachments: BTreeMap::new(),
            programs,
            removals: Removals::default(),
            veth_index: None,
            interface: None,
            has_address: false,
            claim,
        }));
        let weak = Arc::downgrade(&diversion);
        let on_change = Arc::new(move |has_filters| {
            if let Some(diversion) = weak.upgrade() {
                diversion.lock().set_has_filters(has_filters);
            }
        });
        let ports = FilteredPorts { entries, on_change };
        functions.iter().for_each(|functions| functions.select_filtered(ports.clone()));
        Ok(Some(diversion))
    }

    pub(crate) fn state(&self) -> DiversionState {
        self.programs.state
    }

    /// Returns the counter of the frames that the `veth` has dropped on their way to the worker. Each check updates it.
    pub(crate) fn veth_drops(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.veth.drops)
    }

    /// Returns the DPDK device of the worker's port.
    pub(crate) fn device(&self) -> String {
        veth::device(&self.beside.interface, self.claim.generation)
    }

    /// Lets `program` handle named datagrams before the worker gets them.
    pub(crate) fn set_fast_path(&mut self, program: KernelProgram) -> Result<(), KernelError> {
        self.programs.set_fast_path(program)
    }

    /// Attaches the program for the first filter at once.
    fn set_has_filters(&mut self, has_filters: bool) {
        self.has_filters = has_filters;
        if has_filters && !self.had_filters {
            // The supervisor's next check reports the troubles.
            self.maintain();
        }
    }

    /// Repairs what the node can, and returns the troubles that remain.
    pub(crate) fn maintain(&mut self) -> Vec<String> {
        let mut troubles = Vec::new();
        let mut wanted = Vec::new();
        match self.veth.restore() {
            Ok(kernel_end) => wanted.push((Role::Veth, kernel_end)),
            Err(error) => troubles.push(error.to_string()),
        }
        match find(&self.beside).and_then(|interface| Ok((self.filtered_at(&interface)?, interface))) {
            Ok((filtered, interface)) => {
                troubles.extend(self.follow(&interface).err().map(|error| error.to_string()));
                wanted.push((Role::Host, interface));
                wanted.extend(filtered.into_iter().map(|port| (Role::Port, port)));
            }
            Err(error) => {
                self.interface = None;
                troubles.push(error.to_string());
            }
        }
        troubles.extend(self.attach_all(&wanted));
        self.had_filters = self.has_filters;
        troubles
    }

    /// Follows the VIPs that another program moves. This is cheap, so that it can run more often than [`maintain`](Self::maintain).
    pub(crate) fn follow_failover(&mut self) {
        if !self.beside.manages_vips {
            // `maintain` reports the errors.
            _ = find(&self.beside).and_then(|interface| self.follow(&interface));
        }
    }

    /// Lets the programs divert datagrams only while the worker's port works.
    pub(crate) fn set_port_up(&self, is_up: bool) {
        self.state().set_veth(if is_up { self.veth_index } else { None });
    }

    /// Returns `None` while the interface lacks its carrier or the node's address. The VIPs are then nowhere.
    pub(crate) fn location(&self) -> Option<Location> {
        let Interface { index, mac, has_carrier, carrier_changes, .. } = *self.interface.as_ref()?;
        (has_carrier && self.has_address).then_some(Location { interface: index, mac, carrier_changes })
    }

    pub(crate) fn has_carrier(&self) -> bool {
        self.interface.as_ref().is_some_and(|interface| interface.has_carrier)
    }

    /// Returns the fault of an interface without a carrier. One that is missing or down is a trouble instead.
    pub(crate) fn fault(&self) -> Option<String> {
        let interface = self.interface.as_ref()?;
        let remedy = if interface.is_bridge {
            "none of its ports forwards, so check their cables, and `bridge link`"
        } else {
            "check the cable, and the port at its other end"
        };
        (interface.is_up && !interface.has_carrier)
            .then(|| format!("{} has no carrier; {remedy}", self.beside))
    }

    /// Returns the note about programs that somebody has removed.
    pub(crate) fn note(&self) -> Option<String> {
        self.removals.note()
    }

    /// Returns the interfaces whose datagrams the filters get.
    fn filtered_at(&self, interface: &Interface) -> io::Result<Vec<Interface>> {
        if !self.has_filters && !self.had_filters {
            return Ok(Vec::new());
        }
        if self.beside.is_bridge { interface.ports() } else { Ok(vec![interface.clone()]) }
    }

    /// Tells the programs of the interface and of the VIPs that the node serves, and renews the VIPs that it manages.
    fn follow(&mut self, interface: &Interface) -> Result<(), InterfaceError> {
        self.state().set_interface(interface.index, interface.mac);
        self.interface = Some(interface.clone());
        let addresses = Addresses::read(interface.index)?;
        self.has_address = addresses.contains(self.address);
        if !self.beside.manages_vips {
            self.find_absent_vips(&addresses);
        }
        for &flow in &self.named {
            self.programs.set_named(flow, !self.absent_vips.contains(&flow.destination()))?;
        }
        for &vip in self.managed_vips() {
            addresses.hold(vip, self.address).map_err(|error| InterfaceError::Vip(vip, error))?;
        }
        if !self.has_address {
            return Err(InterfaceError::NoAddress(self.beside.clone(), self.address));
        }
        if interface.is_up { Ok(()) } else { Err(InterfaceError::Down(self.beside.clone())) }
    }

    /// Notes which VIPs the interface lacks, and tells the functions if one has arrived.
    fn find_absent_vips(&mut self, addresses: &Addresses) {
        if self.absent_vips.iter().any(|vip| addresses.contains(*vip)) {
            self.functions.iter().for_each(|functions| functions.take_over(self.clock.now()));
        }
        self.absent_vips = self.vips.iter().copied().filter(|vip| !addresses.contains(*vip)).collect();
    }

    fn managed_vips(&self) -> &[Ipv4Addr] {
        if self.beside.manages_vips { &self.vips } else { &[] }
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
                    "{} rejects the node's TC program: {error}; the node needs the modules sch_ingress \
                     and cls_bpf",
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

impl Drop for Diversion {
    fn drop(&mut self) {
        // A restart must not cost other traffic any packet.
        self.attachments.values_mut().for_each(Attachment::keep_qdisc);
        // A VIP that cannot be removed ends with its lifetime.
        if !handover::is_shared()
            && let Ok(interface) = find(&self.beside)
            && let Ok(addresses) = Addresses::read(interface.index)
        {
            self.managed_vips().iter().for_each(|vip| _ = addresses.remove(*vip));
        }
    }
}
