//! Reads of keys with three copies, one of which is three times slower than the others: from the nearest copy, and from the one that answers
//! fastest.
//!
//! The copies are real memcached servers. Their replies pass a forwarder that takes a fixed time for each, so that the servers are what bounds
//! the throughput.

use std::error::Error;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddrV4, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster_tests::bench::comparison::{Comparison, Sheet};
use cluster_tests::load::{Closed, Keys, Measured, Order, Target, Transport, prefill};
use cluster_tests::loopback::{Service, free_address};
use cluster_tests::scratch::Scratch;
use parking_lot::Mutex;

use crate::Plan;
use crate::versus::{Binary, Contender, Versus};

const COPIES: usize = 3;
const KEYS: Keys = Keys { count: 10_000, value_bytes: 100 };
/// Connections of clients, with one request each.
const CONNECTIONS: usize = 64;
/// What a copy takes for a reply, and what the slow one takes.
const REPLY: Duration = Duration::from_micros(100);
const SLOW_REPLY: Duration = REPLY.saturating_mul(3);
/// Replies of this time are forwarded together.
const SLICE: Duration = Duration::from_millis(1);
/// As much time a forwarder may make up for that woke up late.
const CREDIT: Duration = Duration::from_millis(5);

#[derive(Clone, Copy)]
struct Row {
    /// The index of the slow copy.
    slow: Option<usize>,
    /// Whether the pools have `coherence`, and so cache hot keys.
    has_cache: bool,
}

const ROWS: [(&str, Row); 4] = [
    ("none", Row { slow: None, has_cache: false }),
    ("nearest", Row { slow: Some(0), has_cache: false }),
    ("another", Row { slow: Some(1), has_cache: false }),
    ("nearest, with a cache", Row { slow: Some(0), has_cache: true }),
];
const SHEET: Sheet<5> = Sheet {
    title: "Reads of keys with three copies, one of them three times slower (median, least..greatest)",
    arm: ("slow", "slow copy"),
    figures: [
        ("nearest_per_s", "nearest, reads/s", 0),
        ("fastest_per_s", "fastest, reads/s", 0),
        ("ratio", "ratio", 2),
        ("nearest_p99_us", "nearest, p99 us", 0),
        ("fastest_p99_us", "fastest, p99 us", 0),
    ],
};

pub(crate) fn measure(plan: &Plan) -> Result<Comparison, Box<dyn Error>> {
    SHEET.measure(plan.rounds, &ROWS, |row, _| {
        let (nearest, fastest) = (sample(row, "nearest", plan)?, sample(row, "fastest", plan)?);
        let ratio = fastest.rate() / nearest.rate();
        Ok([nearest.rate(), fastest.rate(), ratio, nearest.latency_us(0.99), fastest.latency_us(0.99)])
    })
}

/// Compares each kind of reads with an older binary.
pub(crate) fn compare(versus: &mut Versus<'_>) {
    let order = Order::zipf(KEYS, 0.99, 1);
    for (name, row) in ROWS {
        for reads in ["nearest", "fastest"] {
            versus.compare(&format!("copies: {reads}, slow copy: {name}"), versus.plan.warm_up, |binary| {
                let (route, load) = start(row, reads, binary, &order)?;
                Ok(Contender::with_closed_loop(vec![route.node.process_id()], route, load))
            });
        }
    }
}

/// A node with a route, and the servers of its copies.
struct Route {
    node: Service,
    _copies: Vec<(Service, SocketAddrV4)>,
    _scratch: Scratch,
}

fn start<'a>(
    row: Row,
    reads: &str,
    binary: &Binary,
    order: &'a Order,
) -> Result<(Route, Closed<'a>), Box<dyn Error>> {
    let scratch = Scratch::new(&format!("bench-copies-{}", binary.label))?;
    let mut copies = Vec::new();
    for index in 0..COPIES {
        let server = Service::memcached(&format!("copy{index}"), scratch.path())?;
        let paced = paced(server.address(), if row.slow == Some(index) { SLOW_REPLY } else { REPLY })?;
        copies.push((server, paced));
    }
    let addresses: Vec<SocketAddrV4> = copies.iter().map(|(_, paced)| *paced).collect();
    let keys = if row.has_cache {
        "coherence = \"node\""
    } else if binary.is_old() {
        // Release 0.8.0 caches by default, and refuses `cache = 0` behind a route that reads the fastest copy.
        "hot_threshold = 65535"
    } else {
        ""
    };
    let node = node(reads, keys, binary, scratch.path(), &addresses)?;
    prefill(node.address(), KEYS)?;
    let target = Target { transport: Transport::Tcp, addresses: vec![node.address()], sockets: CONNECTIONS };
    let load = Closed::open(&target, order, CONNECTIONS)?;
    Ok((Route { node, _copies: copies, _scratch: scratch }, load))
}

fn sample(row: Row, reads: &str, plan: &Plan) -> Result<Measured, Box<dyn Error>> {
    let order = Order::zipf(KEYS, 0.99, 1);
    let (_route, mut load) = start(row, reads, &Binary::measured()?, &order)?;
    load.run(plan.warm_up + Duration::from_millis(500))?;
    let measured = load.run(plan.measure)?;
    load.finish()?;
    Ok(measured)
}

/// Starts a node with a route to the copies. Each pool gets the further `keys`.
fn node(
    reads: &str,
    keys: &str,
    binary: &Binary,
    folder: &Path,
    copies: &[SocketAddrV4],
) -> Result<Service, Box<dyn Error>> {
    let (listen, admin) = (free_address()?, free_address()?);
    let mut config = format!(
        "[admin]\nlisten = \"{admin}\"\n[proxy]\nthreads = 1\n[[route]]\nname = \"front\"\nlisten = \"{listen}\"\n\
         pool = \"copy0\"\nreplicas = [\"copy1\", \"copy2\"]\nreads = \"{reads}\"\n"
    );
    for (index, address) in copies.iter().enumerate() {
        config += &format!(
            "[[pool]]\nname = \"copy{index}\"\n{keys}\nserver = [{{ name = \"mc\", address = \"{address}\" }}]\n"
        );
    }
    Ok(binary.start("node", folder, listen, &config)?)
}

/// Begins to forward connections to `server`, which then takes the time `each` for a reply. Returns where.
fn paced(server: SocketAddrV4, each: Duration) -> std::io::Result<SocketAddrV4> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let std::net::SocketAddr::V4(address) = listener.local_addr()? else {
        return Err(std::io::ErrorKind::AddrNotAvailable.into());
    };
    let free_at = Arc::new(Mutex::new(Instant::now()));
    // Ends with this program.
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let free_at = Arc::clone(&free_at);
            std::thread::spawn(move || forward(&client, server, each, &free_at));
        }
    });
    Ok(address)
}

fn forward(
    client: &TcpStream,
    server: SocketAddrV4,
    each: Duration,
    free_at: &Mutex<Instant>,
) -> std::io::Result<()> {
    let server = TcpStream::connect(server)?;
    server.set_nodelay(true)?;
    client.set_nodelay(true)?;
    std::thread::scope(|scope| {
        scope.spawn(|| {
            _ = std::io::copy(&mut &*client, &mut &server);
            server.shutdown(Shutdown::Write)
        });
        let mut buffer = vec![0; 64 << 10];
        loop {
            let len = (&server).read(&mut buffer)?;
            if len == 0 {
                return client.shutdown(Shutdown::Both);
            }
            let mut rest = &buffer[..len];
            while !rest.is_empty() {
                let (replies, bytes) = first_replies(rest, (SLICE.as_nanos() / each.as_nanos()) as usize);
                let done = {
                    let mut free_at = free_at.lock();
                    let idle = Instant::now().saturating_duration_since(*free_at);
                    *free_at += idle.saturating_sub(CREDIT) + each * replies;
                    *free_at
                };
                std::thread::sleep(done.saturating_duration_since(Instant::now()));
                (&*client).write_all(&rest[..bytes])?;
                rest = &rest[bytes..];
            }
        }
    })
}

/// Returns how many replies to gets there are at the front of `bytes`, at most `most`, and where the last of them ends. Without any, all bytes
/// count as part of one that goes on.
fn first_replies(bytes: &[u8], most: usize) -> (u32, usize) {
    const END: &[u8] = b"END\r\n";
    let ends = bytes.windows(END.len()).enumerate().filter(|(_, word)| *word == END);
    let ends: Vec<usize> = ends.take(most.max(1)).map(|(at, _)| at + END.len()).collect();
    (ends.len() as u32, ends.last().copied().unwrap_or(bytes.len()))
}
