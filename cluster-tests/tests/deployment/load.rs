//! Clients while nodes restart.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::lab::{Lab, address};

/// How long a client waits while its node restarts.
const PATIENCE: Duration = Duration::from_secs(20);

/// What clients of three racks saw.
#[derive(Debug)]
pub(crate) struct Seen {
    /// Requests to the directory that some node answered.
    pub(crate) answered: u64,
    /// Requests to the directory that no node answered.
    pub(crate) failed: u64,
    /// What clients of memcached saw, for each rack.
    pub(crate) racks: Vec<Rack>,
}

/// What a client of memcached saw that opens a connection for each request.
#[derive(Debug, Default)]
pub(crate) struct Rack {
    pub(crate) answered: u64,
    pub(crate) failed: u64,
    /// The longest time that a request took.
    pub(crate) longest: Duration,
}

/// Ends the clients when it is dropped, also by a test that fails.
struct Stop<'s>(&'s AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Asks the nodes of three racks while `work` runs.
pub(crate) fn during(lab: &Lab, work: impl FnOnce()) -> Seen {
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let directory = scope.spawn(|| ask_directory(lab, &stop));
        let racks = [1, 2, 3].map(|host| {
            let stop = &stop;
            scope.spawn(move || ask_memcached(host, stop))
        });
        {
            let _stop = Stop(&stop);
            work();
        }
        let (answered, failed) = directory.join().unwrap();
        Seen { answered, failed, racks: racks.into_iter().map(|rack| rack.join().unwrap()).collect() }
    })
}

fn ask_directory(lab: &Lab, stop: &AtomicBool) -> (u64, u64) {
    let lists_nodes = |host| lab.on(host, "smartswitch directory ls /node >/dev/null; echo $?").trim() == "0";
    let (mut answered, mut failed) = (0, 0);
    while !stop.load(Ordering::Relaxed) {
        match (1..=3).any(lists_nodes) {
            true => answered += 1,
            false => failed += 1,
        }
        thread::sleep(Duration::from_millis(20));
    }
    (answered, failed)
}

fn ask_memcached(host: usize, stop: &AtomicBool) -> Rack {
    let address = SocketAddr::from((address(host), 11211));
    let ask = || {
        let mut stream = TcpStream::connect_timeout(&address, PATIENCE)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all(b"get a\r\n")?;
        stream.read_exact(&mut [0; 5])
    };
    let mut rack = Rack::default();
    while !stop.load(Ordering::Relaxed) {
        let begun = Instant::now();
        match ask() {
            Ok(()) => rack.answered += 1,
            Err(_) => rack.failed += 1,
        }
        rack.longest = rack.longest.max(begun.elapsed());
        thread::sleep(Duration::from_millis(10));
    }
    rack
}
