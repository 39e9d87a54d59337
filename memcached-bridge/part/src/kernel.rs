//! Hot keys over TCP in the kernel: the settings, status and metrics of [`memcached_kernel`].

use std::collections::BTreeMap;

use memcached_kernel::{EVENTS, InterfaceStatus, KernelPath, Mode, Settings};
use node_part::metrics::Metrics;
use node_part::status::Status;

use crate::config::Config;

/// Minimum number of hits by which the kernel's share of them is judged.
const MIN_JUDGED_HITS: u64 = 1000;
/// With more hits than this for each request that the kernel answers, the status has a note. One request can have 16 hits.
const MAX_HITS_PER_ANSWER: u64 = 20;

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

/// The kernel's share of the latest hits over TCP.
#[derive(Debug, Default)]
pub(crate) struct HitShare {
    /// The node's hits at the last judgement, including those of the kernel.
    hits: u64,
    /// The requests that the kernel had answered at the last judgement.
    answered: u64,
    is_low: bool,
}

impl HitShare {
    /// Takes the current totals. Returns whether the kernel has answered hardly any of the latest hits.
    fn update(&mut self, hits: u64, answered: u64) -> bool {
        match hits.checked_sub(self.hits) {
            Some(new_hits) if new_hits < MIN_JUDGED_HITS => {}
            Some(new_hits) => {
                let is_low = new_hits > MAX_HITS_PER_ANSWER * answered.saturating_sub(self.answered);
                *self = Self { hits, answered, is_low };
            }
            // `stats reset` or a reload has lowered the total.
            None => *self = Self { hits, answered, is_low: false },
        }
        self.is_low
    }
}

/// Says why the kernel answers nothing, although `kernel_path` is set. `hits` counts the hits of all TCP clients.
pub(crate) fn idle_note(path: &KernelPath, share: &mut HitShare, hits: u64) -> Option<String> {
    const REMEDY: &str = "see docs/kernel-tcp.md, or set `kernel_path = \"never\"`";
    let status = path.status();
    if let Some(reason) = status.off {
        return Some(format!("the kernel does not answer hot keys over TCP: {reason}; {REMEDY}"));
    }
    if !share.update(hits, status.answered) {
        return None;
    }
    let unattached = status.interfaces.iter().find(|(_, interface)| interface.hook.is_none());
    if let Some((name, InterfaceStatus { reason: Some(reason), .. })) = unattached {
        return Some(format!("the kernel does not answer hot keys over TCP on {name}: {reason}; {REMEDY}"));
    }
    Some(format!(
        "the kernel answers hardly any hits over TCP, because it needs remote clients that keep their connections, and mostly send \
         single text gets of small hot values; for each client's settings {REMEDY}"
    ))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_share_is_judged_by_the_latest_hits() {
        let mut share = HitShare::default();
        assert!(!share.update(999, 0), "too few hits");
        assert!(share.update(1_000_000, 20_000));
        assert!(share.update(1_000_500, 20_500), "too few new hits");
        assert!(!share.update(1_001_600, 20_600), "the clients have changed");
        assert!(!share.update(1_003_200, 20_700), "each request has 16 keys");
        assert!(share.update(1_005_000, 20_700));
        assert!(!share.update(10, 20_700), "the counter was reset");
    }
}
