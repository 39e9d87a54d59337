//! Hot keys over TCP in the kernel: the settings, status and metrics of [`memcached_kernel`].

use std::collections::BTreeMap;

use memcached_kernel::{EVENTS, KernelPath, Mode, Settings};
use node_part::metrics::Metrics;
use node_part::status::Status;

use crate::config::Config;

/// Returns the interfaces that the packet path uses.
pub(crate) fn interfaces_of(switch: &fabric_switch::Config) -> Vec<String> {
    let arguments = switch.ports.iter().flat_map(|port| port.device.split(','));
    let ports = arguments.filter_map(|argument| argument.trim().strip_prefix("iface="));
    ports.chain(switch.host_interface.as_deref()).map(str::to_owned).collect()
}

impl Config {
    /// Returns whether the node may load eBPF programs for TCP connections.
    pub fn uses_kernel_path(&self) -> bool {
        self.proxy.kernel_path != Mode::Never
    }

    /// Returns where the kernel is to answer hot keys over TCP.
    pub fn kernel_settings(&self) -> Settings {
        let cached = self.pools.iter().filter(|pool| pool.cache.is_some());
        let pools = cached.filter_map(|pool| pool.tcp.as_ref()?.frontend.as_ref());
        let frontends = pools.chain(self.routes.iter().map(|route| &route.frontend));
        let plain =
            frontends.filter(|frontend| frontend.tls.is_none()).filter_map(|frontend| frontend.listen.tcp());
        let embedded =
            self.embedded.iter().filter(|embedded| embedded.tls.is_none()).map(|embedded| embedded.listen);
        Settings {
            mode: self.proxy.kernel_path,
            listens: plain.chain(embedded).map(|address| address.ip()).collect(),
            reserved: self.path_interfaces.clone(),
        }
    }
}

pub(crate) fn describe(path: &KernelPath, status: &mut Status) {
    status.set("memcached", &BTreeMap::from([("kernel_path", path.status())]));
}

/// Names the interfaces on which the programs run, once they have answered a request.
pub(crate) fn serves(path: &KernelPath) -> impl Iterator<Item = String> {
    let status = path.status();
    let interfaces = status.interfaces.into_iter().filter(move |_| status.answered > 0);
    interfaces.filter_map(|(name, interface)| {
        Some(format!("hot keys in the kernel on {name} ({})", interface.hook?))
    })
}

pub(crate) fn collect(path: &KernelPath, metrics: &mut Metrics) {
    let status = path.status();
    for (name, help) in EVENTS {
        metrics.counter(&format!("smartswitch_kernel_tcp_{name}_total"), help, &[], status.counters[name]);
    }
    let help = "TCP connections reset because they lost their eBPF programs or did not close in time.";
    metrics.counter("smartswitch_kernel_tcp_resets_total", help, &[], status.resets);
    let help = "TCP connections that the eBPF programs track.";
    metrics.gauge("smartswitch_kernel_tcp_tracked", help, &[], status.connections as f64);
    for (name, interface) in &status.interfaces {
        let labels = [("interface", name.as_str()), ("hook", interface.hook.unwrap_or("none"))];
        let help = "1 if the kernel answers hot keys over TCP on the interface.";
        metrics.gauge(
            "smartswitch_kernel_tcp_attached",
            help,
            &labels,
            u8::from(interface.hook.is_some()).into(),
        );
    }
}
