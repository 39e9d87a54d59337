//! Pools of real memcached servers over TCP, end to end.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::support::fleet::Fleet;
use crate::support::{ask, assert_has, resident_bytes, wait};

#[test]
fn a_pool_is_one_memcached() {
    let fleet = Fleet::start("one", 3, "hash = \"md5\"");
    let node = &fleet.node;
    assert_eq!(node.ready, format!("ready: pool web {}, admin http://{}/\n", node.memcached, node.admin));
    let keys: Vec<String> = (0..60).map(|number| format!("k{number}")).collect();
    let sets: String = keys.iter().map(|key| format!("set {key} 5 0 3 noreply\r\nabc\r\n")).collect();
    assert_eq!(node.ask(&format!("{sets}version\r\n")), "VERSION 1.6.18\r\n");
    for server in &fleet.servers {
        assert!(
            !ask(server.address().into(), "stats\r\n").contains("curr_items 0\r\n"),
            "a server has no key"
        );
    }
    let reply = node.ask(&format!("get {} none\r\nget k1\r\n", keys.join(" ")));
    for key in &keys {
        assert!(reply.contains(&format!("VALUE {key} 5 3\r\nabc\r\n")), "{key} is not in {reply}");
    }
    let items: usize = keys.iter().map(|key| format!("VALUE {key} 5 3\r\nabc\r\n").len()).sum();
    let expected = items + "END\r\nVALUE k1 5 3\r\nabc\r\nEND\r\n".len();
    assert_eq!(reply.len(), expected, "{reply}");
    assert_eq!(node.ask("incr n 1\r\nflush_all\r\nget k1 k2 k3\r\n"), "NOT_FOUND\r\nOK\r\nEND\r\n");
    let statistics = node.ask("stats\r\n");
    assert!(
        statistics.contains("STAT threads 6\r\n") && statistics.contains("STAT cmd_flush "),
        "{statistics}"
    );
}

/// Bytes that the node has read from servers. They are published a little later than they come.
fn fetched(fleet: &Fleet) -> f64 {
    fleet.node.metric("smartswitch_proxy_bytes_from_servers_total")
}

/// A pool of one server with the value of `big`, 1 MB long.
fn fleet_with_large_value(name: &str) -> Fleet {
    let fleet = Fleet::start(name, 1, "");
    let value = "v".repeat(1_000_000);
    assert_eq!(fleet.node.ask(&format!("set big 0 0 1000000\r\n{value}\r\n")), "STORED\r\n");
    fleet
}

#[test]
fn nothing_more_is_fetched_for_a_client_that_left() {
    let fleet = fleet_with_large_value("left");
    for request in ["get big\r\n".repeat(40_000), format!("get{}\r\n", " big".repeat(1000)).repeat(100)] {
        let mut stream = fleet.node.connect();
        let before = fetched(&fleet);
        stream.write_all(request.as_bytes()).unwrap();
        drop(stream);
        wait("the end of the client", || {
            (fleet.node.metric("smartswitch_proxy_connections") == 0.0).then_some(())
        });
        // Answered behind whatever is still on its way.
        for number in 0..50 {
            assert_eq!(fleet.node.ask(&format!("incr none{number} 1\r\n")), "NOT_FOUND\r\n");
        }
        let fetched = fetched(&fleet) - before;
        assert!(fetched < 500e6, "{fetched} bytes were fetched for {:?}", &request[..20]);
    }
}

#[test]
fn clients_that_read_nothing_hold_up_nobody() {
    let fleet = fleet_with_large_value("deaf");
    let request = "get big\r\n".repeat(50);
    let ask_all = |_| {
        let mut stream = fleet.node.connect();
        stream.write_all(request.as_bytes()).unwrap();
        assert_eq!(fleet.node.ask("get a\r\nincr a 1\r\n"), "END\r\nNOT_FOUND\r\n");
        stream
    };
    let deaf: Vec<TcpStream> = (0..10).map(ask_all).collect();
    // Nobody was closed for it, and who reads again gets all.
    for mut stream in deaf {
        stream.shutdown(std::net::Shutdown::Write).unwrap();
        let mut reply = Vec::new();
        stream.read_to_end(&mut reply).unwrap();
        assert_eq!(reply.len(), 50 * "VALUE big 0 1000000\r\n\r\nEND\r\n".len() + 50_000_000);
    }
}

#[test]
fn large_values_are_not_held() {
    const LEN: usize = 100 << 20;
    let fleet = Fleet::start("large", 2, "reply_timeout_ms = 10000");
    let before = resident_bytes(fleet.node.pid());
    let mut stream = fleet.node.connect();
    let mut writer = stream.try_clone().unwrap();
    let writing = std::thread::spawn(move || {
        writer.write_all(format!("set big 0 0 {LEN}\r\n").as_bytes()).unwrap();
        let piece = vec![b'v'; 1 << 20];
        (0..LEN / piece.len()).for_each(|_| writer.write_all(&piece).unwrap());
        writer.write_all(b"\r\nget big\r\n").unwrap();
    });
    let mut head = vec![0; "STORED\r\n".len() + format!("VALUE big 0 {LEN}\r\n").len()];
    stream.read_exact(&mut head).unwrap();
    assert_eq!(head, format!("STORED\r\nVALUE big 0 {LEN}\r\n").as_bytes());
    let mut piece = vec![0; 1 << 20];
    for _ in 0..LEN / piece.len() {
        stream.read_exact(&mut piece).unwrap();
        assert!(piece.iter().all(|byte| *byte == b'v'));
    }
    let mut end = [0; 7];
    stream.read_exact(&mut end).unwrap();
    assert_eq!(&end, b"\r\nEND\r\n");
    writing.join().unwrap();
    let grown = resident_bytes(fleet.node.pid()).saturating_sub(before);
    assert!(grown < 16 << 20, "it has grown by {grown} bytes");
}

#[test]
fn an_idle_connection_costs_little_memory() {
    const CLIENTS: usize = 4000;
    cluster_tests::open_files::allow(2 * CLIENTS as u64).unwrap();
    let fleet = Fleet::start("idle", 2, "");
    let ask = |stream: &mut TcpStream, request: &[u8], reply: &[u8]| {
        stream.write_all(request).unwrap();
        let mut got = vec![0; reply.len()];
        stream.read_exact(&mut got).unwrap();
        assert_eq!(got, reply);
    };
    let open = || {
        let mut stream = fleet.node.connect();
        ask(&mut stream, b"get none\r\nget a b c d e\r\n", b"END\r\nEND\r\n");
        stream
    };
    let mut clients: Vec<TcpStream> = (0..100).map(|_| open()).collect();
    let before = resident_bytes(fleet.node.pid());
    clients.extend((0..CLIENTS).map(|_| open()));
    fleet.node.wait_metric("smartswitch_proxy_connections", clients.len() as f64);
    let each = resident_bytes(fleet.node.pid()).saturating_sub(before) / CLIENTS as u64;
    assert!(each <= 8192, "{each} bytes for each");
    clients.iter_mut().step_by(100).for_each(|client| ask(client, b"get none\r\n", b"END\r\n"));
}

#[test]
fn a_stranger_is_refused() {
    let fleet = Fleet::start("stranger", 1, "clients = [\"10.1.2.0/24\"]");
    assert_eq!(fleet.node.connect().read(&mut [0; 16]).unwrap_or(0), 0);
    fleet.node.wait_metric("smartswitch_proxy_refused_clients_total", 1.0);
}

#[test]
fn hot_keys_are_answered_here_and_never_from_before_a_write() {
    let fleet = Fleet::start("hot", 2, "coherence = 'node'\nhot_threshold = 3");
    let mut stream = fleet.node.connect();
    let mut ask = |request: &str| {
        stream.write_all(request.as_bytes()).unwrap();
        let mut reply = vec![0; 4096];
        let len = stream.read(&mut reply).unwrap();
        String::from_utf8(reply[..len].to_vec()).unwrap()
    };
    for round in 0..50 {
        assert_eq!(ask(&format!("set k 0 0 3\r\n{round:03}\r\n")), "STORED\r\n");
        for _ in 0..20 {
            assert_eq!(ask("get k\r\n"), format!("VALUE k 0 3\r\n{round:03}\r\nEND\r\n"));
        }
    }
    fleet.node.wait_metric("smartswitch_proxy_hits_total", 100.0);
    let status = fleet.node.status();
    assert_eq!(status["pools"][0]["name"], "web");
    assert!(status["pools"][0]["counters"]["get_cached"].as_u64().unwrap() >= 100, "{status}");
    assert_has(
        &fleet.node.http("/metrics").1,
        &[
            "smartswitch_proxy_requests_total{pool=\"web\",verb=\"set\",outcome=\"done\"} 50\n",
            "smartswitch_server_up{pool=\"web\",server=\"mc0\"} 1\n",
            "# TYPE smartswitch_proxy_server_seconds histogram\n",
            "smartswitch_proxy_server_seconds_bucket{pool=\"web\",le=\"+Inf\"} ",
        ],
    );
}

#[test]
fn a_stale_item_is_made_anew_by_a_client_and_not_by_the_node() {
    let fleet = Fleet::start("stale", 1, "coherence = 'node'\nhot_threshold = 2");
    assert_eq!(fleet.node.ask("set k 0 0 1\r\n1\r\nmd k I T60\r\n"), "STORED\r\nHD\r\n");
    let item = fleet.node.ask("gets k\r\n");
    wait("a fill that wins", || {
        fleet.node.ask("get k\r\nget k\r\n");
        (fleet.node.metric("smartswitch_proxy_tokens_given_back_total") >= 1.0).then_some(())
    });
    let asked = fleet.node.ask("mg k v\r\nmg k v\r\n");
    assert_eq!(asked, "VA 1 X W\r\n1\r\nVA 1 Z X\r\n1\r\n");
    assert_eq!(fleet.node.ask("gets k\r\n"), item, "the CAS value is the same");
}
