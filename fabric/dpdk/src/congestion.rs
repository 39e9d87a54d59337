//! Keeps the drivers of kernel interfaces from waiting for a congested link, which would stall all ports of a worker.
//!
//! A frame counts against its socket's send buffer until the link has sent it. When that buffer or the NIC's ring is full, `net_af_xdp`
//! repeats `send` without end, and `net_af_packet` sleeps in `poll`. So the worker calls `send` in place of the first, whose
//! frames then wait in its transmit ring until that is full. The second gets no frames while its `poll` could sleep.

use std::os::fd::{BorrowedFd, RawFd};
use std::ptr;

use fabric_dataplane::io::BURST;
use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::{setsockopt, sockopt};

use crate::events::option;
use crate::xdp_socket;

/// Maximum number of times that one flush goes on after `EAGAIN`. The kernel also returns that after each 32 frames, so this is
/// enough for two bursts.
const MAX_RETRIES: usize = 3;
/// Bytes that a socket of `net_af_packet` may have in flight: about 1,000 full frames, with the kernel's overhead.
const SEND_BUFFER_BYTES: usize = 2 << 20;

/// An XDP socket in copy mode, for which the worker calls `send` in place of the driver.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CopySocket(RawFd);

impl CopySocket {
    /// Stops the driver from calling `send`. Returns `None` in zero-copy mode, where that call never waits, and if the ring is not found.
    ///
    /// # Safety
    /// `fd` is a socket of an open port of `net_af_xdp`, which no worker has yet.
    pub(crate) unsafe fn take_over(fd: RawFd) -> Option<Self> {
        // SAFETY: the struct has only integers.
        let options: libc::xdp_options = unsafe { option(fd, libc::SOL_XDP, libc::XDP_OPTIONS) }?;
        if options.flags & libc::XDP_OPTIONS_ZEROCOPY != 0 {
            return None;
        }
        // The driver calls `send` only while the ring has the flag `XDP_RING_NEED_WAKEUP`. In copy mode the kernel sets it once.
        let flags = xdp_socket::transmit_flags(fd)?;
        // SAFETY: the ring is mapped while the port is open, and nobody else uses it yet.
        unsafe { flags.write_volatile(flags.read_volatile() & !libc::XDP_RING_NEED_WAKEUP) };
        Some(Self(fd))
    }

    /// Has the kernel send the frames of the transmit ring, without waiting. Returns whether some are left for a later flush.
    pub(crate) fn flush(self) -> bool {
        let mut retries = 0;
        for _ in 0..=BURST + MAX_RETRIES {
            // SAFETY: no bytes are sent, so the pointer is not read.
            match Errno::result(unsafe { libc::send(self.0, ptr::null(), 0, libc::MSG_DONTWAIT) }) {
                Err(Errno::EAGAIN) if retries == MAX_RETRIES => return true,
                Err(Errno::EAGAIN) => retries += 1,
                // With `EBUSY` the interface has dropped one frame, and has counted it.
                Err(Errno::EBUSY | Errno::EINTR) => {}
                _ => return false,
            }
        }
        true
    }
}

/// A socket of `net_af_packet`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PacketSocket(RawFd);

impl PacketSocket {
    /// Enlarges the send buffer as far as the kernel allows, so that a short delay of the link loses no frames.
    ///
    /// # Safety
    /// `fd` is a socket of an open port.
    pub(crate) unsafe fn new(fd: RawFd) -> Self {
        // SAFETY: the caller's promise.
        let socket = unsafe { BorrowedFd::borrow_raw(fd) };
        if setsockopt(&socket, sockopt::SndBufForce, &SEND_BUFFER_BYTES).is_err() {
            _ = setsockopt(&socket, sockopt::SndBuf, &SEND_BUFFER_BYTES);
        }
        Self(fd)
    }

    /// Returns the number of frames that have found the receive ring full since the last call.
    pub(crate) fn take_drops(self) -> u64 {
        // SAFETY: the struct has only integers.
        let statistics: Option<libc::tpacket_stats> =
            unsafe { option(self.0, libc::SOL_PACKET, libc::PACKET_STATISTICS) };
        statistics.map_or(0, |statistics| statistics.tp_drops.into())
    }

    /// Returns whether half of the send buffer is in use. Only then can the driver's `poll` sleep. The driver sends at the end of a burst,
    /// so the answer holds for a whole one.
    pub(crate) fn is_congested(self) -> bool {
        // SAFETY: any bytes are integers.
        let memory: Option<[u32; 4]> = unsafe { option(self.0, libc::SOL_SOCKET, libc::SO_MEMINFO) };
        memory.is_some_and(|memory| {
            let used = memory[libc::SK_MEMINFO_WMEM_ALLOC as usize];
            used.saturating_add(1) >= memory[libc::SK_MEMINFO_SNDBUF as usize] / 2
        })
    }
}
