//! A host of the demo: a network namespace without a name. The kernel removes it and its links when the demo and its nodes have ended,
//! however they end.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::{io, panic, process, thread};

use fabric_switch::programs;
use nix::sched::{CloneFlags, setns, unshare};
use tokio::net::UdpSocket;

#[derive(Clone)]
pub(super) struct Host {
    pub(super) name: String,
    namespace: Arc<File>,
}

impl Host {
    /// Creates a host that has only a loopback interface.
    pub(super) fn new(name: &str) -> io::Result<Self> {
        let namespace = on_new_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET).map_err(|error| {
                io::Error::other(format!(
                    "cannot create a network namespace: {error}; in a container, the demo needs `--privileged`"
                ))
            })?;
            File::open("/proc/thread-self/ns/net")
        })?;
        let host = Self { name: name.to_owned(), namespace: Arc::new(namespace) };
        host.ip("link set lo up")?;
        // Only the demo's own packets are to show in the counters. The kernel may have no IPv6.
        _ = host.set("ipv6/conf/default/disable_ipv6", "1");
        Ok(host)
    }

    /// Returns the path by which other processes open the namespace.
    pub(super) fn path(&self) -> String {
        format!("/proc/{}/fd/{}", process::id(), self.namespace.as_raw_fd())
    }

    /// Moves the calling thread into the host.
    pub(super) fn enter(&self) -> io::Result<()> {
        Ok(setns(&self.namespace, CloneFlags::CLONE_NEWNET)?)
    }

    /// Runs `work` in the host. The sockets and processes that it creates stay there.
    pub(super) fn run<T: Send>(&self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        let outcome = on_new_thread(|| {
            self.enter()?;
            work()
        });
        outcome.map_err(|error| io::Error::other(format!("on {}: {error}", self.name)))
    }

    /// Runs [`programs::ip`] in the host.
    pub(super) fn ip(&self, arguments: &str) -> io::Result<()> {
        self.run(|| programs::ip(arguments).map_err(io::Error::other))
    }

    /// Writes a setting below `/proc/sys/net`.
    pub(super) fn set(&self, setting: &str, value: &str) -> io::Result<()> {
        let path = format!("/proc/sys/net/{setting}");
        self.run(|| {
            fs::write(&path, value).map_err(|error| io::Error::other(format!("cannot write {path}: {error}")))
        })
    }

    /// Opens a UDP socket at `port`, or at any port if that is 0.
    pub(super) fn bind(&self, port: u16) -> io::Result<UdpSocket> {
        let socket = self.run(|| std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, port)))?;
        socket.set_nonblocking(true)?;
        UdpSocket::from_std(socket)
    }

    /// Opens a UDP socket that talks to `peer` only.
    pub(super) async fn connect(&self, peer: SocketAddrV4) -> io::Result<UdpSocket> {
        let socket = self.bind(0)?;
        socket.connect(peer).await?;
        Ok(socket)
    }
}

/// Each thread has its own network namespace, so `work` may change it.
fn on_new_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    thread::scope(|scope| scope.spawn(work).join()).unwrap_or_else(|cause| panic::resume_unwind(cause))
}
