//! Clients that know only their servers' addresses are served by the node of their rack. All servers are in rack 1.

mod fail_open;

use std::io::ErrorKind;
use std::net::{SocketAddr, SocketAddrV4, TcpStream};
use std::time::Duration;

use cluster_tests::admin::AdminClient;
use cluster_tests::fleet::PATIENCE;
use cluster_tests::hadoop::{self, DATANODE, Hadoop, NAMENODE, server_settings};
use cluster_tests::linearizability::{Route, Workload, check};
use cluster_tests::memcached::{Encoding, TcpClient};
use cluster_tests::nginx::Nginx;
use cluster_tests::rack::{ADMIN, Driver, Host, LINK, Process, smartswitch_binary};
use cluster_tests::random::Random;
use cluster_tests::routed::{NETWORK, RACKS, RoutedRacks, Switching};
use cluster_tests::wait;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::until_enough_hits;

const DPDK: Switching = Switching::Dpdk(Driver::AfXdp);
const FILE_BYTES: usize = 16_000_123;
const WEB: &str = "10.78.1.1:80";
const FILE: &str = "http://10.78.1.1/files/a";
/// A header with which the node relays a connection, from the client's address.
const UPGRADE: &str = "Upgrade: websocket";

fn content(clients: &str) -> String {
    format!("[content]\nclients = [\"{clients}\"]\nmemory = \"64MiB\"\n")
}

/// Two origins on one machine, of which the first may be intercepted.
fn origins(clients: &str, intercept: bool) -> String {
    content(clients)
        + &format!(
            "[[origin]]\nname = \"files\"\nurl = \"http://10.78.1.1/files/\"\nproxy = \"none\"\nintercept = {intercept}\n\
             [[origin]]\nname = \"other\"\nurl = \"http://10.78.1.1:8080/\"\nproxy = \"none\"\n"
        )
}

/// Starts a web server with the file `/files/a`. All else tells the port and the client that the server has seen.
fn start_web(racks: &RoutedRacks) -> (Nginx, Vec<u8>) {
    let (root, file) = (racks.path("web"), Random::new(1).bytes(FILE_BYTES));
    std::fs::create_dir_all(root.join("files")).unwrap();
    std::fs::write(root.join("files/a"), &file).unwrap();
    let server = format!(
        "listen 8080; location / {{ return 200 '$server_port $remote_addr'; }} location = /files/a {{ root {}; }}",
        root.display()
    );
    (racks.host(1, 1).run(|| Nginx::start(&root, WEB.parse().unwrap(), "", &server)).unwrap(), file)
}

fn curl(client: &Host, arguments: &[&str]) -> String {
    client.exec("curl", &[&["--noproxy", "*", "-sSf", "-m", "30"], arguments].concat()).unwrap()
}

/// Returns whether the node answers a request for the file. `None` if nobody does within a second.
fn node_answers(client: &Host) -> Option<bool> {
    let head = client.exec("curl", &["--noproxy", "*", "-sfI", "-m", "1", FILE]).ok()?;
    Some(head.contains("cache-status"))
}

fn download(racks: &RoutedRacks, client: &Host) -> Vec<u8> {
    let copy = racks.path("copy");
    curl(client, &["-o", copy.to_str().unwrap(), FILE]);
    std::fs::read(copy).unwrap()
}

pub(crate) fn ip(host: &Host, line: &str) {
    host.exec("ip", &Vec::from_iter(line.split(' '))).unwrap();
}

fn set_ipv4(host: &Host, name: &str, value: &str) {
    host.run(|| std::fs::write(format!("/proc/sys/net/ipv4/{name}"), value)).unwrap();
}

/// Starts a node without `[fabric]` on the router.
fn start_on_router(racks: &RoutedRacks, sections: &str) -> Process {
    let path = racks.path("router.toml");
    std::fs::write(&path, sections).unwrap();
    let mut command = racks.router().command(smartswitch_binary().unwrap().to_str().unwrap()).unwrap();
    Process::start("router", &racks.path(""), command.args(["run", "--config"]).arg(path)).unwrap()
}

fn reload(racks: &RoutedRacks) {
    racks.switch(2).exec(smartswitch_binary().unwrap().to_str().unwrap(), &["reload"]).unwrap();
}

#[track_caller]
fn wait_state(admin: &AdminClient, server: &str, state: &str) {
    let rows = || admin.status().map(|status| status["intercept"].clone()).unwrap_or_default();
    let is_so = || {
        rows()
            .as_array()
            .is_some_and(|rows| rows.iter().any(|row| row["server"] == server && row["state"] == state))
    };
    let waited = wait::until_true(state, hadoop::PATIENCE, is_so);
    assert!(waited.is_ok(), "{server} is not {state}: {}", rows());
}

#[track_caller]
fn wait_answers(client: &Host, is_node: bool) {
    wait::until_true(format!("an answer, from the node: {is_node}"), PATIENCE, || {
        node_answers(client) == Some(is_node)
    })
    .unwrap();
}

/// Waits until `client` sees that nothing listens at `server`.
#[track_caller]
fn wait_refused(client: &Host, server: SocketAddr) {
    let connect = || client.run(|| TcpStream::connect_timeout(&server, Duration::from_secs(1)));
    let is_refused = || connect().is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused);
    wait::until_true("a refused connection", PATIENCE, is_refused).unwrap();
}

/// Runs `read`, and checks that it moves less than 1 % of the file into rack 2.
#[track_caller]
fn assert_local(racks: &RoutedRacks, read: impl FnOnce()) {
    let before = racks.uplink(2).received;
    read();
    let moved = racks.uplink(2).received - before;
    assert!(moved < FILE_BYTES as u64 / 100, "{moved} bytes came over the uplink");
}

fn http(switching: Switching) {
    let mut racks = RoutedRacks::build(switching);
    RACKS.into_iter().for_each(|rack| racks.start(rack, &origins(NETWORK, true)));
    let (client, admin) = (racks.host(2, 1), racks.admin(2));
    wait_state(&admin, WEB, "server_down");
    let (web, file) = start_web(&racks);
    wait_answers(client, true);
    wait_answers(racks.host(1, 2), true);
    assert!(download(&racks, client) == file);
    assert_local(&racks, || assert!(download(&racks, racks.host(2, 2)) == file));

    // The server sees the node only in requests for the origin. Other hosts, paths and protocols are the client's own.
    let (own, inside) = (format!("80 {}", client.address), "http://10.78.1.1/files/who");
    assert!(curl(client, &[inside]).ends_with(".254"));
    assert_eq!(curl(client, &["-H", "Host: 10.78.1.1:8080", inside]), own);
    assert_eq!(curl(client, &["--request-target", "http://10.78.1.1:8080/", inside]), own);
    assert_eq!(curl(client, &["-H", UPGRADE, inside]), own);
    assert_eq!(curl(client, &["http://10.78.1.1/outside", "http://10.78.1.1/again"]), own.repeat(2));
    let metrics = admin.metrics().unwrap();
    assert_eq!((metrics.sum("intercept_active"), metrics.sum("relayed")), (1.0, 2.0));

    // Other traffic does not reach the host.
    let link = if switching.has_bridge() { "br0" } else { "ss0" };
    let counter = format!("/sys/class/net/{link}/statistics/rx_bytes");
    let to_host = || racks.switch(2).exec("cat", &[&counter]).unwrap().trim().parse::<usize>().unwrap();
    let before = to_host();
    assert_eq!(
        curl(client, &["-o", "/dev/null", "-w", "%{size_download}", "http://10.78.1.1:8080/files/a"]),
        FILE_BYTES.to_string()
    );
    assert!(to_host() - before < FILE_BYTES / 1000 + 50_000);

    // The router tells the client's address that a packet is too big, and the node has to hear it.
    racks
        .router()
        .exec("ip", &["route", "replace", "10.78.1.1", "dev", "rack1", "mtu", "lock", "1300"])
        .unwrap();
    assert_eq!(
        curl(client, &["-H", &format!("Long: {}", "x".repeat(4000)), "http://10.78.1.1/outside"]),
        own
    );

    drop(web);
    wait_refused(client, WEB.parse().unwrap());
}

#[test]
fn curl_on_the_packet_path() {
    http(DPDK);
}

#[test]
fn curl_on_a_linux_bridge() {
    http(Switching::Bridge);
}

#[test]
fn curl_with_a_worker_beside_the_bridge() {
    http(Switching::BesideBridge);
}

#[test]
fn curl_with_a_worker_on_one_port_of_the_bridge() {
    http(Switching::OnOwnBridge);
}

#[test]
fn check_wants_a_host_interface_only_if_the_host_is_no_bridge() {
    let racks = RoutedRacks::build(Switching::Bridge);
    let file = racks.path("without-host-interface.toml");
    let dataplane = "[dataplane]\ncores = [0]\nport = [{ name = \"a\", device = \"net_null0\" }]\n";
    std::fs::write(&file, origins(NETWORK, true) + dataplane).unwrap();
    let binary = smartswitch_binary().unwrap();
    let host = racks.switch(1);
    let check = || host.exec(binary.to_str().unwrap(), &["check", file.to_str().unwrap()]);
    set_ipv4(host, "ip_forward", "0");
    check().unwrap();
    ip(host, "link delete br0");
    assert!(check().unwrap_err().to_string().contains("needs the host as a port"));
}

/// Hypervisors share one network. So the node in front of the server also intercepts the requests of the other nodes.
#[test]
fn nodes_that_intercept_each_other_do_not_hang() {
    let mut racks = RoutedRacks::build(Switching::Bridge);
    racks.switch(1).exec("ip", &["address", "add", "10.78.2.200/24", "dev", "br0", "noprefixroute"]).unwrap();
    let (_web, file) = start_web(&racks);
    RACKS.into_iter().for_each(|rack| racks.start(rack, &origins(NETWORK, true)));
    RACKS.into_iter().for_each(|rack| wait_state(&racks.admin(rack), WEB, "intercepted"));
    let is_relayed = || curl(racks.host(2, 1), &["http://10.78.1.1/files/who"]) == "80 10.78.2.254";
    wait::until_true("a request of node 2 that node 1 passes on", PATIENCE, is_relayed).unwrap();
    assert!(download(&racks, racks.host(2, 1)) == file);
    assert!(racks.admin(1).metrics().unwrap().sum("served") > 0.0);
}

/// The node in front of the server intercepts the clients of the other rack too. It must leave them the replies to their own node.
fn second_node(switching: Switching) {
    let mut racks = RoutedRacks::build(switching);
    racks.widen_networks();
    let (_web, file) = start_web(&racks);
    RACKS.into_iter().for_each(|rack| racks.start(rack, &origins(NETWORK, true)));
    RACKS.into_iter().for_each(|rack| wait_state(&racks.admin(rack), WEB, "intercepted"));
    let (client, outside) = (racks.host(2, 1), "http://10.78.1.1/outside");
    let own = format!("80 {}", client.address);
    wait_answers(client, true);
    assert_eq!(curl(client, &["-H", UPGRADE, outside]), own);
    assert_eq!(curl(client, &[outside]), own);
    assert_eq!(RACKS.map(|rack| racks.admin(rack).metrics().unwrap().sum("relayed")), [0.0, 1.0]);

    // The router tells the server that its replies are too big. The message has to pass the second node too.
    ip(racks.router(), "route replace 10.78.2.1 dev rack2 mtu lock 1300");
    let copy = racks.path("copy");
    curl(client, &["-H", UPGRADE, "-o", copy.to_str().unwrap(), FILE]);
    assert!(std::fs::read(copy).unwrap() == file);

    // A client whose packets look like relayed ones reaches the server directly.
    set_ipv4(racks.host(2, 2), "ip_default_ttl", "32");
    assert_eq!(
        curl(racks.host(2, 2), &["--local-port", "2000", "http://10.78.1.1/files/who"]),
        "80 10.78.2.2"
    );
}

#[test]
fn a_relayed_connection_passes_a_second_packet_path() {
    second_node(DPDK);
}

#[test]
fn a_relayed_connection_passes_a_second_linux_bridge() {
    second_node(Switching::Bridge);
}

/// The server is in another network behind the same switch. So the router sends the node's relayed packets back.
fn hairpin(switching: Switching) {
    let mut racks = RoutedRacks::build(switching);
    let (router, server, root) = (racks.router().clone(), racks.host(2, 3), racks.path("web"));
    ip(&router, "address add 10.78.3.253/24 dev rack2");
    for link in ["all", "rack2"] {
        set_ipv4(&router, &format!("conf/{link}/send_redirects"), "0");
    }
    ip(server, &format!("address flush dev {LINK}"));
    ip(server, &format!("address add 10.78.3.1/24 dev {LINK}"));
    ip(server, "route replace default via 10.78.3.253");
    std::fs::create_dir_all(&root).unwrap();
    let (address, location) = ("10.78.3.1:80", "location / { return 200 '$remote_addr'; }");
    let _web = server.run(|| Nginx::start(&root, address.parse().unwrap(), "", location)).unwrap();
    let sections = |clients| origins(clients, true).replace("10.78.1.1", "10.78.3.1");
    racks.start(1, "");
    racks.start(2, &sections(NETWORK));
    let (client, admin) = (racks.host(2, 1), racks.admin(2));
    wait_state(&admin, address, "intercepted");
    let is_served = || curl(client, &["http://10.78.3.1/files/who"]).ends_with(".254");
    wait::until_true("an answer of the node", PATIENCE, is_served).unwrap();
    let assert_relayed_once = || {
        let relayed = || admin.metrics().unwrap().sum("relayed");
        let before = relayed();
        assert_eq!(curl(client, &["-H", UPGRADE, "http://10.78.3.1/"]), client.address.to_string());
        assert_eq!(relayed(), before + 1.0);
    };
    assert_relayed_once();

    // A hypervisor reaches the router by an interface of its own. Its relayed packets meet the bridge only on their way back.
    if switching == Switching::Bridge {
        let switch = racks.switch(2);
        ip(switch, &format!("link add side up type veth peer name side netns {}", router.namespace));
        ip(&router, "link set side up");
        ip(&router, "address add 10.78.4.253/24 dev side");
        for (host, link) in [(&router, "all"), (&router, "side"), (switch, "all"), (switch, "br0")] {
            set_ipv4(host, &format!("conf/{link}/rp_filter"), "0");
        }
        ip(switch, "address add 10.78.4.254/24 dev side");
        ip(switch, "route add 10.78.3.1 via 10.78.4.253");
        assert_relayed_once();
    }

    // A node on the router relays the connection once more, and sends it back through the first node.
    let _node = start_on_router(&racks, &sections("10.78.2.1/32"));
    let on_router = AdminClient::new(router, ADMIN);
    wait_state(&on_router, address, "intercepted");
    assert_relayed_once();
    assert_eq!(on_router.metrics().unwrap().sum("relayed"), 1.0);
}

#[test]
fn a_hairpin_is_no_loop_on_the_packet_path() {
    hairpin(DPDK);
}

#[test]
fn a_hairpin_is_no_loop_on_a_linux_bridge() {
    hairpin(Switching::Bridge);
}

fn memcached(switching: Switching) {
    let mut racks = RoutedRacks::build(switching);
    let servers = [1, 2].map(|number| SocketAddrV4::new(racks.host(1, number).address, 11211));
    let [first, second] = servers.map(|server| server.to_string());
    let start = |racks: &RoutedRacks, number| {
        racks.host(1, number).start("memcached", &["-u", "nobody", "-t", "1"]).unwrap()
    };
    let mut processes = [1, 2].map(|number| start(&racks, number));
    let pool = format!(
        "[[pool]]\nname = \"web\"\nintercept = true\nclients = [\"{NETWORK}\"]\ncoherence = \"fabric\"\nhot_threshold = 2\n\
         server = [{{ name = \"{first}\" }}, {{ name = \"{second}\" }}]\n[proxy]\nthreads = 2\n"
    );
    RACKS.into_iter().for_each(|rack| racks.start(rack, &pool));
    for rack in RACKS {
        [&first, &second].iter().for_each(|server| wait_state(&racks.admin(rack), server, "intercepted"));
    }
    let (client, admin) = (racks.host(2, 1), racks.admin(2));
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/memcached/python/spread.py");
    let spread =
        |host: &Host, action| host.exec("/usr/bin/python3", &[script, action, &first, &second]).unwrap();
    let hits = || admin.metrics().unwrap().sum("hits");
    // The nodes cache nothing until they have met.
    wait::until_true("hits", PATIENCE, || spread(client, "write").is_empty() && hits() > 200.0).unwrap();
    // The node's own machine is not intercepted. So each key is where the client's own rule puts it.
    spread(racks.switch(2), "read");

    // Writes are rare here, because nodes do not cache a key that is written often.
    let workload = |seed| Workload {
        seed,
        clients: 9,
        commands: 1200,
        keys: 2,
        write_one_in: 200,
        patience: Duration::ZERO,
        rest: Duration::from_millis(4),
        expiring_one_in: 0,
        flush_one_in: 0,
        burst_one_in: 0,
        encodings: vec![Encoding::Text, Encoding::Meta, Encoding::Binary],
        routes: vec![Route::Tcp(servers[0])],
    };
    let hosts = [(2, 1), (2, 2), (1, 3)].map(|(rack, number)| racks.host(rack, number).clone());
    until_enough_hits(1..2, 100, |seed| {
        let before = hits();
        let report = workload(seed).run(&hosts, |_| ()).unwrap();
        assert!(report.errors.len() < 30, "{:?}", report.errors);
        check(&report.history).unwrap_or_else(|violation| panic!("{violation}"));
        (hits() - before) as u64
    });

    // A reload keeps connections.
    let mut kept = client.run(|| TcpClient::connect(servers[0])).unwrap();
    racks.configure(2, &pool.replace("hot_threshold = 2", "hot_threshold = 3"));
    reload(&racks);
    assert_eq!(kept.ask_text("get nothing\r\n", "\r\n").unwrap(), "END\r\n");

    // A server that hangs or is gone looks so. The other one stays intercepted.
    processes[1].pause().unwrap();
    wait_state(&admin, &second, "server_down");
    processes[1].kill();
    wait_refused(client, servers[1].into());
    wait_state(&admin, &first, "intercepted");
    processes[1] = start(&racks, 2);
    wait_state(&admin, &second, "intercepted");
    spread(client, "write");
}

#[test]
fn pymemcache_on_the_packet_path() {
    memcached(DPDK);
}

#[test]
fn pymemcache_on_a_linux_bridge() {
    memcached(Switching::Bridge);
}

#[test]
fn a_linux_bridge_fails_open() {
    let mut racks = RoutedRacks::build(Switching::Bridge);
    let (_web, file) = start_web(&racks);
    let (client, switch, sections) =
        (racks.host(2, 1).clone(), racks.switch(2).clone(), origins(NETWORK, true));
    let kernel = || {
        [("nft", "list ruleset"), ("ip", "rule")]
            .map(|(program, line)| switch.exec(program, &Vec::from_iter(line.split(' '))).unwrap())
    };
    let untouched = kernel();
    // A new namespace inherits this from the machine.
    switch.run(|| std::fs::write("/proc/sys/net/ipv4/ip_forward", "0")).unwrap();
    racks.start(1, "");
    racks.start(2, &origins(NETWORK, false));
    assert_eq!((node_answers(&client), kernel()), (Some(false), untouched.clone()));
    racks.configure(2, &sections);
    reload(&racks);
    wait_answers(&client, true);
    assert_eq!(kernel()[0].matches(" hook prerouting ").count(), 1, "other traffic pays for each hook");

    let node = Pid::from_raw(racks.process(2).id() as i32);
    kill(node, Signal::SIGSTOP).unwrap();
    wait_answers(&client, false);
    kill(node, Signal::SIGCONT).unwrap();
    wait_answers(&client, true);

    racks.stop(2, Signal::SIGKILL);
    wait::until_true("the end of the rules", Duration::from_secs(5), || kernel()[0].is_empty()).unwrap();
    assert_eq!(node_answers(&client), Some(false));

    // A node that is told to stop finishes a download first, and leaves nothing behind.
    racks.start(2, &sections);
    wait_answers(&client, true);
    assert!(download(&racks, &client) == file);
    let copy = racks.path("slow");
    let arguments = ["--noproxy", "*", "-sSf", "--limit-rate", "8M", "-o", copy.to_str().unwrap(), FILE];
    let mut slow = client.start("curl", &arguments).unwrap();
    wait::until_true("the first bytes", PATIENCE, || copy.exists()).unwrap();
    assert!(racks.stop(2, Signal::SIGTERM).success());
    assert!(slow.wait_end(PATIENCE).unwrap().success(), "{}", slow.log_tail());
    assert!(std::fs::read(copy).unwrap() == file);
    assert_eq!((node_answers(&client), kernel()), (Some(false), untouched));
}

#[test]
fn a_linux_router_intercepts_and_tells_why_not() {
    let racks = RoutedRacks::build(Switching::Bridge);
    let (_web, file) = start_web(&racks);
    let (router, client, path) = (racks.router(), racks.host(2, 1), racks.path("router.toml"));
    std::fs::write(&path, origins("10.78.2.0/24", true)).unwrap();
    let (program, path) = (smartswitch_binary().unwrap(), path.to_str().unwrap());
    let (program, admin) = (program.to_str().unwrap(), AdminClient::new(router.clone(), ADMIN));
    let refusal = |arguments: &[&str]| {
        router.exec("setpriv", &[arguments, &[program, "check", path]].concat()).unwrap_err().to_string()
    };
    assert!(refusal(&["--bounding-set", "-net_admin"]).contains("needs CAP_NET_ADMIN"));
    let rival = router.run(|| std::net::TcpListener::bind("0.0.0.0:80")).unwrap();
    assert!(refusal(&[]).contains("listens at the port of 10.78.1.1:80"));

    let mut node = start_on_router(&racks, &origins("10.78.2.0/24", true));
    wait_state(&admin, WEB, "port_taken");
    assert_eq!(node_answers(client), Some(false));
    drop(rival);
    wait_answers(client, true);
    router.exec(program, &["check", path]).unwrap();
    let status =
        wait::until("a status without troubles", PATIENCE, || router.exec(program, &["status"]).ok());
    assert!(status.unwrap().contains("10.78.1.1:80 (origin files)"));
    // VPNs set these, and make the kernel route replies by the mark, too.
    let set = |name: &str, value: &str| set_ipv4(router, name, value);
    ["tcp_fwmark_accept", "conf/all/src_valid_mark", "conf/all/rp_filter"]
        .iter()
        .for_each(|name| set(name, "1"));
    assert!(download(&racks, client) == file);
    assert_eq!(curl(client, &["http://10.78.1.1/outside"]), format!("80 {}", client.address));

    set("ip_forward", "0");
    wait_state(&admin, WEB, "no_path");
    set("ip_forward", "1");
    wait_answers(client, true);
    node.kill();
    wait_answers(client, false);
}

fn hdfs(switching: Switching) {
    let mut racks = RoutedRacks::build(switching);
    let [master, worker, first, second] =
        [(1, 1), (1, 2), (2, 1), (2, 2)].map(|(rack, number)| racks.host(rack, number).clone());
    let namenode = format!("{}:8020", master.address);
    for rack in RACKS {
        let data = racks.switch(rack).address;
        let hdfs = format!(
            "[hdfs]\ncluster = \"racks\"\nnamenodes = [\"{namenode}\"]\nintercept = true\ndata = \"{data}:9866\"\n\
             clients = [\"{NETWORK}\"]\n"
        );
        racks.start(rack, &(content(NETWORK) + &hdfs));
    }
    let mut hadoop = Hadoop::new(&racks.path("hadoop"));
    hadoop.configure("server", &namenode, &server_settings(worker.address));
    hadoop.configure("client", &namenode, &[]);
    hadoop.run_in(Some(&master.namespace), "namenode", "server", &[NAMENODE, "-format", "-nonInteractive"]);
    hadoop.start("namenode", "server", Some(&master.namespace), &[NAMENODE]);
    let mut shell = hadoop.shell("first", "client", Some(&first.namespace), (first.address, 7000).into());
    RACKS.into_iter().for_each(|rack| wait_state(&racks.admin(rack), &namenode, "intercepted"));

    // The DataNode registers through the node of its rack.
    hadoop.start("datanode", "server", Some(&worker.namespace), &[DATANODE]);
    hadoop.wait_data_node("namenode");
    assert!(racks.admin(1).metrics().unwrap().sum("served") > 0.0);
    let log = std::fs::read_to_string(hadoop.folder().join("namenode.err")).unwrap();
    assert!(log.contains(&format!("Adding a new node: /default-rack/{}:9866", worker.address)), "{log}");

    let (file, copy) = (Random::new(2).bytes(FILE_BYTES), racks.path("copy"));
    shell.write("-put", &file, "/file");
    assert!(shell.read("/file") == file);
    let job = ["org.apache.hadoop.fs.FsShell", "-get", "/file", copy.to_str().unwrap()];
    assert_local(&racks, || _ = hadoop.run_in(Some(&second.namespace), "second", "client", &job));
    assert!(std::fs::read(&copy).unwrap() == file);

    if switching == Switching::Bridge {
        racks.stop(2, Signal::SIGKILL);
        wait::until_true("an answer of the NameNode", PATIENCE, || shell.attempt("-ls /").0 == 0).unwrap();
        assert!(shell.read("/file") == file);
    }
}

#[test]
fn long_hadoop_on_the_packet_path() {
    hdfs(DPDK);
}

#[test]
fn long_hadoop_on_a_linux_bridge() {
    hdfs(Switching::Bridge);
}
