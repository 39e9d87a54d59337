//! Lets an XDP socket that busy-polls wake its NIC's driver.
//!
//! `net_af_xdp` sets `SO_PREFER_BUSY_POLL`. A `send` then runs only the NAPI instance of the receive queue. Drivers such as virtio_net
//! transmit in another instance, so in zero-copy mode their frames would wait for an unrelated interrupt. `busy_budget=0` is no remedy,
//! because `net_af_xdp` then sleeps in `poll` for up to a second.

use std::os::fd::RawFd;

use nix::libc;

/// Clears `SO_PREFER_BUSY_POLL`. A failure is ignored, because it means that the kernel does not have the option.
pub(crate) fn allow_wakeups(socket: RawFd) {
    let off: libc::c_int = 0;
    let len = size_of_val(&off) as libc::socklen_t;
    // SAFETY: the kernel checks the number of the file, and reads `len` bytes of `off`.
    unsafe {
        libc::setsockopt(socket, libc::SOL_SOCKET, libc::SO_PREFER_BUSY_POLL, (&raw const off).cast(), len)
    };
}
