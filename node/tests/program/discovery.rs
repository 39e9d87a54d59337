//! Pools whose list of servers is in DNS or at a configuration endpoint. The servers are real memcacheds, and the DNS server is dnsmasq.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use crate::support::daemon::Daemon;
use crate::support::{Node, ask, ask_line, connect, fresh_directory, wait, write_config};
use cluster_tests::loopback::free_address;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

/// Servers at 127.0.0.1 and on, all at one port.
struct Servers {
    port: u16,
    _processes: Vec<Daemon>,
}

impl Servers {
    fn start(count: usize) -> Self {
        let port = free_address().unwrap().port();
        let start = |number| {
            let options = format!("-u nobody -t 1 -U 0 -l 127.0.0.{number} -p {port}");
            Daemon::start("memcached", "memcached", &options)
        };
        let processes = (1..=count).map(start).collect();
        for number in 1..=count {
            let address = SocketAddr::from(([127, 0, 0, number as u8], port));
            wait("a memcached", || TcpStream::connect(address).ok());
        }
        Self { port, _processes: processes }
    }

    fn names(&self, numbers: &[u8]) -> Vec<String> {
        numbers.iter().map(|number| format!("127.0.0.{number}:{}", self.port)).collect()
    }
}

/// A DNS server.
struct Dns {
    port: u16,
    hosts: PathBuf,
    process: Option<Daemon>,
}

impl Dns {
    fn new() -> Self {
        Self { port: free_address().unwrap().port(), hosts: fresh_directory().join("hosts"), process: None }
    }

    /// Answers with `hosts`, which are lines such as `127.0.0.1 mc.example`, and with what `options` add.
    fn serve(&mut self, hosts: &str, options: &str) {
        self.process = None;
        fs::write(&self.hosts, hosts).unwrap();
        let all = format!(
            "--keep-in-foreground --conf-file=/dev/null --no-resolv --no-hosts --local=/example/ --bind-interfaces --listen-address=127.0.0.1 --port={} --pid-file= --user= --addn-hosts={} {options}",
            self.port,
            self.hosts.display()
        );
        self.process = Some(Daemon::start("dnsmasq", "dnsmasq-base", &all));
    }

    /// Answers with other `hosts` from now on.
    fn change(&self, hosts: &str) {
        fs::write(&self.hosts, hosts).unwrap();
        let pid = self.process.as_ref().unwrap().id();
        kill(Pid::from_raw(pid as i32), Signal::SIGHUP).unwrap();
    }
}

/// The lines of a hosts file in which `mc.example` has these addresses.
fn addresses(numbers: &[u8]) -> String {
    numbers.iter().map(|number| format!("127.0.0.{number} mc.example\n")).collect()
}

fn configuration(listen: impl std::fmt::Display, pool: &str) -> String {
    format!("[admin]\nlisten = \"127.0.0.1:0\"\n[[pool]]\nname = \"web\"\nlisten = \"{listen}\"\n{pool}\n")
}

fn start(name: &str, pool: &str) -> Node {
    Node::start_file(&write_config(name, &configuration("127.0.0.1:0", pool)))
}

/// Returns the error that the node's status shows for the pool's list of servers, if any.
fn problem(node: &Node) -> Option<String> {
    pool(node)["list"]["problem"].as_str().map(str::to_owned)
}

/// The pool as `/api/status` has it.
fn pool(node: &Node) -> Value {
    node.status()["pools"][0].clone()
}

fn wait_servers(node: &Node, expected: &[String]) {
    wait("the servers of the pool", || {
        let pool = pool(node);
        let names: Vec<&str> = pool["servers"]
            .as_array()
            .unwrap()
            .iter()
            .map(|server| server["name"].as_str().unwrap())
            .collect();
        (names == expected).then_some(())
    });
}

/// A client that stores values again and again. It panics if one is refused.
struct Client {
    stop: Arc<AtomicBool>,
    stored: Arc<AtomicU64>,
    thread: JoinHandle<()>,
}

impl Client {
    fn start(address: SocketAddr) -> Self {
        let (stop, stored) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let (stopped, count) = (Arc::clone(&stop), Arc::clone(&stored));
        let thread = thread::spawn(move || {
            let mut connection = BufReader::new(connect(address));
            while !stopped.load(Ordering::Relaxed) {
                let number = count.load(Ordering::Relaxed) % 100;
                let request = format!("set k{number} 0 0 1\r\nx\r\n");
                assert_eq!(ask_line(&mut connection, &request), "STORED\r\n");
                count.fetch_add(1, Ordering::Relaxed);
            }
        });
        Self { stop, stored, thread }
    }

    fn wait_more(&self) {
        let before = self.stored.load(Ordering::Relaxed);
        wait("more requests", || (self.stored.load(Ordering::Relaxed) > before + 200).then_some(()));
    }

    fn stop(self) {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap();
    }
}

#[test]
fn a_pool_follows_the_addresses_of_a_name() {
    let (servers, mut dns) = (Servers::start(3), Dns::new());
    let source = format!("dns://mc.example:{}", servers.port);
    let node = start("discovery-dns", &format!("servers = \"{source}\"\ndns = \"127.0.0.1:{}\"", dns.port));
    assert_eq!(
        ask(node.memcached, "get a\r\n"),
        "SERVER_ERROR the list of the pool's servers has not arrived yet\r\n"
    );
    wait("the cause", || {
        pool(&node)["servers"][0]["down"].as_str().filter(|why| why.contains("DNS")).map(drop)
    });
    assert_eq!(pool(&node)["list"]["source"], *source);

    dns.serve(&addresses(&[2, 1]), "");
    wait_servers(&node, &servers.names(&[1, 2]));
    let client = Client::start(node.memcached);
    dns.change(&addresses(&[3, 1, 2]));
    wait_servers(&node, &servers.names(&[1, 2, 3]));
    client.wait_more();
    dns.change(&addresses(&[3, 2]));
    wait_servers(&node, &servers.names(&[2, 3]));
    client.wait_more();

    // Neither an empty answer nor a lost server empties the pool.
    dns.change("");
    wait("the problem", || problem(&node).filter(|problem| problem.contains("does not know `mc.example`")));
    node.wait_metric("smartswitch_part_faults", 1.0);
    dns.process = None;
    wait("another problem", || problem(&node).filter(|problem| !problem.contains("does not know")));
    wait_servers(&node, &servers.names(&[2, 3]));
    dns.serve(&addresses(&[2, 3]), "");
    wait("the end of the problem", || problem(&node).is_none().then_some(()));
    client.wait_more();
    client.stop();
}

#[test]
fn long_nodes_compare_a_list_only_after_all_could_have_it() {
    let (servers, mut dns) = (Servers::start(2), Dns::new());
    dns.serve(&addresses(&[1]), "");
    let [node, _] = crate::support::pair::configurations(&fresh_directory());
    let text = format!(
        "{node}[[pool]]\nname = 'web'\nlisten = '127.0.0.1:0'\nservers = 'dns://mc.example:{}'\ndns = '127.0.0.1:{}'",
        servers.port, dns.port
    );
    let node = Node::start_file(&write_config("discovery-digest", &text));
    let has_digest = || node.http("/metrics").1.contains("aspect=\"server names");
    wait("the digest of the list", || has_digest().then_some(()));
    dns.change(&addresses(&[1, 2]));
    wait_servers(&node, &servers.names(&[1, 2]));
    assert!(!has_digest());
}

#[test]
fn a_pool_follows_srv_records() {
    let (servers, mut dns) = (Servers::start(2), Dns::new());
    let port = servers.port;
    let record = |host: &str, priority: u8, weight: u8| {
        format!("--srv-host=_memcached._tcp.example,{host}.example,{port},{priority},{weight}")
    };
    dns.serve(
        "127.0.0.1 one.example\n127.0.0.2 two.example\n",
        &[record("two", 0, 50), record("one", 0, 100), record("spare", 9, 1)].join(" "),
    );
    let node = start(
        "discovery-srv",
        &format!(
            "distribution = \"rendezvous\"\nservers = \"srv://_memcached._tcp.example\"\ndns = \"127.0.0.1:{}\"",
            dns.port
        ),
    );
    wait_servers(&node, &[format!("one.example:{port}"), format!("two.example:{port}")]);
    let addresses: Vec<Value> =
        pool(&node)["servers"].as_array().unwrap().iter().map(|server| server["address"].clone()).collect();
    assert_eq!(addresses, servers.names(&[1, 2]));
    let sets: String = (0..300).map(|number| format!("set k{number} 0 0 1 noreply\r\nx\r\n")).collect();
    assert_eq!(node.ask(&format!("{sets}get k7\r\n")), "VALUE k7 0 1\r\nx\r\nEND\r\n");
    let items = |address: &Value| {
        let statistics = ask(address.as_str().unwrap().parse().unwrap(), "stats\r\n");
        let items = statistics.lines().find_map(|line| line.strip_prefix("STAT curr_items ")).unwrap();
        items.parse::<u32>().unwrap()
    };
    let (one, two) = (items(&addresses[0]), items(&addresses[1]));
    assert!(one + two == 300 && one > two * 4 / 3, "weights 2 and 1: {one} {two}");
}

/// Stands in for the configuration endpoint of a managed service. No free server has one.
fn endpoint(list: Arc<Mutex<String>>, is_old: bool) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut connection = BufReader::new(stream.unwrap());
            let mut request = String::new();
            while connection.read_line(&mut request).is_ok_and(|len| len > 0) {
                let data = format!("1\n{}\n", list.lock().unwrap());
                let begins = match request.as_str() {
                    "config get cluster\r\n" if !is_old => "CONFIG cluster",
                    "get AmazonElastiCache:cluster\r\n" if is_old => "VALUE AmazonElastiCache:cluster",
                    _ => "",
                };
                let reply = match begins {
                    "" => "ERROR\r\n".to_owned(),
                    _ => format!("{begins} 0 {}\r\n{data}\r\nEND\r\n", data.len()),
                };
                connection.get_mut().write_all(reply.as_bytes()).unwrap();
                request.clear();
            }
        }
    });
    address
}

#[test]
fn a_pool_has_the_servers_of_a_configuration_endpoint() {
    let servers = Servers::start(2);
    let port = servers.port;
    for is_old in [false, true] {
        let list = Arc::new(Mutex::new(format!("mc2.example|127.0.0.2|{port} mc1.example|127.0.0.1|{port}")));
        let endpoint = endpoint(list, is_old);
        let node = start("discovery-endpoint", &format!("servers = \"elasticache://{endpoint}\""));
        wait_servers(&node, &[format!("mc1.example:{port}"), format!("mc2.example:{port}")]);
        assert_eq!(node.ask("set a 0 0 1\r\nx\r\nget a\r\n"), "STORED\r\nVALUE a 0 1\r\nx\r\nEND\r\n");
    }
}

#[test]
fn a_memcached_is_no_configuration_endpoint() {
    let servers = Servers::start(1);
    let node =
        start("discovery-memcached", &format!("servers = \"elasticache://127.0.0.1:{}\"", servers.port));
    wait("the cause", || problem(&node).filter(|problem| problem.contains("not a configuration endpoint")));
}

#[test]
fn a_pool_keeps_its_servers_until_its_first_list_has_come() {
    let (servers, mut dns) = (Servers::start(2), Dns::new());
    let listen = free_address().unwrap();
    let named = configuration(listen, &format!("server = [{{ name = \"{}\" }}]", servers.names(&[1])[0]));
    let file = write_config("discovery-moves", &named);
    let node = Node::start_file(&file);
    let client = Client::start(node.memcached);
    let listed = format!("servers = \"dns://mc.example:{}\"\ndns = \"127.0.0.1:{}\"", servers.port, dns.port);
    fs::write(&file, configuration(listen, &listed)).unwrap();
    node.run("reload", 0);
    client.wait_more();
    wait_servers(&node, &servers.names(&[1]));
    dns.serve(&addresses(&[1, 2]), "");
    wait_servers(&node, &servers.names(&[1, 2]));
    client.wait_more();
    client.stop();
}
