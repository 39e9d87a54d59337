//! Three nodes that serve the same pool: no client of any of them sees an older value than another client before, while nodes are killed,
//! paused and cut off. `SEEDS=100` runs more seeds than the few of every day.

mod uncounted;

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddrV4, TcpStream};
use std::thread;
use std::time::{Duration, Instant, UNIX_EPOCH};

use crate::linearizable::absent::check_cached_misses;
use crate::linearizable::{COUNTERS, counter, run, until_hits_and_shared_gets, workload};
use cluster_tests::fleet::{Fleet, PATIENCE, address, id};
use cluster_tests::linearizability::{Route, Workload};
use cluster_tests::loopback::Service;
use cluster_tests::memcached::TcpClient;
use cluster_tests::rack::Process;
use cluster_tests::random::Random;
use nix::sys::signal::Signal;
use test_kit::size::sized;

const NODES: [u64; 3] = [1, 2, 3];
const LEASE: Duration = Duration::from_millis(200);
/// The key of a pool whose writes all pass these nodes.
const FABRIC: &str = "coherence = 'fabric'";

fn at(node: u64) -> SocketAddrV4 {
    SocketAddrV4::new(address(node), 11_211)
}

/// Nodes in front of the same servers.
struct Shared {
    fleet: Fleet,
    servers: Vec<Service>,
}

impl Shared {
    fn start(name: &str) -> Self {
        let mut shared = Self::prepare(name, LEASE, FABRIC);
        NODES.iter().for_each(|node| shared.fleet.start(*node));
        shared
    }

    /// Configures the nodes with further `keys` in their pool, and starts only the servers.
    fn prepare(name: &str, lease: Duration, keys: &str) -> Self {
        let fleet = Fleet::prepare(name, &NODES);
        let logs = fleet.path("servers");
        std::fs::create_dir(&logs).unwrap();
        let servers: Vec<Service> =
            (1..3).map(|number| Service::memcached(&format!("mc{number}"), &logs).unwrap()).collect();
        for node in NODES {
            fleet.add_sections(node, &pool(node, &servers, lease, keys));
        }
        Self { fleet, servers }
    }

    /// Waits until a node answers for a key itself.
    fn wait_hit(&self, node: u64, key: &str) {
        let mut client = TcpClient::connect(at(node)).unwrap();
        let request = format!("get {key}\r\n");
        self.fleet.wait("a cached key", |_| {
            let before = count(&self.fleet, node, "hits");
            // On a busy machine, a lease may end before the next batch. So one batch must outlast the request for it.
            for _ in 0..200 {
                client.ask(request.as_bytes(), |reply| reply.ends_with(b"END\r\n")).unwrap();
            }
            (count(&self.fleet, node, "hits") > before).then_some(())
        });
    }
}

/// Returns the sections of a node, with further `keys` in its pool.
fn pool(node: u64, servers: &[Service], lease: Duration, keys: &str) -> String {
    let mut pool = format!(
        "[proxy]\nthreads = 2\n[[pool]]\nname = \"web\"\nlisten = \"{}\"\nclients = [\"10.64.0.0/24\"]\nlease_ms = {}\n\
         hot_threshold = 2\nauto_eject = false\n{keys}\n",
        at(node),
        lease.as_millis()
    );
    for (number, server) in servers.iter().enumerate() {
        pool += &format!("[[pool.server]]\nname = \"mc{number}\"\naddress = \"{}\"\n", server.address());
    }
    pool
}

/// Returns `Some` if the directory no longer lists a node.
fn is_given_up(fleet: &Fleet, node: u64) -> Option<()> {
    let listed = fleet.directory(1, &["ls", "/node"]);
    (listed.status.success() && !String::from_utf8(listed.stdout).unwrap().contains(&id(node))).then_some(())
}

/// Starts a node with the binary in `SMARTSWITCH_OLD_BIN` if `is_old` and there is one.
fn start(fleet: &mut Fleet, node: u64, is_old: bool) {
    match std::env::var_os("SMARTSWITCH_OLD_BIN").filter(|_| is_old) {
        Some(old) => fleet.start_program(node, old.as_ref()),
        None => fleet.start(node),
    }
}

/// Returns the value of the named counter of a node's first pool.
fn count(fleet: &Fleet, node: u64, counter: &str) -> u64 {
    fleet.admin(node).status().unwrap()["pools"][0]["counters"][counter].as_u64().unwrap()
}

/// Stores a value. A node that has just started refuses the writes that have waited too long for the others.
fn set(node: u64, key: &str, value: &str) {
    let request = format!("set {key} 0 0 {}\r\n{value}\r\n", value.len());
    let mut client = TcpClient::connect(at(node)).unwrap();
    let deadline = Instant::now() + PATIENCE;
    let mut reply = client.ask_text(&request, "\r\n").unwrap();
    while reply.contains("cut off") && Instant::now() < deadline {
        reply = client.ask_text(&request, "\r\n").unwrap();
    }
    assert_eq!(reply, "STORED\r\n");
}

fn get(node: u64, key: &str) -> String {
    let reply = TcpClient::connect(at(node)).unwrap().ask_text(&format!("get {key}\r\n"), "END\r\n").unwrap();
    reply.lines().nth(1).unwrap_or_default().to_owned()
}

/// Overwrites the key `a` repeatedly through one node, and reads it often enough through another to keep it hot.
fn assert_writes_are_seen(writer: u64, reader: u64, writes: u32) {
    set(writer, "ready", "");
    let [mut writer, mut reader] = [writer, reader].map(|node| {
        let stream = TcpStream::connect(at(node)).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        BufReader::new(stream)
    });
    let ask = |client: &mut BufReader<TcpStream>, request: &str| {
        client.get_mut().write_all(request.as_bytes()).unwrap();
        client.lines().next().unwrap().unwrap()
    };
    for flags in 1..=writes {
        assert_eq!(ask(&mut writer, &format!("set a {flags} 0 1\r\nv\r\n")), "STORED");
        for _ in 0..200 {
            assert_eq!(ask(&mut reader, "mg a f\r\n"), format!("HD f{flags}"));
        }
    }
}

/// The node reads on while a write waits for other nodes, so it sees the end of the stream before it has executed the writes.
#[test]
fn waiting_writes_are_executed_after_their_client_has_stopped_sending() {
    let shared = Shared::start("shared-half-close");
    set(1, "hot", "old");
    shared.fleet.wait("a write that waits", |fleet| {
        shared.wait_hit(2, "hot");
        let waits = count(fleet, 1, "waits_for_nodes");
        let mut client = TcpStream::connect(at(1)).unwrap();
        client.set_read_timeout(Some(PATIENCE)).unwrap();
        client.write_all(&b"set hot 0 0 3\r\nnew\r\n".repeat(2000)).unwrap();
        client.shutdown(std::net::Shutdown::Write).unwrap();
        assert_eq!(std::io::read_to_string(client).unwrap().matches("STORED\r\n").count(), 2000);
        assert_eq!(get(2, "hot"), "new");
        // This also waits until the node has published its counters.
        shared.wait_hit(1, "hot");
        (count(fleet, 1, "waits_for_nodes") > waits).then_some(())
    });
}

#[test]
fn the_spine_carries_a_hot_value_once_for_each_lease() {
    const VALUE: usize = 200_000;
    // One in each rack.
    const NODES: [u64; 3] = [1, 3, 5];
    const READERS: [u64; 2] = [3, 5];
    // A value is fetched again in the last eighth of its lease. That must be enough for a busy machine, too.
    const LONG_LEASE: Duration = Duration::from_secs(8);
    let mut fleet = Fleet::prepare_racks("shared-spine", false).unwrap();
    let logs = fleet.path("servers");
    std::fs::create_dir(&logs).unwrap();
    // Beside the first node.
    let server = at(2);
    let listen = server.ip().to_string();
    let mut command = fleet.host(2).command("memcached").unwrap();
    command.args(["-u", "root", "-l", &listen, "-t", "1"]);
    let _server = Process::start("mc", &logs, &mut command).unwrap();
    for node in NODES {
        fleet.add_sections(
            node,
            &format!(
                "[proxy]\nthreads = 1\nkernel_path = \"auto\"\n[[pool]]\nname = \"web\"\nlisten = \"{}\"\nclients = [\"10.64.0.0/24\"]\nhot_threshold = 2\n\
                 {FABRIC}\nlease_ms = {}\n[[pool.server]]\nname = \"mc\"\naddress = \"{server}\"\n",
                at(node),
                LONG_LEASE.as_millis()
            ),
        );
        fleet.start(node);
    }
    fleet.wait("the server", |_| TcpClient::connect(server).ok());
    let request = format!("set hot 0 0 {VALUE}\r\n{}\r\n", "v".repeat(VALUE));
    let mut direct = TcpClient::connect(server).unwrap();
    assert_eq!(direct.ask_text(&request, "\r\n").unwrap(), "STORED\r\n");
    for has_marker in [true, false] {
        fleet.wait("the marker of the new fleet to come and go", |_| {
            (direct.ask_text("me smartswitch:writer\r\n", "\r\n").unwrap().starts_with("ME ") == has_marker)
                .then_some(())
        });
    }
    let count = |node, counter| count(&fleet, node, counter);
    let mut clients = READERS.map(|node| fleet.host(node).run(|| TcpClient::connect(at(node)).unwrap()));
    let mut read_at_each_node = || {
        for client in &mut clients {
            let reply = client.ask(b"get hot\r\n", |reply| reply.ends_with(b"\r\nEND\r\n")).unwrap();
            assert!(reply.len() > VALUE);
        }
    };
    let first_read = Instant::now();
    fleet.wait("a cached value", |_| {
        read_at_each_node();
        READERS.iter().all(|node| count(*node, "hits") > 0).then_some(())
    });
    let totals = |node: u64| {
        let received = fleet.uplinks()[(node / 2) as usize].received;
        [received, count(node, "fills_installed"), count(node, "hits")]
    };
    let before = READERS.map(totals);
    let began = Instant::now();
    let mut rounds = 0;
    while rounds < 600 || began.elapsed() < LONG_LEASE {
        read_at_each_node();
        rounds += 1;
    }
    for (node, before) in READERS.into_iter().zip(before) {
        let after = totals(node);
        let [received, fills, hits] = std::array::from_fn(|index| after[index] - before[index]);
        // A value is fetched again before its lease ends, but not before the last quarter.
        let max_fetches = first_read.elapsed().div_duration_f64(LONG_LEASE * 3 / 4) as usize;
        let report = format!("node {node}: {received} bytes, {fills} fills, {hits} hits");
        assert!((VALUE..max_fetches * VALUE + VALUE * 3 / 4).contains(&(received as usize)), "{report}");
        assert!(hits > 500, "{report}");
    }

    // This thread is on the spine, so the kernel of the node's rack answers it. A recalled lease ends that.
    let mut client = TcpClient::connect(at(3)).unwrap();
    let in_kernel = || fleet.admin(3).status().unwrap()["memcached"]["kernel_path"]["answered"].as_u64();
    for value in ["1", "2", "3", "4"] {
        set(5, "small", value);
        let before = in_kernel();
        fleet.wait("an answer of the kernel", |_| {
            for _ in 0..30 {
                let reply = client.ask(b"get small\r\n", |reply| reply.ends_with(b"END\r\n")).unwrap();
                assert_eq!(reply, format!("VALUE small 0 1\r\n{value}\r\nEND\r\n").as_bytes());
            }
            (in_kernel() > before).then_some(())
        });
    }
}

#[test]
fn a_write_through_one_node_is_seen_at_once_through_all() {
    let shared = Shared::start("shared-write");
    set(1, "a", "0");
    for round in 1..12 {
        NODES.iter().for_each(|node| shared.wait_hit(*node, "a"));
        let (writer, value) = (NODES[round % 3], round.to_string());
        set(writer, "a", &value);
        NODES.iter().for_each(|node| assert_eq!(get(*node, "a"), value, "node {node}"));
    }
}

#[test]
fn a_write_waits_one_lease_for_a_node_that_does_not_answer() {
    let mut shared = Shared::start("shared-silent");
    set(1, "a", "old");
    shared.wait_hit(2, "a");
    shared.fleet.pause(2);
    let begun = Instant::now();
    set(1, "a", "new");
    let waited = begun.elapsed();
    assert!(waited < 10 * LEASE, "{waited:?}");
    assert_eq!(get(3, "a"), "new");
    shared.fleet.resume(2);
    assert_eq!(get(2, "a"), "new");
    assert!(shared.servers.iter().all(|server| server.stat("curr_items").is_ok()));
}

#[test]
fn one_register_for_each_key_explains_what_clients_of_all_nodes_see() {
    until_hits_and_shared_gets(sized(1, 3), run_with_faults);
}

#[test]
fn a_cached_miss_ends_with_a_write_through_another_node() {
    let shared = Shared::start("shared-absent");
    // A new fleet caches nothing at first.
    set(1, "a", "v");
    NODES.iter().for_each(|node| shared.wait_hit(*node, "a"));
    check_cached_misses(&NODES.map(|node| (at(node), shared.fleet.admin(node))));
}

/// Checks one history while nodes are paused, cut off and restarted. Returns the growth of the [`COUNTERS`].
///
/// With the binary of an earlier release in `SMARTSWITCH_OLD_BIN`, the nodes are of both releases, and change them when they restart.
fn run_with_faults(seed: u64) -> [u64; 2] {
    let mut shared = Shared::prepare(&format!("shared-{seed}"), LEASE, FABRIC);
    NODES.iter().for_each(|node| start(&mut shared.fleet, *node, *node == 1 + seed % 3));
    // A new fleet caches nothing at first.
    set(1, "a", "v");
    NODES.iter().for_each(|node| shared.wait_hit(*node, "a"));
    let sums = |fleet: &Fleet, nodes: &[u64]| {
        COUNTERS.map(|name| nodes.iter().map(|node| counter(&fleet.admin(*node), name)).sum::<u64>())
    };
    let first = sums(&shared.fleet, &NODES);
    // Few keys and rare writes: nodes cache a key only if it has many reads for each write.
    let workload = Workload {
        clients: 12,
        commands: 1000,
        keys: 3,
        write_one_in: 160,
        rest: Duration::from_millis(6),
        flush_one_in: 800,
        routes: NODES.map(|node| Route::Tcp(at(node))).to_vec(),
        ..workload(at(1), seed)
    };
    let mut random = Random::new(seed);
    // A node's counters start again with the node.
    let mut earlier = Vec::new();
    run(&workload, |_| {
        for _ in 0..5 {
            let node = random.choose(&NODES);
            let others = NODES.iter().filter(|other| **other != node);
            let length = Duration::from_millis(random.below(600) as u64);
            match random.below(4) {
                0 => {
                    shared.fleet.pause(node);
                    thread::sleep(length);
                    shared.fleet.resume(node);
                }
                1 => {
                    others.for_each(|other| shared.fleet.cut(node, *other));
                    thread::sleep(length);
                    shared.fleet.heal();
                }
                how => {
                    earlier.push(sums(&shared.fleet, &[node]));
                    shared.fleet.stop(node, if how == 2 { Signal::SIGKILL } else { Signal::SIGTERM });
                    thread::sleep(length);
                    start(&mut shared.fleet, node, random.one_in(2));
                }
            }
            thread::sleep(Duration::from_millis(random.below(600) as u64));
        }
    });
    let last = sums(&shared.fleet, &NODES);
    [0, 1].map(|index| earlier.iter().map(|counts| counts[index]).sum::<u64>() + last[index] - first[index])
}

#[test]
fn one_node_fetches_a_hot_key_for_all_and_others_that_stop_or_lack_the_pool_are_not_asked() {
    let mut shared = Shared::prepare("shared-members", Duration::from_secs(1), FABRIC);
    NODES.iter().for_each(|node| shared.fleet.start(*node));
    shared.fleet.join(4, &NODES);
    shared.fleet.wait("the names of the node without pools", |fleet| {
        let names = fleet.directory(1, &["ls", &format!("/pool/{}", id(4))]).stdout;
        String::from_utf8(names).unwrap().contains("/count/0").then_some(())
    });
    set(1, "a", "v");
    NODES.iter().for_each(|node| shared.wait_hit(*node, "a"));
    shared.fleet.kill(4);
    assert!(shared.fleet.stop(3, Signal::SIGTERM).success());

    // Each fill needs the promises of all members. The directory lists both nodes as live for at least six more seconds.
    let (began, fills) = (Instant::now(), |fleet: &Fleet| {
        count(fleet, 1, "fills_installed") + count(fleet, 2, "fills_installed")
    });
    let (before, mut clients) =
        (fills(&shared.fleet), [1, 2].map(|node| TcpClient::connect(at(node)).unwrap()));
    shared.fleet.wait("three more leases", |fleet| {
        for client in &mut clients {
            assert_eq!(client.ask_text("get a\r\n", "END\r\n").unwrap(), "VALUE a 0 1\r\nv\r\nEND\r\n");
        }
        (fills(fleet) >= before + 4).then_some(())
    });
    // Two nodes that fetch for themselves would need only two leases.
    let elapsed = began.elapsed();
    assert!((Duration::from_millis(1500)..Duration::from_secs(6)).contains(&elapsed), "{elapsed:?}");
}

#[test]
fn long_a_node_whose_registration_has_lapsed_lets_nobody_read_an_old_value() {
    let mut shared = Shared::prepare("shared-lapsed", Duration::from_secs(3), "coherence = \"strict\"");
    NODES.iter().for_each(|node| shared.fleet.start(*node));
    NODES.iter().for_each(|node| shared.fleet.registered(1, *node));
    let write = |value: &str| {
        let (mut stream, mut reply) = (TcpStream::connect(at(3)).unwrap(), String::new());
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        write!(stream, "set a 0 0 3\r\n{value}\r\n").unwrap();
        BufReader::new(stream).read_line(&mut reply).unwrap();
        reply
    };
    shared.fleet.wait("a write", |_| (write("old") == "STORED\r\n").then_some(()));

    shared.fleet.pause(3);
    shared.fleet.wait("the end of the registration", |fleet| is_given_up(fleet, 3));
    shared.wait_hit(1, "a");
    shared.fleet.resume(3);
    assert_eq!((write("new").as_str(), get(1, "a").as_str()), ("STORED\r\n", "new"));

    [1, 2].iter().for_each(|other| shared.fleet.cut(3, *other));
    shared.fleet.wait("the end of the registration", |fleet| is_given_up(fleet, 3));
    shared.wait_hit(1, "a");
    assert_eq!(write("cut"), "SERVER_ERROR this node is cut off from the other nodes of the pool\r\n");
    assert_eq!([get(1, "a"), get(3, "a")], ["new", "new"]);
    shared.fleet.heal();
    shared.fleet.wait("a write", |_| (write("end") == "STORED\r\n").then_some(()));
    assert_eq!(get(1, "a"), "end");
}

#[test]
fn long_a_node_that_reaches_no_voter_but_its_readers_lets_nobody_read_an_old_value() {
    let Shared { mut fleet, servers } = Shared::prepare("shared-unlisted", LEASE, FABRIC);
    for voter in NODES {
        fleet.configure(voter, &NODES, &format!("founders = {:?}", NODES.map(id)));
        fleet.start(voter);
    }
    for node in [4, 5] {
        fleet.configure(node, &NODES, "");
        fleet.add_sections(node, &pool(node, &servers, Duration::from_secs(3), FABRIC));
        fleet.start(node);
    }
    let shared = Shared { fleet, servers };
    [4, 5].iter().for_each(|node| shared.fleet.registered(1, *node));
    set(4, "a", "0");
    [4, 5].iter().for_each(|node| shared.wait_hit(*node, "a"));
    NODES.iter().for_each(|voter| shared.fleet.cut(4, *voter));
    shared.fleet.wait("the end of the registration", |fleet| is_given_up(fleet, 4));
    assert_writes_are_seen(4, 5, 30);
    shared.fleet.heal();
    shared.wait_hit(5, "a");
}

#[test]
fn the_status_names_a_node_that_keeps_the_pool_from_being_cached() {
    let mut shared = Shared::start("shared-refusing");
    shared.fleet.configure(4, &NODES, "");
    shared.fleet.add_sections(4, &pool(4, &shared.servers, LEASE, FABRIC));
    shared.fleet.start(4);
    // A node gives no promises around the time of a flush, and its clock may differ from the servers' by a minute.
    let flush = format!("flush_all {}\r\n", UNIX_EPOCH.elapsed().unwrap().as_secs() + 59);
    assert_eq!(TcpClient::connect(at(4)).unwrap().ask_text(&flush, "\r\n").unwrap(), "OK\r\n");
    let fault = format!("pool web caches no hot keys, because node {} ({}:6364) refuses", id(4), address(4));
    let is_reported = |fleet: &Fleet| fleet.admin(1).status().unwrap()["parts"].to_string().contains(&fault);
    shared.fleet.wait("the fault", |fleet| {
        (0..40).for_each(|key| _ = get(1, &key.to_string()));
        is_reported(fleet).then_some(())
    });
    shared.fleet.stop(4, Signal::SIGTERM);
    shared.fleet.wait("the end of the fault", |fleet| (!is_reported(fleet)).then_some(()));
}
