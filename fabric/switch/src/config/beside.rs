//! `interface`, `bridge` and `manage_vips` in `[dataplane]`, and the keys that do not go with them.

use std::fmt;

use node_part::config::{Document, Located, Reader};

use super::{Config, Port, interface};

/// The place of a node that works beside the kernel, and not with ports of DPDK.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Beside {
    /// The name of the host's interface that has the node's address.
    pub interface: String,
    /// Whether the key is `bridge`. The filters then get the datagrams of the bridge's ports.
    pub is_bridge: bool,
    /// Whether the node adds its VIPs to the interface. Otherwise it serves each VIP while the interface has it.
    pub manages_vips: bool,
}

impl Beside {
    /// Returns the key that names the interface.
    pub fn key(&self) -> &'static str {
        if self.is_bridge { "bridge" } else { "interface" }
    }

    /// Returns what to do in place of a key `vlan`.
    pub fn vlan_remedy(&self) -> &'static str {
        if self.is_bridge {
            "remove `vlan`, and make that VLAN the bridge's untagged one"
        } else {
            "remove `vlan`, and name a VLAN device as `interface`"
        }
    }
}

impl fmt::Display for Beside {
    /// Writes `the bridge br0` or `the interface eth0`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the {} {}", self.key(), self.interface)
    }
}

/// Reads the keys. The span is that of the interface's name.
pub(super) fn read(table: &mut Reader<'_, '_>) -> Option<Located<Beside>> {
    let bridge = interface(table, "bridge", "br0");
    let plain = interface(table, "interface", "eth0");
    let manages_vips = table.boolean("manage_vips");
    let is_bridge = bridge.is_some();
    if let Some(plain) = &plain
        && is_bridge
    {
        let remedy = "keep `bridge` if this host switches the rack, and otherwise `interface`";
        table.error(&plain.span, "`bridge` and `interface` are mutually exclusive", remedy);
    }
    let Some(name) = bridge.or(plain) else {
        if let Some(key) = manages_vips {
            let remedy = "remove it: on ports of DPDK the node itself answers for its VIPs";
            table.error(&key.span, "`manage_vips` needs `interface` or `bridge`", remedy);
        }
        return None;
    };
    let manages_vips = manages_vips.is_none_or(|key| key.value);
    Some(Located { value: Beside { interface: name.value, is_bridge, manages_vips }, span: name.span })
}

/// Reports what a node beside the kernel cannot have, and returns the worker's only port.
pub(super) fn port(
    document: &Document<'_>,
    table: &Reader<'_, '_>,
    config: &Config,
    Located { value: beside, span }: &Located<Beside>,
) -> Port {
    let key = beside.key();
    let refuse = |other: &str, remedy: &str| {
        table.error(span, format!("`{key}` and {other} are mutually exclusive"), remedy);
    };
    if table.has("port") {
        refuse(
            "[[dataplane.port]]",
            "remove the ports: beside the kernel, the host keeps all its interfaces",
        );
    }
    if config.host_interface.is_some() {
        refuse("`host_interface`", &format!("remove `host_interface`: {beside} is the host's interface"));
    }
    if config.vlan.is_some() {
        refuse("`vlan` in [node]", beside.vlan_remedy());
    }
    if !config.functions.is_empty() {
        refuse(
            "[[function]]",
            "run the node as the rack's switch: beside the kernel, packets would bypass the function",
        );
    }
    if config.cores.len() > 1 {
        table.error(span, format!("a node with `{key}` has only one worker"), "name one core in `cores`");
    }
    if config.address.is_none() {
        let remedy = format!("add an address of {beside} to [node], as `address`");
        table.error(span, format!("`{key}` needs the node's own address"), remedy);
    }
    if let Some(mac) = document.table("node").and_then(|mut node| node.text("mac")) {
        let remedy = format!("remove it: the node uses the MAC address of {beside}");
        table.warn(&mac.span, format!("`mac` has no effect with `{key}`"), remedy);
    }
    Port { name: beside.interface.clone(), device: probe_device(table, config, beside) }
}

/// Returns the device of the worker's port, and has `check` try the interface, the rights and the driver.
#[cfg(feature = "dpdk")]
fn probe_device(table: &Reader<'_, '_>, config: &Config, beside: &Beside) -> String {
    let key = beside.key();
    let device = crate::beside::device(&beside.interface, fabric_dpdk::beside::Generation::First);
    if let Some(address) = config.address {
        let beside = beside.clone();
        table.probe(key, move || crate::beside::probe(&beside, address.addr()));
    }
    table.probe(key, super::port::check_xdp_rights);
    if let Ok(spec) = device.parse() {
        let mtu = config.mtu;
        table.probe(key, move || fabric_dpdk::probe::driver(&spec, mtu));
    }
    device
}

/// Returns the device of the worker's port, which this build never opens.
#[cfg(not(feature = "dpdk"))]
fn probe_device(_table: &Reader<'_, '_>, _config: &Config, _beside: &Beside) -> String {
    "net_af_xdp0".to_owned()
}
