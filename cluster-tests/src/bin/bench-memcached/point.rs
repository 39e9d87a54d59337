//! What is asked for, and how.

use std::fmt;

use cluster_tests::load::{Keys, Order};
use serde::Serialize;

const KEYS_PER_GET: [usize; 3] = [1, 10, 100];
const VALUE_BYTES: [usize; 4] = [32, 1 << 10, 16 << 10, 64 << 10];
const CONNECTIONS: [usize; 3] = [1, 50, MOST_CONNECTIONS];
const DEPTHS: [usize; 2] = [1, 16];

/// Connections of a load, at most.
pub(crate) const MOST_CONNECTIONS: usize = 1000;
/// Hot keys of each value size. So few that with every load each of them is hot: `hit` is to measure hits.
const HOT_KEYS: usize = 256;
/// Maximum number of cold keys of one value size.
const MAX_COLD_KEYS: usize = 1_000_000;
/// Maximum bytes of the cold values of one size. They must fit into a server, and exceed [`BYTES_UNDER_WAY`], so that no get is shared.
const MAX_COLD_BYTES: usize = 2 * BYTES_UNDER_WAY;
/// Gets of a short connection. Django and Laravel connect for each page.
const GETS_PER_PAGE: u32 = 5;
/// The exponent of Zipf's law for the hot keys.
const EXPONENT: f64 = 0.99;
/// Replies that are under way at once have this many bytes, at most, or are one. More would measure the machine's
/// memory.
const BYTES_UNDER_WAY: usize = 64 << 20;

/// One client that waits for each reply.
pub(crate) const LONE_GET: Point = Point::new(1, 32, 1, 1);

/// One kind of load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(crate) struct Point {
    /// Keys in one request.
    pub(crate) keys_per_get: usize,
    /// Bytes of each value.
    pub(crate) value_bytes: usize,
    /// TCP connections of the client.
    pub(crate) connections: usize,
    /// Requests under way on each of them.
    pub(crate) depth: usize,
    /// The number of gets after which the client replaces a connection. `None` if it keeps its connections.
    pub(crate) gets_per_connection: Option<u32>,
}

impl Point {
    const fn new(keys_per_get: usize, value_bytes: usize, connections: usize, depth: usize) -> Self {
        Self { keys_per_get, value_bytes, connections, depth, gets_per_connection: None }
    }

    /// Returns requests for a few hot keys by Zipf's law, or for many cold keys that are equally popular.
    pub(crate) fn order(self, has_hot_keys: bool, seed: u64) -> Order {
        if has_hot_keys {
            let keys = Keys { count: HOT_KEYS, value_bytes: self.value_bytes };
            Order::zipf_of_several(keys, self.keys_per_get, EXPONENT, seed)
        } else {
            Order::shuffled(self.cold_keys(), self.keys_per_get, seed)
        }
    }

    /// Returns the cold keys. The hot keys are among them.
    pub(crate) fn cold_keys(self) -> Keys {
        Keys { count: MAX_COLD_KEYS.min(MAX_COLD_BYTES / self.value_bytes), value_bytes: self.value_bytes }
    }

    /// Requests under way on all connections together. They name at most half of the cold keys.
    pub(crate) fn outstanding(self) -> usize {
        let reply_bytes = self.keys_per_get * self.value_bytes;
        let most = (BYTES_UNDER_WAY / reply_bytes).min(MAX_COLD_KEYS / 2 / self.keys_per_get);
        (self.connections * self.depth).min(most).max(1)
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { keys_per_get, connections, depth, .. } = self;
        write!(f, "{keys_per_get} x {}, {connections} conn, depth {depth}", bytes(self.value_bytes))?;
        match self.gets_per_connection {
            Some(gets) => write!(f, ", new after {gets} gets"),
            None => Ok(()),
        }
    }
}

/// A size of values, as in `16 KB`.
pub(crate) fn bytes(bytes: usize) -> String {
    if bytes < 1024 { format!("{bytes} B") } else { format!("{} KB", bytes / 1024) }
}

/// Returns the points whose clients connect for each page.
fn with_short_connections() -> [Point; 2] {
    [32, 1 << 10].map(|value_bytes| Point {
        gets_per_connection: Some(GETS_PER_PAGE),
        ..Point::new(1, value_bytes, 50, 1)
    })
}

/// The ends and the middle of every dimension, and some corners.
pub(crate) fn chosen() -> Vec<Point> {
    let mut points = vec![
        Point::new(10, 1 << 10, 50, 16),
        Point::new(100, 1 << 10, 50, 1),
        Point::new(10, 16 << 10, 1000, 1),
        Point::new(100, 64 << 10, 1, 1),
        Point::new(100, 64 << 10, 1000, 16),
    ];
    points.extend(KEYS_PER_GET.map(|keys| Point::new(keys, 32, 50, 1)));
    points.extend(VALUE_BYTES.map(|value_bytes| Point::new(1, value_bytes, 50, 1)));
    for depth in DEPTHS {
        points.extend(CONNECTIONS.map(|connections| Point::new(1, 32, connections, depth)));
    }
    points.extend(with_short_connections());
    points.sort_unstable();
    points.dedup();
    points
}

/// Every combination.
pub(crate) fn all() -> Vec<Point> {
    let mut points = Vec::new();
    for keys_per_get in KEYS_PER_GET {
        for value_bytes in VALUE_BYTES {
            for connections in CONNECTIONS {
                points.extend(DEPTHS.map(|depth| Point::new(keys_per_get, value_bytes, connections, depth)));
            }
        }
    }
    points.extend(with_short_connections());
    points
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn the_chosen_points_are_some_of_all_and_cover_every_dimension() {
        let (chosen, all) = (chosen(), all());
        assert!(chosen.iter().all(|point| all.contains(point)));
        assert_eq!((chosen.len(), all.len()), (18, 74));
        let values =
            |points: &[Point], of: fn(&Point) -> usize| points.iter().map(of).collect::<BTreeSet<_>>();
        for of in [
            |point: &Point| point.keys_per_get,
            |point: &Point| point.value_bytes,
            |point: &Point| point.connections,
            |point: &Point| point.depth,
        ] {
            assert_eq!(values(&chosen, of), values(&all, of));
        }
    }

    #[test]
    fn no_cold_key_is_under_way_twice() {
        for point in all() {
            let count = point.cold_keys().count;
            assert!(point.outstanding() * point.keys_per_get < count && HOT_KEYS <= count, "{point}");
        }
    }

    #[test]
    fn what_is_under_way_is_bounded() {
        assert_eq!(Point::new(1, 32, 1000, 16).outstanding(), 16_000);
        assert_eq!(Point::new(100, 64 << 10, 1000, 16).outstanding(), 10);
    }
}
