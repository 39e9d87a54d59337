//! Hot keys that the kernel answers, with Linux's own TCP at both ends. `SEEDS=100` runs more seeds.

mod network_changes;
mod outages;

use std::assert_matches;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, SocketAddrV4, TcpStream};
use std::thread;
use std::time::Duration;

use cluster_tests::config::{fabric_section, peer_section};
use cluster_tests::linearizability::{Route, Workload, check};
use cluster_tests::linked::{Linked, NETWORK};
use cluster_tests::memcached::Encoding;
use cluster_tests::rack::{Host, Process, smartswitch_binary};
use cluster_tests::random::Random;
use cluster_tests::scratch::Scratch;
use cluster_tests::wait;
use nix::sys::signal::Signal;
use socket2::{Domain, Socket, Type};

use crate::support::seeds;

const POOL: u16 = 11_211;
const EMBEDDED: u16 = 11_212;
const SERVER: u16 = 11_213;
const OTHER: u16 = 11_214;
const ROUTE: u16 = 11_215;
const DEADLINE: Duration = Duration::from_secs(60);

fn pool(port: u16, server: u16, mode: &str, more: &str) -> String {
    format!(
        "[proxy]\nthreads = 2\nkernel_path = \"{mode}\"\n[[pool]]\nname = \"web\"\nlisten = \"0.0.0.0:{port}\"\nclients = [\"{NETWORK}\"]\n\
         coherence = \"node\"\nhot_threshold = 2\nreply_timeout_ms = 30000\nserver = [{{ name = \"127.0.0.1:{server}\" }}]\n{more}\n"
    )
}

/// The section of a built-in server, on a socket for both versions of IP.
fn embedded() -> String {
    format!("[embedded]\nlisten = \"[::]:{EMBEDDED}\"\nclients = [\"{NETWORK}\"]\nmemory = \"1MiB\"\n")
}

/// A node with a pool and the built-in server.
struct Setup {
    node: Process,
    server: Process,
    hosts: Linked,
}

impl Setup {
    fn start(mode: &str, faults: Option<u64>) -> Self {
        Self::with(&pool(POOL, SERVER, mode, &embedded()), faults)
    }

    fn with(sections: &str, faults: Option<u64>) -> Self {
        let hosts = Linked::build(faults).unwrap();
        let server = hosts.memcached(&hosts.nodes, SERVER).unwrap();
        Self { node: hosts.node(POOL, sections).unwrap(), server, hosts }
    }

    fn connect_from(&self, host: &Host, port: u16) -> Client {
        let stream = host.run(|| TcpStream::connect((self.hosts.nodes.address, port))).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        Client(stream)
    }

    fn connect(&self, port: u16) -> Client {
        self.connect_from(&self.hosts.clients, port)
    }

    fn answered(&self, node: u16) -> u64 {
        self.hosts.kernel_path(node).unwrap()["answered"].as_u64().unwrap()
    }

    /// Repeats a request until the kernel answers it.
    fn heat(&self, node: u16, client: &mut Client, request: &str, reply: &str) {
        let before = self.answered(node);
        // A key of a shared pool may need 1,000 reads until it is cached. The batches grow, because each status request is slow.
        let mut reads = 30;
        let heated = wait::until_true(request, DEADLINE, || {
            (0..reads).for_each(|_| client.expect(request, reply));
            reads = (2 * reads).min(1000);
            self.answered(node) > before
        });
        heated.unwrap_or_else(|error| panic!("{error}: {:?}", self.hosts.kernel_path(node)));
    }

    /// Returns a connection on which the kernel answers [`GET`].
    fn hot_client(&self, node: u16, port: u16) -> Client {
        let mut client = self.connect(port);
        client.set("a", "1");
        self.heat(node, &mut client, GET, VALUE);
        client
    }
}

const GET: &str = "get a\r\n";
const VALUE: &str = "VALUE a 0 1\r\n1\r\nEND\r\n";

struct Client(TcpStream);

impl Client {
    fn send(&mut self, request: &str) {
        self.0.write_all(request.as_bytes()).unwrap();
    }

    fn expect(&mut self, request: &str, expected: &str) {
        self.send(request);
        let mut rest = expected.as_bytes();
        while !rest.is_empty() {
            let mut piece = vec![0; rest.len()];
            let len = self.0.read(&mut piece).unwrap();
            assert!(
                len > 0 && piece[..len] == rest[..len],
                "{request:?}: \"{}\" is not in {expected:?}",
                piece[..len].escape_ascii()
            );
            rest = &rest[len..];
        }
    }

    fn ask(&mut self, request: &str, end: &str) -> String {
        self.send(request);
        let (mut reply, mut buffer) = (String::new(), [0; 4096]);
        while !reply.ends_with(end) {
            let len = self.0.read(&mut buffer).unwrap();
            assert_ne!(len, 0, "{reply}");
            reply += str::from_utf8(&buffer[..len]).unwrap();
        }
        reply
    }

    fn set(&mut self, key: &str, value: &str) {
        self.expect(&format!("set {key} 0 0 {}\r\n{value}\r\n", value.len()), "STORED\r\n");
    }

    fn rest(self) -> Result<String, ErrorKind> {
        std::io::read_to_string(self.0).map_err(|error| error.kind())
    }
}

#[test]
fn each_kind_of_get_is_answered_until_its_value_changes() {
    let route = format!(
        "[[route]]\nname = \"front\"\nlisten = \"0.0.0.0:{ROUTE}\"\nclients = [\"{NETWORK}\"]\npool = \"web\"\n"
    );
    let setup = Setup::with(&pool(POOL, SERVER, "auto", &(route + &embedded())), None);
    for port in [POOL, ROUTE, EMBEDDED] {
        let (mut client, mut writer) = (setup.hot_client(POOL, port), setup.connect(port));
        writer.set("b", "22");
        for (request, end) in
            [("gets a\r\n", "END\r\n"), ("get a b a\r\n", "END\r\n"), ("mg b s v f c k\r\n", "\n22\r\n")]
        {
            setup.heat(POOL, &mut client, request, &writer.ask(request, end));
        }
        for (write, then) in [
            ("incr a 1\r\n", "VALUE a 0 1\r\n2\r\nEND\r\n"),
            ("delete a\r\n", "END\r\n"),
            ("touch a -1\r\n", "END\r\n"),
            ("flush_all\r\n", "END\r\n"),
        ] {
            writer.set("a", "1");
            setup.heat(POOL, &mut client, GET, VALUE);
            writer.ask(write, "\r\n");
            client.expect(GET, then);
        }
    }
    let mut client = setup.hot_client(POOL, EMBEDDED);
    client.expect("stats reset\r\n", "RESET\r\n");
    (0..100).for_each(|_| client.expect(GET, VALUE));
    assert!(client.ask("stats\r\n", "END\r\n").contains("STAT get_hits 100\r\n"));
    setup.heat(POOL, &mut client, GET, VALUE);
    client.expect("stats detail on\r\n", "OK\r\n");
    let before = setup.answered(POOL);
    client.expect(GET, VALUE);
    assert_eq!(setup.answered(POOL), before);
    client.expect("stats detail off\r\n", "OK\r\n");
    setup.heat(POOL, &mut client, GET, VALUE);
    // The item is evicted, so that a delete would not find it.
    let mut writer = setup.connect(EMBEDDED);
    for number in 0..8 {
        writer.set(&number.to_string(), &"x".repeat(400_000));
        writer.expect(&format!("mg {number}\r\n"), "HD\r\n");
    }
    writer.expect("delete a\r\n", "NOT_FOUND\r\n");
    client.expect(GET, "END\r\n");

    assert!(setup.node.log_tail().contains("the kernel answers hot keys over TCP"));
    let serves = setup.hosts.admin(POOL).status().unwrap()["parts"][0]["serves"].to_string();
    assert!(serves.contains("hot keys in the kernel on eth0 (tc)"), "{serves}");
    assert_eq!(setup.hosts.admin(POOL).metrics().unwrap().sum("kernel_tcp_attached"), 1.0);
    let sections = format!("[proxy]\nkernel_path = \"auto\"\n{}", embedded());
    let (program, file) = (smartswitch_binary().unwrap(), setup.hosts.configure(OTHER, &sections).unwrap());
    let check = || setup.hosts.clients.exec("env", &[program.to_str().unwrap(), "check", &file]).unwrap();
    assert!(check().contains("note: eth0: the kernel answers"), "{}", check());
    setup.hosts.clients.run(|| std::fs::write("/proc/sys/net/ipv4/tcp_rfc1337", "1")).unwrap();
    assert!(check().contains("does not answer hot keys over TCP: the sysctl"), "{}", check());
}

#[test]
fn a_connection_follows_a_new_mac_address() {
    let setup = Setup::start("auto", None);
    let mut client = setup.hot_client(POOL, POOL);
    // An offer may end during the change. Then the socket answers, and the test tries again.
    let was_repeated = (10..99).any(|last| {
        setup.heat(POOL, &mut client, GET, VALUE);
        let address = format!("02:00:00:00:00:{last}");
        setup.hosts.clients.exec("ip", &["link", "set", "eth0", "address", &address]).unwrap();
        client.expect(GET, VALUE);
        setup.hosts.kernel_path(POOL).unwrap()["counters"]["repeated"] != 0
    });
    assert!(was_repeated);
}

#[test]
fn a_client_reads_only_its_own_listeners_values_and_only_after_its_login() {
    let scratch = Scratch::new("kernel-logins").unwrap();
    let users = scratch.path().join("users");
    std::fs::write(&users, "ann:secret\n").unwrap();
    let login = format!("password_file = \"{}\"\n", users.display());
    let setup = Setup::with(&pool(POOL, SERVER, "auto", &format!("{login}{}{login}", embedded())), None);
    let mut listeners = [POOL, EMBEDDED].map(|port| {
        let (stranger, mut user) = (setup.connect(port), setup.connect(port));
        user.set("auth", "ann secret");
        user.set("a", &port.to_string());
        (stranger, user, format!("VALUE a 0 5\r\n{port}\r\nEND\r\n"))
    });
    for _ in 0..3 {
        for (stranger, user, value) in &mut listeners {
            setup.heat(POOL, user, GET, value);
            (0..30).for_each(|_| stranger.expect(GET, "CLIENT_ERROR unauthenticated\r\n"));
        }
    }
}

#[test]
fn connections_go_on_or_end_with_their_node() {
    let mut setup = Setup::start("xdp", None);
    let mut client = setup.hot_client(POOL, POOL);
    // A second node finds the driver's hook taken.
    let _other_server = setup.hosts.memcached(&setup.hosts.nodes, SERVER + 10).unwrap();
    let mut other = setup.hosts.node(OTHER, &pool(OTHER, SERVER + 10, "xdp", "")).unwrap();
    let mut bystander = setup.hot_client(OTHER, OTHER);
    let hooks = [POOL, OTHER]
        .map(|node| setup.hosts.kernel_path(node).unwrap()["interfaces"]["eth0"]["hook"].clone());
    assert_eq!(hooks, ["xdp", "tc"]);

    let mut leaving = setup.hot_client(POOL, POOL);
    leaving.send(GET);
    leaving.0.shutdown(Shutdown::Write).unwrap();
    assert_eq!(leaving.rest().as_deref(), Ok(VALUE));
    // The node closes first, so its socket remembers the time stamps when the same port comes again.
    let mut leaving = setup.hot_client(POOL, POOL);
    let (from, to) = (leaving.0.local_addr().unwrap(), leaving.0.peer_addr().unwrap());
    leaving.send("quit\r\n");
    assert_eq!(leaving.rest().as_deref(), Ok(""));
    let again = setup.hosts.clients.run(|| Socket::new(Domain::IPV4, Type::STREAM, None)).unwrap();
    wait::until_true("the port", DEADLINE, || again.bind(&from.into()).is_ok()).unwrap();
    again.connect_timeout(&to.into(), DEADLINE / 3).unwrap();
    Client(again.into()).expect(GET, VALUE);
    let is_forgotten = || setup.hosts.kernel_path(POOL).unwrap()["connections"] == 1;
    wait::until_true("a closed connection to be forgotten", DEADLINE, is_forgotten).unwrap();

    let reload = |setup: &Setup, node, sections: &str| {
        setup.hosts.configure(node, sections).unwrap();
        let (program, admin) = (smartswitch_binary().unwrap(), format!("http://127.0.0.1:{}", node + 1000));
        setup.hosts.nodes.exec("env", &[program.to_str().unwrap(), "reload", "--admin", &admin]).unwrap();
    };
    reload(&setup, OTHER, &pool(OTHER, SERVER + 10, "xdp", "max_value = \"1KiB\""));
    setup.heat(OTHER, &mut bystander, GET, VALUE);
    setup.heat(POOL, &mut client, GET, VALUE);
    // The new pool has no cache, so its writes change no guard.
    reload(&setup, POOL, &pool(POOL, SERVER, "xdp", &format!("cache = \"0\"\n{}", embedded())));
    setup.connect(POOL).expect("delete a\r\n", "DELETED\r\n");
    client.expect(GET, "END\r\n");

    let mut orphan = setup.hot_client(POOL, EMBEDDED);
    setup.node.kill();
    _ = orphan.0.write_all(GET.as_bytes());
    assert_matches!(orphan.rest().as_deref(), Ok("") | Err(ErrorKind::ConnectionReset));
    setup.node = setup.hosts.node(POOL, &pool(POOL, SERVER, "auto", "")).unwrap();
    let client = setup.hot_client(POOL, POOL);
    setup.heat(OTHER, &mut bystander, GET, VALUE);

    for (node, client) in [(&mut other, bystander), (&mut setup.node, client)] {
        node.signal(Signal::SIGTERM);
        assert_eq!(client.rest().as_deref(), Ok(""));
        assert!(node.wait_end(DEADLINE).unwrap().success());
    }
    assert_eq!(setup.hosts.nodes.exec("tc", &["filter", "show", "dev", "eth0", "ingress"]).unwrap(), "");
}

#[test]
fn a_crash_resets_clients_that_only_wait() {
    let mut setup = Setup::start("auto", None);
    // The first connection is older than the links of the programs, and the second one is newer.
    let clients = [setup.hot_client(POOL, POOL), setup.hot_client(POOL, POOL)];
    setup.node.kill();
    assert_eq!(clients.map(Client::rest), [(); 2].map(|()| Err(ErrorKind::ConnectionReset)));
}

#[test]
fn a_write_through_another_node_ends_the_kernels_answers() {
    let hosts = Linked::build(None).unwrap();
    let (program, pki) = (smartswitch_binary().unwrap(), hosts.path("pki").display().to_string());
    let run =
        |words: &[&str]| hosts.nodes.exec("env", &[&[program.to_str().unwrap()], words].concat()).unwrap();
    run(&["pki", "init", &pki]);
    let server = hosts.memcached(&hosts.nodes, SERVER).unwrap();
    let [node, _other] = [(1, POOL), (2, OTHER)].map(|(id, port)| {
        run(&["pki", "node", &pki, "--id", &id.to_string()]);
        let (peer, data) = (3 - id, hosts.path(&format!("data-{id}")));
        let mut fabric =
            format!("[node]\nid = \"{id}\"\ndata = {data:?}\n[directory]\nfounders = [\"1\", \"2\"]\n");
        fabric += &fabric_section(id, format!("127.0.0.{id}:6364"), &hosts.path("pki"));
        fabric += &peer_section(peer, format!("127.0.0.{peer}:6364"));
        // On an emulated machine, the reads of one second do not pay for a lease.
        let sections = pool(port, SERVER, "auto", &format!("lease_ms = 5000\n{fabric}"));
        hosts.node(port, &sections.replace("coherence = \"node\"", "coherence = \"fabric\"")).unwrap()
    });
    let setup = Setup { node, server, hosts };
    let [mut reader, mut writer] = [POOL, OTHER].map(|port| (port, setup.connect(port)));
    // Writes wait or fail until the nodes have met.
    let have_met = || writer.1.ask("set a 0 0 1\r\n0\r\n", "\r\n") == "STORED\r\n";
    wait::until_true("a first write", DEADLINE, have_met).unwrap();
    let value = |number: u8| format!("VALUE a 0 1\r\n{number}\r\nEND\r\n");
    // A new fleet caches only after its marker has expired. The eBPF programs are loaded after that.
    let has_hit = || {
        (0..100).for_each(|_| reader.1.expect(GET, &value(0)));
        setup.hosts.admin(POOL).metrics().unwrap().sum("hits") > 0.0
    };
    wait::until_true("a first hit", DEADLINE, has_hit).unwrap();
    for number in 1..10 {
        setup.heat(reader.0, &mut reader.1, GET, &value(number - 1));
        writer.1.set("a", &number.to_string());
        reader.1.expect(GET, &value(number));
        (reader, writer) = (writer, reader);
    }
}

#[test]
fn the_kernel_answers_on_a_bridge_and_leaves_ipv6_to_the_node() {
    let everyone = embedded().replace(NETWORK, &format!("{NETWORK}\", \"fd00::/64"));
    let setup = Setup::with(&pool(POOL, SERVER, "auto", &everyone), None);
    let Linked { clients, nodes, .. } = &setup.hosts;
    let bridge = format!(
        "ip addr flush eth0 && ip link add br0 up type bridge && ip link set eth0 master br0 && ip addr add {}/24 dev br0 && \
         ip addr add fd00::2/64 dev br0 nodad",
        nodes.address
    );
    nodes.exec("sh", &["-c", &bridge]).unwrap();
    let address = "ip addr add fd00::1/64 dev eth0 nodad";
    clients.exec("sh", &["-c", address]).unwrap();
    let mut older = Client(clients.run(|| TcpStream::connect(("fd00::2", EMBEDDED))).unwrap());
    let _hot = setup.hot_client(POOL, EMBEDDED);
    let before = setup.hosts.kernel_path(POOL).unwrap();
    assert_eq!(before["interfaces"]["br0"]["hook"], "tc");
    (0..100).for_each(|_| older.expect(GET, VALUE));
    assert_eq!(setup.hosts.kernel_path(POOL).unwrap()["answered"], before["answered"]);
}

#[test]
fn limited_and_local_clients_stay_with_the_node() {
    let limited = pool(POOL, SERVER, "auto", &format!("requests_per_s = 1000000\n{}", embedded()));
    let setup = Setup::with(&limited, None);
    let older = [setup.connect(POOL), setup.connect_from(&setup.hosts.nodes, EMBEDDED)];
    let _hot = setup.hot_client(POOL, EMBEDDED);
    for mut client in older {
        client.set("a", "1");
        (0..100).for_each(|_| client.expect(GET, VALUE));
        assert_eq!(setup.hosts.kernel_path(POOL).unwrap()["connections"], 1);
    }
}

#[test]
fn a_connection_is_tracked_only_once_the_kernel_can_answer_most_of_its_requests() {
    let setup = Setup::start("auto", None);
    let long = "x".repeat(800);
    let long_reply = format!("VALUE long 0 800\r\n{long}\r\n").repeat(2) + "END\r\n";
    let mut tracked = Vec::new();
    for port in [POOL, EMBEDDED] {
        let mut client = setup.connect(port);
        client.set("long", &long);
        tracked.push(setup.hot_client(POOL, port));
        let assert_untracked = |requests: &str| {
            let connections = &setup.hosts.kernel_path(POOL).unwrap()["connections"];
            assert_eq!(*connections, tracked.len(), "{requests} on port {port}");
        };
        for round in 0..200 {
            client.expect(GET, VALUE);
            client.expect(&format!("get cold:{round}\r\n"), "END\r\n");
            client.set("written", "1");
        }
        assert_untracked("few hot gets");
        (0..200).for_each(|_| client.expect("get long long\r\n", &long_reply));
        assert_untracked("long replies");
        (0..200).for_each(|_| client.expect("get a absent\r\n", VALUE));
        assert_untracked("gets with a miss");
        setup.heat(POOL, &mut client, GET, VALUE);
        tracked.push(client);
    }
}

#[test]
fn the_status_says_why_the_kernel_answers_nothing_until_it_does() {
    let setup = Setup::start("auto", None);
    let has_note = || {
        let status = setup.hosts.admin(POOL).status().unwrap().to_string();
        status.contains("the kernel answers hardly any hits")
    };
    assert!(!has_note());
    for port in [POOL, EMBEDDED] {
        setup.connect(port).set("a", "1");
        let noted = wait::until_true("the note", DEADLINE, || {
            for _ in 0..50 {
                let mut client = setup.connect(port);
                (0..10).for_each(|_| client.expect(GET, VALUE));
            }
            has_note()
        });
        noted.unwrap();
        let mut client = setup.hot_client(POOL, port);
        let ended = wait::until_true("the end of the note", DEADLINE, || {
            (0..500).for_each(|_| client.expect(GET, VALUE));
            !has_note()
        });
        ended.unwrap();
    }
}

/// Sends random requests over the link. Each reply must be that of a connection from the node's own host, which passes no program.
fn compare([mut client, mut local]: [Client; 2], seed: u64, requests: usize) {
    let (mut random, keys) = (Random::new(seed), [0, 1, 2].map(|key| format!("{seed}-{key}")));
    let [a, b, c] = &keys;
    let gets = [
        format!("get {a}"),
        format!("get {b}"),
        format!("gets {c}"),
        format!("get {c} {a}"),
        format!("mg {b} v c f"),
    ];
    let gets = gets.map(|line| line + "\r\n");
    for round in 0..requests / 100 {
        for key in &keys[if round == 0 { 0 } else { random.below(3) }..] {
            let len = random.choose(&[10, 10, 10, 100, 100, 400, 3000]);
            let writer = if random.one_in(2) { &mut client } else { &mut local };
            writer.set(key, &format!("{round:03}").repeat(random.below(len)));
        }
        let replies =
            gets.each_ref().map(|get| local.ask(&format!("{get}mn\r\n"), "MN\r\n").replace("MN\r\n", ""));
        for _ in 0..100 {
            let [one, next] = [(); 2].map(|()| random.below(gets.len()));
            let (head, tail) = gets[one].split_at(if random.one_in(30) { 5 } else { 0 });
            client.send(head);
            if random.one_in(20) {
                client.send(tail);
                client.expect(&gets[next], &format!("{}{}", replies[one], replies[next]));
            } else {
                client.expect(tail, &replies[one]);
            }
        }
    }
}

fn compare_on_16_connections(setup: &Setup, requests_each: usize) {
    let pair = |port| [setup.connect(port), setup.connect_from(&setup.hosts.nodes, port)];
    let pairs: Vec<_> = [POOL, EMBEDDED].repeat(8).into_iter().map(pair).collect();
    // After this the programs are attached, and the pairs are old enough for them.
    setup.hot_client(POOL, POOL);
    thread::scope(|scope| {
        for (seed, pair) in (0..).zip(pairs) {
            scope.spawn(move || compare(pair, seed, requests_each));
        }
    });
    let status = setup.hosts.kernel_path(POOL).unwrap();
    println!("{status}");
    assert!(setup.answered(POOL) > 4 * requests_each as u64 && status["counters"]["drop_no_buffer"] == 0);
}

fn assert_linearizable(setup: &Setup, seed: u64) {
    for port in [POOL, EMBEDDED] {
        let workload = Workload {
            seed,
            clients: 8,
            commands: 1000,
            keys: 2,
            write_one_in: 30,
            patience: Duration::ZERO,
            rest: Duration::from_millis(1),
            expiring_one_in: 8,
            flush_one_in: 2000,
            burst_one_in: 0,
            encodings: vec![Encoding::Text, Encoding::Meta],
            routes: vec![Route::Tcp(SocketAddrV4::new(setup.hosts.nodes.address, port))],
        };
        let report = workload.run(std::slice::from_ref(&setup.hosts.clients), |_| ()).unwrap();
        assert!(report.history.pending() < 10, "seed {seed}: {:?}", report.errors);
        check(&report.history).unwrap_or_else(|violation| panic!("seed {seed}, port {port}: {violation}"));
    }
}

/// Runs a client of a pool over a faulty link, with the programs attached.
pub(super) fn over_faulty_link<T: Send>(client: impl FnOnce(SocketAddrV4) -> T + Send) -> T {
    let setup = Setup::start("xdp", Some(3));
    setup.hot_client(POOL, POOL).expect("flush_all\r\n", "OK\r\n");
    setup.hosts.clients.run(|| client(SocketAddrV4::new(setup.hosts.nodes.address, POOL)))
}

/// Runs `client` against a pool and against the built-in server, over links that lose, reorder and duplicate frames. Does so for each
/// value of `kernel_path`.
pub(super) fn over_many_faulty_links(client: impl Fn(SocketAddrV4) + Sync) {
    for (mode, seed) in seeds(2).flat_map(|seed| ["auto", "xdp", "never"].map(|mode| (mode, seed))) {
        let sections = pool(POOL, SERVER, mode, &embedded().replace("1MiB", "64MiB"));
        let setup = Setup::with(&sections, Some(seed));
        if mode != "never" {
            setup.hot_client(POOL, POOL).expect("flush_all\r\n", "OK\r\n");
        }
        for port in [POOL, EMBEDDED] {
            println!("{mode}, seed {seed}, port {port}");
            setup.hosts.clients.run(|| client(SocketAddrV4::new(setup.hosts.nodes.address, port)));
        }
    }
}

#[test]
fn a_faulty_link_changes_no_byte() {
    let setup = Setup::start("xdp", Some(0));
    compare_on_16_connections(&setup, 1000);
    let counters = &setup.hosts.kernel_path(POOL).unwrap()["counters"];
    assert!(["answered_xdp", "answered_tc", "repeated"].iter().all(|name| counters[name].as_u64() > Some(0)));
}

#[test]
fn long_half_a_million_replies_have_the_same_bytes() {
    compare_on_16_connections(&Setup::start("auto", None), 25_000);
    compare_on_16_connections(&Setup::start("xdp", Some(1)), 6_250);
}

#[test]
fn long_histories_over_a_faulty_link_are_linearizable() {
    for mode in ["auto", "xdp", "never"] {
        let setup = Setup::start(mode, Some(2));
        seeds(3).for_each(|seed| assert_linearizable(&setup, seed));
        let answered = setup.answered(POOL);
        println!("{mode}: {answered} answered in the kernel");
        assert!(if mode == "never" { answered == 0 } else { answered > 500 });
    }
}
