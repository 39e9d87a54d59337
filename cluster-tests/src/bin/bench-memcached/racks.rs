//! One pool for three racks with a slow spine. The servers are in the first rack. Each rack has a middle box of its own: twemproxy, or a
//! node.

use std::error::Error;
use std::net::SocketAddrV4;
use std::time::{Duration, Instant};

use cluster_tests::bench::comparison::{Comparison, Sheet};
use cluster_tests::bench::twemproxy;
use cluster_tests::fleet::{Fleet, address};
use cluster_tests::load::{Closed, Keys, Measured, Order, Target, Transport, prefill};
use cluster_tests::memcached::TcpClient;
use cluster_tests::rack::{Host, Process, find_program};

use crate::Plan;

/// One node in each rack.
const NODES: [u64; 3] = [1, 3, 5];
/// Beside the first node.
const SERVER: u64 = 2;
const PORT: u16 = 11_211;
const KEYS: Keys = Keys { count: 100, value_bytes: 1024 };
/// Connections of the clients of each rack, with one request each.
const CONNECTIONS: usize = 8;
const WRITES: usize = 200;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Twemproxy,
    SmartSwitch,
}

const KINDS: [(&str, Kind); 2] = [("three twemproxies", Kind::Twemproxy), ("three nodes", Kind::SmartSwitch)];
/// Writes come from a rack without the servers. All racks read the hot key, and nobody reads the cold one.
const SHEET: Sheet<5> = Sheet {
    title: "One pool for three racks, 100 keys of 1 KB (median, least..greatest)",
    arm: ("kind", "middle boxes"),
    figures: [
        ("reads_per_s", "reads/s", 0),
        ("p50_us", "p50 in other racks, us", 0),
        ("spine_bytes_per_read", "spine bytes a read", 1),
        ("hot_write_us", "write of a hot key, us", 0),
        ("cold_write_us", "of a cold key, us", 0),
    ],
};

pub(crate) fn measure(plan: &Plan) -> Result<Comparison, Box<dyn Error>> {
    SHEET.measure(plan.rounds, &KINDS, |kind, _| {
        // A thread of its own, because the racks move it to another network.
        let sample = std::thread::scope(|scope| {
            scope.spawn(|| sample(kind, plan).map_err(|error| error.to_string())).join()
        });
        Ok(sample.map_err(|_| "the measurement panicked")??)
    })
}

fn start(
    host: &Host,
    folder: &std::path::Path,
    name: &str,
    program: &str,
    arguments: &[&str],
) -> Result<Process, Box<dyn Error>> {
    let mut command = host.command("setpriv")?;
    command.args(["--pdeathsig", "KILL", "--"]).arg(find_program(program)?).args(arguments);
    Ok(Process::start(name, folder, &mut command)?)
}

fn sample(kind: Kind, plan: &Plan) -> Result<[f64; 5], Box<dyn Error>> {
    let mut fleet = Fleet::prepare_racks("bench-racks", true)?;
    let folder = fleet.path("servers");
    std::fs::create_dir(&folder)?;
    let server = SocketAddrV4::new(address(SERVER), PORT);
    let listen = server.ip().to_string();
    let _server = start(
        fleet.host(SERVER),
        &folder,
        "mc",
        "memcached",
        &["-u", "root", "-l", &listen, "-t", "1", "-m", "256"],
    )?;
    let at = |node| SocketAddrV4::new(address(node), PORT);
    let mut boxes = Vec::new();
    for node in NODES {
        if kind == Kind::SmartSwitch {
            fleet.add_sections(
                node,
                &format!(
                    "[proxy]\nthreads = 1\n[[pool]]\nname = \"web\"\nlisten = \"{}\"\nclients = [\"10.64.0.0/24\"]\nhot_threshold = 2\n\
                     [[pool.server]]\nname = \"mc1\"\naddress = \"{server}\"\n",
                    at(node)
                ),
            );
            fleet.start(node);
        } else {
            let file = folder.join(format!("twemproxy-{node}.yml"));
            std::fs::write(&file, twemproxy::config(at(node), std::iter::once(server)))?;
            let (file, name) = (file.display().to_string(), format!("twemproxy-{node}"));
            boxes.push(start(fleet.host(node), &folder, &name, "nutcracker", &["-c", &file])?);
        }
    }
    let fleet = &fleet;
    fleet.wait("the server and the middle boxes", |_| {
        let all = NODES.iter().chain([&SERVER]);
        all.into_iter().all(|node| TcpClient::connect(at(*node)).is_ok()).then_some(())
    });
    prefill(server, KEYS)?;

    let read = |length: Duration| -> Result<Vec<Measured>, Box<dyn Error>> {
        std::thread::scope(|scope| {
            let clients =
                NODES.map(|node| scope.spawn(move || fleet.host(node).run(|| load(at(node), length))));
            let joined = clients.into_iter().map(|client| client.join().map_err(|_| "a client panicked"));
            joined.map(|measured| Ok(measured??)).collect()
        })
    };
    // Until all nodes know one another, and the keys are hot.
    read(2 * plan.measure + Duration::from_secs(1))?;
    let before = fleet.uplinks();
    let measured = read(3 * plan.measure)?;
    let spine: u64 =
        fleet.uplinks().iter().zip(before).map(|(after, before)| after.received - before.received).sum();
    let replies: u64 = measured.iter().map(|measured| measured.replies).sum();
    let rate: f64 = measured.iter().map(Measured::rate).sum();

    let (hot_write_us, cold_write_us) = std::thread::scope(|scope| {
        let readers = scope.spawn(|| read(3 * plan.measure).map(drop).map_err(|error| error.to_string()));
        let write = |key: &'static str| fleet.host(3).run(|| write(at(3), key));
        let writes = (write("hot")?, write("cold")?);
        readers.join().map_err(|_| "a reader panicked")??;
        Ok::<_, Box<dyn Error>>(writes)
    })?;
    let p50_us = f64::midpoint(measured[1].latency_us(0.5), measured[2].latency_us(0.5));
    Ok([rate, p50_us, spine as f64 / replies as f64, hot_write_us, cold_write_us])
}

fn load(at: SocketAddrV4, length: Duration) -> std::io::Result<Measured> {
    let order = Order::zipf(KEYS, 0.99, 1);
    let target = Target { transport: Transport::Tcp, addresses: vec![at], sockets: CONNECTIONS };
    let mut load = Closed::open(&target, &order, CONNECTIONS)?;
    let measured = load.run(length)?;
    load.finish()?;
    Ok(measured)
}

/// The median time of a write in microseconds: of keys that are read all the time, or of others.
fn write(at: SocketAddrV4, kind: &str) -> std::io::Result<f64> {
    let mut client = TcpClient::connect(at)?;
    let mut took = Vec::with_capacity(WRITES);
    for number in 0..WRITES {
        // The hottest keys, with the values that they have.
        let index = number % 4;
        let key = if kind == "hot" { KEYS.key(index) } else { format!("cold-{number}") };
        let value = String::from_utf8_lossy(&KEYS.value(index)).into_owned();
        let request = format!("set {key} 0 0 {}\r\n{value}\r\n", value.len());
        let begun = Instant::now();
        client.ask(request.as_bytes(), |reply| reply.ends_with(b"\r\n"))?;
        took.push(begun.elapsed());
        std::thread::sleep(Duration::from_millis(5));
    }
    took.sort_unstable();
    Ok(took[took.len() / 2].as_secs_f64() * 1e6)
}
