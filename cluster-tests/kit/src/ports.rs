//! Free ports of the loopback interface.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, UdpSocket};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// These are below the ports that the kernel gives to outgoing connections, one of which could take a port before the program binds it.
const PORTS: Range<u16> = 20_000..32_768;

/// Returns an address of the loopback interface with a port that is free over TCP and UDP. Until this process ends, no other call
/// returns it, in this process or in another. So a test may bind it late, or stop and start a server on it.
///
/// # Errors
/// If there is none.
pub fn free_address() -> io::Result<SocketAddrV4> {
    // Each process begins somewhere else, so that it does not meet the clients of a test that has just ended.
    let start = std::process::id() as usize * 61 % PORTS.len();
    for port in PORTS.cycle().skip(start).take(PORTS.len()) {
        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, port);
        match reserve(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            outcome => return outcome.map(|()| address),
        }
    }
    Err(io::ErrorKind::AddrInUse.into())
}

/// The reservation is an abstract Unix socket. Like a port, it belongs to a network namespace, and the kernel frees it with its process.
fn reserve(address: SocketAddrV4) -> io::Result<()> {
    let name = SocketAddr::from_abstract_name(format!("smartswitch-test-port-{}", address.port()))?;
    let reservation = UnixDatagram::bind_addr(&name)?;
    TcpListener::bind(address)?;
    UdpSocket::bind(address)?;
    std::mem::forget(reservation);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_stays_reserved_while_nobody_listens_on_it() {
        let address = free_address().unwrap();
        assert_eq!(reserve(address).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        assert_ne!(free_address().unwrap(), address);
        TcpListener::bind(address).unwrap();
    }
}
