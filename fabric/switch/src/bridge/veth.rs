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
    _lock: InterfaceLock,
}

impl Veth {
    /// Creates the pair for payloads of `mtu` bytes. It replaces the pair that a killed node has left.
    pub(super) fn create(bridge: &str, mtu: u16) -> Result<Self, VethError> {
        let worker_end = end_name(WORKER_END_PREFIX, bridge);
        let Some(lock) = InterfaceLock::take(&worker_end)? else { return Err(VethError::InUse(worker_end)) };
        let kernel_end = end_name(KERNEL_END_PREFIX, bridge);
        let veth = Self { worker_end, kernel_end, mtu: mtu + TICKET_LEN, _lock: lock };
        if Interface::find(&veth.worker_end)?.is_some() {
            veth.delete()?;
        }
        veth.restore()?;
        Ok(veth)
    }

    /// Creates the pair if it is gone, and sets it up if it is down. Returns its end in the kernel.
    pub(super) fn restore(&self) -> Result<Interface, VethError> {
        let Self { worker_end, kernel_end, mtu, .. } = self;
        match (Interface::find(worker_end)?, Interface::find(kernel_end)?) {
            (Some(worker), Some(kernel)) if worker.is_up && kernel.is_up => return Ok(kernel),
            (Some(_), Some(_)) => {}
            _ => ip(&format!(
                "link add name {worker_end} mtu {mtu} type veth peer name {kernel_end} mtu {mtu}"
            ))?,
        }
        for end in [worker_end, kernel_end] {
            // The host must send nothing of its own here. This fails on a kernel without IPv6, which does no harm.
            _ = ip(&format!("link set dev {end} addrgenmode none"));
            ip(&format!("link set dev {end} arp off up"))?;
        }
        set_veth_offloads(kernel_end)?;
        Ok(Interface::find(kernel_end)?.ok_or_else(|| io::Error::from(io::ErrorKind::NotFound))?)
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
