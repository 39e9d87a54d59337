//! Clients that read and write a million keys by Zipf's law, at a fixed rate.
//!
//! The hit ratio depends on the rate of requests, because a value is cached for one second. Each connection sends a batch of requests when
//! its time has come, and reads their replies before its next batch.

use std::error::Error;
use std::io::{BufReader, Read, Write};
use std::net::{SocketAddrV4, TcpStream};
use std::time::{Duration, Instant};

use cluster_tests::load::{Keys, Zipf};
use cluster_tests::random::Random;

pub(crate) const KEYS: Keys = Keys { count: 1_000_000, value_bytes: 100 };
const REQUESTS_PER_S: u32 = 50_000;
const CONNECTIONS: usize = 32;
const BATCH: u32 = 16;

/// Decides which requests are sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sets {
    /// This percentage of all requests, with keys as popular as those of the gets. A miss is an error.
    Percent(usize),
    /// Each miss is followed by a set of its key, as in an application that fills the cache from a database.
    AfterMisses,
}

pub(crate) struct Clients {
    connections: Vec<Connection>,
    zipf: Zipf,
    /// Whether one key takes a third of all requests. The others follow `zipf`.
    pub(crate) has_hot_key: bool,
    random: Random,
    sets: Sets,
}

struct Connection {
    stream: BufReader<TcpStream>,
    /// For each request under way, the index of its key and the reply that it gets unless it misses.
    expected: Vec<(usize, String)>,
    /// The indexes of the keys that have missed, and are not set yet.
    missed: Vec<usize>,
}

impl Clients {
    /// Spreads the connections evenly over `addresses`.
    pub(crate) fn open(
        addresses: &[SocketAddrV4],
        exponent: f64,
        sets: Sets,
        seed: u64,
    ) -> std::io::Result<Self> {
        let connect = |address| {
            let stream = TcpStream::connect(address)?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(Duration::from_secs(5)))?;
            Ok(Connection { stream: BufReader::new(stream), expected: Vec::new(), missed: Vec::new() })
        };
        let connections =
            addresses.iter().cycle().take(CONNECTIONS).map(connect).collect::<std::io::Result<_>>()?;
        let (zipf, random) = (Zipf::new(KEYS.count, exponent), Random::new(seed));
        Ok(Self { connections, zipf, has_hot_key: false, random, sets })
    }

    /// Returns the number of requests, and how many of them were gets. A wrong reply is an error.
    pub(crate) fn run(&mut self, length: Duration) -> Result<(u32, u32), Box<dyn Error>> {
        let (began, mut requests, mut gets) = (Instant::now(), 0, 0);
        for turn in (0..CONNECTIONS).cycle().take_while(|_| began.elapsed() < length) {
            let due = began + Duration::from_secs(requests.into()) / REQUESTS_PER_S;
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            let connection = &mut self.connections[turn];
            connection.read_replies(self.sets)?;
            let mut batch = Vec::new();
            for _ in 0..BATCH {
                let missed = connection.missed.pop();
                let index = match missed {
                    Some(index) => index,
                    // Zipf's law adds next to nothing to the share of the last key.
                    None if self.has_hot_key && self.random.one_in(3) => KEYS.count - 1,
                    None => self.zipf.draw(&mut self.random),
                };
                let key = KEYS.key(index);
                let value = String::from_utf8(KEYS.value(index))?;
                let is_set = match self.sets {
                    Sets::Percent(percent) => self.random.below(100) < percent,
                    Sets::AfterMisses => missed.is_some(),
                };
                if is_set {
                    write!(batch, "set {key} 0 0 {}\r\n{value}\r\n", value.len())?;
                    connection.expected.push((index, "STORED\r\n".to_owned()));
                } else {
                    write!(batch, "get {key}\r\n")?;
                    connection
                        .expected
                        .push((index, format!("VALUE {key} 0 {}\r\n{value}\r\nEND\r\n", value.len())));
                    gets += 1;
                }
            }
            connection.stream.get_mut().write_all(&batch)?;
            requests += BATCH;
        }
        self.connections.iter_mut().try_for_each(|connection| connection.read_replies(self.sets))?;
        Ok((requests, gets))
    }
}

impl Connection {
    /// Reads and checks the replies to all requests under way.
    fn read_replies(&mut self, sets: Sets) -> Result<(), Box<dyn Error>> {
        const MISS: &[u8] = b"END\r\n";
        for (index, expected) in self.expected.drain(..) {
            let mut reply = vec![0; expected.len()];
            self.stream.read_exact(&mut reply[..MISS.len()])?;
            if sets == Sets::AfterMisses && reply.starts_with(MISS) {
                self.missed.push(index);
                continue;
            }
            self.stream.read_exact(&mut reply[MISS.len()..])?;
            if reply != expected.as_bytes() {
                // An error message can be longer than the expected reply.
                reply.extend(self.stream.buffer().iter().take_while(|byte| **byte != b'\r'));
                return Err(format!("wrong reply: {}", reply.escape_ascii()).into());
            }
        }
        Ok(())
    }
}
