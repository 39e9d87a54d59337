//! systemd, which starts the node as a service: learns when it serves, and keeps its listening sockets during a restart.
//!
//! systemd gets a copy of each listening socket. So clients that connect while the node restarts wait, and are not refused. The next
//! process gets the copies, and finds its sockets among them by their address. Without systemd, nothing here has an effect.
//!
//! systemd has the copies only from [`ready`] until the next process begins. If that process does not get ready, the sockets end with it.
//! Clients are then refused, and can go elsewhere.
//!
//! During an upgrade the service has two processes. Only its main process talks to systemd, until it has [appointed](appoint) the other.

use std::fs;
use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd, RawFd};
use std::os::linux::fs::MetadataExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::atomic::{AtomicBool, Ordering};

use listenfd::ListenFd;
use nix::sys::socket::{self, AddressFamily, ControlMessage, MsgFlags, SockFlag, SockType, UnixAddr};
use parking_lot::Mutex;
use socket2::Socket;

use crate::listen::handover;

/// Whether the node serves.
static IS_READY: AtomicBool = AtomicBool::new(false);
/// Whether this is the main process of the service.
static IS_MAIN: AtomicBool = AtomicBool::new(true);
/// Sockets of this process that systemd has copies of, once the node serves.
static KEPT: Mutex<Vec<Descriptor>> = Mutex::new(Vec::new());

/// Refers to a socket without keeping it open.
pub(crate) struct Descriptor {
    pub(crate) number: RawFd,
    /// The name of systemd's copy, too.
    inode: u64,
}

impl Descriptor {
    pub(crate) fn of(socket: &Socket) -> Option<Self> {
        Some(Self { number: socket.as_raw_fd(), inode: inode(socket.as_raw_fd())? })
    }

    pub(crate) fn is_open(&self) -> bool {
        inode(self.number) == Some(self.inode)
    }

    /// Sends the descriptor to systemd, which keeps the socket open over a restart. Returns whether it was sent.
    fn store(&self) -> bool {
        send(&format!("FDSTORE=1\nFDNAME={}", self.inode), &[self.number])
            .inspect_err(|error| tracing::warn!(%error, "clients will be refused while the node restarts"))
            .unwrap_or(false)
    }
}

/// Takes on the listeners of the process before this one. Must be called before there are other threads, because it changes the
/// environment.
pub fn inherit() {
    let mut passed = ListenFd::from_env();
    let listeners = (0..passed.len()).filter_map(|index| passed.take_tcp_listener(index).ok().flatten());
    for listener in listeners {
        inode(listener.as_raw_fd()).map(release);
        handover::inherit(listener.into());
    }
}

/// Reports that the node serves, and gives systemd copies of its listeners.
pub fn ready() {
    let mut kept = KEPT.lock();
    kept.retain(|kept| kept.is_open() && kept.store());
    IS_READY.store(true, Ordering::Relaxed);
    notify("READY=1");
}

/// Has systemd close all its copies, because the node has failed, and may fail again.
pub fn release_all() {
    KEPT.lock().drain(..).for_each(|kept| _ = release(kept.inode));
}

/// Reports the state of the service, such as `READY=1`.
pub fn notify(state: &str) {
    if let Err(error) = send(state, &[]) {
        tracing::warn!(%error, "systemd cannot be notified of the node's state");
    }
}

/// Notes whether this is the main process of the service. Any other process sends nothing to systemd.
pub fn set_main(is_main: bool) {
    IS_MAIN.store(is_main, Ordering::Relaxed);
}

pub(crate) fn is_main() -> bool {
    IS_MAIN.load(Ordering::Relaxed)
}

/// Makes the process `pid` the main process of the service. It gives systemd new copies of the listeners when it calls [`ready`].
pub fn appoint(pid: u32) {
    release_all();
    notify(&format!("MAINPID={pid}"));
    set_main(false);
}

/// Asks systemd to keep `listener` open while the node restarts.
pub(crate) fn keep(listener: &Socket) {
    let Some(new) = Descriptor::of(listener) else { return };
    let mut kept = KEPT.lock();
    if !IS_READY.load(Ordering::Relaxed) || new.store() {
        kept.push(new);
    }
}

/// Has systemd close its copies of listeners that the node has closed. Returns whether there were any. Must be called often: until
/// then, clients can connect to these addresses, and nobody answers.
pub fn release_closed() -> bool {
    let mut kept = KEPT.lock();
    let before = kept.len();
    kept.retain(|kept| kept.is_open() || !release(kept.inode));
    kept.len() < before
}

fn release(inode: u64) -> bool {
    send(&format!("FDSTOREREMOVE=1\nFDNAME={inode}"), &[]).is_ok()
}

fn inode(descriptor: RawFd) -> Option<u64> {
    fs::metadata(format!("/proc/self/fd/{descriptor}")).ok().map(|file| file.st_ino())
}

/// Sends a message with copies of `descriptors`. Returns false unless this is the main process of a service of type `notify`.
fn send(message: &str, descriptors: &[RawFd]) -> io::Result<bool> {
    let Some(manager) = std::env::var_os("NOTIFY_SOCKET").filter(|_| is_main()) else { return Ok(false) };
    let address = match manager.as_bytes() {
        [b'@', name @ ..] => UnixAddr::new_abstract(name)?,
        path => UnixAddr::new(path)?,
    };
    let from = socket::socket(AddressFamily::Unix, SockType::Datagram, SockFlag::SOCK_CLOEXEC, None)?;
    let copies = [ControlMessage::ScmRights(descriptors)];
    let copies = if descriptors.is_empty() { &[] } else { &copies[..] };
    let text = [IoSlice::new(message.as_bytes())];
    socket::sendmsg(from.as_raw_fd(), &text, copies, MsgFlags::empty(), Some(&address))?;
    Ok(true)
}
