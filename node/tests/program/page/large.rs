//! An invented fleet of 1,000 nodes. The product's code makes the view from invented answers, and a proxy serves it with a real node's page.

use std::io::{BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;

use naming::{NodeId, Rack};
use node::status::fleet::{Answer, Fleet};
use node_part::report::{Report, Traffic, Transfer};

use super::{ENTER, TAB};
use crate::support::browser::Browser;
use crate::support::{Node, assert_has, connect, line, smartswitch};

/// A name that would act in a page or in a terminal, if it were not treated as text.
const ODD: &str = "<img src=x>\x1b[2J\nforged";

fn answer(number: u64, seconds: u64) -> (NodeId, Rack, Answer) {
    let bytes = (seconds * (40 + number % 17)) << 20;
    let traffic = |requests: u64, share: u64| Traffic {
        requests: seconds * requests,
        served_bytes: bytes / share,
        peer_bytes: bytes / share / 4,
        origin_bytes: bytes / share / (5 + number % 7),
        ..Traffic::default()
    };
    let bypasses = [("no-store".to_owned(), 900), ("method".to_owned(), 70)].into();
    let services = [
        ("files", Traffic { bypasses, ..traffic(90, 1) }),
        ("hdfs", traffic(20, 2)),
        ("kafka", traffic(45, 8)),
    ];
    let (length, position, sources) = (140 << 30, (60 << 30) - (number << 22), [number / 2, number / 3]);
    let label = "/models/llama/weights.safetensors".to_owned();
    let mut report = Report {
        name: format!("tor-{number}"),
        version: "0.3.0+1a2b3c4d".to_owned(),
        uptime_ms: seconds * 1000,
        problems: Vec::new(),
        settings: Vec::new(),
        omits_settings: false,
        config: None,
        traffic: services.map(|(name, traffic)| (name.to_owned(), traffic)).into(),
        transfers: vec![Transfer { id: 1, label, length, position, bytes_per_s: 900 << 20, sources }],
    };
    if number == 777 {
        (report.name, report.problems) = (ODD.to_owned(), vec![format!("content: {}", ODD.repeat(40))]);
    }
    let answer = match number {
        901..=906 => Answer::Down,
        950 => Answer::Silent("no reply within 2000 ms".to_owned()),
        _ => Answer::Report(report.bounded()),
    };
    let zone = (number - 1) / 25;
    let rack = format!("{}/row{}/r{number}", ["ams", "fra", "iad", "sin"][zone as usize / 10], zone % 10);
    (NodeId::new(number).unwrap(), rack.parse().unwrap(), answer)
}

/// Answers `/api/fleet` itself, and passes other requests on to `admin`.
fn start_proxy(admin: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for (seconds, client) in (86_400..).zip(listener.incoming()) {
            let mut client = BufReader::new(client.unwrap());
            std::thread::spawn(move || {
                let request = line(&mut client);
                while !line(&mut client).trim().is_empty() {}
                if request.starts_with("GET /api/fleet") {
                    let fleet =
                        Fleet::new(NodeId::FIRST, (1..=1000).map(|number| answer(number, seconds)).collect());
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
    let text = smartswitch(&["status", "--all", "--admin", &start_proxy(node.admin).to_string()], 1);
    assert_has(&text, &["healthy (992), down (6)", "992 nodes are not listed", "8 of 1000"]);
    assert!(text.lines().count() < 100, "{text}");
    assert!(text.contains("forged") && !text.contains('\x1b') && !text.contains("\nforged"), "{text}");
}

/// With a folder in `SMARTSWITCH_SCREENSHOTS`, the test leaves pictures of the page there.
#[test]
fn the_page_stays_short_with_1000_nodes_and_works_by_keyboard() {
    let (node, browser) = (Node::start(), Browser::start());
    browser.open(&format!("http://{}/", start_proxy(node.admin)));
    browser.wait_for_text("main", &["992 of 1000", "HDFS", "Kafka", "993 readers", "Show all 40 zones"]);
    browser.wait_for_text("#nodes tbody tr", &["sin/row6", "6 of 25 unhealthy"]);
    assert!(browser.count("tbody tr") < 60);

    browser.press(&["/", TAB, ENTER].concat());
    assert_eq!(browser.count("#nodes .inner"), 25);
    browser.wait("document.querySelector('.area.kafka')");
    assert_eq!(
        browser.evaluate("document.activeElement.id"),
        "zone-sin/row6",
        "the focus outlasts a refresh"
    );
    browser.press(ENTER);
    browser.evaluate("document.getElementById('all-unwell').click()");

    let mut colors = Vec::new();
    for (scheme, width) in [("light", 1200), ("dark", 360)] {
        browser.prefer(scheme);
        browser.resize(width, 2200);
        let overflow = "[document.documentElement, ...document.querySelectorAll('.card')].filter(box => box.scrollWidth > box.clientWidth)";
        assert_eq!(
            browser.evaluate(&format!("{overflow}.map(box => box.innerText)")),
            serde_json::json!([]),
            "{width} px"
        );
        colors.push(browser.evaluate("getComputedStyle(document.body).backgroundColor"));
        if let Some(folder) = std::env::var_os("SMARTSWITCH_SCREENSHOTS") {
            browser.screenshot(&PathBuf::from(folder).join(format!("{scheme}.png")));
        }
    }
    assert_ne!(colors[0], colors[1]);

    browser.press("/R777");
    assert_eq!(browser.count("#nodes tbody tr"), 1);
    browser.wait_for_text("#nodes", &["<img src=x>", "degraded"]);
    assert_eq!((browser.count("main img"), browser.errors()), (0, Vec::new()));
}
