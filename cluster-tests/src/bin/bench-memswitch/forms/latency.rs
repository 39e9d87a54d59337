//! The latency of memcached's gets: for a hot key over UDP, and over TCP beside a plain transfer.

use std::error::Error;
use std::net::SocketAddrV4;
use std::thread;
use std::time::{Duration, Instant};

use cluster_tests::load::{Keys, Measured, Transport, ping};
use cluster_tests::rack::{MEMCACHED_PORT, Rack};

use super::bulk;
use crate::twemproxy;

/// The address at which the node or twemproxy serves the pool over TCP.
const PROXY: SocketAddrV4 = twemproxy::BESIDE_BRIDGE;

/// The keys of the gets over TCP. There are so many that none becomes hot.
pub(super) const COLD_KEYS: Keys = Keys { count: 2000, value_bytes: 100 };
/// The keys of the gets over UDP. There are so few that all become hot.
pub(super) const HOT_KEYS: Keys = Keys { count: 4, value_bytes: 32 };

/// Gets before a measurement. They open the connections to the servers, or make the keys hot.
const WARM_UP_GETS: usize = 400;
/// Gets over UDP whose median is taken.
const HOT_GETS: usize = 500;
/// Gets over TCP whose 99th percentile is taken.
const COLD_GETS: usize = 1500;

/// Minimum share of the hot gets that a node must answer from its cache.
const MIN_HIT_SHARE: f64 = 0.9;
/// Maximum time until a node's metrics show a hit.
const METRICS_TIMEOUT: Duration = Duration::from_secs(3);
/// The rate of the plain transfer.
const BULK_BYTES_PER_S: f64 = 100e6;

/// The result of gets over TCP beside a plain transfer.
pub(super) struct BesideBulk {
    /// The 99th percentile of the gets' latency.
    pub(super) p99_ms: f64,
    /// The rate that the transfer reached. A slow switch stays below [`BULK_BYTES_PER_S`].
    pub(super) bulk_mb_per_s: f64,
}

/// Returns the median latency of a get for a hot key over UDP. Without a node, the gets go straight to a server.
pub(super) fn hot_get_us(rack: &Rack) -> Result<f64, Box<dyn Error>> {
    let address = match rack.switch_process_id() {
        Some(_) => rack.vip(),
        None => SocketAddrV4::new(rack.server(0).host.address, MEMCACHED_PORT),
    };
    send_hot_gets(rack, address, WARM_UP_GETS)?;
    Ok(send_hot_gets(rack, address, HOT_GETS)?.latency_us(0.5))
}

/// Like [`hot_get_us`], but fails unless the node answers the gets from its cache.
pub(super) fn cached_get_us(rack: &Rack) -> Result<f64, Box<dyn Error>> {
    send_hot_gets(rack, rack.vip(), WARM_UP_GETS)?;
    let admin = rack.admin();
    let min_hits = admin.metrics()?.sum("pool_hits") + MIN_HIT_SHARE * HOT_GETS as f64;
    let measured = send_hot_gets(rack, rack.vip(), HOT_GETS)?;
    admin.wait_metrics("hits for the hot keys", METRICS_TIMEOUT, |metrics| {
        metrics.sum("pool_hits") >= min_hits
    })?;
    Ok(measured.latency_us(0.5))
}

fn send_hot_gets(rack: &Rack, address: SocketAddrV4, gets: usize) -> std::io::Result<Measured> {
    rack.client(0).run(|| ping(Transport::Udp, address, HOT_KEYS, gets))
}

/// Measures gets over TCP at [`PROXY`], while the same client sends a plain transfer.
pub(super) fn beside_bulk(rack: &Rack) -> Result<BesideBulk, Box<dyn Error>> {
    let client = rack.client(0);
    let send_gets = |gets| client.run(|| ping(Transport::Tcp, PROXY, COLD_KEYS, gets));
    send_gets(WARM_UP_GETS)?;
    thread::scope(|scope| {
        let start = Instant::now();
        let gets = scope.spawn(|| send_gets(COLD_GETS));
        let bytes = bulk::transfer(rack, Some(BULK_BYTES_PER_S), || gets.is_finished())?;
        let bulk_mb_per_s = bytes as f64 / 1e6 / start.elapsed().as_secs_f64();
        let measured = gets.join().expect("the client does not panic")?;
        Ok(BesideBulk { p99_ms: measured.latency_us(0.99) / 1000.0, bulk_mb_per_s })
    })
}
