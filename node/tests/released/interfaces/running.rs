//! Interfaces of running nodes, and the JSON of all commands. Names such as `web` and `docs` are part of the listed lines.

use std::fs;
use std::io::{BufReader, read_to_string};
use std::path::Path;
use std::process::Command;

use axum::Router;
use nix::sched::sched_getcpu;

use super::survey::Survey;
use super::{assert_found, listed, of_kind, offline};
use crate::released::{enter_own_network, json, origin, run, start, stores, wait};
use crate::support::{
    DEADLINE, Node, SMARTSWITCH, agent, ask, ask_line, connect, fresh_directory, make_authority, wait_true,
};

/// All parts but the packet path. No NameNode and no broker answers.
const ALL_PARTS: &str = r#"
[[origin]]
name = "docs"
path = "FOLDER/files"
[[origin]]
name = "web"
url = "http://127.0.0.1:8000/"
listen = "127.0.0.1:8001"
[[pool]]
name = "web"
listen = "127.0.0.1:0"
coherence = "fabric"
server = [{ name = "mc1", address = "127.0.0.1:11211" }]
[[pool]]
name = "secure"
listen = "127.0.0.1:0"
server = [{ name = "mc2", address = "127.0.0.1:11211" }]
tls = { certificate = "FOLDER/pki/0000000000000001.crt", key = "FOLDER/pki/0000000000000001.key" }
[[route]]
name = "front"
listen = "127.0.0.1:0"
pool = "web"
prefix = [{ prefix = "user:", pool = "web" }]
[hdfs]
cluster = "test"
namenodes = ["127.0.0.1:1"]
listen = "127.0.0.1:0"
data = "127.0.0.1:0"
[kafka]
brokers = ["127.0.0.1:1"]
listen = "127.0.0.1:9092"
view = [{ topic = "errors", source = "clicks", where = "value.status >= 500" }]
"#;

/// A mounted CA, two drives, many registries, and a shared origin with pooled disks.
const MOUNTED_CA: &str = r#"
node = { id = "auto" }
admin = { listen = "127.0.0.1:0" }
directory = {}
content = { listen = "127.0.0.1:0", disk = ["FOLDER/a", "FOLDER/b"], capacity = "1GiB" }
origin = [
  { name = "images", kind = "registry", registries = ["*.images.test"] },
  { name = "pooled", fleet = true, url = "http://127.0.0.1:1/", pool_disks = "row", disk_share_percent = 50 },
]
[fabric]
listen = "127.0.0.4:6364"
ca = "FOLDER/pki/ca.crt"
signer = { certificate = "FOLDER/pki/ca.crt", key = "FOLDER/pki/ca.key" }
"#;

/// The configuration of a node with a memcached pool, whose only peer is down. The first two keys continue the section `[fabric]`.
const CUT_OFF: &str = r#"
listen = "127.0.0.1:0"
peer = [{ id = "1", address = "127.0.0.1:1" }]
[embedded]
listen = "127.0.0.1:11212"
[[pool]]
name = "web"
listen = "127.0.0.1:0"
coherence = "fabric"
server = [{ name = "127.0.0.1:11212" }]
"#;

const SWITCH: &str = r#"
node = { address = "192.0.2.254/24" }
admin = { listen = "127.0.0.1:0" }
content = { listen = "127.0.0.1:0", clients = ["192.0.2.0/24", "127.0.0.1"] }
origin = [{ name = "docs", path = "FOLDER/files" }]
pool = [{ name = "web", vip = "192.0.2.100", coherence = "node", clients = ["192.0.2.0/24"], server = [{ name = "mc1", mac = "02:00:00:00:01:01" }] }]
filter = [{ name = "errors", port = 514, where = 'message.contains("error")' }]
function = [{ name = "firewall", socket = "FOLDER/f.sock", match = [{ protocol = "udp", port = 53 }] }]
[dataplane]
cores = [CORE]
huge_pages = "never"
host_interface = "ss0"
port = [{ name = "clients", device = "net_null0,no-rx=1" }, { name = "servers", device = "net_null1,no-rx=1" }]
"#;

#[test]
fn root_released_routes_fields_and_metrics_exist() {
    enter_own_network();
    let folder = fresh_directory();
    make_authority(&folder.join("pki"));
    fs::create_dir(folder.join("files")).unwrap();
    fs::write(folder.join("files/one.txt"), "one\n").unwrap();
    let _origin =
        origin::serve("127.0.0.1:8000", Router::new().fallback(async || ([("etag", "\"1\"")], "two\n")));
    let mut survey = Survey::default();
    for scenario in [local_commands, presets, marker, all_parts, joined_nodes, mounted_ca] {
        scenario(&folder, &mut survey);
    }
    if cfg!(feature = "dpdk") {
        let node =
            start_with(&folder, "switch", &SWITCH.replace("CORE", &sched_getcpu().unwrap().to_string()));
        survey.add_node(node, &["/api/status", "top --once", "functions"]);
    }
    let mut expected = listed();
    expected.retain(|line| !offline::KINDS.iter().any(|kind| line.starts_with(kind)));
    // After a timeout, the assertion below names what is missing.
    _ = cluster_tests::wait::until_true("all interfaces", 3 * DEADLINE, || {
        survey.poll();
        expected.is_subset(&survey.found)
    });
    assert_found(&expected, &survey.found);
    drop(survey);
    fs::remove_dir_all(folder).unwrap();
}

fn start_with(folder: &Path, name: &str, config: &str) -> Node {
    let file = folder.join(format!("{name}.toml"));
    fs::write(&file, config.replace("FOLDER", folder.to_str().unwrap())).unwrap();
    Node::start_file(&file)
}

fn local_commands(folder: &Path, survey: &mut Survey) {
    fs::write(folder.join("wrong.toml"), "[embedded]\nmemroy = 1\n").unwrap();
    fs::write(
        folder.join("pools.yml"),
        "web:\n  listen: 127.0.0.1:22121\n  servers:\n   - 127.0.0.1:11211:1\n",
    )
    .unwrap();
    for (command, arguments) in [
        ("check", "wrong.toml"),
        ("import", "pools.yml"),
        ("pki init", "ca"),
        ("pki node", "ca --id 2"),
        ("pki show", "ca/0000000000000002.crt"),
    ] {
        let words = format!("{command} {arguments} --json");
        let output = Command::new(SMARTSWITCH).args(words.split(' ')).current_dir(folder).output().unwrap();
        survey.add_fields(&format!("field {command}"), &serde_json::from_slice(&output.stdout).unwrap());
    }
}

fn presets(folder: &Path, survey: &mut Survey) {
    let data = folder.join("mirror");
    for preset in of_kind("preset ") {
        let mirror = format!("{preset}=http://127.0.0.1:1");
        drop(Node::start_with(&[
            "--mirror",
            &mirror,
            "--data",
            data.to_str().unwrap(),
            "--capacity",
            "1GiB",
        ]));
        survey.found.insert(format!("preset {preset}"));
    }
}

/// Looks for the item by which nodes of all releases notice a writer that the directory does not list.
fn marker(folder: &Path, survey: &mut Survey) {
    let node = start(folder, "cut-off", 2, CUT_OFF);
    for key in of_kind("marker ") {
        wait_true(&key, || {
            node.ask("set a 0 0 1\r\n1\r\n");
            ask(node.address("memcached "), &format!("get {key}\r\n")).starts_with("VALUE")
        });
        survey.found.insert(format!("marker {key}"));
    }
}

/// Starts a node with all parts but the packet path, and uses it: some fields and metrics exist only then.
fn all_parts(folder: &Path, survey: &mut Survey) {
    let parts = ALL_PARTS.replace("FOLDER", folder.to_str().unwrap());
    let stores = stores(folder, "127.0.0.1:11211");
    let node = start(folder, "data", 1, &format!("listen = \"127.0.0.1:0\"\n{stores}{parts}"));
    for listener in ["pool web ", "route front "] {
        wait_true(listener, || {
            ask(node.address(listener), "set a 0 0 1\r\n1\r\nget a\r\n").contains("VALUE")
        });
    }
    wait("the origin's name", || json(&node, "directory ls /origin").get(0).map(drop));
    files(&node, survey);
    for job in ["get", "forget"] {
        let url = format!("http://{}/api/content/{job}?path=/web/v2/job.txt&nodes=all", node.admin);
        let mut response = agent().post(url).header("x-smartswitch", "1").send_empty().unwrap();
        for line in response.body_mut().read_to_string().unwrap().lines().filter(|line| !line.is_empty()) {
            survey.add_fields(&format!("field /api/content/{job}"), &serde_json::from_str(line).unwrap());
        }
    }
    let sources = &[
        "/api/status",
        "directory ls /",
        "directory members",
        "directory resolve /node",
        "directory status",
        "hdfs status",
        "ls",
        "ls docs",
        "ls web/v2",
        "reload --dry-run",
        "status",
        "status --all",
        "stream status",
        "top --once",
        "where docs/one.txt",
        "where web/v2/two.txt",
    ];
    survey.add_node(node, sources);
}

/// Requests a file by each form of URL, and collects the headers of the responses.
fn files(node: &Node, survey: &mut Survey) {
    let common = node.address("files http://");
    for (form, address, target) in [
        ("/ORIGIN/PATH of a folder", common, "/docs/one.txt"),
        ("/ORIGIN/PATH of a server", common, "/web/v2/two.txt"),
        ("/PATH at the origin's own address", "127.0.0.1:8001".parse().unwrap(), "/v2/two.txt"),
        ("/v2/PATH?ns=HOST", common, "/v2/two.txt?ns=127.0.0.1:8000"),
        ("as a proxy", common, "http://127.0.0.1:8000/v2/two.txt"),
    ] {
        let mut client = BufReader::new(connect(address));
        let status = ask_line(
            &mut client,
            &format!("GET {target} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n"),
        );
        assert!(status.starts_with("HTTP/1.1 200"), "{form}: {status}");
        let rest = read_to_string(client).unwrap().to_lowercase();
        for header in of_kind(&format!("files {form}: ")) {
            if rest.lines().any(|line| line.starts_with(&format!("{}:", header.to_lowercase()))) {
                survey.found.insert(format!("files {form}: {header}"));
            }
        }
    }
    let request = agent().get(format!("http://{common}/docs/")).header("accept", "application/json");
    let listing = request.call().unwrap().body_mut().read_to_vec().unwrap();
    survey.add_fields("files listing", &serde_json::from_slice(&listing).unwrap());
}

/// Starts two nodes by `init` and `join`, and collects the files that these commands write.
fn joined_nodes(folder: &Path, survey: &mut Survey) {
    let mut set_up = |step: &str, host: &str, command: &str| {
        run(folder, &format!("{command} --config {host}/node.toml"));
        for file in fs::read_dir(folder.join(host).join("pki")).unwrap() {
            survey.found.insert(format!("written {step} pki/{}", file.unwrap().file_name().display()));
        }
        folder.join(host).join("node.toml")
    };
    let first =
        Node::start_file(&set_up("init", "first", "init --address 127.0.0.2 --data first --capacity 0"));
    let join = format!("join {}", json(&first, "token create")["token"].as_str().unwrap());
    set_up("join", "second", &format!("{join} --address 127.0.0.3 --data second --capacity 0"));
    let second = Node::start_file(&set_up("join again", "second", &join));
    survey.add_node(first, &["/api/fleet", "token create", "token list"]);
    survey.add_node(second, &[]);
}

fn mounted_ca(folder: &Path, survey: &mut Survey) {
    let node = start_with(folder, "mounted", MOUNTED_CA);
    for command in ["config diff", "config apply", "config show", "config rollback --dry-run"] {
        survey.add_fields(&format!("field {command}"), &json(&node, command));
    }
    survey.add_node(node, &["/api/status", "/api/fleet", "directory ls /record"]);
}
