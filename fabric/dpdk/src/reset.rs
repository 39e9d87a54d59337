//! Resets that drivers ask for. A virtual function needs one after its physical function was reset, and `ena` after a timeout.
//!
//! The port counts as lost, and is stopped but not closed. It is reset when it is opened again, until that succeeds.

use std::ffi::{c_int, c_void};
use std::ptr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use fabric_dpdk_sys as sys;

use crate::device::{step, unless_unsupported};
use crate::guest::MAX_PORTS;
use crate::port::PortProblem;

/// By DPDK's number of the port.
static IS_DUE: [AtomicBool; MAX_PORTS] = [const { AtomicBool::new(false) }; MAX_PORTS];

pub(crate) fn is_due(port: u16) -> bool {
    IS_DUE[usize::from(port)].load(Relaxed)
}

pub(crate) fn request(port: u16) {
    IS_DUE[usize::from(port)].store(true, Relaxed);
}

/// Resets a port if that is due, and follows its further requests.
///
/// # Safety
/// Nobody else uses the port.
pub(crate) unsafe fn prepare(port: u16) -> Result<(), PortProblem> {
    if IS_DUE[usize::from(port)].swap(false, Relaxed) {
        // SAFETY: the caller's promise.
        unless_unsupported("reset it", unsafe { sys::rte_eth_dev_reset(port) })?;
    }
    // SAFETY: the callback uses neither of its pointers, and may run on any thread. DPDK ignores a second registration.
    let returned = unsafe {
        sys::rte_eth_dev_callback_register(
            port,
            sys::RTE_ETH_EVENT_INTR_RESET,
            Some(requested),
            ptr::null_mut(),
        )
    };
    step("follow its resets", returned)
}

extern "C" fn requested(port: u16, _: sys::rte_eth_event_type, _: *mut c_void, _: *mut c_void) -> c_int {
    request(port);
    0
}

#[cfg(test)]
mod tests {
    use fabric_dataplane::io::{PacketIo as _, Packets, PortId};

    use crate::{Eal, Mempool, PoolConfig, Ports, PortsConfig};

    #[test]
    fn a_port_receives_again_after_a_reset() {
        let (eal, port) = (Eal::of_tests(), PortId(0));
        let pool = Mempool::create(eal, &PoolConfig { packets: 1023, ..PoolConfig::default() }).unwrap();
        let (ports, mut workers) =
            Ports::open(eal, &PortsConfig::new(vec!["net_null0".parse().unwrap()], 1, pool)).unwrap();
        super::request(0);
        assert!(ports.is_lost(port));
        std::thread::scope(|scope| {
            let closing = scope.spawn(|| ports.close(port));
            while !closing.is_finished() {
                workers[0].follow_ports(None);
            }
        });
        ports.reopen(port).unwrap();
        let mut packets = Packets::new();
        workers[0].follow_ports(None);
        workers[0].receive(port, &mut packets);
        assert!(!ports.is_lost(port) && !packets.is_empty());
    }
}
