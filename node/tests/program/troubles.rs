//! Parts with trouble: `check` finds it, the node shows it, other parts serve, and it ends without a restart.

use std::fs;
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::process::Command;
use std::time::{Duration, SystemTime};

use cluster_tests::config::fabric_section;
use cluster_tests::loopback::free_address;
use fabric_quic::pki::{Authority, Validity};
use naming::NodeId;
use serde_json::Value;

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
    assert_has(&node.run("status", 0), &["directory 127.0.0.1:"]);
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
        &["`verbose` is no log level"],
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
         [[pool]]\nname = \"web\"\nlisten = \"127.0.0.1:0\"\nserver = [{{ name = \"{}\" }}]\n",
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
fn a_damaged_store_of_the_directory_ends_the_node() {
    let place = fresh_directory();
    let file = place.join("node.toml");
    fs::write(&file, format!("{MEMCACHED}[directory]\n[node]\ndata = {place:?}\n")).unwrap();
    let options = ["--config", file.to_str().unwrap()];
    drop(Node::start_with(&options));
    // RocksDB's file with the name of its manifest.
    let current = said(Command::new("find").arg(&place).args(["-name", "CURRENT"]), 0);
    fs::write(current.trim(), "damaged").unwrap();
    assert_has(&said(Command::new("timeout").args(["20", SMARTSWITCH]).args(options), 1), &["Corruption"]);
}

#[test]
fn a_module_beside_a_log_level_and_a_file_called_conf_d_are_no_trouble() {
    let place = fresh_directory();
    ["node.toml", "conf.d"].iter().for_each(|name| fs::write(place.join(name), MEMCACHED).unwrap());
    said(Command::new(SMARTSWITCH).args(["--log", "info,quinn", "check"]).arg(place.join("node.toml")), 0);
}
