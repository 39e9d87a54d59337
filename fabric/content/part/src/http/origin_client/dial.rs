//! Connects to a host that has several addresses. Each gets the full timeout, which hyper's own connector would divide among them.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

/// How long an attempt to connect runs alone, before the next address is tried too.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Returns the first connection that succeeds. Attempts start at most [`ATTEMPT_DELAY`] apart, and each has the timeout `within`.
/// IPv4 and IPv6 addresses alternate, as in RFC 8305 (Happy Eyeballs).
pub(super) async fn connect(
    addresses: impl IntoIterator<Item = SocketAddr>,
    within: Duration,
) -> io::Result<TcpStream> {
    let (mut addresses, mut attempts) =
        (alternate(Vec::from_iter(addresses)).into_iter(), FuturesUnordered::new());
    let mut failure = io::Error::other("the host has no address");
    loop {
        attempts.extend(
            addresses
                .next()
                .map(|address| async move { timeout(within, TcpStream::connect(address)).await? }),
        );
        tokio::select! {
            Some(attempt) = attempts.next() => match attempt {
                Ok(connected) => return Ok(connected),
                Err(error) => failure = error,
            },
            () = sleep(ATTEMPT_DELAY), if addresses.len() > 0 => {}
            else => return Err(failure),
        }
    }
}

fn alternate(mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let resolved = addresses.clone();
    addresses.sort_by_cached_key(|address| {
        let earlier = resolved.iter().take_while(|other| *other != address);
        earlier.filter(|other| other.is_ipv6() == address.is_ipv6()).count()
    });
    addresses
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[test]
    fn the_families_of_addresses_take_turns() {
        let [a, b, c, d] = ["[::1]:1", "[::1]:2", "[::1]:3", "127.0.0.1:4"].map(|text| text.parse().unwrap());
        assert_eq!(alternate(vec![a, b, c, d]), [a, d, b, c]);
    }

    #[tokio::test]
    async fn an_address_that_refuses_is_passed_over() {
        let (closed, listener) =
            (TcpSocket::new_v4().unwrap(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let addresses = [closed.local_addr().unwrap(), listener.local_addr().unwrap()];
        assert_eq!(connect(addresses, Duration::MAX).await.unwrap().peer_addr().unwrap(), addresses[1]);
        assert!(connect([addresses[0]], Duration::MAX).await.is_err());
        assert!(connect([], Duration::MAX).await.is_err());
    }
}
