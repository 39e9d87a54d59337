//! `docs/metrics.md` lists the exported metrics that an alert, the dashboard or a guide names. `make metrics` writes it anew.
#![cfg(feature = "dpdk")]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::process::Command;

use cluster_tests::config::{fabric_section, peer_section};
use cluster_tests::metric_names;
use nix::sched::{CloneFlags, sched_getcpu, unshare};

use crate::support::{Node, agent, fresh_directory, make_authority, said, wait, write_config};

/// The page is generated from this line on.
const MARKER: &str = "<!-- `make metrics` generates the rest of this page from the binary. -->\n";

/// The headings, with the first words of their metrics. All other metrics stand under the first heading.
const SECTIONS: [(&str, &[&str]); 11] = [
    ("Node", &[]),
    ("Files and the HTTP cache", &["content", "http"]),
    ("memcached pools and routes over TCP", &["proxy", "route", "server"]),
    ("Built-in memcached server", &["embedded"]),
    ("eBPF cache for TCP", &["kernel"]),
    ("HDFS", &["hdfs"]),
    ("Kafka", &["kafka"]),
    ("Directory", &["directory"]),
    ("Connections between nodes", &["fabric", "join"]),
    ("Packet path", &["bridge", "filter", "function", "interests", "port", "stations", "worker"]),
    ("memcached pools on the packet path", &["pool"]),
];

/// A configuration with every part. No origin, NameNode, broker or function answers.
const ALL_PARTS: &str = r#"
proxy = { kernel_path = "xdp" }
join = { listen = "127.0.0.1:6365" }
embedded = { listen = "127.0.0.1:11211", disk = "FOLDER", capacity = "128MiB" }
content = { disk = "FOLDER", capacity = "1GiB", clients = ["127.0.0.0/8", "192.0.2.0/24"] }
origin = [{ name = "web", url = "http://192.0.2.254:1/", intercept = true }]
route = [{ name = "front", listen = "198.51.100.1:0", pool = "web" }]
function = [{ name = "firewall", socket = "FOLDER/f.sock" }]
filter = [{ name = "errors", port = 514, where = 'message.contains("error")' }]

[[pool]]
name = "web"
listen = "127.0.0.1:0"
vip = "192.0.2.100"
coherence = "fabric"
clients = ["127.0.0.0/8", "192.0.2.0/24"]
server = [{ name = "127.0.0.1:11211", mac = "02:00:00:00:01:01" }]

[[pool]]
name = "own"
vip = "192.0.2.101"
store = "embedded"
clients = ["192.0.2.0/24"]

[hdfs]
cluster = "test"
namenodes = ["127.0.0.1:1"]
web = "127.0.0.1:0"
web_namenodes = ["127.0.0.1:1"]

[kafka]
brokers = ["127.0.0.1:1"]
view = [{ topic = "errors", source = "clicks", where = "value.status >= 500" }]

[dataplane]
cores = [CORE]
huge_pages = "never"
host_interface = "ss0"
port = [{ name = "clients", device = "net_ring0" }]
"#;

/// Metrics that appear only some time after the start, or after a request.
const LATE: [&str; 7] = [
    "smartswitch_content_requests_total",
    "smartswitch_directory_behind_entries",
    "smartswitch_intercept_connections_total",
    "smartswitch_kafka_broker_alive",
    "smartswitch_kafka_topic_lag",
    "smartswitch_kernel_tcp_attached",
    "smartswitch_proxy_requests_total",
];

#[derive(Default)]
struct Family<'a> {
    kind: &'a str,
    labels: BTreeSet<&'a str>,
    help: &'a str,
}

#[test]
fn root_the_page_lists_the_metrics_of_the_binary() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/metrics.md");
    let page = fs::read_to_string(&path).unwrap();
    let (introduction, documented) = page.split_once(MARKER).unwrap();
    let scraped = scrape();
    let used = names_in_use(introduction);
    let mut families = parse(&scraped);
    families.retain(|name, _| used.contains(*name));
    let exported = render(&families);
    if std::env::var_os("SMARTSWITCH_WRITE_METRICS").is_some() {
        return fs::write(&path, [introduction, MARKER, &exported].concat()).unwrap();
    }
    let [old, new] = [documented, &exported].map(|text| text.lines().collect::<BTreeSet<_>>());
    let changed: Vec<_> = old.symmetric_difference(&new).collect();
    assert!(documented == exported, "docs/metrics.md is outdated; run `make metrics`: {changed:#?}");
}

/// Returns the metrics that the alerts, the dashboard, the guides and the page's `introduction` name.
/// A series of a histogram, such as `_bucket`, also names its family.
fn names_in_use(introduction: &str) -> BTreeSet<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut files = vec![root.join("ops/monitoring/rules.yml"), root.join("ops/monitoring/dashboard.json")];
    for entry in fs::read_dir(root.join("docs")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "md") && !path.ends_with("metrics.md") {
            files.push(path);
        }
    }
    let mut texts: Vec<_> = files.iter().map(|file| fs::read_to_string(file).unwrap()).collect();
    texts.push(introduction.to_owned());

    let mut names = BTreeSet::new();
    for name in texts.iter().flat_map(|text| metric_names::of(text)) {
        let family = ["_bucket", "_sum", "_count"].iter().find_map(|suffix| name.strip_suffix(suffix));
        names.insert(name.to_owned());
        names.extend(family.map(str::to_owned));
    }
    names
}

/// Returns `/metrics` of two nodes in a network namespace of their own. The second one is beside a bridge, and gives the directory a follower.
fn scrape() -> String {
    unshare(CloneFlags::CLONE_NEWNET).expect("this test needs root");
    // The route listens on a bridge, so that the node has an interface for its eBPF programs.
    for words in ["link set lo up", "link add br0 up type bridge", "address add 198.51.100.1/24 dev br0"] {
        said(Command::new("ip").args(words.split(' ')), 0);
    }
    let folder = fresh_directory();
    make_authority(&folder.join("pki"));
    let core = sched_getcpu().unwrap().to_string();
    let parts = ALL_PARTS.replace("FOLDER", folder.to_str().unwrap()).replace("CORE", &core);
    let beside_bridge =
        format!("dataplane = {{ cores = [{core}], huge_pages = \"never\", bridge = \"br0\" }}");
    let nodes = [start(&folder, 1, 2, &parts), start(&folder, 2, 1, &beside_bridge)];
    nodes[0].ask("get a\r\n");
    agent().get("http://127.0.0.1:9340/web/a").call().unwrap();
    let text = wait(&format!("all of {LATE:?}"), || {
        let text: String = nodes.iter().map(|node| node.http("/metrics").1).collect();
        LATE.iter().all(|name| text.contains(name)).then_some(text)
    });
    drop(nodes);
    fs::remove_dir_all(folder).unwrap();
    text
}

fn start(folder: &Path, id: u8, peer: u8, parts: &str) -> Node {
    let fabric = fabric_section(id, format!("127.0.0.{id}:6364"), &folder.join("pki"));
    let peer = peer_section(peer, format!("127.0.0.{peer}:6364"));
    let config = format!(
        r#"node = {{ id = "{id}", address = "192.0.2.254/24" }}
        admin = {{ listen = "127.0.0.1:0" }}
        directory = {{ founders = ["1", "2"] }}
        {parts}
        {fabric}{peer}"#
    );
    Node::start_file(&write_config(&format!("metrics-page-{id}"), &config))
}

/// Reads Prometheus' text format. A family gets the labels of all its samples, except `le`.
fn parse(text: &str) -> BTreeMap<&str, Family<'_>> {
    let mut families = BTreeMap::<_, Family<'_>>::new();
    let mut name = "";
    for line in text.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            let help;
            (name, help) = rest.split_once(' ').unwrap();
            families.entry(name).or_default().help = help;
        } else if let Some(rest) = line.strip_prefix("# TYPE ") {
            families.entry(name).or_default().kind = rest.split_once(' ').unwrap().1;
        } else if let Some((_, labels)) = line.split_once('{') {
            let labels = labels.split("\",").filter_map(|label| Some(label.split_once('=')?.0));
            families.entry(name).or_default().labels.extend(labels.filter(|label| *label != "le"));
        }
    }
    families
}

fn render(families: &BTreeMap<&str, Family<'_>>) -> String {
    let mut tables = SECTIONS.map(|_| String::new());
    for (name, Family { kind, labels, help }) in families {
        let word = name.split('_').nth(1).unwrap();
        let section = SECTIONS.iter().position(|(_, words)| words.contains(&word)).unwrap_or(0);
        let labels = labels.iter().map(|label| format!("`{label}`")).collect::<Vec<_>>().join(", ");
        let table = &mut tables[section];
        if table.is_empty() {
            let (heading, _) = SECTIONS[section];
            write!(table, "\n## {heading}\n\n| metric | type | labels | help |\n|---|---|---|---|\n")
                .unwrap();
        }
        writeln!(table, "| `{name}` | {kind} | {labels} | {} |", help.replace('|', "\\|")).unwrap();
    }
    tables.concat()
}
