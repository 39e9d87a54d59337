//! Two nodes that know nothing of each other, and clients that use the server directly. The pools have their default settings.

use std::net::SocketAddrV4;
use std::thread;
use std::time::Duration;

use cluster_tests::linearizability::{Route, Workload, check};
use cluster_tests::linked::{Linked, NETWORK};
use cluster_tests::memcached::{Encoding, TcpClient};
use cluster_tests::rack::Process;
use cluster_tests::wait;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use test_kit::size::sized;

use crate::support::seeds;

const SERVER: u16 = 11_300;
const POOLS: [u16; 2] = [11_211, 11_212];
/// Longer than the reply timeout. The kernel's next retransmission after it comes at 3 seconds.
const OUTAGE: Duration = Duration::from_millis(1600);
/// The time in which a busy server executes a write that it has received.
const SERVER_DELAY: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_secs(60);

/// The nodes are on one host. The server and the clients are on the other.
struct Setup {
    nodes: [Process; 2],
    _server: Process,
    hosts: Linked,
}

impl Setup {
    fn start() -> Self {
        let hosts = Linked::build(None).unwrap();
        let server = hosts.memcached(&hosts.clients, SERVER).unwrap();
        let nodes = POOLS.map(|port| {
            let address = hosts.clients.address;
            let pool = format!(
                "[[pool]]\nname = 'web'\nlisten = '0.0.0.0:{port}'\nclients = ['{NETWORK}']\n\
                 server = [{{ name = '{address}:{SERVER}' }}]\n"
            );
            hosts.node(port, &pool).unwrap()
        });
        Self { nodes, _server: server, hosts }
    }

    fn pool(&self, index: usize) -> SocketAddrV4 {
        SocketAddrV4::new(self.hosts.nodes.address, POOLS[index])
    }

    fn server(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.hosts.clients.address, SERVER)
    }

    fn connect(&self, to: SocketAddrV4) -> TcpClient {
        self.hosts.clients.run(|| TcpClient::connect(to)).unwrap()
    }

    fn signal(&self, index: usize, signal: Signal) {
        kill(Pid::from_raw(self.nodes[index].id() as i32), signal).unwrap();
    }

    fn workload(&self, seed: u64) -> Workload {
        let routes = [self.pool(0), self.pool(1), self.server()].map(Route::Tcp).to_vec();
        Workload { clients: 12, routes, ..super::workload(self.pool(0), seed) }
    }

    /// Drops the nodes' packets to the server while `meanwhile` runs.
    fn during_outage(&self, meanwhile: impl FnOnce()) {
        let nft = |script: &str| self.hosts.clients.exec("nft", &[script]).unwrap();
        let nodes = self.hosts.nodes.address;
        nft(&format!(
            "add table ip f; add chain ip f in {{ type filter hook input priority 0; }}; \
             add rule ip f in ip saddr {nodes} tcp dport {SERVER} drop"
        ));
        meanwhile();
        nft("delete table ip f");
    }

    /// Returns the number of bytes that the kernel of the nodes' host would still send to the server, on all connections.
    fn undelivered_bytes(&self) -> usize {
        let sockets =
            self.hosts.nodes.exec("ss", &["-Htn", "exclude", "syn-sent", "dport", &format!(":{SERVER}")]);
        let send_queue = |line: &str| line.split_whitespace().nth(2).unwrap().parse::<usize>().unwrap();
        sockets.unwrap().lines().map(send_queue).sum()
    }
}

fn set(value: &str) -> String {
    format!("set k 0 0 {}\r\n{value}\r\n", value.len())
}

#[test]
fn beside_another_node_and_direct_writers() {
    let setup = Setup::start();
    for seed in seeds(sized(1, 3)) {
        let workload = Workload { commands: 200, ..setup.workload(seed) };
        let report = workload.run(std::slice::from_ref(&setup.hosts.clients), |_| ()).unwrap();
        assert_eq!(report.errors, Vec::<String>::new(), "seed {seed}");
        check(&report.history).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
}

#[test]
fn through_outages_that_outlast_the_timeout() {
    let setup = Setup::start();
    for seed in seeds(sized(1, 3)) {
        let workload = Workload {
            commands: 300,
            write_one_in: 3,
            rest: Duration::from_millis(40),
            expiring_one_in: 0,
            flush_one_in: 0,
            encodings: vec![Encoding::Text],
            ..setup.workload(seed)
        };
        let outage = |_: &_| {
            // When the outage begins, and how long it lasts, is what is tested.
            thread::sleep(Duration::from_millis(500));
            setup.during_outage(|| thread::sleep(OUTAGE));
        };
        let mut report = workload.run(std::slice::from_ref(&setup.hosts.clients), outage).unwrap();
        assert!(report.errors.iter().any(|error| error.contains("in time")), "seed {seed}: no timeout");
        let (pending, all) = (report.history.pending(), report.history.len());
        assert!(pending * 4 < all, "seed {seed}: {pending} of {all} pending");
        report.history.end_failed_commands(SERVER_DELAY);
        check(&report.history).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
    }
}

#[test]
fn the_kernel_drops_the_write_of_a_node_that_is_frozen_or_killed() {
    let setup = Setup::start();
    let value = "v".repeat(500);
    for (index, signal) in [Signal::SIGSTOP, Signal::SIGKILL].into_iter().enumerate() {
        let mut client = setup.connect(setup.pool(index));
        wait::until_true("a write", DEADLINE, || client.ask_text(&set("1"), "\r\n").unwrap() == "STORED\r\n")
            .unwrap();
        setup.during_outage(|| {
            client.ask(set(&value).as_bytes(), |_| true).unwrap();
            wait::until_true("the write to wait", DEADLINE, || setup.undelivered_bytes() > value.len())
                .unwrap();
            setup.signal(index, signal);
            wait::until_true("the write to end", DEADLINE, || setup.undelivered_bytes() < value.len())
                .unwrap();
        });
    }
}

#[test]
fn a_frozen_node_executes_no_write_that_waited_in_its_socket() {
    let mut setup = Setup::start();
    let mut client = setup.connect(setup.pool(0));
    assert_eq!(client.ask_text(&set("first"), "\r\n").unwrap(), "STORED\r\n");
    setup.nodes[0].pause().unwrap();
    let reply = thread::scope(|scope| {
        let late = scope.spawn(|| client.ask_text(&set("old"), "\r\n").unwrap());
        // The length of the freeze is what is tested.
        thread::sleep(Duration::from_millis(2500));
        assert_eq!(setup.connect(setup.pool(1)).ask_text(&set("new"), "\r\n").unwrap(), "STORED\r\n");
        setup.nodes[0].resume();
        late.join().unwrap()
    });
    assert_eq!(reply, "SERVER_ERROR the node did not run while the write waited\r\n");
    assert_eq!(client.ask_text("mg k v\r\n", "new\r\n").unwrap(), "VA 3\r\nnew\r\n");
}
