//! The TAP interface to the host's kernel. It gets the node's address, the virtual addresses that the kernel answers, and its routes,
//! and is brought up, as a person would do with `ip`.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader};
use std::iter;
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;

use crate::Config;
use crate::programs::{IpError, ip};

/// The metric of the default route. It is above those of DHCP clients, so a default route of another interface keeps its traffic.
const DEFAULT_ROUTE_METRIC: u32 = 32_000;
/// The priority of the rules for packets from the node's addresses: just before the main table, after the operator's own rules.
const RULE_PRIORITY: u32 = 32_700;

/// The settings of the host interface. Addresses and routes end with the interface. The routing rules end when this is dropped.
pub(crate) struct Host {
    interface: String,
    address: Ipv4Net,
    virtual_addresses: Vec<Ipv4Addr>,
    gateway: Option<Ipv4Addr>,
    mtu: u16,
}

impl Host {
    /// Returns `None` if the node has no host interface.
    pub(crate) fn new(config: &Config, virtual_addresses: Vec<Ipv4Addr>) -> Option<Self> {
        let (interface, address) = config.host_interface.clone().zip(config.address)?;
        Some(Self { interface, address, virtual_addresses, gateway: config.gateway, mtu: config.mtu })
    }

    /// Applies the settings to a new interface.
    pub(crate) fn configure(&self) -> Result<(), IpError> {
        let Self { interface, address, mtu, .. } = self;
        ip(&format!("address replace {address} dev {interface}"))?;
        for virtual_address in &self.virtual_addresses {
            ip(&format!("address replace {virtual_address}/32 dev {interface}"))?;
        }
        ip(&format!("link set dev {interface} mtu {mtu} up"))?;
        let Some(gateway) = self.gateway else { return Ok(()) };
        self.add_routes(gateway)?;
        self.sources().try_for_each(|source| {
            // Removes the rule that a killed node may have left behind.
            _ = self.rule("delete", source);
            self.rule("add", source)
        })
    }

    /// Adds the routes again if they are gone. The kernel removes them when the interface goes down.
    pub(crate) fn restore_routes(&self) -> Result<(), IpError> {
        let is_gone = |_: &Ipv4Addr| self.has_default_route().is_ok_and(|has| !has);
        let Some(gateway) = self.gateway.filter(is_gone) else { return Ok(()) };
        self.add_routes(gateway)?;
        tracing::info!(interface = self.interface, "the routes of the host interface are restored");
        Ok(())
    }

    /// Adds a default route. Packets from the node's addresses use it even if the host prefers another one, so replies leave by the
    /// interface on which their requests came.
    fn add_routes(&self, gateway: Ipv4Addr) -> Result<(), IpError> {
        let (interface, network, table) = (&self.interface, self.address.trunc(), self.table());
        ip(&format!("route replace {network} dev {interface} table {table}"))?;
        ip(&format!("route replace default via {gateway} dev {interface} table {table}"))?;
        // This one is last, so it shows that the others are there.
        ip(&format!("route append default via {gateway} dev {interface} metric {DEFAULT_ROUTE_METRIC}"))
    }

    /// Returns whether the main table has a default route through the interface. The kernel lists default routes first.
    fn has_default_route(&self) -> io::Result<bool> {
        for line in BufReader::new(File::open("/proc/net/route")?).lines().skip(1) {
            let line = line?;
            let [interface, "00000000", _, _, _, _, _, mask, ..] =
                line.split_whitespace().collect::<Vec<_>>()[..]
            else {
                break;
            };
            if interface == self.interface && mask == "00000000" {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the addresses whose packets always use the gateway.
    fn sources(&self) -> impl Iterator<Item = Ipv4Addr> {
        iter::once(self.address.addr()).chain(self.virtual_addresses.iter().copied())
    }

    /// Returns the number of the routing table. It is the node's IPv4 address as a number, so nodes on one machine get different tables.
    fn table(&self) -> u32 {
        self.address.addr().to_bits()
    }

    fn rule(&self, verb: &str, source: Ipv4Addr) -> Result<(), IpError> {
        ip(&format!("rule {verb} priority {RULE_PRIORITY} from {source} lookup {}", self.table()))
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        if self.gateway.is_some() {
            // A rule that stays does no harm: its table is empty without the interface.
            self.sources().for_each(|source| _ = self.rule("delete", source));
        }
    }
}
