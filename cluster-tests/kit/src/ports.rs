//! Free ports of the loopback interface.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering};

/// Returns an address of the loopback interface with a port that is free over TCP and UDP. No other call in this process returns it.
///
/// The port is below those that the kernel gives to outgoing connections, because one of those could be taken again before the program
/// binds it.
///
/// # Errors
/// If there is none.
pub fn free_address() -> io::Result<SocketAddrV4> {
    const PORTS: std::ops::Range<u32> = 20_000..32_768;
    static CALLS: AtomicU32 = AtomicU32::new(0);
    // Each process begins somewhere else.
    let start = std::process::id().wrapping_mul(61);
    let mut outcome = Err(io::ErrorKind::AddrInUse.into());
    for _ in PORTS {
        let offset = start.wrapping_add(CALLS.fetch_add(1, Ordering::Relaxed)) % PORTS.len() as u32;
        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, (PORTS.start + offset) as u16);
        outcome = TcpListener::bind(address).and_then(|_tcp| UdpSocket::bind(address)).map(|_udp| address);
        if outcome.is_ok() {
            break;
        }
    }
    outcome
}
