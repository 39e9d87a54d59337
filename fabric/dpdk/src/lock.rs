//! Tells what a killed node has left on an interface from what a running node still uses.

use std::io::{self, ErrorKind};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The sole right to an interface, among nodes. It is the name of an abstract socket, so it ends with its process, and belongs to the
/// network namespace.
#[derive(Debug)]
pub struct InterfaceLock {
    _socket: UnixDatagram,
}

impl InterfaceLock {
    /// Returns `None` if the lock is taken. The interface need not exist.
    ///
    /// # Errors
    /// If the process cannot open a socket.
    pub fn take(interface: &str) -> io::Result<Option<Self>> {
        let name = SocketAddr::from_abstract_name(format!("smartswitch/interfaces/{interface}"))?;
        match UnixDatagram::bind_addr(&name) {
            Ok(socket) => Ok(Some(Self { _socket: socket })),
            Err(error) if error.kind() == ErrorKind::AddrInUse => Ok(None),
            Err(error) => Err(error),
        }
    }
}
