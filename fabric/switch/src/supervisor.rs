//! The thread that watches the ports. It opens a port again whose interface was deleted and created anew, and names the reason while
//! a port does not work. The other ports go on meanwhile.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use fabric_dataplane::io::PortId;
use fabric_dpdk::{PortSpec, Ports};
use node_part::BoxError;

use crate::OFFLOAD_REMEDY;
use crate::host::Host;
use crate::kernel::Kernel;

/// Time between two checks of the ports.
const INTERVAL: Duration = Duration::from_millis(500);
/// How long a packet that was cut off counts as a trouble.
const CUT_OFF_TROUBLE: Duration = Duration::from_secs(60);

/// The handle of the thread, which ends when this is dropped.
pub(crate) struct Supervisor {
    troubles: Arc<Mutex<Vec<String>>>,
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl Supervisor {
    /// Starts the thread. `names` has the name and the device of each port.
    pub(crate) fn start(
        ports: Ports,
        names: Vec<(String, PortSpec)>,
        kernel: Option<Kernel>,
        host: Option<Host>,
    ) -> Self {
        let ((stop, stopped), troubles) = (mpsc::channel(), Arc::<Mutex<Vec<String>>>::default());
        let published = Arc::clone(&troubles);
        let mut watched = Watched {
            kernel,
            host,
            without_program: vec![None; names.len()],
            cut_off: vec![(0, None); names.len()],
            ports,
            names,
        };
        let thread = thread::spawn(move || {
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let found = watched.check();
                *published.lock().unwrap_or_else(PoisonError::into_inner) = found;
            }
        });
        Self { troubles, stop, thread: Some(thread) }
    }

    /// Returns one sentence for each port that does not work.
    pub(crate) fn troubles(&self) -> Vec<String> {
        self.troubles.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        _ = self.stop.send(());
        _ = self.thread.take().map(JoinHandle::join);
    }
}

struct Watched {
    kernel: Option<Kernel>,
    host: Option<Host>,
    ports: Ports,
    names: Vec<(String, PortSpec)>,
    /// By port: why it was opened again without the kernel's program, if it needs that.
    without_program: Vec<Option<String>>,
    /// By port: the number of packets that were too long, and when it last grew.
    cut_off: Vec<(u64, Option<Instant>)>,
}

impl Watched {
    /// Repairs the ports, and returns the troubles that remain.
    fn check(&mut self) -> Vec<String> {
        let troubles = self.ports.ids().filter_map(|port| self.check_port(port)).collect();
        self.kernel.iter_mut().for_each(Kernel::maintain);
        troubles
    }

    fn check_port(&mut self, port: PortId) -> Option<String> {
        let name = self.names[usize::from(port.0)].0.clone();
        if self.ports.is_lost(port) {
            tracing::warn!(port = name, "the port is closed, because its interface is gone");
            self.close(port);
        }
        if self.ports.info(port).is_none() {
            if let Err(error) = self.reopen(port) {
                return Some(format!("port `{name}` lost its interface, and is closed: {error}"));
            }
            tracing::info!(port = name, "the port is open again");
        }
        if self.names[usize::from(port.0)].1.is_host() {
            return self.check_host(port, &name);
        }
        if let Some(error) = &self.without_program[usize::from(port.0)] {
            return Some(format!("port `{name}` is open again, but without the XDP program: {error}"));
        }
        self.cuts_off_packets(port).then(|| {
            format!("port `{name}` drops TCP packets that are longer than the MTU; {OFFLOAD_REMEDY}")
        })
    }

    fn check_host(&self, port: PortId, name: &str) -> Option<String> {
        if !self.ports.is_up(port) {
            return Some(format!("the host interface is down; run `ip link set {name} up`"));
        }
        let error = self.host.as_ref()?.restore_routes().err()?;
        Some(format!("the host interface has lost its routes: {error}"))
    }

    fn close(&mut self, port: PortId) {
        self.kernel.iter_mut().for_each(|kernel| kernel.detach(port));
        self.ports.close(port);
    }

    fn reopen(&mut self, port: PortId) -> Result<(), BoxError> {
        self.ports.reopen(port)?;
        if self.names[usize::from(port.0)].1.is_host() {
            return Ok(self
                .host
                .iter()
                .try_for_each(Host::configure)
                .inspect_err(|_| self.ports.close(port))?);
        }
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
