//! The `veth` pair between the kernel and the worker. It is no port of the bridge, whose MTU, MAC address and spanning tree it would affect.

use std::io;

use fabric_dpdk::InterfaceLock;
use fabric_dpdk::bridge::{TICKET_LEN, WORKER_END_PREFIX, set_veth_offloads};

use super::interfaces::Interface;
use crate::programs::{IpError, ip};

/// The beginning of the name of the end in the kernel.
const KERNEL_END_PREFIX: &str = "ssk-";
/// Maximum length of an interface's name, in bytes.
const MAX_NAME_LEN: usize = 15;

/// The reason why the worker has no `veth`.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum VethError {
    #[error("another node has the interface {0} for this bridge; stop that node first")]
    InUse(String),
    #[error(transparent)]
    Ip(#[from] IpError),
    #[error("the worker's veth cannot be set up: {0}; the node needs CAP_NET_ADMIN")]
    Io(#[from] io::Error),
}

/// Returns the DPDK device of the worker's port beside `bridge`.
pub(crate) fn device(bridge: &str) -> String {
    format!("net_af_xdp0,iface={}", end_name(WORKER_END_PREFIX, bridge))
}

/// Returns `prefix` and as much of the end of the bridge's name as fits.
fn end_name(prefix: &str, bridge: &str) -> String {
    let excess = (prefix.len() + bridge.len()).saturating_sub(MAX_NAME_LEN);
    format!("{prefix}{}", &bridge[bridge.ceil_char_boundary(excess)..])
}

/// The pair. Dropping this deletes it.
pub(super) struct Veth {
    worker_end: String,
    kernel_end: String,
    mtu: u16,
    /// Whether the worker's end had an XDP program at the last check.
    has_xdp_program: bool,
    _lock: InterfaceLock,
}

impl Veth {
    /// Creates the pair for payloads of `mtu` bytes. It replaces the pair that a killed node has left.
    pub(super) fn create(bridge: &str, mtu: u16) -> Result<Self, VethError> {
        let worker_end = end_name(WORKER_END_PREFIX, bridge);
        let Some(lock) = InterfaceLock::take(&worker_end)? else { return Err(VethError::InUse(worker_end)) };
        let kernel_end = end_name(KERNEL_END_PREFIX, bridge);
        let mut veth =
            Self { worker_end, kernel_end, mtu: mtu + TICKET_LEN, has_xdp_program: false, _lock: lock };
        if Interface::find(&veth.worker_end)?.is_some() {
            veth.delete()?;
        }
        veth.restore()?;
        Ok(veth)
    }

    /// Undoes what somebody else has changed, and returns the pair's end in the kernel. A pair that has lost its XDP program is replaced,
    /// because only a port that is opened anew gets one.
    pub(super) fn restore(&mut self) -> Result<Interface, VethError> {
        let worker = Interface::find(&self.worker_end)?;
        let kernel = Interface::find(&self.kernel_end)?;
        let had_xdp_program = self.has_xdp_program;
        self.has_xdp_program = worker.as_ref().is_some_and(|worker| worker.has_xdp_program);
        match (worker, kernel) {
            (Some(_), Some(_)) if had_xdp_program && !self.has_xdp_program => {
                self.delete()?;
                self.add()?;
            }
            (Some(worker), Some(kernel)) if worker.is_up && kernel.is_up => {}
            (Some(_), Some(_)) => self.set_up()?,
            _ => self.add()?,
        }
        set_veth_offloads(&self.kernel_end)?;
        Ok(Interface::find(&self.kernel_end)?.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?)
    }

    fn add(&self) -> Result<(), IpError> {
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

    fn delete(&self) -> Result<(), IpError> {
        ip(&format!("link delete dev {}", self.worker_end))
    }
}

impl Drop for Veth {
    fn drop(&mut self) {
        // A pair that stays carries nothing, and the next start replaces it.
        _ = self.delete();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_an_end_fits_for_any_bridge() {
        assert_eq!(end_name("ssw-", "br0"), "ssw-br0");
        assert_eq!(end_name("ssw-", "br-0123456789ab"), "ssw-123456789ab");
    }
}
