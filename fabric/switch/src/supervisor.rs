//! The thread that watches the ports. It opens a port again that needs a reset, or whose interface was created anew. It names
//! the reason while a port does not work. The other ports go on meanwhile. It also follows the interface of a node beside the kernel,
//! and restores TC programs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use fabric_dataplane::io::PortId;
use fabric_dataplane::stations::Stations;
use fabric_dpdk::{PortProblem, PortSpec, Ports};
use node_part::BoxError;
use parking_lot::Mutex;

use crate::beside::{Diversion, Location};
use crate::egress::Egress;
use crate::host::Host;
use crate::kernel::Kernel;
use crate::links::Link;
use crate::losses::{self, Losses};
use crate::pins::Pins;
use crate::{OFFLOAD_REMEDY, Switch};

/// Time between two checks of the links.
const INTERVAL: Duration = Duration::from_millis(100);
/// Checks of the links for each check of the interfaces, which takes more system calls.
const LINK_CHECKS: u32 = 5;
/// How long a packet that was cut off counts as a trouble.
const CUT_OFF_TROUBLE: Duration = Duration::from_secs(60);

/// The problems of the ports, one sentence for each.
#[derive(Clone, Default)]
pub(crate) struct Problems {
    /// Ports that do not work.
    pub(crate) troubles: Vec<String>,
    /// Lost links, which a redundant network survives, lasting losses, and wrong settings of the ports' interfaces.
    pub(crate) faults: Vec<String>,
    /// TC programs that somebody has removed, or the reason why the host interface lacks its own. That only costs CPU time.
    pub(crate) note: Option<String>,
    /// Whether the node is beside the kernel, and its interface has no link. The worker's port, a `veth`, does not show that.
    pub(crate) lacks_carrier: bool,
}

/// The handle of the thread, which ends when this is dropped.
pub(crate) struct Supervisor {
    problems: Arc<Mutex<Problems>>,
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Supervisor {
    pub(crate) fn start(
        switch: &Switch,
        pins: Pins,
        kernel: Option<Kernel>,
        egress: Option<Egress>,
        host: Option<Host>,
        diversion: Option<Arc<Mutex<Diversion>>>,
    ) -> Self {
        let ports = switch.ports.clone();
        let names = switch.names.clone();
        let mut watched = Watched {
            links: ports.ids().zip(&names).map(|(id, (name, device))| Link::new(id, name, device)).collect(),
            stations: Arc::clone(&switch.stations),
            is_announcement_due: Arc::clone(&switch.is_announcement_due),
            pins,
            kernel,
            egress,
            host,
            without_program: vec![None; names.len()],
            cut_off: vec![(0, None); names.len()],
            losses: vec![Losses::default(); names.len()],
            causes: vec!["is missing"; names.len()],
            troubles: Vec::new(),
            faults: Vec::new(),
            ports,
            names,
            diversion,
            location: None,
        };
        watched.ports.ids().for_each(|port| watched.log_lowered_mtu(port));
        // The first round precedes the node's `ready`. So the status names missing ports by then.
        watched.check_interfaces();
        let problems = Arc::new(Mutex::new(watched.check_links()));
        let published = Arc::clone(&problems);
        let (stop, stopped) = mpsc::channel();
        let thread = thread::spawn(move || {
            for round in (1..=LINK_CHECKS).cycle() {
                if stopped.recv_timeout(INTERVAL) != Err(RecvTimeoutError::Timeout) {
                    return;
                }
                if round == LINK_CHECKS {
                    watched.check_interfaces();
                }
                let found = watched.check_links();
                *published.lock() = found;
            }
        });
        Self { problems, stop, thread: Some(thread) }
    }

    pub(crate) fn problems(&self) -> Problems {
        self.problems.lock().clone()
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        _ = self.stop.send(());
        _ = self.thread.take().map(JoinHandle::join);
    }
}

struct Watched {
    links: Vec<Link>,
    stations: Arc<Stations>,
    is_announcement_due: Arc<AtomicBool>,
    pins: Pins,
    kernel: Option<Kernel>,
    egress: Option<Egress>,
    host: Option<Host>,
    ports: Ports,
    names: Vec<(String, PortSpec)>,
    /// By port: why it was opened again without the kernel's program, if it needs that.
    without_program: Vec<Option<String>>,
    /// By port: the number of packets that were too long, and when it last grew.
    cut_off: Vec<(u64, Option<Instant>)>,
    /// By port: the recent losses in its receive queue.
    losses: Vec<Losses>,
    /// By port: why it was last closed, as the end of a sentence about it.
    causes: Vec<&'static str>,
    /// The troubles that the last check of the interfaces has found.
    troubles: Vec<String>,
    /// The faults that the last check of the interfaces has found.
    faults: Vec<String>,
    diversion: Option<Arc<Mutex<Diversion>>>,
    /// Beside the kernel: where the VIPs were at the last check.
    location: Option<Location>,
}

impl Drop for Watched {
    /// Closes the worker's port before the diversion deletes its interface.
    fn drop(&mut self) {
        if self.diversion.is_some() {
            self.ports.ids().for_each(|port| self.ports.close(port));
        }
    }
}

impl Watched {
    /// Repairs the TC programs and the ports, and records the problems that remain.
    fn check_interfaces(&mut self) {
        let mut troubles: Vec<String> =
            self.diversion.iter().flat_map(|diversion| diversion.lock().maintain()).collect();
        troubles.extend(self.ports.ids().filter_map(|port| self.check_port(port)));
        self.troubles = troubles;
        self.kernel.iter_mut().for_each(Kernel::maintain);
        self.faults = [self.check_vlan_tags(), self.check_arp(), self.check_losses()].concat();
    }

    /// Follows the links, and returns all current problems.
    fn check_links(&mut self) -> Problems {
        let mut problems = Problems { troubles: self.troubles.clone(), ..Problems::default() };
        let mut must_announce = self.check_paths();
        if let Some(diversion) = &self.diversion {
            let mut diversion = diversion.lock();
            diversion.set_port_up(self.ports.ids().all(|port| self.ports.is_up(port)));
            diversion.follow_failover();
            let location = diversion.location();
            must_announce = location.is_some() && (must_announce || location != self.location);
            self.location = location;
            problems.faults.extend(diversion.fault());
            problems.note = diversion.note();
            problems.lacks_carrier = !diversion.has_carrier();
        }
        if must_announce {
            self.is_announcement_due.store(true, Ordering::Relaxed);
        }
        if let Some(egress) = &self.egress {
            egress.update_time();
            problems.note = egress.note();
        }
        problems.faults.extend([self.check_stations(), self.faults.clone()].concat());
        problems
    }

    /// Flushes the stations after a lost link or a topology change. Returns whether the paths to the node may have changed.
    fn check_paths(&mut self) -> bool {
        let mut have_paths_changed = self.stations.take_topology_change();
        if have_paths_changed {
            self.stations.flush(|_| true);
        }
        for link in &mut self.links {
            have_paths_changed |= link.check(&self.ports, &self.stations);
        }
        have_paths_changed
    }

    /// Pins the stations that a reload may have changed. Returns the faults of the links and of the stations.
    fn check_stations(&mut self) -> Vec<String> {
        let unpinned = self.pins.apply(&self.stations).err().map(|error| error.to_string());
        self.kernel.iter_mut().for_each(|kernel| kernel.set_pins(&self.pins.current, &self.names));
        let of_kernel = self.kernel.iter().flat_map(Kernel::faults);
        self.links.iter().flat_map(Link::faults).chain(unpinned).chain(of_kernel).collect()
    }

    /// Returns a fault for each port that loses the tags of its frames. `rxvlan` is turned off only when a port opens, and not all drivers
    /// allow that.
    fn check_vlan_tags(&self) -> Vec<String> {
        let stripping =
            self.ports.ids().zip(&self.names).filter(|(port, _)| self.ports.strips_vlan_tags(*port));
        let fault = |(_, (name, device)): (PortId, &(String, PortSpec))| {
            let interface = device.interface().unwrap_or_default();
            format!(
                "port `{name}` gets its frames without their VLAN tags, which merges the VLANs; run \
                 `ethtool -K {interface} rxvlan off`, or use net_af_packet"
            )
        };
        stripping.map(fault).collect()
    }

    /// Returns a fault for each port on which Linux answers ARP for the addresses of the host interface. `arp_ignore` is set only when a
    /// port opens, and may be read-only.
    fn check_arp(&self) -> Vec<String> {
        if self.host.is_none() {
            return Vec::new();
        }
        let answering =
            self.ports.ids().zip(&self.names).filter(|(port, _)| self.ports.answers_all_arp(*port));
        let fault = |(_, (name, device)): (PortId, &(String, PortSpec))| {
            let interface = device.interface().unwrap_or_default();
            format!(
                "Linux answers ARP on port `{name}` for the node's addresses, with the wrong MAC address; run `sysctl -w net/ipv4/conf/{interface}/arp_ignore=1`, or `ip link set {interface} arp off` if /proc/sys is read-only"
            )
        };
        answering.map(fault).collect()
    }

    /// Returns a fault for each port whose receive queue keeps overflowing.
    fn check_losses(&mut self) -> Vec<String> {
        let now = Instant::now();
        let mut faults = Vec::new();
        for (port, (name, _)) in self.ports.ids().zip(&self.names) {
            let missed = self.ports.statistics(port).unwrap_or_default().rx_missed;
            if self.losses[usize::from(port.0)].check(missed, now) {
                faults.push(losses::fault(name, self.diversion.is_some()));
            }
        }
        faults
    }

    fn check_port(&mut self, port: PortId) -> Option<String> {
        let (name, device) = self.names[usize::from(port.0)].clone();
        if self.ports.is_lost(port) {
            let cause = if device.nics().is_empty() { "lost its interface" } else { "needs a reset" };
            self.causes[usize::from(port.0)] = cause;
            tracing::warn!(port = name, "the port is closed, because it {cause}");
            self.close(port);
        }
        if self.ports.info(port).is_none() {
            if let Err(error) = self.reopen(port) {
                let cause = self.causes[usize::from(port.0)];
                return Some(format!("port `{name}` {cause}, and is closed: {error}"));
            }
            tracing::info!(port = name, "the port is open again");
            self.log_lowered_mtu(port);
        }
        if device.is_host() {
            return self.check_host(port, &name);
        }
        if let Err(problem @ PortProblem::UnservedQueues { .. }) = self.ports.probe(port) {
            return Some(format!("port `{name}`: {problem}"));
        }
        if let Some(error) = &self.without_program[usize::from(port.0)] {
            return Some(format!("port `{name}` is open again, but without the XDP program: {error}"));
        }
        self.cuts_off_packets(port).then(|| {
            format!("port `{name}` drops TCP packets that are longer than the MTU; {OFFLOAD_REMEDY}")
        })
    }

    /// Warns if opening a port has lowered the MTU of its interface, because the port now drops frames that used to pass.
    fn log_lowered_mtu(&self, port: PortId) {
        let Some(info) = self.ports.info(port) else { return };
        let Some(earlier) = info.lowered_from_mtu else { return };
        let (name, _) = &self.names[usize::from(port.0)];
        tracing::warn!(
            "port `{name}` has lowered the MTU of its interface from {earlier} to {}; raise `mtu` in [dataplane] if longer frames must pass",
            info.mtu
        );
    }

    fn check_host(&mut self, port: PortId, name: &str) -> Option<String> {
        self.egress.iter_mut().for_each(Egress::attach);
        if !self.ports.is_up(port) {
            return Some(format!("the host interface is down; run `ip link set {name} up`"));
        }
        let error = self.host.as_ref()?.restore_routes().err()?;
        Some(format!("the host interface has lost its routes: {error}"))
    }

    fn close(&mut self, port: PortId) {
        self.kernel.iter_mut().for_each(|kernel| kernel.detach(port));
        self.egress.iter().for_each(|egress| egress.program.disable_port(port));
        self.ports.close(port);
    }

    fn reopen(&mut self, port: PortId) -> Result<(), BoxError> {
        self.ports.reopen(port)?;
        let (_, device) = &self.names[usize::from(port.0)];
        if device.is_host() {
            self.egress.iter_mut().for_each(|egress| egress.program.detach());
            return Ok(self
                .host
                .iter()
                .try_for_each(Host::configure)
                .inspect_err(|_| self.ports.close(port))?);
        }
        self.egress.iter().for_each(|egress| egress.program.enable_port(port, device));
        let error =
            self.kernel.as_mut().and_then(|kernel| kernel.attach(&self.ports, port, &self.names).err());
        self.without_program[usize::from(port.0)] = error.map(|error| error.to_string());
        Ok(())
    }

    fn cuts_off_packets(&mut self, port: PortId) -> bool {
        if self.names[usize::from(port.0)].1.vdev_driver() != Some("net_af_packet") {
            return false;
        }
        let count = self.ports.statistics(port).unwrap_or_default().rx_too_long;
        let (known, grew_at) = &mut self.cut_off[usize::from(port.0)];
        if count > *known {
            (*known, *grew_at) = (count, Some(Instant::now()));
        }
        grew_at.is_some_and(|at| at.elapsed() < CUT_OFF_TROUBLE)
    }
}
