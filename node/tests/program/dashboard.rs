//! Runs the queries of the dashboard in a real Prometheus, after known traffic.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::thread;
use std::time::{SystemTime, UNIX_EPOCH};

use cluster_tests::loopback::free_address;
use serde_json::{Value, json};

use crate::support::daemon::Daemon;
use crate::support::{Node, agent, ask, fresh_directory, wait, write_config};

const DASHBOARD: &str = include_str!("../../../ops/monitoring/dashboard.json");
/// Length of each file at the origin and in the folder.
const FILE_BYTES: usize = 2 << 20;
/// Length of a range request, which is far less than a chunk.
const RANGE_BYTES: usize = 4 << 10;
/// Number of range requests.
const RANGES: usize = 20;

/// Starts an HTTP origin. The path `/broken` gets 500, `/uncacheable` must not be stored, and any other is a cacheable file.
fn start_origin() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || respond(stream));
        }
    });
    address
}

fn respond(mut stream: TcpStream) -> io::Result<()> {
    let lines = BufReader::new(&stream).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let head = head.join("\n").to_lowercase();
    let etag = "ETag: \"0123456789abcdef0123456789abcdef\"\r\n";
    let range = head.lines().find_map(|line| line.strip_prefix("range: bytes=")?.split_once('-'));
    let (status, headers, length) = if head.contains(" /broken ") {
        (500, String::new(), 0)
    } else if head.contains(" /uncacheable ") {
        (200, "Cache-Control: no-store\r\n".to_owned(), FILE_BYTES)
    } else if head.contains("if-none-match:") {
        (304, etag.to_owned(), FILE_BYTES)
    } else if let Some((first, last)) = range {
        let first: usize = first.parse().unwrap();
        let last = last.parse::<usize>().unwrap_or(FILE_BYTES).min(FILE_BYTES - 1);
        (206, format!("{etag}Content-Range: bytes {first}-{last}/{FILE_BYTES}\r\n"), last + 1 - first)
    } else {
        (200, etag.to_owned(), FILE_BYTES)
    };
    write!(
        stream,
        "HTTP/1.1 {status} Status\r\n{headers}Content-Length: {length}\r\nConnection: close\r\n\r\n"
    )?;
    if status == 304 || head.starts_with("head ") {
        return Ok(());
    }
    stream.write_all(&vec![0; length])
}

/// A Prometheus that scrapes one node each second.
struct Prometheus {
    _daemon: Daemon,
    address: SocketAddr,
}

impl Prometheus {
    fn start(node: &Node) -> Self {
        let folder = fresh_directory();
        let job =
            json!({"job_name": "smartswitch", "static_configs": [{"targets": [node.admin.to_string()]}]});
        let config = json!({"global": {"scrape_interval": "1s"}, "scrape_configs": [job]});
        std::fs::write(folder.join("prometheus.yml"), config.to_string()).unwrap();
        let address = SocketAddr::from(free_address().unwrap());
        let mut command = Command::new("prometheus");
        command.current_dir(folder);
        let options =
            format!("--config.file=prometheus.yml --storage.tsdb.path=data --web.listen-address={address}");
        Self { _daemon: Daemon::start_with(command, "prometheus", &options), address }
    }

    /// Evaluates a query at a Unix time. Returns `None` if Prometheus is not ready or refuses the query.
    fn query(&self, query: &str, time_s: f64) -> Option<Vec<(Value, f64)>> {
        let request = agent().get(format!("http://{}/api/v1/query", self.address));
        let mut response = request.query("query", query).query("time", format!("{time_s:.3}")).call().ok()?;
        let response: Value = serde_json::from_reader(response.body_mut().as_reader()).ok()?;
        let sample = |series: &Value| {
            (series["metric"].clone(), series["value"][1].as_str().unwrap().parse::<f64>().unwrap())
        };
        Some(response["data"]["result"].as_array()?.iter().map(sample).collect())
    }

    /// Waits for a scrape that begins after this call, and returns its Unix time.
    fn next_scrape(&self) -> f64 {
        let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64();
        let called = now();
        wait("a scrape", || {
            let scraped = self.query("timestamp(smartswitch_uptime_seconds)", now())?.first()?.1;
            (scraped > called).then_some(scraped)
        })
    }

    /// Evaluates all queries of the dashboard over `seconds` before `end_s`. The keys are `panel title: legend`.
    fn graphs(&self, end_s: f64, seconds: f64) -> BTreeMap<String, f64> {
        let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
        let range = format!("{:.0}ms", seconds * 1000.0);
        let mut graphs = BTreeMap::new();
        for panel in dashboard["panels"].as_array().unwrap() {
            for target in panel["targets"].as_array().unwrap() {
                let query = target["expr"].as_str().unwrap().replace("$__rate_interval", &range);
                let series = self.query(&query, end_s).unwrap_or_else(|| panic!("this query fails: {query}"));
                for (labels, value) in series {
                    let mut legend = target["legendFormat"].as_str().unwrap().to_owned();
                    for (name, label) in labels.as_object().unwrap() {
                        legend =
                            legend.replace(&["{{", name.as_str(), "}}"].concat(), label.as_str().unwrap());
                    }
                    graphs.insert(format!("{}: {legend}", panel["title"].as_str().unwrap()), value);
                }
            }
        }
        graphs
    }
}

/// Returns the status and the length of the body.
fn get(node: &Node, path: &str, range: Option<&str>) -> (u16, usize) {
    let mut request = agent().get(format!("http://{}/{path}", node.address("files http://")));
    if let Some(range) = range {
        request = request.header("range", range);
    }
    let mut response = request.call().unwrap();
    (response.status().as_u16(), response.body_mut().read_to_vec().unwrap().len())
}

/// Sends three requests to the pool `web`, of which one misses, and one request to the pool `dead`.
fn use_pools(node: &Node) {
    assert_eq!(
        node.ask("set a 0 0 1\r\n1\r\nget a\r\nget b\r\n"),
        "STORED\r\nVALUE a 0 1\r\n1\r\nEND\r\nEND\r\n"
    );
    assert!(ask(node.pool("dead"), "get a\r\n").starts_with("SERVER_ERROR"));
}

/// Sends `RANGES + 5` HTTP requests, of which one is for the folder and one fails.
fn read_files(node: &Node) {
    for path in ["depot/file", "depot/file", "depot/uncacheable", "folder/file"] {
        assert_eq!(get(node, path, None), (200, FILE_BYTES), "{path}");
    }
    for first in (0..RANGES).map(|index| index * 100_000) {
        let range = format!("bytes={first}-{}", first + RANGE_BYTES - 1);
        assert_eq!(get(node, "depot/file", Some(&range)), (206, RANGE_BYTES));
    }
    assert_eq!(get(node, "depot/broken", None), (500, 0));
    node.wait_metric("smartswitch_content_responses_total", (RANGES + 5) as f64);
}

#[test]
fn the_dashboard_shows_what_clients_got() {
    let folder = fresh_directory();
    std::fs::write(folder.join("file"), vec![0_u8; FILE_BYTES]).unwrap();
    let origin = start_origin();
    let (_memcached, server) = Daemon::memcached("");
    let dead = free_address().unwrap();
    let config = format!(
        "admin.listen = '127.0.0.1:0'\ncontent.listen = '127.0.0.1:0'\n\
         [[origin]]\nname = 'depot'\nurl = 'http://{origin}/'\n\
         [[origin]]\nname = 'folder'\npath = {folder:?}\n\
         [[pool]]\nname = 'web'\nlisten = '127.0.0.1:0'\nserver = [{{ name = '{server}' }}]\n\
         [[pool]]\nname = 'dead'\nlisten = '127.0.0.1:0'\nserver = [{{ name = '{dead}' }}]\n"
    );
    let node = Node::start_file(&write_config("dashboard", &config));
    // The series of a pool appear with their first request.
    use_pools(&node);
    let prometheus = Prometheus::start(&node);

    let start_s = prometheus.next_scrape();
    use_pools(&node);
    read_files(&node);
    let end_s = prometheus.next_scrape();
    // The range just includes both scrapes, so `rate` has almost nothing to extrapolate.
    let seconds = end_s - start_s + 0.002;
    let graphs = prometheus.graphs(end_s + 0.001, seconds);

    let graph = |name: &str| *graphs.get(name).unwrap_or_else(|| panic!("no `{name}` in {graphs:#?}"));
    for (name, expected) in [
        ("HTTP requests: depot", RANGES + 4),
        ("HTTP requests: folder", 1),
        ("HTTP failures: depot server_error", 1),
        ("HTTP failures: depot cut", 0),
        ("HTTP failures: folder server_error", 0),
        ("memcached requests: web", 3),
        ("memcached requests: dead", 1),
        ("memcached failures: web", 0),
        ("memcached failures: dead", 1),
        ("Bytes that clients got: HTTP depot", 3 * FILE_BYTES + RANGES * RANGE_BYTES),
        ("Bytes that clients got: HTTP folder", FILE_BYTES),
        ("Bytes for clients of HTTP origins, by source: memory", FILE_BYTES + RANGES * RANGE_BYTES),
    ] {
        let shown = graph(name) * seconds;
        let expected = expected as f64;
        assert!((shown - expected).abs() <= expected * 0.005, "`{name}` shows {shown}, not {expected}");
    }
    for name in ["HTTP waits (p99): depot", "HTTP waits (p99): folder", "memcached waits (p99): web"] {
        assert!(graph(name) > 0.0, "`{name}` shows {}", graph(name));
    }
}
