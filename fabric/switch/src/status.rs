//! Status and metrics of the packet path.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A worker of the packet path.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct WorkerStatus {
    /// Index of the worker.
    pub id: u16,
    /// Core that the worker runs on.
    pub core: u32,
    /// Packets received.
    pub received: u64,
    /// Packets sent.
    pub transmitted: u64,
    /// Share of the last second in which the worker had something to do, in percent.
    pub busy_percent: f64,
    /// Dropped packets by reason.
    pub drops: BTreeMap<String, u64>,
}

/// A port of the switch.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PortStatus {
    /// Name of the port.
    pub name: String,
    /// DPDK device behind the port.
    pub device: String,
    /// MAC address of the device.
    pub mac: String,
    /// Whether the link is up.
    pub link: bool,
    /// Packets received.
    pub rx_packets: u64,
    /// Bytes received.
    pub rx_bytes: u64,
    /// Packets sent.
    pub tx_packets: u64,
    /// Bytes sent.
    pub tx_bytes: u64,
    /// Packets that the port dropped, in both directions.
    pub drops: u64,
    /// The NICs of a bond.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<MemberStatus>,
}

/// A NIC of a bond.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MemberStatus {
    /// Its PCI address.
    pub device: String,
    /// Whether its link is up.
    pub link: bool,
    /// Whether it carries traffic.
    pub active: bool,
}

#[cfg(feature = "dpdk")]
mod of_switch {
    use std::collections::BTreeMap;
    use std::sync::Arc;
    use std::sync::atomic::Ordering;

    use fabric_dataplane::counters::CounterSet;
    use fabric_dataplane::io::PortId;
    use fabric_dpdk::beside::DiversionCounters;
    use fabric_dpdk::{Member, PortStatistics};
    use futures_util::FutureExt as _;
    use futures_util::future::BoxFuture;
    use nix::errno::Errno;
    use nix::unistd::{AccessFlags, eaccess};
    use node_part::listen::handover;
    use node_part::metrics::Metrics;
    use node_part::status::Status;
    use node_part::{BoxError, Draining, Part};
    use tokio::task::spawn_blocking;

    use super::{MemberStatus, PortStatus, WorkerStatus};
    use crate::Switch;
    use crate::links::is_wired;
    use crate::path::RunningWorker;
    use crate::supervisor::{Problems, Supervisor};

    /// Counters of a worker that count no drops.
    const NO_DROPS: [&str; 12] = [
        "received",
        "received_bytes",
        "transmitted",
        "taken_over",
        "handed_over",
        "emitted",
        "replied",
        "switched",
        "flooded",
        "stations_learned",
        "stations_moved",
        "stations_evicted",
    ];

    impl Part for Switch {
        fn serves(&self) -> Vec<String> {
            match (self.diversion, self.names.first()) {
                (Some(_), Some((interface, _))) => vec![format!("dataplane beside {interface}")],
                _ => vec![format!("dataplane {} ports", self.names.len())],
            }
        }

        fn status(&self, status: &mut Status) {
            let workers: Vec<_> =
                (0..).zip(&*self.workers.lock()).map(|(id, worker)| describe(id, worker)).collect();
            status.set("workers", &workers);
            let functions: BTreeMap<_, _> =
                self.counters().map(|set| (name_of(&set), set.totals())).collect();
            status.set("functions", &functions);
            status.set("ports", &self.describe_ports());
            status.set("stations", &self.stations.snapshot(self.clock.now()).count());
        }

        fn metrics(&self, metrics: &mut Metrics) {
            self.collect_workers(metrics);
            self.collect_ports(metrics);
            if let Some(diversion) = self.diversion {
                collect_diversion(diversion.counters(), metrics);
            }
            self.counters().for_each(|set| collect_function(&set, metrics));
            let stations = self.stations.snapshot(self.clock.now()).count() as f64;
            metrics.gauge("smartswitch_stations", "Entries in the MAC table.", &[], stations);
        }

        fn troubles(&self) -> Vec<String> {
            let sockets = self
                .names
                .iter()
                .filter(|(_, device)| device.is_vhost())
                .filter_map(|(_, device)| device.interface());
            let forbidden =
                sockets.filter(|socket| eaccess(*socket, AccessFlags::W_OK) == Err(Errno::EACCES));
            forbidden
                .map(|socket| {
                    format!(
                        "the node may not connect to {socket}; let a group of the node's user write to it"
                    )
                })
                .chain(self.problems().troubles)
                .collect()
        }

        fn faults(&self) -> Vec<String> {
            self.problems().faults
        }

        fn external_faults(&self) -> Vec<String> {
            self.inspector.iter().flat_map(|inspector| inspector.findings().faults).collect()
        }

        fn notes(&self) -> Vec<String> {
            let of_host = self.inspector.iter().flat_map(|inspector| inspector.findings().notes);
            let of_functions = self.functions.iter().flat_map(|functions| functions.notes());
            self.notes
                .iter()
                .cloned()
                .chain(self.problems().note)
                .chain(of_host)
                .chain(of_functions)
                .collect()
        }

        /// At an upgrade, the workers serve until the other parts have handed over.
        fn outlives_others(&self) -> bool {
            true
        }

        fn hand_over(self: Arc<Self>) -> Option<BoxFuture<'static, ()>> {
            let stop = async move {
                let switch = Arc::clone(&self);
                // A panic has said why.
                _ = spawn_blocking(move || switch.stop_workers()).await;
                self.handed_over.notify_one();
            };
            Some(stop.boxed())
        }

        /// At a stop, the workers run until the switch is dropped, so that clients can finish.
        fn run(self: Arc<Self>, mut draining: Draining) -> BoxFuture<'static, Result<(), BoxError>> {
            async move {
                _ = draining.wait_for(|draining| *draining).await;
                if handover::has_begun() {
                    self.handed_over.notified().await;
                    spawn_blocking(move || self.release()).await?;
                }
                Ok(())
            }
            .boxed()
        }
    }

    impl Switch {
        fn problems(&self) -> Problems {
            self.supervisor.lock().as_ref().map(Supervisor::problems).unwrap_or_default()
        }

        fn has_link(&self, port: PortId) -> bool {
            self.ports.is_up(port) && !self.problems().lacks_carrier
        }

        /// Returns the counters of a port, including packets that the kernel's programs have handled, or that the worker's `veth` has dropped.
        fn statistics(&self, port: PortId) -> PortStatistics {
            let mut counted = self.ports.statistics(port).unwrap_or_default();
            counted.rx_missed += self.veth_drops.as_ref().map_or(0, |drops| drops.load(Ordering::Relaxed));
            for traffic in self.traffic.iter().chain(&self.egress_traffic) {
                let in_kernel = traffic.of(port);
                counted.rx_packets += in_kernel.rx_packets;
                counted.rx_bytes += in_kernel.rx_bytes;
                counted.tx_packets += in_kernel.tx_packets;
                counted.tx_bytes += in_kernel.tx_bytes;
            }
            counted
        }

        fn describe_ports(&self) -> Vec<PortStatus> {
            let describe = |(id, (name, device)): (PortId, &(String, fabric_dpdk::PortSpec))| {
                let counted = self.statistics(id);
                let mac =
                    self.ports.info(id).map(|info| fabric_dataplane::packet::MacAddr(info.mac).to_string());
                PortStatus {
                    name: name.clone(),
                    device: device.to_string(),
                    mac: mac.unwrap_or_default(),
                    link: self.has_link(id),
                    members: self.ports.members(id).into_iter().map(describe_member).collect(),
                    rx_packets: counted.rx_packets,
                    rx_bytes: counted.rx_bytes,
                    tx_packets: counted.tx_packets,
                    tx_bytes: counted.tx_bytes,
                    drops: counted.rx_missed
                        + counted.rx_errors
                        + counted.rx_no_mbuf
                        + counted.rx_too_long
                        + counted.tx_errors
                        + counted.tx_refused
                        + counted.tx_foreign,
                }
            };
            self.ports.ids().zip(&self.names).map(describe).collect()
        }

        fn collect_workers(&self, metrics: &mut Metrics) {
            for (id, RunningWorker { published, activity, .. }) in self.workers.lock().iter().enumerate() {
                let worker = id.to_string();
                let labels = [("worker", worker.as_str())];
                for (name, help, value) in published.read() {
                    metrics.counter(&format!("smartswitch_worker_{name}_total"), help, &labels, value);
                }
                let (busy, rounds) = activity.read();
                let help = "Polling rounds over all queues.";
                metrics.counter("smartswitch_worker_rounds_total", help, &labels, rounds);
                let help = "Polling rounds that found work.";
                metrics.counter("smartswitch_worker_busy_rounds_total", help, &labels, busy);
            }
        }

        fn collect_ports(&self, metrics: &mut Metrics) {
            for (id, (name, device)) in self.ports.ids().zip(&self.names) {
                if is_wired(device) {
                    let help = "1 if the link of a port is up. Virtual machines and the host interface are left out.";
                    metrics.gauge(
                        "smartswitch_port_link_up",
                        help,
                        &[("port", name)],
                        self.has_link(id).into(),
                    );
                    let idle = self.ports.members(id).iter().filter(|member| !member.is_active).count();
                    let help = "NICs of a bond that have no link, or no LACP partner.";
                    metrics.gauge("smartswitch_port_inactive_members", help, &[("port", name)], idle as f64);
                }
                let counted = self.statistics(id);
                let tc_bytes = self.egress_traffic.map_or(0, |traffic| traffic.of(id).tx_bytes);
                for (counter, help, value) in [
                    ("rx_packets", "Packets received.", counted.rx_packets),
                    ("rx_bytes", "Bytes received.", counted.rx_bytes),
                    ("rx_missed", "Packets that no worker took in time.", counted.rx_missed),
                    ("rx_errors", "Packets received in error.", counted.rx_errors),
                    ("rx_no_mbuf", "Packets lost because no buffer was free.", counted.rx_no_mbuf),
                    ("rx_too_long", "Packets longer than a buffer.", counted.rx_too_long),
                    ("tx_packets", "Packets sent.", counted.tx_packets),
                    ("tx_bytes", "Bytes sent.", counted.tx_bytes),
                    ("tx_tc_bytes", "Bytes sent on the TC fast path, without a worker.", tc_bytes),
                    ("tx_errors", "Packets that the device failed to send.", counted.tx_errors),
                    ("tx_refused", "Packets dropped because the queue was full.", counted.tx_refused),
                    ("tx_foreign", "Packets dropped for being in another mbuf pool.", counted.tx_foreign),
                ] {
                    let labels = [("port", name.as_str())];
                    metrics.counter(&format!("smartswitch_port_{counter}_total"), help, &labels, value);
                }
            }
        }
    }

    fn collect_diversion(counters: DiversionCounters, metrics: &mut Metrics) {
        let help = "Datagrams of a filter that passed unfiltered, because they were too long, had metadata, or the worker did not run or had a full queue.";
        metrics.counter("smartswitch_bridge_unfiltered_total", help, &[], counters.unfiltered);
        let help = "Named datagrams that were left to the host's kernel, because they were too long or the worker did not run.";
        metrics.counter("smartswitch_bridge_unserved_total", help, &[], counters.unserved);
        let help = "Frames of the worker that could go neither to the interface nor back to a port.";
        metrics.counter("smartswitch_bridge_dropped_total", help, &[], counters.dropped);
    }

    fn describe_member(member: Member) -> MemberStatus {
        MemberStatus { device: member.device, link: member.has_link, active: member.is_active }
    }

    /// Returns the key of a function in the status, such as `pool sessions`.
    fn name_of(set: &CounterSet) -> String {
        set.name.as_ref().map_or_else(|| set.kind.to_owned(), |name| format!("{} {name}", set.kind))
    }

    fn collect_function(set: &CounterSet, metrics: &mut Metrics) {
        let mut samples: BTreeMap<_, u64> = BTreeMap::new();
        for (worker, published) in set.workers.iter().enumerate() {
            for (counter, help, value) in published.read() {
                *samples.entry((counter, help, set.by_worker.then(|| worker.to_string()))).or_default() +=
                    value;
            }
        }
        for ((counter, help, worker), value) in samples {
            let name = set.name.as_deref().map(|name| (set.kind, name));
            let labels: Vec<_> = name.into_iter().chain(worker.as_deref().map(|id| ("worker", id))).collect();
            metrics.counter(&format!("smartswitch_{}_{counter}_total", set.kind), help, &labels, value);
        }
    }

    fn describe(id: u16, RunningWorker { core, published, activity, .. }: &RunningWorker) -> WorkerStatus {
        let counters: BTreeMap<&str, u64> = published.read().map(|(name, _, value)| (name, value)).collect();
        let drops = counters.iter().filter(|(name, value)| **value > 0 && !NO_DROPS.contains(name));
        WorkerStatus {
            id,
            core: *core as u32,
            received: counters.get("received").copied().unwrap_or_default(),
            transmitted: counters.get("transmitted").copied().unwrap_or_default(),
            busy_percent: activity.busy_percent(),
            drops: drops.map(|(name, value)| ((*name).to_owned(), *value)).collect(),
        }
    }

    #[cfg(test)]
    mod tests {
        use fabric_dataplane::worker::WorkerCounters;

        use super::*;

        #[test]
        fn counters_of_a_function_become_metrics_by_worker_or_as_a_sum() {
            for (name, by_worker, sample) in [
                (None, true, r#"{worker="1"} 3"#),
                (Some("a"), true, r#"{pool="a",worker="1"} 3"#),
                (Some("a"), false, r#"{pool="a"} 6"#),
            ] {
                let set = CounterSet { by_worker, ..CounterSet::new::<WorkerCounters>("pool", name, 2) };
                let counted = WorkerCounters { runt: 3, ..WorkerCounters::default() };
                set.workers.iter().for_each(|worker| worker.publish(&counted));
                let mut metrics = Metrics::default();
                collect_function(&set, &mut metrics);
                let text = metrics.render();
                assert!(text.contains(&format!("smartswitch_pool_runt_total{sample}\n")), "{text}");
            }
        }
    }
}
