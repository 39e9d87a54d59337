//! Sleep until a packet comes. Works for ports on kernel interfaces: the sockets of `net_af_xdp` and `net_af_packet`, and TAPs. Also for
//! `net_vhost`, while its guest is [asked to notify](crate::WorkerIo::ask_guests_to_notify).
//!
//! DPDK does not show the sockets. So they are found among the open files of the process, as those that came while a port was opened.

use std::collections::BTreeSet;
use std::os::fd::{BorrowedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use nix::libc;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::eventfd::{EfdFlags, EventFd};

use crate::spec::PortSpec;

/// Protocol families of sockets that bring packets: `AF_PACKET` and `AF_XDP` of Linux.
const PACKET_FAMILIES: [i32; 2] = [17, 44];
/// What an open TAP is a link to.
const TAP: &str = "/dev/net/tun";

/// Drivers whose packets come through open files of this process.
const DRIVERS: [&str; 3] = ["net_af_xdp", "net_af_packet", "net_tap"];

/// Returns the open files of this process that bring packets. None if the driver of the device has no such files.
pub(crate) fn packet_files(device: &PortSpec) -> BTreeSet<RawFd> {
    if !device.vdev_driver().is_some_and(|driver| DRIVERS.contains(&driver)) {
        return BTreeSet::new();
    }
    let is_tap =
        |fd: &RawFd| fs::read_link(format!("/proc/self/fd/{fd}")).is_ok_and(|link| link.as_os_str() == TAP);
    let files = fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let files = files.filter_map(|file| file.file_name().to_str()?.parse().ok());
    files
        .filter(|fd| is_tap(fd) || family(*fd).is_some_and(|family| PACKET_FAMILIES.contains(&family)))
        .collect()
}

/// Returns the protocol family of a socket. `None` if the file is none.
fn family(fd: RawFd) -> Option<i32> {
    let (mut family, mut len) = (0_i32, size_of::<i32>() as libc::socklen_t);
    // SAFETY: the kernel checks the number of the file, and writes at most `len` bytes to `family`.
    let returned = unsafe {
        libc::getsockopt(fd, libc::SOL_SOCKET, libc::SO_DOMAIN, (&raw mut family).cast(), &mut len)
    };
    (returned == 0).then_some(family)
}

/// Wakes a worker that sleeps.
#[derive(Clone, Debug)]
pub struct Doorbell(Arc<EventFd>);

impl Doorbell {
    /// Wakes the worker.
    pub fn ring(&self) {
        // Fails only if nobody has taken note of 2^64 rings.
        _ = self.0.write(1);
    }
}

/// What a worker sleeps on.
#[derive(Debug)]
pub struct Events {
    epoll: Epoll,
    doorbell: Doorbell,
}

impl Events {
    /// Waits for these files. The caller keeps them open.
    pub(crate) fn new(files: impl IntoIterator<Item = RawFd>) -> io::Result<Self> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        let doorbell = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        // Each packet is one event, whether the worker has taken out the earlier ones or not.
        let event = EpollEvent::new(EpollFlags::EPOLLIN | EpollFlags::EPOLLET, 0);
        epoll.add(&doorbell, event)?;
        for fd in files {
            // SAFETY: the file is open: the caller keeps the device.
            epoll.add(unsafe { BorrowedFd::borrow_raw(fd) }, event)?;
        }
        Ok(Self { epoll, doorbell: Doorbell(Arc::new(doorbell)) })
    }

    /// Returns a handle with which other threads wake the worker.
    pub fn doorbell(&self) -> Doorbell {
        self.doorbell.clone()
    }

    /// Sleeps until a packet has come since the last call, or the doorbell was rung; at most for `longest`, in whole milliseconds.
    /// Returns whether something woke it.
    pub fn wait(&self, longest: Duration) -> bool {
        let timeout = EpollTimeout::try_from(longest).unwrap_or(EpollTimeout::ZERO);
        // A signal ends it early, which does no harm.
        self.epoll.wait(&mut [EpollEvent::empty(); 8], timeout).is_ok_and(|events| events > 0)
    }
}
