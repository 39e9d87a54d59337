//! The latency of one get at a time.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use socket2::Socket;

use super::{Keys, Measured, Transport};

/// The pause between a reply and the next get.
const PAUSE: Duration = Duration::from_millis(1);
/// Maximum time to wait for a connection or a reply.
const TIMEOUT: Duration = Duration::from_secs(5);
/// memcached's header for a request of one datagram. All requests can have the same id, because only one is in flight.
const UDP_HEADER: [u8; 8] = [0, 0, 0, 0, 0, 1, 0, 0];

/// Measures the latency of `gets` requests, which cycle through `keys`. Each request follows the previous reply after a millisecond.
/// Over UDP, a reply must fit one datagram.
///
/// Little more than two system calls lies between the two readings of the clock, so an unoptimized build measures the same latency.
/// A stall of the service delays only one get. Use [`open`](super::open) to count all requests that a stall would delay.
///
/// # Errors
/// If a reply is missing, or is not the key's value.
pub fn ping(transport: Transport, address: SocketAddrV4, keys: Keys, gets: usize) -> io::Result<Measured> {
    let mut socket = connect(transport, address)?;
    let header: &[u8] = match transport {
        Transport::Udp => &UDP_HEADER,
        Transport::Tcp => &[],
    };
    let mut measured = Measured::new();
    let start = Instant::now();
    for index in (0..keys.count).cycle().take(gets) {
        let key = keys.key(index);
        let request = [header, format!("get {key}\r\n").as_bytes()].concat();
        let first_line = format!("VALUE {key} 0 {}\r\n", keys.value_bytes);
        let expected = [header, first_line.as_bytes(), &keys.value(index), b"\r\nEND\r\n"].concat();
        let mut reply = vec![0; expected.len()];

        let sent = Instant::now();
        socket.write_all(&request)?;
        socket
            .read_exact(&mut reply)
            .map_err(|error| io::Error::other(format!("no value for {key} from {address}: {error}")))?;
        measured.record(sent.elapsed());

        if reply[header.len()..] != expected[header.len()..] {
            let reply = String::from_utf8_lossy(&reply);
            return Err(io::Error::other(format!("expected the value of {key}, got {reply:?}")));
        }
        thread::sleep(PAUSE);
    }
    measured.elapsed = start.elapsed();
    Ok(measured)
}

/// Returns a blocking socket that is connected to `address`.
fn connect(transport: Transport, address: SocketAddrV4) -> io::Result<Socket> {
    let socket = match transport {
        Transport::Udp => {
            let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
            socket.connect(address)?;
            Socket::from(socket)
        }
        Transport::Tcp => {
            let stream = TcpStream::connect_timeout(&address.into(), TIMEOUT)?;
            stream.set_nodelay(true)?;
            Socket::from(stream)
        }
    };
    socket.set_read_timeout(Some(TIMEOUT))?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::testing::Server;

    const KEYS: Keys = Keys { count: 4, value_bytes: 8 };

    #[test]
    fn each_get_is_measured() {
        let address = Server::start(KEYS, |_| {}).target(1).addresses[0];
        assert_eq!(ping(Transport::Tcp, address, KEYS, 10).unwrap().replies, 10);
    }

    #[test]
    fn a_wrong_value_is_an_error() {
        let address = Server::start(KEYS, |reply| reply[35] ^= 1).target(1).addresses[0];
        let error = ping(Transport::Tcp, address, KEYS, 1).unwrap_err();
        assert!(error.to_string().starts_with("expected the value of"), "{error}");
    }
}
