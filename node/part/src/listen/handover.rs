//! Passes listeners from one process of a node to the next. Clients that connect in between wait, and are not refused.
//!
//! During a restart, [systemd] keeps the listening sockets open. During an upgrade, the old process sends them over a Unix socket.
//! Each message has one byte and one file descriptor. A message without a descriptor ends the list.
//! The new process matches the sockets to its configuration by their addresses.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use parking_lot::Mutex;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use socket2::Socket;

use crate::systemd::{self, Descriptor};

/// The listeners of this process in the order of their opening, each with [`Passed::is_any_port`].
static OPEN: Mutex<Vec<(Descriptor, bool)>> = Mutex::new(Vec::new());
/// The listeners of the previous process that no part has taken yet.
static INHERITED: Mutex<Vec<Passed>> = Mutex::new(Vec::new());
static HAS_BEGUN: AtomicBool = AtomicBool::new(false);

struct Passed {
    socket: Socket,
    /// Whether the configuration has port 0. The listener keeps the port that it was given.
    is_any_port: bool,
}

impl Passed {
    fn address(&self) -> Option<SocketAddr> {
        self.socket.local_addr().ok()?.as_socket()
    }
}

/// Duplicates of all listeners of this process. They keep the addresses open after the parts have stopped accepting.
pub struct Listeners(Vec<Passed>);

impl Listeners {
    /// Duplicates the open listeners.
    ///
    /// # Errors
    /// If the process has no descriptors left.
    pub fn duplicate() -> io::Result<Self> {
        // The parts own their listeners. A socket pair duplicates a descriptor by its number without `unsafe`.
        let (sender, receiver) = UnixStream::pair()?;
        let mut all = Vec::new();
        for (descriptor, is_any_port) in OPEN.lock().iter().filter(|(descriptor, _)| descriptor.is_open()) {
            send_one(&sender, &[descriptor.number], *is_any_port)?;
            all.extend(receive_one(&receiver)?.filter(|_| descriptor.is_open()));
        }
        Ok(Self(all))
    }

    /// Sends the listeners to a process that calls [`receive`].
    ///
    /// # Errors
    /// If that process has ended.
    pub fn send(&self, channel: &UnixStream) -> io::Result<()> {
        for Passed { socket, is_any_port } in &self.0 {
            send_one(channel, &[socket.as_raw_fd()], *is_any_port)?;
        }
        send_one(channel, &[], false)
    }
}

/// Waits for the listeners of the previous process.
///
/// # Errors
/// If that process has ended, or has given up the upgrade.
pub fn receive(channel: &UnixStream) -> io::Result<()> {
    while let Some(passed) = receive_one(channel)? {
        INHERITED.lock().push(passed);
    }
    Ok(())
}

/// Notes that this process gives the node to a new one.
pub fn begin() {
    HAS_BEGUN.store(true, Ordering::Release);
}

/// Returns whether this process drains for an upgrade, and not because the node stops.
pub fn has_begun() -> bool {
    HAS_BEGUN.load(Ordering::Acquire)
}

/// Returns whether an older or a newer process of the node has the same listeners and addresses.
pub fn is_shared() -> bool {
    has_begun() || !systemd::is_main()
}

/// Closes the inherited listeners that no part has taken.
pub fn close_unused() {
    INHERITED.lock().clear();
}

/// Closes the inherited listeners of threads that this process does not have. The kernel would give them a share of a pool's clients.
pub fn close_surplus() {
    close_if(|passed| passed.socket.reuse_port().unwrap_or(false));
}

/// Closes the inherited listeners at `port`. Returns whether there were any.
pub(super) fn close_port(port: u16) -> bool {
    close_if(|passed| passed.address().is_some_and(|address| address.port() == port))
}

fn close_if(is_unwanted: impl Fn(&Passed) -> bool) -> bool {
    let unwanted = Vec::from_iter(INHERITED.lock().extract_if(.., |passed| is_unwanted(passed)));
    // This stops the listening also for the duplicates that other processes have.
    unwanted.iter().for_each(|passed| _ = passed.socket.shutdown(Shutdown::Read));
    !unwanted.is_empty()
}

/// Adds a listener that systemd has kept.
pub(crate) fn inherit(socket: Socket) {
    INHERITED.lock().push(Passed { socket, is_any_port: false });
}

/// Notes a listener of this process, for as long as its descriptor stays open.
pub(super) fn register(listener: &Socket, is_any_port: bool) {
    let mut open = OPEN.lock();
    open.retain(|(descriptor, _)| descriptor.is_open());
    open.extend(Descriptor::of(listener).map(|descriptor| (descriptor, is_any_port)));
}

/// Returns the inherited listener at `address`.
pub(super) fn take_tcp(address: SocketAddr) -> Option<Socket> {
    take(|passed| match address.port() {
        0 => passed.is_any_port && passed.address().is_some_and(|own| own.ip() == address.ip()),
        _ => passed.address() == Some(address),
    })
}

/// Returns the inherited listener at `path`.
pub(super) fn take_unix(path: &Path) -> Option<Socket> {
    take(|passed| passed.socket.local_addr().is_ok_and(|own| own.as_pathname() == Some(path)))
}

fn take(is_wanted: impl Fn(&Passed) -> bool) -> Option<Socket> {
    let mut inherited = INHERITED.lock();
    let index = inherited.iter().position(is_wanted)?;
    Some(inherited.remove(index).socket)
}

fn send_one(channel: &UnixStream, descriptor: &[RawFd], is_any_port: bool) -> io::Result<()> {
    let (byte, rights) = ([u8::from(is_any_port)], [ControlMessage::ScmRights(descriptor)]);
    sendmsg::<()>(channel.as_raw_fd(), &[IoSlice::new(&byte)], &rights, MsgFlags::MSG_NOSIGNAL, None)?;
    Ok(())
}

fn receive_one(channel: &UnixStream) -> io::Result<Option<Passed>> {
    let (mut byte, mut space) = ([0], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received =
        recvmsg(channel, &mut [IoSliceMut::new(&mut byte)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    if received.bytes == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    if received.flags.contains(rustix::net::ReturnFlags::CTRUNC) {
        return Err(nix::Error::EMFILE.into());
    }
    let Some(RecvAncillaryMessage::ScmRights(mut descriptors)) = control.drain().next() else {
        return Ok(None);
    };
    Ok(descriptors.next().map(|descriptor| Passed { socket: descriptor.into(), is_any_port: byte == [1] }))
}
