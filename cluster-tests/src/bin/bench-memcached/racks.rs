//! One pool behind one or four proxies, as if each rack had its own: twemproxies, default nodes, or nodes that cache with
//! `coherence = "fabric"` or `"node"`.
//!
//! The total load is the same in all rows. All processes share the machine's cores, and the links between them have no delay.

use std::error::Error;
use std::net::SocketAddrV4;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use cluster_tests::bench::comparison::{Comparison, Sheet};
use cluster_tests::bench::selection::Selection;
use cluster_tests::bench::{cpu_time, twemproxy};
use cluster_tests::fleet::{Fleet, PATIENCE, id};
use cluster_tests::load::prefill;
use cluster_tests::loopback::{Service, free_address};
use cluster_tests::memcached::TcpClient;
use cluster_tests::rack::find_program;
use cluster_tests::{proxied, wait};

use crate::Plan;
use crate::paced::{Clients, KEYS, Sets};
use crate::versus::{Binary, Contender, Versus};
use Popularity::{HotKey, Zipf};

const MIXED: Sets = Sets::Percent(5);
/// Maximum number of nodes with a replica of the directory.
const VOTERS: u64 = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Twemproxy,
    /// A node without `coherence` caches nothing.
    Node {
        coherence: Option<&'static str>,
    },
}

const DEFAULT: Kind = Kind::Node { coherence: None };
const COHERENT: Kind = Kind::Node { coherence: Some("fabric") };
const FAST: Kind = Kind::Node { coherence: Some("node") };

/// How the requests are spread over the keys.
#[derive(Clone, Copy, Debug)]
enum Popularity {
    /// By Zipf's law with this exponent.
    Zipf(f64),
    /// One key takes a third of all requests. The rest follow Zipf's law with the exponent 1.
    HotKey,
}

/// The keys, the sets, the number of proxies, and their kind.
type Row = (Popularity, Sets, u64, Kind);

const ROWS: [(&str, Row); 24] = [
    ("Zipf 1.0, sets after misses, 4 twemproxies", (Zipf(1.0), Sets::AfterMisses, 4, Kind::Twemproxy)),
    ("Zipf 1.0, sets after misses, 4 nodes", (Zipf(1.0), Sets::AfterMisses, 4, COHERENT)),
    ("Zipf 1.0, sets after misses, 4 nodes in the fast mode", (Zipf(1.0), Sets::AfterMisses, 4, FAST)),
    ("Zipf 1.0, 5 % sets, 1 twemproxy", (Zipf(1.0), MIXED, 1, Kind::Twemproxy)),
    ("Zipf 1.0, 5 % sets, 1 node without a cache (default)", (Zipf(1.0), MIXED, 1, DEFAULT)),
    ("Zipf 1.0, 5 % sets, 1 node", (Zipf(1.0), MIXED, 1, COHERENT)),
    ("Zipf 1.0, 5 % sets, 4 twemproxies", (Zipf(1.0), MIXED, 4, Kind::Twemproxy)),
    ("Zipf 1.0, 5 % sets, 4 nodes without a cache (default)", (Zipf(1.0), MIXED, 4, DEFAULT)),
    ("Zipf 1.0, 5 % sets, 4 nodes", (Zipf(1.0), MIXED, 4, COHERENT)),
    ("Zipf 1.0, 5 % sets, 4 nodes in the fast mode", (Zipf(1.0), MIXED, 4, FAST)),
    ("Zipf 1.2, 5 % sets, 1 twemproxy", (Zipf(1.2), MIXED, 1, Kind::Twemproxy)),
    ("Zipf 1.2, 5 % sets, 1 node without a cache (default)", (Zipf(1.2), MIXED, 1, DEFAULT)),
    ("Zipf 1.2, 5 % sets, 1 node", (Zipf(1.2), MIXED, 1, COHERENT)),
    ("Zipf 1.2, 5 % sets, 4 twemproxies", (Zipf(1.2), MIXED, 4, Kind::Twemproxy)),
    ("Zipf 1.2, 5 % sets, 4 nodes without a cache (default)", (Zipf(1.2), MIXED, 4, DEFAULT)),
    ("Zipf 1.2, 5 % sets, 4 nodes", (Zipf(1.2), MIXED, 4, COHERENT)),
    ("Zipf 1.2, 5 % sets, 4 nodes in the fast mode", (Zipf(1.2), MIXED, 4, FAST)),
    ("Zipf 1.2, sets after misses, 4 twemproxies", (Zipf(1.2), Sets::AfterMisses, 4, Kind::Twemproxy)),
    ("Zipf 1.2, sets after misses, 4 nodes", (Zipf(1.2), Sets::AfterMisses, 4, COHERENT)),
    ("Zipf 1.2, sets after misses, 4 nodes in the fast mode", (Zipf(1.2), Sets::AfterMisses, 4, FAST)),
    ("one key takes a third, 5 % sets, 4 twemproxies", (HotKey, MIXED, 4, Kind::Twemproxy)),
    ("one key takes a third, 5 % sets, 4 nodes without a cache (default)", (HotKey, MIXED, 4, DEFAULT)),
    ("one key takes a third, 5 % sets, 4 nodes", (HotKey, MIXED, 4, COHERENT)),
    ("one key takes a third, 5 % sets, 4 nodes in the fast mode", (HotKey, MIXED, 4, FAST)),
];
const SHEET: Sheet<5> = Sheet {
    title: "One pool for one and four racks: a million keys of 100 bytes, 50,000 requests a second in all; \
            nodes have `coherence = \"fabric\"` unless the row says otherwise (median, least..greatest)",
    arm: ("kind", "load and proxies"),
    figures: [
        ("requests_per_s", "requests/s", 0),
        ("hit_percent", "hits, % of gets", 1),
        ("shared_percent", "shared, % of gets", 1),
        ("server_gets_percent", "gets at the server, % of gets", 1),
        ("cpu_us_per_request", "CPU us/request, all proxies", 2),
    ],
};

pub(crate) fn measure(plan: &Plan, selection: &Selection) -> Result<Comparison, Box<dyn Error>> {
    let rows = Vec::from_iter(ROWS.into_iter().filter(|(name, _)| selection.chooses(name)));
    SHEET.measure(plan.rounds, &rows, |row, round| {
        // The fleet moves its thread to another network namespace.
        let sample = std::thread::scope(|scope| {
            scope.spawn(|| sample(row, round, plan).map_err(|error| error.to_string())).join()
        });
        Ok(sample.map_err(|_| "the measurement panicked")??)
    })
}

/// Compares the rows of nodes with an older binary.
pub(crate) fn compare(versus: &mut Versus<'_>) {
    let plan = versus.plan;
    for (name, row) in ROWS.into_iter().filter(|(_, (.., kind))| matches!(kind, Kind::Node { .. })) {
        // Each fleet needs a thread for its network namespace. The scope waits until both fleets have ended.
        std::thread::scope(|scope| {
            let mut round = 0;
            // Leases settle with the time that passes, and the other binary's turns count too.
            versus.compare_pair(&format!("racks: {name}"), warm_up(row, plan) / 2, |binaries| {
                round += 1;
                let [old, new] = binaries.clone().map(|binary| {
                    let (started, starting) = mpsc::channel();
                    let (owner, dropped) = mpsc::channel::<()>();
                    scope.spawn(move || match start(row, &binary, round, plan) {
                        Ok((racks, clients)) => {
                            _ = started.send(Ok((racks.processes.clone(), clients)));
                            _ = dropped.recv();
                        }
                        Err(error) => _ = started.send(Err(error.to_string())),
                    });
                    move || -> Result<_, Box<dyn Error>> {
                        let (processes, mut clients) = starting.recv()??;
                        Ok(Contender::new(processes, owner, move |time| Ok(clients.run(time)?.0.into())))
                    }
                });
                Ok([old()?, new()?])
            });
        });
    }
}

/// Returns the time that a row needs to settle. An empty server fills slowly. Between coherent nodes, each warm key that is written has to
/// lose its first lease, which takes about half a minute.
fn warm_up((_, sets, count, kind): Row, plan: &Plan) -> Duration {
    let has_leases = count > 1 && kind == COHERENT;
    if has_leases || sets == Sets::AfterMisses { plan.racks_warm_up } else { 12 * plan.warm_up }
}

/// The processes of a row.
struct Racks {
    server: Service,
    _twemproxies: Vec<Service>,
    /// The ids of the proxies' processes.
    processes: Vec<u32>,
    /// Dropped after the processes that write to its folder.
    fleet: Fleet,
}

/// Starts the processes of a row in a new network namespace, and loads them until each node with a cache has a hit.
fn start(
    (popularity, sets, count, kind): Row,
    binary: &Binary,
    seed: u64,
    plan: &Plan,
) -> Result<(Racks, Clients), Box<dyn Error>> {
    let founders: Vec<u64> = (1..=count.min(VOTERS)).collect();
    let mut fleet = Fleet::prepare(&format!("bench-racks-{}-{seed}", binary.label), &founders);
    let server = Service::memcached("mc", &fleet.path(""))?;
    prefill(server.address(), KEYS)?;
    let addresses = (0..count).map(|_| free_address()).collect::<Result<Vec<_>, _>>()?;
    let mut twemproxies = Vec::new();
    for (number, &listen) in (1..).zip(&addresses) {
        match kind {
            Kind::Twemproxy => twemproxies.push(start_twemproxy(&fleet, number, listen, &server)?),
            Kind::Node { coherence } => {
                let cache = match coherence {
                    Some(mode) => format!("coherence = \"{mode}\""),
                    None => binary.uncached_pool().to_owned(),
                };
                let keys = format!("listen = \"{listen}\"\n{cache}");
                start_node(&mut fleet, binary, number, &founders, &keys, &server);
            }
        }
    }
    let nodes = fleet.running();
    let of_nodes = nodes.iter().map(|node| fleet.process_id(*node));
    let processes: Vec<u32> = of_nodes.chain(twemproxies.iter().map(Service::process_id)).collect();

    // A new node refuses writes that wait too long for the directory to form.
    for &address in &addresses {
        wait::until_true("the first write", PATIENCE, || takes_writes(address))?;
    }
    let exponent = match popularity {
        Zipf(exponent) => exponent,
        HotKey => 1.0,
    };
    let mut clients = Clients::open(&addresses, exponent, sets, seed)?;
    clients.has_hot_key = matches!(popularity, HotKey);
    // A node caches only once it knows the other members of the pool.
    let deadline = Instant::now() + PATIENCE;
    while kind != DEFAULT
        && let Some(node) = nodes.iter().find(|node| fleet.metric(**node, "hits") == 0.0)
    {
        if Instant::now() > deadline {
            return Err(format!("node {} caches nothing", id(*node)).into());
        }
        clients.run(plan.warm_up)?;
    }
    if sets == Sets::AfterMisses {
        TcpClient::connect(server.address())?.ask_text("flush_all\r\n", "OK\r\n")?;
    }
    Ok((Racks { server, _twemproxies: twemproxies, processes, fleet }, clients))
}

fn sample(row: Row, round: usize, plan: &Plan) -> Result<[f64; 5], Box<dyn Error>> {
    let (racks, mut clients) = start(row, &Binary::measured()?, round as u64, plan)?;
    let Racks { server, processes, fleet, .. } = &racks;
    let nodes = fleet.running();
    clients.run(warm_up(row, plan))?;

    let counters = || -> Result<_, Box<dyn Error>> {
        let cpu: Option<Duration> = processes.iter().copied().map(cpu_time::of).sum();
        let sum = |name: &str| nodes.iter().map(|node| fleet.metric(*node, name)).sum::<f64>();
        let server_gets = server.stat("cmd_get")?.unwrap_or(0) as f64;
        Ok([sum("hits"), sum("gets_shared"), server_gets, cpu.ok_or("a proxy has ended")?.as_secs_f64()])
    };
    let (before, began) = (counters()?, Instant::now());
    let (requests, gets) = clients.run(4 * plan.measure)?;
    let (elapsed, after) = (began.elapsed(), counters()?);
    let [hits, shared, server_gets, cpu_s] = std::array::from_fn(|index| after[index] - before[index]);
    let (requests, gets) = (f64::from(requests), f64::from(gets));
    Ok([
        requests / elapsed.as_secs_f64(),
        100.0 * hits / gets,
        100.0 * shared / gets,
        100.0 * server_gets / gets,
        cpu_s * 1e6 / requests,
    ])
}

fn takes_writes(proxy: SocketAddrV4) -> bool {
    let Ok(mut client) = TcpClient::connect(proxy) else { return false };
    client.ask_text("set probe 0 0 1\r\n1\r\n", "\r\n").is_ok_and(|reply| reply == "STORED\r\n")
}

fn start_node(fleet: &mut Fleet, binary: &Binary, node: u64, founders: &[u64], keys: &str, server: &Service) {
    if !founders.contains(&node) {
        fleet.configure(node, founders, "");
    }
    let pool = proxied::pool("web", keys, "mc", [server.address()].into_iter());
    fleet.add_sections(node, &format!("[proxy]\nthreads = 1\nkernel_path = \"never\"\n{pool}"));
    fleet.start_program(node, &binary.path);
}

fn start_twemproxy(
    fleet: &Fleet,
    number: u64,
    listen: SocketAddrV4,
    server: &Service,
) -> Result<Service, Box<dyn Error>> {
    let name = format!("twemproxy-{number}");
    let file = fleet.path(&format!("{name}.yml")).display().to_string();
    std::fs::write(&file, twemproxy::config(listen, [server.address()]))?;
    let arguments = ["-c", &file, "--stats-port", &free_address()?.port().to_string()];
    Ok(Service::start(&name, &fleet.path(""), listen, &find_program("nutcracker")?, &arguments)?)
}
