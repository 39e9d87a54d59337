//! The `veth` pair between the kernel and the worker. It is no port of a bridge, whose MTU, MAC address and spanning tree it would affect.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use fabric_dpdk::beside::{Generation, TICKET_LEN, WORKER_END_PREFIX, set_veth_offloads};

use super::interfaces::Interface;
use crate::programs::{IpError, ip};

/// The beginning of the name of the end in the kernel.
const KERNEL_END_PREFIX: &str = "ssk";
/// Maximum length of an interface's name, in bytes.
const MAX_NAME_LEN: usize = 15;

/// The reason why the worker has no `veth`.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum VethError {
    #[error(
        "another node has the interface {0}, and so works at the same bridge or interface; stop that node first"
    )]
    InUse(String),
    #[error("the process before the last upgrade has not freed its veth yet; try again")]
    NotFreed,
    #[error(transparent)]
    Ip(#[from] IpError),
    #[error("the worker's veth cannot be set up: {0}; the node needs CAP_NET_ADMIN")]
    Io(#[from] io::Error),
}

/// Returns the DPDK device of the worker's port at `interface`.
pub(crate) fn device(interface: &str, generation: Generation) -> String {
    format!("net_af_xdp0,iface={}", worker_end(interface, generation))
}

/// Returns the name of the worker's end of the pair at `interface`.
pub(super) fn worker_end(interface: &str, generation: Generation) -> String {
    end_name(WORKER_END_PREFIX, interface, generation)
}

/// Returns `prefix`, a separator that shows the generation, and as much of the end of the interface's name as fits.
fn end_name(prefix: &str, interface: &str, generation: Generation) -> String {
    let separator = match generation {
        Generation::First => '-',
        Generation::Second => '_',
    };
    let excess = (prefix.len() + 1 + interface.len()).saturating_sub(MAX_NAME_LEN);
    format!("{prefix}{separator}{}", &interface[interface.ceil_char_boundary(excess)..])
}

/// Deletes the pair that has this end.
pub(super) fn delete(end: &str) -> Result<(), IpError> {
    ip(&format!("link delete dev {end}"))
}

/// The pair. Dropping this deletes it.
pub(super) struct Veth {
    worker_end: String,
    kernel_end: String,
    mtu: u16,
    /// Whether the worker's end had an XDP program at the last check.
    has_xdp_program: bool,
    /// The number of frames that have been dropped on their way to the worker's queue, also by pairs that were replaced.
    pub(super) drops: Arc<AtomicU64>,
    /// The drops of the current pair that [`drops`](Self::drops) includes.
    counted_drops: u64,
}

impl Veth {
    /// Creates the pair for payloads of `mtu` bytes.
    pub(super) fn create(interface: &str, generation: Generation, mtu: u16) -> Result<Self, VethError> {
        let mut veth = Self {
            worker_end: worker_end(interface, generation),
            kernel_end: end_name(KERNEL_END_PREFIX, interface, generation),
            mtu: mtu + TICKET_LEN,
            has_xdp_program: false,
            drops: Arc::default(),
            counted_drops: 0,
        };
        veth.restore()?;
        Ok(veth)
    }

    /// Undoes what somebody else has changed, and returns the pair's end in the kernel. A pair that has lost its XDP program is replaced,
    /// because only a port that is opened anew gets one.
    pub(super) fn restore(&mut self) -> Result<Interface, VethError> {
        let worker = Interface::find(&self.worker_end)?;
        let kernel = Interface::find(&self.kernel_end)?;
        if let Some(kernel) = &kernel {
            self.drops.fetch_add(kernel.tx_dropped.saturating_sub(self.counted_drops), Ordering::Relaxed);
            self.counted_drops = kernel.tx_dropped;
        }
        let had_xdp_program = self.has_xdp_program;
        self.has_xdp_program = worker.as_ref().is_some_and(|worker| worker.has_xdp_program);
        match (worker, kernel) {
            (Some(_), Some(_)) if had_xdp_program && !self.has_xdp_program => {
                delete(&self.worker_end)?;
                self.add()?;
            }
            (Some(worker), Some(kernel)) if worker.is_up && kernel.is_up => {}
            (Some(_), Some(_)) => self.set_up()?,
            _ => self.add()?,
        }
        set_veth_offloads(&self.kernel_end)?;
        Ok(Interface::find(&self.kernel_end)?.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?)
    }

    fn add(&mut self) -> Result<(), IpError> {
        self.counted_drops = 0;
        let Self { worker_end, kernel_end, mtu, .. } = self;
        ip(&format!("link add name {worker_end} mtu {mtu} type veth peer name {kernel_end} mtu {mtu}"))?;
        self.set_up()
    }

    fn set_up(&self) -> Result<(), IpError> {
        for end in [&self.worker_end, &self.kernel_end] {
            // The host must send nothing of its own here. This fails on a kernel without IPv6, which does no harm.
            _ = ip(&format!("link set dev {end} addrgenmode none"));
            ip(&format!("link set dev {end} arp off up"))?;
        }
        Ok(())
    }
}

impl Drop for Veth {
    fn drop(&mut self) {
        // A pair that stays carries nothing, and the next start replaces it.
        _ = delete(&self.worker_end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_an_end_fits_for_any_interface() {
        assert_eq!(worker_end("br0", Generation::First), "ssw-br0");
        assert_eq!(worker_end("br0", Generation::Second), "ssw_br0");
        assert_eq!(worker_end("br-0123456789ab", Generation::First), "ssw-123456789ab");
    }
}
