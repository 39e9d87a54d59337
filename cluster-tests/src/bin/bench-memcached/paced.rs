//! Clients that read and write a million keys by Zipf's law, at a fixed rate.
//!
//! The hit ratio depends on the rate of requests, because a value is cached for one second. Each connection sends a batch of requests when
//! its time has come, and reads their replies before its next batch.

use std::error::Error;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddrV4, TcpStream};
use std::time::{Duration, Instant};

use cluster_tests::load::{Keys, Zipf};
use cluster_tests::random::Random;

pub(crate) const KEYS: Keys = Keys { count: 1_000_000, value_bytes: 100 };
const REQUESTS_PER_S: u32 = 50_000;
const CONNECTIONS: usize = 32;
const BATCH: u32 = 16;

pub(crate) struct Clients {
    /// Each connection, with the replies that it has yet to send.
    connections: Vec<(BufReader<TcpStream>, Vec<u8>)>,
    zipf: Zipf,
    random: Random,
    sets_percent: usize,
}

impl Clients {
    /// Spreads the connections evenly over `addresses`.
    pub(crate) fn open(
        addresses: &[SocketAddrV4],
        exponent: f64,
        sets_percent: usize,
        seed: u64,
    ) -> std::io::Result<Self> {
        let connect = |address| {
            let stream = TcpStream::connect(address)?;
            stream.set_nodelay(true)?;
            stream.set_read_timeout(Some(Duration::from_secs(5)))?;
            Ok((BufReader::new(stream), Vec::new()))
        };
        let connections =
            addresses.iter().cycle().take(CONNECTIONS).map(connect).collect::<std::io::Result<_>>()?;
        let (zipf, random) = (Zipf::new(KEYS.count, exponent), Random::new(seed));
        Ok(Self { connections, zipf, random, sets_percent })
    }

    /// Returns the number of requests, and how many of them were gets. A wrong reply is an error.
    pub(crate) fn run(&mut self, length: Duration) -> Result<(u32, u32), Box<dyn Error>> {
        let (began, mut requests, mut gets) = (Instant::now(), 0, 0);
        for turn in (0..CONNECTIONS).cycle().take_while(|_| began.elapsed() < length) {
            let due = began + Duration::from_secs(requests.into()) / REQUESTS_PER_S;
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            let ((stream, expected), mut batch) = (&mut self.connections[turn], Vec::new());
            check(stream, expected)?;
            for _ in 0..BATCH {
                let index = self.zipf.draw(&mut self.random);
                let (key, value) = (KEYS.key(index), String::from_utf8(KEYS.value(index))?);
                if self.random.below(100) < self.sets_percent {
                    write!(batch, "set {key} 0 0 {}\r\n{value}\r\n", value.len())?;
                    write!(expected, "STORED\r\n")?;
                } else {
                    write!(batch, "get {key}\r\n")?;
                    write!(expected, "VALUE {key} 0 {}\r\n{value}\r\nEND\r\n", value.len())?;
                    gets += 1;
                }
            }
            stream.get_mut().write_all(&batch)?;
            requests += BATCH;
        }
        self.connections.iter_mut().try_for_each(|(stream, expected)| check(stream, expected))?;
        Ok((requests, gets))
    }
}

/// Reads the replies of a connection, and empties `expected`.
fn check(stream: &mut impl BufRead, expected: &mut Vec<u8>) -> Result<(), Box<dyn Error>> {
    let mut replies = vec![0; expected.len()];
    stream.read_exact(&mut replies)?;
    if replies != std::mem::take(expected) {
        return Err(format!("wrong replies: {}", replies.escape_ascii()).into());
    }
    Ok(())
}
