//! An invented fleet of 1,000 nodes. The product's code makes the view from invented answers, and a proxy serves it with a real node's page.

use std::io::{BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};

use cluster_tests::browser::{Browser, ENTER, TAB};
use naming::{NodeId, Rack};
use node::status::fleet::{Answer, Fleet};
use node_part::report::{Report, Traffic, Transfer, Upstream, Waits};

use super::check_layout;
use crate::support::{Node, assert_has, connect, line, smartswitch};

/// A name that would act in a page or in a terminal, if it were not treated as text.
const ODD: &str = "<img src=x>\x1b[2J\nforged";

/// In a fleet that `fails`, an origin is dead for all nodes, and eight nodes are unwell.
fn answer(number: u64, seconds: u64, fails: bool) -> (NodeId, Rack, Answer) {
    let bytes = (seconds * (40 + number % 17)) << 20;
    let traffic = |requests: u64, share: u64| Traffic {
        requests: seconds * requests,
        waits: Waits {
            counts: [80, 15, 5, 0, 0, 0, 0, 0, 0, 0].map(|count| seconds * count),
            sum_us: seconds * 140_000,
        },
        served_bytes: bytes / share,
        peer_bytes: bytes / share / 4,
        origin_bytes: bytes / share / (5 + number % 7),
        ..Traffic::default()
    };
    let bypasses = [("no-store".to_owned(), 900), ("method".to_owned(), 70)].into();
    let failures = if fails { seconds * 3 } else { 0 };
    let upstream = |kind: &str, name: &str, traffic| Upstream {
        kind: kind.into(),
        name: name.into(),
        traffic,
        problem: None,
    };
    let problem = "requests for origin models keep failing: the last one got 502 Bad Gateway (unreachable); check that origin";
    let upstreams = vec![
        Upstream {
            problem: fails.then(|| problem.to_owned()),
            ..upstream("origin", "models", Traffic { failures, ..traffic(60, 2) })
        },
        upstream("origin", if fails { ODD } else { "registry" }, traffic(30, 2)),
        upstream("hdfs", "warehouse", traffic(20, 2)),
        upstream("kafka", "broker-1.example:9092, broker-2.example:9092", traffic(45, 8)),
    ];
    let services = [
        ("files", Traffic { failures, bypasses, ..traffic(90, 1) }),
        ("hdfs", traffic(20, 2)),
        ("kafka", traffic(45, 8)),
    ];
    let (length, position, sources) = (140 << 30, (60 << 30) - (number << 22), [number / 2, number / 3]);
    let label = "/models/llama/weights.safetensors".to_owned();
    let mut report = Report {
        name: format!("cache-fra-production-rack-{number:04}"),
        version: "0.3.0+1a2b3c4d".to_owned(),
        uptime_ms: seconds * 1000,
        upstreams,
        traffic: services.map(|(name, traffic)| (name.to_owned(), traffic)).into(),
        transfers: vec![Transfer { id: 1, label, length, position, bytes_per_s: 900 << 20, sources }],
        ..Report::default()
    };
    if fails && number == 777 {
        (report.name, report.problems) = (ODD.to_owned(), vec![format!("content: {}", ODD.repeat(40))]);
    }
    let answer = match number {
        901..=906 if fails => Answer::Down,
        950 if fails => Answer::Silent("no reply within 2000 ms".to_owned()),
        _ => Answer::Report(report.bounded()),
    };
    let zone = (number - 1) / 25;
    let rack = format!("{}/row{}/r{number}", ["ams", "fra", "iad", "sin"][zone as usize / 10], zone % 10);
    (NodeId::new(number).unwrap(), rack.parse().unwrap(), answer)
}

/// Answers `/api/fleet` itself, and passes other requests on to `admin`.
fn start_proxy(admin: SocketAddr, fails: bool) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for (seconds, client) in (86_400..).zip(listener.incoming()) {
            let mut client = BufReader::new(client.unwrap());
            std::thread::spawn(move || {
                let request = line(&mut client);
                while !line(&mut client).trim().is_empty() {}
                if request.starts_with("GET /api/fleet") {
                    let fleet = Fleet::new(
                        NodeId::FIRST,
                        (1..=1000).map(|number| answer(number, seconds, fails)).collect(),
                    );
                    let body = serde_json::to_string(&fleet).unwrap();
                    let head =
                        format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}", body.len());
                    _ = client.get_mut().write_all(format!("{head}\r\n\r\n{body}").as_bytes());
                } else if !request.is_empty() {
                    let mut node = connect(admin);
                    node.write_all(
                        format!("{request}host: localhost\r\nconnection: close\r\n\r\n").as_bytes(),
                    )
                    .unwrap();
                    _ = std::io::copy(&mut node, client.get_mut());
                }
            });
        }
    });
    address
}

#[test]
fn a_terminal_shows_1000_nodes_on_a_few_screens() {
    let node = Node::start();
    let text = smartswitch(&["status", "--all", "--admin", &start_proxy(node.admin, true).to_string()], 1);
    assert_has(&text, &["healthy (992), down (6)", "992 nodes are not listed", "8 of 1000"]);
    assert!(text.lines().count() < 100, "{text}");
    assert_eq!(text.matches("keep failing").count(), 1, "{text}");
    assert_has(&text, &["at 993 of 993 nodes"]);
    assert!(text.contains("forged") && !text.contains('\x1b') && !text.contains("\nforged"), "{text}");
}

#[test]
fn a_healthy_fleet_of_1000_nodes_shows_no_alarm() {
    let node = Node::start();
    let browser = Browser::start();
    browser.open(&format!("http://{}/", start_proxy(node.admin, false)));
    browser.wait_for_text("main", &["1000 of 1000", "Mean wait 1.4 ms p99 ≤ 25 ms"]);
    assert_eq!(browser.count(".alarm"), 0);
    check_layout(&browser, "thousand-healthy");
}

#[test]
fn the_page_stays_short_with_1000_nodes_and_works_by_keyboard() {
    let (node, browser) = (Node::start(), Browser::start());
    browser.open(&format!("http://{}/", start_proxy(node.admin, true)));
    browser.wait_for_text("main", &["992 of 1000", "HDFS", "Kafka", "993 readers", "Show all 40 zones"]);
    browser.wait_for_text("#nodes tbody tr", &["sin/row6", "6 of 25 unhealthy"]);
    assert!(browser.count("tbody tr") < 60);

    browser.wait_for_text("#outages", &["origin models", "At 993 of 993 nodes"]);
    assert_eq!(browser.count("#outages .failing"), 1);

    browser.evaluate("document.getElementById('all-readers-0').focus()");
    browser.press(&[TAB, ENTER].concat());
    assert_eq!(browser.count("#nodes .inner"), 25);
    browser.wait("document.querySelector('.area.kafka')");
    assert_eq!(
        browser.evaluate("document.activeElement.id"),
        "zone-sin/row6",
        "the focus outlasts a refresh"
    );
    browser.press(ENTER);
    check_layout(&browser, "thousand-failing");
    let background = || browser.evaluate("getComputedStyle(document.body).backgroundColor");
    browser.prefer("light");
    let light = background();
    browser.prefer("dark");
    assert_ne!(background(), light);
    browser.click("#all-unwell");
    check_layout(&browser, "thousand-dark");

    browser.press("/LLAMA");
    browser.wait_for_text("main", &["/models/llama/weights.safetensors"]);
    browser.evaluate("document.activeElement.blur()");
    browser.press("/warehouse");
    browser.wait_for_row("#upstreams", "HDFS warehouse", &[("Failed", "0")]);
    assert_eq!(browser.count("tbody tr"), 1);
    browser.evaluate("document.activeElement.blur()");
    browser.press("/R777");
    assert_eq!(browser.count("#nodes tbody tr"), 1);
    browser.wait_for_text("#nodes", &["<img src=x>", "degraded"]);
    assert_eq!((browser.count("main img"), browser.errors()), (0, Vec::new()));
}
