//! systemd, which starts the node as a service: learns when it serves, and keeps its listening sockets during a restart.
//!
//! systemd gets a copy of each listening socket. So clients that connect while the node restarts wait, and are not refused. The next
//! process gets the copies, and finds its sockets among them by their address. Without systemd, nothing here has an effect.
//!
//! systemd has the copies only from [`ready`] until the next process begins. If that process does not get ready, the sockets end with it.
//! Clients are then refused, and can go elsewhere.

use std::fs;
use std::io::{self, IoSlice};
use std::net::{SocketAddr, TcpListener};
use std::os::fd::{AsRawFd, RawFd};
use std::os::linux::fs::MetadataExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use listenfd::ListenFd;
use nix::sys::socket::{self, AddressFamily, ControlMessage, MsgFlags, SockFlag, SockType, UnixAddr};
use socket2::Socket;

/// Whether the node serves.
static IS_READY: AtomicBool = AtomicBool::new(false);
/// Sockets of this process that systemd has copies of, once the node serves.
static KEPT: Mutex<Vec<Kept>> = Mutex::new(Vec::new());
/// Sockets of the process before this one that nobody has taken yet.
static INHERITED: Mutex<Vec<TcpListener>> = Mutex::new(Vec::new());

struct Kept {
    descriptor: RawFd,
    /// The name of the copy, too.
    inode: u64,
}

impl Kept {
    fn is_open(&self) -> bool {
        inode(self.descriptor) == Some(self.inode)
    }

    /// Sends the descriptor to systemd, which keeps the socket open over a restart. Returns whether it was sent.
    fn store(&self) -> bool {
        send(&format!("FDSTORE=1\nFDNAME={}", self.inode), &[self.descriptor])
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
        lock(&INHERITED).push(listener);
    }
}

/// Reports that the node serves, and gives systemd copies of its listeners. Closes inherited listeners that nobody has taken.
pub fn ready() {
    lock(&INHERITED).clear();
    let mut kept = lock(&KEPT);
    kept.retain(|kept| kept.is_open() && kept.store());
    IS_READY.store(true, Ordering::Relaxed);
    notify("READY=1");
}

/// Has systemd close all its copies, because the node has failed, and may fail again.
pub fn release_all() {
    lock(&KEPT).drain(..).for_each(|kept| _ = release(kept.inode));
}

/// Reports the state of the service, such as `READY=1`.
pub fn notify(state: &str) {
    if let Err(error) = send(state, &[]) {
        tracing::warn!(%error, "systemd does not learn the state of the node");
    }
}

/// Returns the listener of the process before this one at `address`.
pub(crate) fn take(address: SocketAddr) -> Option<Socket> {
    let mut inherited = lock(&INHERITED);
    let place = inherited.iter().position(|listener| listener.local_addr().ok() == Some(address))?;
    Some(inherited.swap_remove(place).into())
}

/// Asks systemd to keep `listener` open while the node restarts.
pub(crate) fn keep(listener: &Socket) {
    let descriptor = listener.as_raw_fd();
    let Some(inode) = inode(descriptor) else { return };
    let (new, mut kept) = (Kept { descriptor, inode }, lock(&KEPT));
    if !IS_READY.load(Ordering::Relaxed) || new.store() {
        kept.push(new);
    }
}

/// Has systemd close its copies of listeners that the node has closed. Returns whether there were any. Must be called often: until
/// then, clients can connect to these addresses, and nobody answers.
pub fn release_closed() -> bool {
    let mut kept = lock(&KEPT);
    let before = kept.len();
    kept.retain(|kept| kept.is_open() || !release(kept.inode));
    kept.len() < before
}

/// Closes listeners at `port` that this node had before a restart or a reload. Returns whether there were any. systemd closes its
/// copies a moment later.
pub(crate) fn make_room(port: u16) -> bool {
    let mut inherited = lock(&INHERITED);
    let before = inherited.len();
    inherited.retain(|listener| !listener.local_addr().is_ok_and(|address| address.port() == port));
    release_closed() || inherited.len() < before
}

fn release(inode: u64) -> bool {
    send(&format!("FDSTOREREMOVE=1\nFDNAME={inode}"), &[]).is_ok()
}

fn inode(descriptor: RawFd) -> Option<u64> {
    fs::metadata(format!("/proc/self/fd/{descriptor}")).ok().map(|file| file.st_ino())
}

/// Sends a message with copies of `descriptors`. Returns false if the process is no service of type `notify`.
fn send(message: &str, descriptors: &[RawFd]) -> io::Result<bool> {
    let Some(manager) = std::env::var_os("NOTIFY_SOCKET") else { return Ok(false) };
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

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
