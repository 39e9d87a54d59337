//! The keys of pools and routes that a reload reports as applied change what clients and servers see.

use std::cell::Cell;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::time::Duration;

use cluster_tests::loopback::free_address;

use crate::support::daemon::Daemon;
use crate::support::{Node, ask, connect, is_served, wait, write_config};

/// Time that a client waits for the node. It lies between the short and the long timeouts that the tests configure.
const CLIENT_TIMEOUT: Duration = Duration::from_millis(2500);

/// A node with the pools `web` and `other`, and the route `front`.
struct Setup {
    node: Node,
    file: PathBuf,
    /// The first two belong to `web`, and the last one to `other`.
    servers: [SocketAddr; 3],
    keys_used: Cell<u32>,
    _daemons: [Daemon; 3],
}

/// The section that gets the keys of a test.
#[derive(Clone, Copy, Debug)]
enum Section {
    Pool,
    Route,
    FirstServer,
}

fn configuration(servers: [SocketAddr; 3], section: Section, keys: &str) -> String {
    let [first, second, other] = servers;
    let (pool, route, server) = match section {
        Section::Pool => (keys, "", ""),
        Section::Route => ("", keys, ""),
        Section::FirstServer => ("", "", keys),
    };
    format!(
        "[admin]\nlisten = '127.0.0.1:0'\n[embedded]\nlisten = '127.0.0.1:0'\n[proxy]\nthreads = 1\n\
         [[pool]]\nname = 'web'\nlisten = '127.0.0.1:0'\n{pool}\n\
         [[pool.server]]\nname = 'first'\naddress = '{first}'\n{server}\n\
         [[pool.server]]\nname = 'second'\naddress = '{second}'\n\
         [[pool]]\nname = 'other'\nlisten = '127.0.0.1:0'\nserver = [{{ name = '{other}' }}]\n\
         [[route]]\nname = 'front'\nlisten = '127.0.0.1:0'\npool = 'web'\n{route}\n"
    )
}

fn set(address: SocketAddr, key: &str, value: &str) -> bool {
    ask(address, &format!("set {key} 0 0 {}\r\n{value}\r\n", value.len())) == "STORED\r\n"
}

fn get(address: SocketAddr, key: &str) -> String {
    ask(address, &format!("get {key}\r\n"))
}

fn has(address: SocketAddr, key: &str) -> bool {
    get(address, key).starts_with("VALUE")
}

/// Returns whether the node answers a request or closes its connection within [`CLIENT_TIMEOUT`].
fn reacts(address: SocketAddr, request: &str) -> bool {
    let mut client = connect(address);
    client.set_read_timeout(Some(CLIENT_TIMEOUT)).unwrap();
    client.write_all(request.as_bytes()).unwrap();
    !client.read(&mut [0]).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

fn statistic(server: SocketAddr, name: &str) -> u64 {
    let all = ask(server, "stats\r\n");
    all.lines().find_map(|line| line.strip_prefix(&format!("STAT {name} "))).unwrap().parse().unwrap()
}

impl Setup {
    fn start(name: &str) -> Self {
        Self::with_pool_keys(name, "")
    }

    fn with_pool_keys(name: &str, keys: &str) -> Self {
        let daemons = [(); 3].map(|()| Daemon::memcached(""));
        let servers = daemons.each_ref().map(|(_, address)| *address);
        let file = write_config(name, &configuration(servers, Section::Pool, keys));
        let node = Node::start_file(&file);
        Self { node, file, servers, keys_used: Cell::new(0), _daemons: daemons.map(|(daemon, _)| daemon) }
    }

    fn reload(&self, section: Section, keys: &str) {
        std::fs::write(&self.file, configuration(self.servers, section, keys)).unwrap();
        let report = self.node.run("reload", 0);
        assert!(!report.contains("needs a restart"), "{report}");
    }

    /// Asserts that a reload which adds `key` to the keys in `base` makes `has_effect` true.
    fn assert_applies(&self, section: Section, base: &str, key: &str, has_effect: impl Fn() -> bool) {
        self.assert_changes(section, [base, &format!("{base}\n{key}")].map(str::to_owned), has_effect);
    }

    /// Asserts that a reload from the keys in `before` to those in `after` makes `has_effect` true.
    fn assert_changes(&self, section: Section, [before, after]: [String; 2], has_effect: impl Fn() -> bool) {
        self.reload(section, &before);
        wait(&format!("{section:?} with `{before}`"), || (!has_effect()).then_some(()));
        self.reload(section, &after);
        wait(&format!("{section:?} with `{after}`"), || has_effect().then_some(()));
    }

    fn key_of_first_server(&self) -> String {
        wait("a key of the first server", || {
            Some(self.new_key())
                .filter(|key| set(self.node.pool("web"), key, "1") && has(self.servers[0], key))
        })
    }

    fn new_key(&self) -> String {
        format!("key{}", self.keys_used.replace(self.keys_used.get() + 1))
    }
}

#[test]
fn keys_that_place_values() {
    let setup = Setup::start("reloaded-placement");
    let pool = setup.node.pool("web");
    let placement = || {
        ask(setup.servers[0], "flush_all\r\n");
        let keys = (0..40).map(|number| format!("app:{{{number}-user}}:name"));
        Vec::from_iter(keys.map(|key| set(pool, &key, "1") && has(setup.servers[0], &key)))
    };
    let usual = placement();
    for key in ["distribution = 'modula'", "hash = 'md5'", "hash_tag = '{}'", "hash_skip = ['app:']"] {
        setup.assert_applies(Section::Pool, "", key, || placement() != usual);
    }
    setup.assert_applies(Section::FirstServer, "", "weight = 9", || placement() != usual);
}

#[test]
fn keys_that_limit_clients() {
    let setup = Setup::start("reloaded-limits");
    for (section, label) in [(Section::Pool, "pool web "), (Section::Route, "route front ")] {
        let address = setup.node.address(label);
        setup.assert_applies(section, "", "clients = ['192.0.2.0/24']", || !is_served(connect(address)));
        for key in ["max_connections = 2", "max_connections_per_client = 2"] {
            setup.assert_applies(section, "", key, || ![address; 3].map(connect).iter().all(is_served));
        }
        setup.reload(section, "");
        wait("clients", || [address; 3].map(connect).iter().all(is_served).then_some(()));
        let is_throttled = || ask(address, &"delete none\r\n".repeat(40)).contains("SERVER_ERROR");
        for prefix in ["", "client_"] {
            let rate = format!("{prefix}requests_per_s = 20");
            setup.assert_applies(section, "", &rate, is_throttled);
            setup.assert_applies(section, &rate, &format!("{prefix}burst = 10000"), || !is_throttled());
        }
        setup.assert_applies(section, "", "max_value = '1KiB'", || !set(address, "large", &"v".repeat(2000)));
        setup.assert_applies(section, "", "max_ttl_s = 100", || {
            set(address, "brief", "1") && ask(address, "mg brief t\r\n") != "HD t-1\r\n"
        });
    }
}

#[test]
fn keys_of_the_cache() {
    for keys in ["coherence = 'node'\nhot_threshold = 200", "coherence = 'node'\ncache = 0", ""] {
        assert_reload_ends_caching(keys);
    }
}

/// Starts a node that caches, because a cache that a reload turns on stays empty for half a minute.
fn assert_reload_ends_caching(keys: &str) {
    let caching = "coherence = 'node'";
    let setup = Setup::with_pool_keys("reloaded-cache", caching);
    let pool = setup.node.pool("web");
    // Returns whether a hot key is read from its server, which has lost the value without the node's knowledge.
    let is_fetched = || {
        let key = setup.new_key();
        set(pool, &key, "1");
        for _ in 0..20 {
            get(pool, &key);
        }
        for server in setup.servers {
            ask(server, &format!("delete {key}\r\n"));
        }
        (0..5).any(|_| !has(pool, &key))
    };
    setup.assert_changes(Section::Pool, [caching, keys].map(str::to_owned), || (0..3).all(|_| is_fetched()));
}

#[test]
fn keys_that_choose_pools() {
    let setup = Setup::start("reloaded-routes");
    let front = setup.node.address("route front ");
    let other = setup.servers[2];
    let passes = |from, to| {
        let key = setup.new_key();
        set(from, &key, "1") && has(to, &key)
    };
    for (base, key) in [
        ("", "replicas = ['other']"),
        ("", "prefix = [{ prefix = 'key', pool = 'other' }]"),
        ("shadow = 'other'", "shadow_share = 1.0"),
    ] {
        setup.assert_applies(Section::Route, base, key, || (0..3).all(|_| passes(front, other)));
    }
    for (base, key) in [("", "warm_from = 'other'"), ("failover = ['other']", "failover_on_miss = true")] {
        setup.assert_applies(Section::Route, base, key, || passes(other, front));
    }
    let orders = ["web", "other"].map(|first| format!("replicas = ['other']\ndeciding_order = ['{first}']"));
    setup.assert_changes(Section::Route, orders, || {
        let key = setup.new_key();
        set(other, &key, "1") && ask(front, &format!("incr {key} 1\r\n")) == "2\r\n"
    });
    setup
        .assert_applies(Section::Route, "replicas = ['other']", "reads = 'fastest'", || passes(other, front));
}

#[test]
fn keys_for_a_server_that_is_down() {
    let mut setup = Setup::start("reloaded-failures");
    let pool = setup.node.pool("web");
    let front = setup.node.address("route front ");
    let key = setup.key_of_first_server();
    setup.servers[0] = free_address().unwrap().into();
    setup.assert_applies(Section::Pool, "", "miss_on_error = 'always'", || get(pool, &key) == "END\r\n");
    setup.assert_applies(Section::Route, "", "failover = ['other']", || set(front, &key, "1"));
    setup.assert_applies(Section::Route, "failover = ['other']", "failover_ttl_s = 0", || {
        set(front, &key, "1") && ask(setup.servers[2], &format!("mg {key} t\r\n")) == "HD t-1\r\n"
    });
    setup.assert_applies(Section::Route, "replicas = ['other']", "require_all_copies = true", || {
        !set(front, &key, "1")
    });
    setup.assert_applies(Section::Pool, "", "auto_eject = true", || set(pool, &key, "1"));
}

#[test]
fn keys_for_connections() {
    let mut setup = Setup::start("reloaded-connections");
    let pool = setup.node.pool("web");
    let key = setup.key_of_first_server();
    setup.assert_applies(Section::Pool, "", "connections = 32", || {
        set(pool, &key, "1") && statistic(setup.servers[0], "curr_connections") > 16
    });
    for (section, address) in [(Section::Pool, pool), (Section::Route, setup.node.address("route front "))] {
        setup.assert_applies(section, "", "stall_timeout_s = 1", || reacts(address, "set half 0 0 2\r\n1"));
    }
    let login = write_config("reloaded-login", "alice:secret\n");
    let (_guarded, address) = Daemon::memcached(&format!("-Y {}", login.display()));
    setup.servers[0] = address;
    setup.assert_applies(Section::Pool, "", &format!("server_password_file = {login:?}"), || {
        set(pool, &key, "1")
    });
}

#[test]
fn keys_for_a_server_that_hangs() {
    let mut setup = Setup::start("reloaded-timeouts");
    let pool = setup.node.pool("web");
    let request = format!("get {}\r\n", setup.key_of_first_server());
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    setup.servers[0] = silent.local_addr().unwrap();
    let timeouts = [60_000, 50]
        .map(|ms| format!("probe_failures = 100\nprobe_interval_ms = 10000\nreply_timeout_ms = {ms}"));
    setup.assert_changes(Section::Pool, timeouts, || reacts(pool, &request));

    // Each new address is a new server, which counts as up until its probes have failed.
    for changes in [[(100, 10_000), (100, 10)], [(100, 3000), (1, 3000)]] {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        setup.servers[0] = silent.local_addr().unwrap();
        let probes = changes.map(|(failures, interval)| {
            format!("auto_eject = true\nreply_timeout_ms = 10\nprobe_failures = {failures}\nprobe_interval_ms = {interval}")
        });
        setup.assert_changes(Section::Pool, probes, || {
            setup.node.status()["pools"][0]["servers"][0]["ejected"] == true
        });
    }
}
