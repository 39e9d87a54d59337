//! Pools over TCP whose servers are killed, paused and started again. `cluster-tests/tests/pools` does so under load.

use std::fs::File;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;

use crate::support::fleet::Fleet;
use crate::support::{DEADLINE, Node, assert_has, line, wait, write_config};

/// A client with one connection.
struct Client {
    writer: TcpStream,
    reader: BufReader<TcpStream>,
}

impl Client {
    fn new(fleet: &Fleet) -> Self {
        let writer = fleet.node.connect();
        Self { reader: BufReader::new(writer.try_clone().unwrap()), writer }
    }

    /// The first line of the reply to `request`, the others read and dropped.
    fn ask(&mut self, request: &str) -> String {
        self.writer.write_all(request.as_bytes()).unwrap();
        let first = self.line();
        let mut line = first.clone();
        while first.starts_with("VALUE") && line != "END\r\n" && !line.starts_with("SERVER_ERROR") {
            line = self.line();
        }
        first
    }

    fn line(&mut self) -> String {
        let line = line(&mut self.reader);
        assert!(!line.is_empty(), "the connection was closed");
        line
    }
}

#[test]
fn a_paused_server_holds_up_only_its_keys() {
    let mut fleet =
        Fleet::start("paused", 2, "reply_timeout_ms = 2000\nprobe_failures = 2\nauto_eject = true");
    let keys = fleet.key_of_each();
    fleet.servers[0].pause().unwrap();
    let mut slow = Client::new(&fleet);
    let mut quick = Client::new(&fleet);
    slow.writer.write_all(format!("set {} 0 0 1\r\n2\r\n", keys[0]).as_bytes()).unwrap();
    for _ in 0..20 {
        assert!(quick.ask(&format!("get {}\r\n", keys[1])).starts_with("VALUE"));
    }
    slow.writer.set_nonblocking(true).unwrap();
    let early = slow.writer.peek(&mut [0]).map_err(|error| error.kind());
    assert_eq!(early, Err(ErrorKind::WouldBlock), "the others had to wait for it");
    slow.writer.set_nonblocking(false).unwrap();
    assert_eq!(slow.line(), "SERVER_ERROR the server of this key did not answer in time\r\n");
    // Its key goes elsewhere once it is ejected, and comes back with it.
    let get = format!("get {}\r\n", keys[0]);
    wait("the ejection", || (slow.ask(&get) == "END\r\n").then_some(()));
    fleet.node.wait_metric("smartswitch_proxy_server_ejected", 1.0);
    fleet.servers[0].resume();
    wait("the return", || slow.ask(&get).starts_with("VALUE").then_some(()));
    assert_eq!(fleet.node.metric("smartswitch_server_up"), 2.0);
    wait("the metric", || (fleet.node.metric("smartswitch_proxy_server_ejected") == 0.0).then_some(()));
}

#[test]
fn no_first_request_fails_after_the_server_was_restarted() {
    let mut fleet = Fleet::start("restarted", 1, "");
    let mut client = Client::new(&fleet);
    for _ in 0..20 {
        assert_eq!(client.ask("set k 0 0 1\r\n1\r\n"), "STORED\r\n");
        fleet.servers[0].kill();
        fleet.servers[0].restart().unwrap();
        assert_eq!(client.ask("get k\r\n"), "END\r\n");
    }
}

#[test]
fn a_write_that_a_paused_server_still_has_is_never_behind_a_cached_value() {
    let keys = "coherence = 'node'\nreply_timeout_ms = 500\nlease_ms = 100\nhot_threshold = 2";
    let mut fleet = Fleet::start("lingering", 1, keys);
    let mut client = Client::new(&fleet);
    for round in 0..5 {
        assert_eq!(client.ask(&format!("set k 0 0 5\r\n{round:04}a\r\n")), "STORED\r\n");
        fleet.servers[0].pause().unwrap();
        let refused = client.ask(&format!("set k 0 0 5\r\n{round:04}b\r\n"));
        assert!(refused.starts_with("SERVER_ERROR"), "{refused}");
        // Longer than a lease: by time alone the key could be cached again.
        let stopped = Instant::now();
        wait("some leases", || (stopped.elapsed() > Duration::from_millis(500)).then_some(()));
        fleet.servers[0].resume();
        // The value changes once, and never back.
        let (mut seen, last) = (String::new(), format!("{round:04}b\r\n"));
        let (deadline, mut changed) = (Instant::now() + DEADLINE, None::<Instant>);
        while changed.is_none_or(|at| at.elapsed() < Duration::from_millis(300)) {
            assert!(Instant::now() < deadline, "the server has not written it yet: {seen}");
            client.writer.write_all(b"get k\r\n").unwrap();
            let head = client.line();
            if head.starts_with("SERVER_ERROR") {
                continue;
            }
            assert_eq!(head, "VALUE k 0 5\r\n");
            let value = client.line();
            assert_eq!(client.line(), "END\r\n");
            assert!(value >= seen, "{value} after {seen}");
            seen = value;
            changed = changed.or_else(|| (seen == last).then(Instant::now));
        }
    }
}

/// Waits until as many servers are up.
fn wait_alive(fleet: &Fleet, servers: usize) {
    let alive = || fleet.node.metric("smartswitch_server_up") == servers as f64;
    wait("servers to go down or to come back", || alive().then_some(()));
}

#[test]
fn by_default_a_server_that_hung_does_not_bring_old_values_back() {
    let mut fleet = Fleet::start("hung", 2, "reply_timeout_ms = 200");
    let key = &fleet.key_of_each()[0];
    let mut client = Client::new(&fleet);
    let (mut number, mut stored) = (0, 0);
    let mut write = || {
        number += 1;
        if client.ask(&format!("set {key} 0 0 4\r\n{number:04}\r\n")) == "STORED\r\n" {
            stored = number;
        }
    };
    for _ in 0..3 {
        write();
        fleet.servers[0].pause().unwrap();
        while fleet.node.metric("smartswitch_server_up") == 2.0 {
            write();
        }
        // Long after an ejection.
        (0..1000).for_each(|_| write());
        fleet.servers[0].resume();
        wait_alive(&fleet, 2);
    }
    let reply = fleet.node.ask(&format!("get {key}\r\n"));
    let read: usize = reply.lines().nth(1).unwrap().parse().unwrap();
    assert!(read >= stored, "{read} is older than {stored}");
}

#[test]
fn a_server_that_hung_is_emptied_and_what_it_had_not_read_is_gone_too() {
    for auto_eject in [false, true] {
        let settings = format!("reply_timeout_ms = 200\nflush_on_return = true\nauto_eject = {auto_eject}");
        let mut fleet = Fleet::start(&format!("emptied-{auto_eject}"), 2, &settings);
        let keys = fleet.key_of_each();
        let (get, value) = (format!("get {}\r\n", keys[0]), "v".repeat(10_000));
        let mut client = Client::new(&fleet);
        for round in 1..=3 {
            assert_eq!(client.ask(&format!("set {} 0 0 3\r\nold\r\n", keys[0])), "STORED\r\n");
            fleet.servers[0].pause().unwrap();
            // They wait in the server's sockets.
            let mut writers: Vec<Client> = (0..8).map(|_| Client::new(&fleet)).collect();
            let writes = format!("set {} 0 0 10000\r\n{value}\r\n", keys[0]).repeat(20);
            writers.iter_mut().for_each(|writer| writer.writer.write_all(writes.as_bytes()).unwrap());
            assert!(writers.iter_mut().all(|writer| writer.line().starts_with("SERVER_ERROR")));
            wait_alive(&fleet, 1);
            if auto_eject {
                let set = format!("set {} 0 0 3\r\nnew\r\n", keys[0]);
                wait("the ejection", || (client.ask(&set) == "STORED\r\n").then_some(()));
            }
            fleet.servers[0].resume();
            wait_alive(&fleet, 2);
            fleet.node.wait_metric("smartswitch_proxy_servers_emptied_total", f64::from(round));
            let back = Instant::now();
            while back.elapsed() < Duration::from_millis(200) {
                assert_eq!(client.ask(&get), "END\r\n", "round {round}");
            }
            assert!(client.ask(&format!("get {}\r\n", keys[1])).starts_with("VALUE"), "of the other server");
        }
    }
}

#[test]
fn a_dead_server_is_shown_and_logged_with_the_reason_before_any_client_asks() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let free = taken.local_addr().unwrap();
    drop(taken);
    for (name, address, reason) in [
        ("refused", free.to_string(), "connection refused"),
        ("nameless", "nobody.invalid:11211".to_owned(), "its name does not resolve"),
    ] {
        let config = format!(
            "[admin]\nlisten = \"127.0.0.1:0\"\n[proxy]\nthreads = 2\n[[pool]]\nname = \"web\"\n\
             listen = \"127.0.0.1:0\"\n[[pool.server]]\nname = \"mc\"\naddress = \"{address}\"\n"
        );
        let config = write_config(&format!("dead-{name}"), &config);
        let log = config.with_extension("log");
        let file = File::create(&log).unwrap();
        let node = Node::start_logging(&["--config", config.to_str().unwrap()], file.into());
        let server = wait("the server to be down", || {
            let server = node.status()["pools"][0]["servers"][0].clone();
            (server["alive"] == false).then_some(server)
        });
        assert_eq!((&server["down"], &server["ejected"]), (&reason.into(), &false.into()), "the last stays");
        assert_eq!(node.metric("smartswitch_server_up"), 0.0);
        assert_has(&node.run("top --once", 0), &["DOWN", reason]);
        // Many tries, one line.
        node.wait_metric("smartswitch_proxy_probes_lost_total", 5.0);
        let log = std::fs::read_to_string(log).unwrap();
        let lines: Vec<&str> = log.lines().filter(|line| line.contains(&address)).collect();
        assert!(lines.len() == 1 && lines[0].contains("WARN") && lines[0].contains(reason), "{log}");
    }
}

/// Starts a node whose only server is down after a single failure. The server answers probes, and hands each other connection to the test
/// after its first line.
fn start_with_scripted_server(name: &str) -> (Node, Receiver<BufReader<TcpStream>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let config = format!(
        "[admin]\nlisten = '127.0.0.1:0'\n[proxy]\nthreads = 1\n[[pool]]\nname = 'web'\nlisten = '127.0.0.1:0'\n\
         probe_failures = 1\nserver = [{{ name = '{}' }}]\n",
        listener.local_addr().unwrap()
    );
    let (sender, connections) = mpsc::channel();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            let sender = sender.clone();
            thread::spawn(move || {
                let mut request = String::new();
                while stream.read_line(&mut request).is_ok() && request == "version\r\n" {
                    _ = stream.get_mut().write_all(b"VERSION 1.6.18\r\n");
                    request.clear();
                }
                _ = sender.send(stream);
            });
        }
    });
    (Node::start_file(&write_config(name, &config)), connections)
}

#[test]
fn a_node_that_stood_still_does_not_blame_its_server() {
    let (node, connections) = start_with_scripted_server("stood-still");
    let mut client = BufReader::new(node.connect());
    client.get_mut().write_all(b"get k\r\n").unwrap();
    let mut server = connections.recv_timeout(DEADLINE).unwrap();
    node.signal(Signal::SIGSTOP);
    waitpid(Pid::from_raw(node.pid().cast_signed()), Some(WaitPidFlag::WUNTRACED)).unwrap();
    server.get_mut().write_all(b"END\r\n").unwrap();
    // The length of the pause is what is tested: it is longer than `reply_timeout_ms`.
    thread::sleep(Duration::from_millis(1500));
    node.signal(Signal::SIGCONT);
    assert_eq!(line(&mut client), "END\r\n");
    assert_eq!(node.metric("smartswitch_server_up"), 1.0);
}

#[test]
fn a_server_may_take_longer_for_a_large_value_than_for_a_reply() {
    const PIECE: usize = 30_000;
    const PIECES: usize = 30;
    let (node, connections) = start_with_scripted_server("slow-link");
    let mut client = BufReader::new(node.connect());
    let len = PIECES * PIECE - 2;
    client.get_mut().write_all(format!("set k 0 0 {len}\r\n{}\r\n", "v".repeat(len)).as_bytes()).unwrap();
    let mut server = connections.recv_timeout(DEADLINE).unwrap();
    for number in 0..PIECES {
        // The pace is what is tested. The last pieces are read at once, because the node cannot see into the server's socket.
        if number < PIECES / 2 {
            thread::sleep(Duration::from_millis(100));
        }
        server.read_exact(&mut [0; PIECE]).unwrap();
    }
    server.get_mut().write_all(b"STORED\r\n").unwrap();
    assert_eq!(line(&mut client), "STORED\r\n");
}
