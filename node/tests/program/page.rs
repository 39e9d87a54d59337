//! The view of the fleet, in headless Chromium and in `status --all`: with three real nodes, and with 1,000 invented ones.

mod counts;
mod large;
mod nodes;
mod outages;
mod racks;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cluster_tests::browser::{Browser, ENTER, TAB};
use cluster_tests::loopback::free_address;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use crate::support::{Node, agent, ask, assert_has, wait};
use racks::{MIB, Racks, fleet_of};

/// Checks that the page fits a phone and a laptop. With a folder in `SMARTSWITCH_SCREENSHOTS`, leaves pictures there.
#[track_caller]
fn check_layout(browser: &Browser, name: &str) {
    for width in [390, 1280] {
        browser.resize(width, 900);
        if let Some(folder) = std::env::var_os("SMARTSWITCH_SCREENSHOTS") {
            browser
                .resize(width, browser.evaluate("document.documentElement.scrollHeight").as_u64().unwrap());
            browser.screenshot(&PathBuf::from(folder).join(format!("{name}-{width}.png")));
        }
        let boxes = "[document.documentElement, ...document.querySelectorAll('.card:not(.shards)')]";
        let overflow =
            format!("{boxes}.filter(box => box.scrollWidth > box.clientWidth).map(box => box.innerText)");
        assert_eq!(browser.evaluate(&overflow), json!([]), "{name} at {width} px");
    }
    browser.resize(1280, 900);
}

fn health(fleet: &Value) -> Vec<&str> {
    fleet["nodes"].as_array().unwrap().iter().map(|node| node["health"].as_str().unwrap()).collect()
}

#[test]
fn any_node_counts_the_traffic_of_all() {
    let racks = Racks::start();
    for node in 0..3 {
        for path in ["/models/small.bin", "/models/small.bin", "/shared/small.bin", "/models/missing"] {
            racks.get(node, path);
        }
    }
    racks.nodes[0].ask("set a 0 0 1\r\n1\r\nget a\r\nget b\r\n");
    for node in &racks.nodes {
        let fleet = fleet_of(node, |fleet| fleet["traffic"]["memcached"]["requests"] == 3);
        let (files, memcached) = (&fleet["traffic"]["files"], &fleet["traffic"]["memcached"]);
        // The 2 MiB file of each origin (HTTP and folder) is read once.
        let mib = ["served_bytes", "fetched_bytes"].map(|key| files[key].as_u64().unwrap() / MIB);
        assert_eq!(mib, [18, 4], "{fleet}");
        for (key, from) in [("peer_bytes", "nodes"), ("origin_bytes", "origin")] {
            let metric = |origin| {
                format!("smartswitch_content_served_bytes_total{{origin=\"{origin}\",from=\"{from}\"}} ")
            };
            let sample = |node: &Node, origin| {
                let metrics = node.http("/metrics").1;
                metrics
                    .lines()
                    .find_map(|line| line.strip_prefix(&metric(origin))?.parse::<u64>().ok())
                    .unwrap()
            };
            let sum: u64 =
                racks.nodes.iter().map(|node| sample(node, "models") + sample(node, "shared")).sum();
            assert!(files[key] == sum && sum >= 4 * MIB, "{key} is not {sum}: {fleet}");
        }
        assert_eq!(files["bypasses"], json!({ "status": 3 }));
        assert_eq!([&memcached["hits"], &memcached["lookups"]], [1, 2]);
        assert_eq!(health(&fleet), ["healthy"; 3]);
    }
    let text = racks.nodes[2].run("status --all", 0);
    assert_has(
        &text,
        &["nodes: healthy (3)", "of 18.00 MiB", "bypasses: status (3)", "fra/row1 ", "ams/row1 ", "tor-2 "],
    );
    let found = racks.nodes[2].run("status --all --find AMS", 0);
    assert!(found.contains("tor-3") && !found.contains("tor-1"), "{found}");
    assert_has(&racks.nodes[2].run("status --all --find nowhere", 1), &["no node matches"]);
    let json: Value = serde_json::from_str(&racks.nodes[2].run("status --all --json", 0)).unwrap();
    assert_eq!(json["zones"].as_array().unwrap().len(), 2);
}

#[test]
fn viewers_share_one_gathering_and_a_paused_node_does_not_hold_it_up() {
    let racks = Racks::start();
    let began = Instant::now();
    let mut views: Vec<String> = std::thread::scope(|scope| {
        let viewers = [(); 16].map(|()| scope.spawn(|| racks.nodes[0].http("/api/fleet").1));
        viewers.map(|viewer| viewer.join().unwrap()).into()
    });
    views.sort();
    views.dedup();
    assert!(views.len() as u64 <= 2 + began.elapsed().as_secs(), "{views:?}");

    racks.nodes[2].signal(Signal::SIGSTOP);
    let fleet = fleet_of(&racks.nodes[0], |fleet| health(fleet)[0] != "healthy");
    assert_eq!(health(&fleet), ["silent", "healthy", "healthy"]);
}

#[test]
fn the_page_shows_a_transfer_and_unwell_nodes() {
    let (mut racks, browser) = (Racks::start(), Browser::start());
    browser.open(&format!("http://{}/", racks.nodes[1].admin));
    browser.wait_for_text("main", &["3 of 3", "fra/row1 2 nodes", "tor-1 healthy", "tor-3 healthy"]);

    racks.get(0, "/models/missing");
    (0..3).for_each(|node| racks.download(node, "/slow/large.bin", &[]));
    racks.download(0, "/slow/secret.bin", &["-H", "authorization: Bearer 1"]);
    browser.wait_for_text(
        "#transfers",
        &["/slow/large.bin 256.0 MiB, 3 readers Node", "Origin", "/slow (a private path)"],
    );
    browser.wait_for_text("#fleet-traffic", &["Files", "memcached", "Peers", "status"]);
    browser.wait("document.querySelector('.area.files') && document.querySelector('.area.peers')");
    let text = wait("the transfer", || {
        Some(racks.nodes[0].run("status --all", 0)).filter(|text| text.contains("readers: 3"))
    });
    assert_has(
        &text,
        &["transfer of /slow/large.bin (256.00 MiB), readers: 3\n  origin\n    tor-", "\n      tor-"],
    );
    assert!(!racks.nodes[2].http("/api/fleet").1.contains("secret"));
    let proxied = agent().get(format!("http://{}/api/fleet", racks.nodes[2].admin)).header("via", "proxy");
    let redacted = proxied.call().unwrap().body_mut().read_to_string().unwrap();
    assert!(redacted.contains("\"label\":\"#") && !redacted.contains("large.bin"), "{redacted}");

    check_layout(&browser, "three-healthy");
    browser.press(&[TAB, TAB, ENTER].concat());
    browser.wait_for_text(
        "main",
        &["Requests per second", "Embedded memcached", "Name directory", "What this node serves"],
    );
    browser.evaluate("history.back()");

    racks.remove_shared_folder();
    racks.nodes[2].stop(Signal::SIGKILL);
    browser.wait_for_text("#unwell", &["tor-1 degraded fra/row1/r1 content: "]);
    browser.wait_for_text("#unwell", &["tor-3 down ams/row1/r3"]);
    assert_has(&racks.nodes[1].run("status --all", 1), &["down, silent or degraded: 2 of 3"]);
    assert_eq!(browser.errors(), [""; 0]);

    racks.nodes[1].stop(Signal::SIGKILL);
    browser.wait_for_text("#state", &["no answer"]);
}

#[test]
fn a_node_that_is_alone_shows_itself() {
    let (node, browser) = (Node::start(), Browser::start());
    node.ask("set a 0 0 1\r\n1\r\nget a\r\nget b\r\n");
    browser.open(&format!("http://{}/", node.admin));
    browser.wait_for_text("main", &["Hit ratio 50.0 % 1 of 2 lookups", "Embedded memcached"]);
    assert_eq!((browser.count("nav a"), browser.errors()), (0, Vec::new()));
    assert_has(&node.run("status --all", 0), &["nodes: healthy (1)"]);
}

#[test]
fn the_page_draws_the_sections_of_all_services() {
    let (server, absent) = (Node::start(), free_address().unwrap());
    let parts = format!(
        "[[pool]]\nname = 'web'\nlisten = '127.0.0.1:0'\n[[pool.server]]\nname = '{}'
        [content]\nlisten = '127.0.0.1:0'
        [kafka]\nbrokers = ['{absent}']\nlisten = '{}'
        [hdfs]\ncluster = 'a'\nnamenodes = ['{absent}']\nlisten = '127.0.0.1:0'\ndata = '127.0.0.1:0'\nclients = ['127.0.0.0/8']",
        server.memcached,
        free_address().unwrap(),
    );
    let (node, browser) = (Node::start_configured("page-services", "", &parts), Browser::start());
    node.ask("get a\r\n");
    browser.open(&format!("http://{}/", node.admin));
    browser.wait_for_text(".trio", &["Files", "HDFS", "Kafka", "memcached"]);
    browser.wait_for_text("main", &["Pool web", "Files that are read most", "Topics and views"]);
    browser.wait_for_text("#outages", &["HDFS cluster a has 1 of 1 NameNodes down", "no broker answers"]);
    check_layout(&browser, "all-services");
    wait("the troubles", || {
        (node.http("/healthz/kafka").0 == 503 && node.http("/healthz/hdfs").0 == 503).then_some(())
    });
    let asked_at = node.status()["node"]["uptime_seconds"].as_f64().unwrap();
    let fleet = fleet_of(&node, |fleet| fleet["nodes"][0]["uptime_ms"].as_f64() > Some(1000.0 * asked_at));
    assert_eq!(health(&fleet), ["healthy"], "{fleet}");
    assert_eq!(browser.errors(), [""; 0]);
}

#[test]
#[cfg(feature = "dpdk")]
fn root_the_status_and_the_page_list_filters_and_ndn() {
    use crate::support::{said, write_config};

    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("this test needs root");
    said(std::process::Command::new("ip").args(["link", "set", "lo", "up"]), 0);
    let text = format!(
        r#"admin.listen = '127.0.0.1:0'
        node.address = '192.0.2.254/24'
        content.clients = ['192.0.2.0/24']
        filter = [{{ name = 'errors', port = 514, where = 'message.contains("<b>")' }}]
        dataplane = {{ cores = [{}], huge_pages = 'never', host_interface = 'ss0', port = [{{ name = 'clients', device = 'net_ring0' }}] }}"#,
        nix::sched::sched_getcpu().unwrap()
    );
    let node = Node::start_file(&write_config("page-filters", &text));
    let services = ["filter errors (udp port 514)", "0 datagrams matched", "NDN udp://192.0.2.254:6363"];
    assert_has(&node.run("status", 0), &services);
    let browser = Browser::start();
    browser.open(&format!("http://{}/", node.admin));
    browser.wait_for_text("#parts", &services);
    browser.wait_for_row("#sections", "errors", &[("Where", r#"message.contains("<b>")"#), ("Matched", "0")]);
    check_layout(&browser, "switch");
    assert_eq!(browser.errors(), [""; 0]);
}

/// Makes the picture in the README. CONTRIBUTING.md has the command.
#[test]
#[ignore = "writes docs/admin.png, and takes more than two minutes"]
fn screenshot() {
    let (mut racks, browser) = (Racks::start(), Browser::start());
    browser.prefer("light");
    browser.open(&format!("http://{}/", racks.nodes[0].admin));
    let (began, mut random) = (Instant::now(), test_kit::random::Random::new(1));
    let mut has_transfer = false;
    while began.elapsed() < Duration::from_secs(125) {
        if began.elapsed() > Duration::from_secs(60) && !std::mem::replace(&mut has_transfer, true) {
            (0..3).for_each(|node| racks.download(node, "/slow/large.bin", &[]));
        }
        let (node, file) = (random.below(3), random.below(1 + began.elapsed().as_secs() as usize / 8));
        racks.get(
            node,
            &if random.one_in(30) {
                "/models/missing".to_owned()
            } else {
                format!("/models/small.bin?{file}")
            },
        );
        let gets = format!("get a{}\r\nget b\r\n", random.below(4));
        ask(racks.nodes[node].pool("sessions"), &gets.repeat(1 + random.below(4)));
        std::thread::sleep(Duration::from_millis(200));
    }
    browser.wait_for_text("#transfers", &["3 readers"]);
    let bottom = browser.evaluate("Math.ceil(document.querySelector('main').getBoundingClientRect().bottom)");
    browser.resize(1200, bottom.as_u64().unwrap());
    browser.screenshot(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/admin.png"));
}
