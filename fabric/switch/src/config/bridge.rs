//! `bridge` in `[dataplane]`, and the keys that do not go with it.

use node_part::config::{Document, Reader, Span};

use super::{Config, Port};

/// Reports what a node beside the bridge `name` cannot have, and returns the worker's only port. `span` is that of the key.
pub(super) fn port(
    document: &Document<'_>,
    table: &Reader<'_, '_>,
    config: &Config,
    name: &str,
    span: &Span,
) -> Port {
    let refuse = |other: &str, remedy: &str| {
        table.error(span, format!("`bridge` and {other} exclude one another"), remedy);
    };
    if table.has("port") {
        refuse("[[dataplane.port]]", "make these interfaces ports of the bridge, and remove them here");
    }
    if config.host_interface.is_some() {
        refuse("`host_interface`", "remove `host_interface`: the bridge is the host's interface");
    }
    if config.vlan.is_some() {
        refuse("`vlan` in [node]", "remove `vlan`, and make that VLAN the bridge's untagged one");
    }
    if !config.functions.is_empty() {
        refuse(
            "[[function]]",
            "run the node as the rack's switch: beside a bridge, packets would bypass the function",
        );
    }
    if config.cores.len() > 1 {
        table.error(span, "a node beside a bridge has only one worker", "name one core in `cores`");
    }
    if config.address.is_none() {
        table.error(span, "`bridge` needs the node's own address", "add the bridge's `address` to [node]");
    }
    if let Some(mac) = document.table("node").and_then(|mut node| node.text("mac")) {
        let remedy = "remove it: the node uses the bridge's MAC address";
        table.warn(&mac.span, "`mac` has no effect beside a bridge", remedy);
    }
    Port { name: name.to_owned(), device: probe_device(table, config, name) }
}

/// Returns the device of the worker's port, and has `check` try the bridge, the rights and the driver.
#[cfg(feature = "dpdk")]
fn probe_device(table: &Reader<'_, '_>, config: &Config, name: &str) -> String {
    let device = crate::bridge::device(name);
    if let Some(address) = config.address {
        let name = name.to_owned();
        table.probe("bridge", move || crate::bridge::probe(&name, address.addr()));
    }
    table.probe("bridge", super::port::check_xdp_rights);
    if let Ok(spec) = device.parse() {
        let mtu = config.mtu;
        table.probe("bridge", move || fabric_dpdk::probe::driver(&spec, mtu));
    }
    device
}

/// Returns the device of the worker's port, which this build never opens.
#[cfg(not(feature = "dpdk"))]
fn probe_device(_table: &Reader<'_, '_>, _config: &Config, _name: &str) -> String {
    "net_af_xdp0".to_owned()
}
