//! Parts with trouble: `check` finds it, the node shows it, other parts serve, and it ends without a restart.

use std::fs;
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use cluster_tests::config::fabric_section;
use cluster_tests::loopback::free_address;
use fabric_quic::pki::{Authority, Validity};
use naming::NodeId;
use serde_json::Value;

use crate::health::wait_for;
use crate::support::{Node, SMARTSWITCH, assert_has, fresh_directory, said, wait};

const MEMCACHED: &str = "[admin]\nlisten = \"127.0.0.1:0\"\n[embedded]\nlisten = \"127.0.0.1:0\"\n";
const DAY: Duration = Duration::from_secs(86_400);

#[test]
fn memcached_serves_without_the_certificate_of_the_fabric_and_the_folder_of_an_origin() {
    let (place, now) = (fresh_directory(), SystemTime::now());
    let until = |until| Validity { from: now - 300 * DAY, until };
    let authority = Authority::create(&place, "test", until(now + 300 * DAY)).unwrap();
    authority.issue(NodeId::FIRST, &[], until(now - DAY)).unwrap();
    let fabric = fabric_section(1, "127.0.0.1:0", &place);
    let (file, folder) = (place.join("node.toml"), place.join("models"));
    let text = format!(
        "{MEMCACHED}[directory]\n{fabric}\
         [content]\nlisten = \"127.0.0.1:0\"\n[[origin]]\nname = \"models\"\npath = {folder:?}\n"
    );
    fs::write(&file, &text).unwrap();
    let check = |code| said(Command::new(SMARTSWITCH).arg("check").arg(&file), code);
    let causes = ["--renew", "cannot serve the folder"];
    assert_has(&check(1), &causes);

    let node = Node::start_file(&file);
    assert_eq!(node.ask("set a 0 0 1\r\n1\r\n"), "STORED\r\n");
    node.wait_metric("smartswitch_part_troubles", 1.0);
    node.wait_metric("smartswitch_part_faults", 1.0);
    for (command, code) in [("status", 1), ("top --once --interval 0.05", 0), ("reload --dry-run", 0)] {
        assert_has(&node.run(command, code), &causes);
    }
    assert_eq!(
        ["", "/memcached", "/content", "/directory"].map(|part| node.http(&format!("/healthz{part}")).0),
        [200, 200, 200, 503]
    );

    // A reload refuses new trouble only.
    for (path, code) in [(&place.join("missing"), 1), (&place, 0)] {
        fs::write(&file, format!("{text}[[origin]]\nname = \"more\"\npath = {path:?}\n")).unwrap();
        let report = node.run("reload", code);
        assert_eq!(report.contains("+ origin.more.path"), code == 0, "{report}");
    }

    fs::create_dir(folder).unwrap();
    authority.renew(NodeId::FIRST, &[], until(now + DAY)).unwrap();
    for metric in ["smartswitch_part_troubles", "smartswitch_part_faults"] {
        wait(metric, || (node.metric(metric) == 0.0).then_some(()));
    }
    assert_has(&node.run("status", 0), &["directory  127.0.0.1:"]);
    assert_has(&check(0), &["the `certificate` in [fabric], expires at"]);
}

#[test]
fn a_part_starts_once_its_port_is_free_or_it_gets_another() {
    let taken = [(); 2].map(|()| TcpListener::bind(free_address().unwrap()).unwrap());
    let [content, hdfs] = [0, 1].map(|index| taken[index].local_addr().unwrap());
    let (file, namenode) = (fresh_directory().join("node.toml"), free_address().unwrap());
    let text = format!(
        "{MEMCACHED}[content]\nlisten = \"{content}\"\n\
         [hdfs]\ncluster = \"c\"\nnamenodes = [\"{namenode}\"]\nlisten = \"127.0.0.1:0\"\ndata = \"{hdfs}\"\n"
    );
    fs::write(&file, &text).unwrap();
    let node = Node::start_file(&file);
    assert_eq!(node.ask("get a\r\n"), "END\r\n");
    assert_has(&node.run("status", 1), &["cannot listen on", "parts that wait: content, hdfs"]);
    assert_eq!(node.http("/api/content/where?name=/a").0, 503);

    fs::write(&file, text.replace(&content.to_string(), "127.0.0.1:0")).unwrap();
    assert_has(&node.run("reload", 0), &["changes that took effect: 1\n"]);
    assert_has(&node.run("reload --dry-run", 0), &["nothing has changed"]);
    assert_eq!(node.metric("smartswitch_part_runs"), 2.0);

    drop(taken);
    wait("HDFS", || node.http("/healthz/hdfs").1.contains("no NameNode answers").then_some(()));
    TcpStream::connect(hdfs).unwrap();
}

#[test]
fn the_log_names_refused_clients_in_json_from_the_reload_that_sets_its_level() {
    let place = fresh_directory();
    let (file, level, log) = (place.join("node.toml"), place.join("conf.d/log.toml"), place.join("log"));
    fs::write(&file, format!("{MEMCACHED}clients = [\"10.0.0.5\"]\n")).unwrap();
    fs::create_dir(place.join("conf.d")).unwrap();
    fs::write(&level, "telemetry.log = \"error\"").unwrap();
    let options = ["--config", file.to_str().unwrap(), "--log-format", "json"];
    let node = Node::start_logging(&options, fs::File::create(&log).unwrap().into());
    node.run("reload", 0);
    fs::write(&level, "telemetry.log = \"warn\"").unwrap();
    node.run("reload", 0);
    let _client = node.connect();
    let line = wait("a line", || fs::read_to_string(&log).ok().filter(|text| text.ends_with('\n')));
    let line: Value = serde_json::from_str(&line).unwrap();
    assert_eq!(
        [&line["level"], &line["client"], &line["listener"]],
        ["WARN", "127.0.0.1", &node.memcached.to_string()]
    );
    assert_has(
        &said(node.command("status").env("SMARTSWITCH_LOG", "verbose"), 2),
        &["`verbose` is not a valid log level"],
    );
}

#[test]
fn a_pool_is_cached_once_the_fabric_has_its_port() {
    let (place, now) = (fresh_directory(), SystemTime::now());
    let valid = |days| Validity { from: now - DAY, until: now + DAY * days };
    let authority = Authority::create(&place, "test", valid(2)).unwrap();
    authority.issue(NodeId::FIRST, &[], valid(1)).unwrap();
    let (server, address) = (Node::start_configured("late-fabric-server", "", ""), free_address().unwrap());
    let taken = UdpSocket::bind(address).unwrap();
    let fabric = fabric_section(1, address, &place);
    let text = format!(
        "[directory]\n{fabric}\
         [[pool]]\nname = \"web\"\nlisten = \"127.0.0.1:0\"\ncoherence = \"fabric\"\nserver = [{{ name = \"{}\" }}]\n",
        server.memcached
    );
    let node = Node::start_configured("late-fabric", "", &text);
    server.ask("set a 0 0 1\r\n1\r\n");
    let hits = || {
        (0..20).for_each(|_| assert_has(&node.ask(&"get a\r\n".repeat(50)), &["VALUE"]));
        node.metric("smartswitch_proxy_hits_total")
    };
    node.wait_metric("smartswitch_directory_leads", 1.0);
    assert_eq!(hits(), 0.0, "other nodes could not recall the key");
    drop(taken);
    wait("a hit", || (hits() > 0.0).then_some(()));
}

#[test]
fn a_node_without_a_file_goes_on_without_a_place_for_its_directory() {
    let node =
        Node::start_with(&["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--data", "/dev/null/data"]);
    assert!(!node.ready.contains("directory"), "{}", node.ready);
}

#[test]
fn a_damaged_store_stops_only_the_directory_and_only_until_it_is_mended() {
    let place = fresh_directory();
    let file = place.join("node.toml");
    fs::write(&file, format!("{MEMCACHED}[directory]\n[node]\ndata = {place:?}\n")).unwrap();
    drop(Node::start_file(&file));
    // RocksDB's file with the name of its manifest.
    let current = said(Command::new("find").arg(&place).args(["-name", "CURRENT"]), 0);
    let intact = fs::read(current.trim()).unwrap();
    fs::write(current.trim(), "damaged").unwrap();

    let node = Node::start_file(&file);
    assert_eq!(node.ask("get a\r\n"), "END\r\n");
    wait_for_fault(&node, "store", "Corruption");
    fs::write(current.trim(), intact).unwrap();
    wait_for(&node, "status", 0, "directory");
    node.wait_metric("smartswitch_directory_leads", 1.0);
}

#[test]
fn root_pools_serve_although_the_built_in_server_cannot_begin() {
    let place = fresh_directory();
    let server = Node::start_configured("no-begin-server", "", "");
    let text = format!(
        "{MEMCACHED}disk = {place:?}\ncapacity = '128MiB'\n\
         [[pool]]\nname = 'web'\nlisten = '127.0.0.1:0'\nserver = [{{ name = '{}' }}]\n",
        server.memcached
    );
    let file = place.join("node.toml");
    fs::write(&file, text).unwrap();
    // The server cannot delete the index of its saved items while that is a mount point.
    let index = place.join("smartswitch-keys-index");
    let script = format!("touch {index:?} && mount --bind {index:?} {index:?} && exec \"$0\" \"$@\"");
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", &script, SMARTSWITCH]);
    let node = Node::start_by(command, &["--config", file.to_str().unwrap()], Stdio::inherit());
    wait_for(&node, "status", 1, "the built-in server has not started");
    assert_eq!(node.ask("get a\r\n"), "END\r\n");
    assert!(TcpStream::connect(node.address("memcached ")).is_err(), "its clients must not hang");
}

#[test]
#[cfg(feature = "dpdk")]
fn root_a_switch_starts_without_its_memcached_port_and_its_store() {
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("this test needs root");
    said(Command::new("ip").args(["link", "set", "lo", "up"]), 0);
    let _taken = TcpListener::bind("127.0.0.1:11211").unwrap();
    let place = fresh_directory();
    fs::create_dir(place.join("directory")).unwrap();
    fs::write(place.join("directory/IDENTITY"), "nonsense").unwrap();
    let file = place.join("node.toml");
    let core = nix::sched::sched_getcpu().unwrap();
    let text = format!(
        "[admin]\nlisten = '127.0.0.1:0'\n[node]\ndata = {place:?}\naddress = '192.0.2.254/24'\n[directory]\n\
         [embedded]\nlisten = '127.0.0.1:11211'\n\
         [[pool]]\nname = 'rack'\nvip = '192.0.2.100'\nclients = ['192.0.2.0/24']\n\
         server = [{{ name = '192.0.2.1', mac = '02:00:00:00:01:01' }}]\n\
         [dataplane]\ncores = [{core}]\nhuge_pages = 'never'\nport = [{{ name = 'clients', device = 'net_ring0' }}]\n"
    );
    fs::write(&file, &text).unwrap();
    let node = Node::start_file(&file);
    wait_for_fault(&node, "store", "no valid identity");
    assert_eq!(["dataplane", "memcached"].map(|part| node.http(&format!("/healthz/{part}")).0), [200, 503]);

    fs::write(&file, text.replace("11211", "11212")).unwrap();
    node.run("reload", 0);
    assert_eq!(crate::support::ask("127.0.0.1:11212".parse().unwrap(), "get a\r\n"), "END\r\n");
}

#[test]
fn an_expired_certificate_for_clients_is_a_fault_until_it_is_renewed() {
    let place = fresh_directory();
    let now = SystemTime::now();
    let until = |until| Validity { from: now - 300 * DAY, until };
    let authority = Authority::create(&place, "test", until(now + 300 * DAY)).unwrap();
    authority.issue(NodeId::FIRST, &[], until(now - DAY)).unwrap();
    let files = place.join(NodeId::FIRST.to_string());
    let tls = format!("[embedded.tls]\ncertificate = '{0}.crt'\nkey = '{0}.key'\n", files.display());
    let node = Node::start_configured("expired", "", &tls);
    assert_has(&node.run("status", 1), &["FAULT", "[embedded.tls], expired at", "renew it"]);
    authority.renew(NodeId::FIRST, &[], until(now + 200 * DAY)).unwrap();
    node.run("reload", 0);
    node.run("status", 0);
}

/// Waits until the directory has a fault, in the status, in its health check and in the metrics.
pub(crate) fn wait_for_fault(node: &Node, cause: &str, words: &str) {
    wait_for(node, "status", 1, words);
    assert_has(&node.http("/metrics").1, &[&format!("smartswitch_directory_fault{{cause=\"{cause}\"}} 1")]);
    assert_eq!(["/healthz/directory", "/healthz"].map(|path| node.http(path).0), [503, 200]);
}

#[test]
fn a_module_beside_a_log_level_and_a_file_called_conf_d_are_no_trouble() {
    let place = fresh_directory();
    ["node.toml", "conf.d"].iter().for_each(|name| fs::write(place.join(name), MEMCACHED).unwrap());
    said(Command::new(SMARTSWITCH).args(["--log", "info,quinn", "check"]).arg(place.join("node.toml")), 0);
}
