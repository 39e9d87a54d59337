//! Sleep until a packet comes. Works for ports on kernel interfaces: the sockets of `net_af_xdp` and `net_af_packet`, and TAPs. Also for
//! `net_vhost`, while its guest is [asked to notify](crate::WorkerIo::ask_guests_to_notify).
//!
//! DPDK does not show the sockets. So they are found among the open files of the process, as those that came while a port was opened.

use std::collections::BTreeSet;
use std::os::fd::{AsRawFd as _, BorrowedFd, RawFd};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io, mem};

use nix::libc;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::eventfd::{EfdFlags, EventFd};

use crate::files::open_files;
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
    open_files()
        .filter(|fd| is_tap(fd) || family(*fd).is_some_and(|family| PACKET_FAMILIES.contains(&family)))
        .collect()
}

/// Returns the protocol family of a socket. `None` if the file is none.
fn family(fd: RawFd) -> Option<i32> {
    // SAFETY: any bytes are an integer.
    unsafe { option(fd, libc::SOL_SOCKET, libc::SO_DOMAIN) }
}

/// Returns whether the kernel has taken a socket from its interface, which was deleted or moved. An XDP socket says so only once.
pub(crate) fn is_unbound(fd: RawFd) -> bool {
    if family(fd) != Some(libc::AF_PACKET) {
        // SAFETY: any bytes are an integer.
        return unsafe { option(fd, libc::SOL_SOCKET, libc::SO_ERROR) } == Some(libc::ENETDOWN);
    }
    // SAFETY: the struct has only integers, and the kernel writes at most `len` bytes to it.
    unsafe {
        let (mut address, mut len) =
            (mem::zeroed::<libc::sockaddr_ll>(), size_of::<libc::sockaddr_ll>() as _);
        libc::getsockname(fd, (&raw mut address).cast(), &mut len) == 0 && address.sll_ifindex < 0
    }
}

/// Returns an option of a socket.
///
/// # Safety
/// Any bytes are a valid `T`.
pub(crate) unsafe fn option<T>(fd: RawFd, level: i32, name: i32) -> Option<T> {
    // SAFETY: the caller's promise. The kernel checks the number of the file, and writes at most `len` bytes to `value`.
    unsafe {
        let (mut value, mut len) = (mem::zeroed::<T>(), size_of::<T>() as libc::socklen_t);
        (libc::getsockopt(fd, level, name, (&raw mut value).cast(), &mut len) == 0).then_some(value)
    }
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
    /// Waits for the doorbell only, until files are added.
    pub(crate) fn new() -> io::Result<Self> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?;
        let doorbell = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        let events = Self { epoll, doorbell: Doorbell(Arc::new(doorbell)) };
        events.add(events.doorbell.0.as_raw_fd())?;
        Ok(events)
    }

    /// Waits for an open file too, until it is closed.
    pub(crate) fn add(&self, fd: RawFd) -> io::Result<()> {
        // Each packet is one event, whether the worker has taken out the earlier ones or not.
        let event = EpollEvent::new(EpollFlags::EPOLLIN | EpollFlags::EPOLLET, 0);
        // SAFETY: the file is open: the caller keeps the device.
        Ok(self.epoll.add(unsafe { BorrowedFd::borrow_raw(fd) }, event)?)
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
