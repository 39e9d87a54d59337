//! The log of clients that are refused. It has a limit, because anybody can cause a line.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::net::TcpStream;

/// A client is named once in this time.
const PERIOD: Duration = Duration::from_secs(60);
/// The limit for clients that are named in one period. Metrics count all of them.
const MAX_NAMED: usize = 20;

static NAMED: Mutex<Named> = Mutex::new(Named(Vec::new()));

/// Logs that a connection is closed, because its client is not in the list of networks.
pub fn log_refused(tcp: &TcpStream, client: IpAddr) {
    log(tcp, client, "its address is not in the listener's `clients` or `allow`");
}

pub(super) fn log(tcp: &TcpStream, client: IpAddr, reason: &str) {
    let client = client.to_canonical();
    let is_new = NAMED.lock().add(client, Instant::now());
    if is_new {
        let listener = tcp.local_addr().ok().map(tracing::field::display);
        tracing::warn!(%client, listener, "a client is refused: {reason}");
    }
}

/// The clients that the log has named lately.
struct Named(Vec<(IpAddr, Instant)>);

impl Named {
    /// Returns whether the log is to name a client now.
    fn add(&mut self, client: IpAddr, now: Instant) -> bool {
        self.0.retain(|(_, at)| now.duration_since(*at) < PERIOD);
        let is_new = self.0.len() < MAX_NAMED && self.0.iter().all(|(named, _)| *named != client);
        self.0.extend(is_new.then_some((client, now)));
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_clients_cannot_flood_the_log() {
        let (mut named, now) = (Named(Vec::new()), Instant::now());
        let mut add = |host, at| named.add(IpAddr::from([10, 0, 0, host]), at);
        assert!(add(0, now) && !add(0, now));
        assert_eq!((1..=255).filter(|host| add(*host, now)).count(), MAX_NAMED - 1);
        assert!(add(0, now + PERIOD));
    }
}
