//! Keeps a second node from an interface. The old and the new process of an upgrade may share it, each with its own generation.

use fabric_dpdk::InterfaceLock;
use fabric_dpdk::beside::Generation;

use super::interfaces::Interface;
use super::veth::{self, VethError};

/// The right to use one generation's `veth` and filters at an interface.
pub(super) struct Claim {
    pub(super) generation: Generation,
    _lock: InterfaceLock,
}

impl Claim {
    /// Claims a free generation, and removes what killed processes have left. Only the new process of an upgrade (`is_successor`) accepts
    /// that the other generation is in use.
    pub(super) fn take(interface: &str, is_successor: bool) -> Result<Self, VethError> {
        let mut free = Vec::new();
        let mut in_use = Vec::new();
        for generation in [Generation::First, Generation::Second] {
            let worker_end = veth::worker_end(interface, generation);
            match InterfaceLock::take(&worker_end)? {
                Some(lock) => free.push(Self { generation, _lock: lock }),
                None => in_use.push(worker_end),
            }
        }
        if is_successor && free.is_empty() {
            return Err(VethError::NotFreed);
        }
        if !is_successor && !in_use.is_empty() {
            return Err(VethError::InUse(in_use.swap_remove(0)));
        }
        for claim in &free {
            claim.remove_leftovers(interface)?;
        }
        Ok(free.swap_remove(0))
    }

    fn remove_leftovers(&self, interface: &str) -> Result<(), VethError> {
        let worker_end = veth::worker_end(interface, self.generation);
        if Interface::find(&worker_end)?.is_some() {
            veth::delete(&worker_end)?;
        }
        let Some(interface) = Interface::find(interface)? else { return Ok(()) };
        for interface in interface.ports()?.iter().chain([&interface]) {
            self.generation.remove_filters(&interface.name);
        }
        Ok(())
    }
}
