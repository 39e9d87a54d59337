//! The other end of a `net_vhost` port: a virtual machine or a program that shares its memory. It comes and goes while the port is open.

use std::ffi::{c_int, c_void};
use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net::UnixDatagram;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, RwLock};
use std::{fs, hint, io, ptr};

use fabric_dpdk_sys as sys;

use crate::device::step;
use crate::port::PortProblem;

/// The most ports that DPDK opens in one process.
pub const MAX_PORTS: usize = sys::RTE_MAX_ETHPORTS as usize;

/// The guests by DPDK's number of the port.
static GUESTS: [Guest; MAX_PORTS] = [const { Guest::new() }; MAX_PORTS];

#[derive(Debug)]
#[repr(align(128))]
pub(crate) struct Guest {
    is_connected: AtomicBool,
    /// Read-locked while a worker switches notifications. Before the driver frees a guest's rings, it waits only for bursts.
    rings: RwLock<()>,
    /// Locked while a worker transmits by queue 0.
    first_queue: Mutex<()>,
}

impl Guest {
    const fn new() -> Self {
        Self { is_connected: AtomicBool::new(false), rings: RwLock::new(()), first_queue: Mutex::new(()) }
    }

    /// Follows the guests of a port that is not configured yet.
    pub(crate) fn follow(port: u16) -> Result<&'static Self, PortProblem> {
        let event = sys::RTE_ETH_EVENT_INTR_LSC;
        // SAFETY: the callback uses neither of its pointers, and may run on any thread.
        let returned =
            unsafe { sys::rte_eth_dev_callback_register(port, event, Some(link_changed), ptr::null_mut()) };
        step("follow its link", returned).map(|()| &GUESTS[usize::from(port)])
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.is_connected.load(Ordering::Relaxed)
    }

    /// Tells the guest whether to signal new packets in a queue.
    ///
    /// # Safety
    /// `port` is this guest's, and is open.
    pub(crate) unsafe fn notify(&self, port: u16, queue: u16, wanted: bool) {
        let Ok(_rings) = self.rings.try_read() else { return };
        if self.is_connected() {
            let switch =
                if wanted { sys::rte_eth_dev_rx_intr_enable } else { sys::rte_eth_dev_rx_intr_disable };
            // SAFETY: the port is open, and the lock keeps the rings.
            unsafe { switch(port, queue) };
        }
    }

    /// Transmits as `fabric_transmit` does. A guest may enable fewer queues than there are workers, but always enables queue 0. So that one
    /// gets the packets if the worker's own takes none.
    ///
    /// # Safety
    /// `port` is this guest's, and is open. `queue` is only the caller's. `packets` points to `count` mbufs, which are handed over.
    pub(crate) unsafe fn transmit(
        &self,
        port: u16,
        queue: u16,
        packets: *mut *mut sys::rte_mbuf,
        count: u16,
    ) -> u16 {
        if queue != 0 {
            // SAFETY: the caller's promise. The second call gets only the packets that the first has left.
            unsafe {
                let sent = sys::fabric_offer(port, queue, packets, count);
                if sent > 0 {
                    return sys::fabric_transmit(port, queue, packets.add(sent.into()), count - sent);
                }
            }
        }
        // Another worker has the lock for the copy of one burst, which is shorter than a sleep.
        loop {
            if let Ok(_queue) = self.first_queue.try_lock() {
                // SAFETY: the caller's promise, and the lock makes queue 0 ours.
                return unsafe { sys::fabric_transmit(port, 0, packets, count) };
            }
            hint::spin_loop();
        }
    }
}

/// Called by the driver after a guest has connected, and before the rings of a guest that has left are freed.
extern "C" fn link_changed(port: u16, _: sys::rte_eth_event_type, _: *mut c_void, _: *mut c_void) -> c_int {
    let mut link = sys::fabric_link::default();
    // SAFETY: DPDK checks the port, and `link` is ours to write.
    unsafe { sys::fabric_link_get(port, &mut link) };
    let guest = &GUESTS[usize::from(port)];
    let _rings = guest.rings.write();
    guest.is_connected.store(link.up, Ordering::Relaxed);
    0
}

/// Removes a socket that a killed process has left. The driver could not listen there.
pub(crate) fn remove_stale_socket(path: &str) {
    let is_socket = fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
    // A live listener is not disturbed by a socket of another type: the attempt fails with `EPROTOTYPE`.
    let attempt = UnixDatagram::unbound().and_then(|socket| socket.connect(path));
    if is_socket && attempt.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused) {
        _ = fs::remove_file(path);
    }
}
