//! Datagrams are filtered in flight: syslog, statsd and JSON lines.
#![allow(clippy::unwrap_used, reason = "what goes wrong in a test fails it")]

mod support;

use std::net::{SocketAddrV4, UdpSocket};
use std::time::Duration;

use cluster_tests::kafka::{Broker, Settings, kcat};
use cluster_tests::rack::{ADMIN, Driver, Rack, smartswitch_binary};
use cluster_tests::wait;
use support::smart;

const PATIENCE: Duration = Duration::from_secs(60);
/// Sent last, and matches every filter.
const LAST: &str = r#"<3>errors: {"level": "error", "status": 599, "last": true}"#;

/// A rack with a host that receives, and with these filters.
fn rack(filters: &'static str) -> Rack {
    let builder = smart(Driver::AfXdp, 1).host("receiver");
    builder.configure(move |config| config.more = filters.parse().unwrap()).build().unwrap()
}

/// Replaces the node's filters by a reload.
fn reload(rack: &Rack, filters: &str) {
    let file = rack.directory().join("smartswitch.toml");
    let mut config: toml::Table = std::fs::read_to_string(&file).unwrap().parse().unwrap();
    config.remove("filter");
    std::fs::write(&file, format!("{config}\n{filters}")).unwrap();
    let binary = smartswitch_binary().unwrap();
    let report = rack
        .switch_host()
        .exec(binary.to_str().unwrap(), &["reload", "--admin", &ADMIN.to_string()])
        .unwrap();
    assert!(!report.contains("restart"), "{report}");
}

/// Datagrams that all queues on the way have room for.
const BURST: usize = 256;

/// Sends lines to a port, and returns those that the receiver gets. `filter` is the index of the filter that sees them.
fn pass(rack: &Rack, port: u16, filter: usize, lines: &[String]) -> Vec<String> {
    let (client, receiver) = (rack.client(0), rack.host("receiver"));
    let seen = || {
        let filter = &rack.admin().status().unwrap()["filters"][filter];
        filter["matched"].as_u64().unwrap() + filter["unmatched"].as_u64().unwrap()
    };
    let to = SocketAddrV4::new(receiver.address, port);
    let socket = receiver.run(|| UdpSocket::bind(to).unwrap());
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let sender = client.run(|| UdpSocket::bind((client.address, 0)).unwrap());
            let lines: Vec<&str> = lines.iter().map(String::as_str).chain([LAST]).collect();
            // Few datagrams wait until the receiver's MAC address is known, so the first goes alone.
            let (first, others) = lines.split_at(1);
            for burst in std::iter::once(first).chain(others.chunks(BURST)) {
                let before = seen();
                burst.iter().for_each(|line| _ = sender.send_to(line.as_bytes(), to).unwrap());
                let all = || seen() == before + burst.len() as u64;
                wait::until_true("the filter", PATIENCE, all).unwrap();
            }
        });
        let mut buffer = [0; 2000];
        let line = || {
            let length = socket.recv(&mut buffer).unwrap();
            Some(String::from_utf8(buffer[..length].to_vec()).unwrap()).filter(|line| line != LAST)
        };
        std::iter::from_fn(line).collect()
    })
}

#[test]
fn only_matching_datagrams_reach_their_receiver() {
    let rack = rack(
        "[[filter]]\nname = \"syslog\"\nport = 514\nbytes = \"<3>\"\n\
         [[filter]]\nname = \"statsd\"\nport = 8125\ncontains = \"errors:\"\n\
         [[filter]]\nname = \"json\"\nport = 5140\nfield = \"status\"\nat_least = 500\n",
    );
    for (filter, (port, is_match, line)) in [
        (
            514,
            "<3>web: request",
            (|number, severe| format!("<{}>web: request {number}", if severe { 3 } else { 6 }))
                as fn(u32, bool) -> String,
        ),
        (8125, "errors:", |number, severe| {
            format!("{}:{number}|c", if severe { "errors" } else { "requests" })
        }),
        (5140, "\"status\": 503", |number, severe| {
            format!("{{\"number\": {number}, \"status\": {}}}", if severe { 503 } else { 200 })
        }),
    ]
    .into_iter()
    .enumerate()
    {
        let lines: Vec<String> = (0..5000).map(|number| line(number, number % 100 == 7)).collect();
        let expected: Vec<&String> = lines.iter().filter(|line| line.contains(is_match)).collect();
        assert_eq!(expected.len(), 50);
        assert_eq!(pass(&rack, port, filter, &lines).iter().collect::<Vec<_>>(), expected, "port {port}");
    }
    let status = rack.admin().status().unwrap();
    assert_eq!([&status["filters"][0]["matched"], &status["filters"][0]["unmatched"]], [51, 4950]);
}

#[test]
fn a_reload_adds_changes_and_removes_filters() {
    let rack = rack("");
    let filter =
        |name: &str, word: &str| format!("[[filter]]\nname = '{name}'\nport = 514\ncontains = '{word}'\n");
    let matched = || rack.admin().metrics().unwrap().sum("filter_matched");
    let lines = ["error", "status", "last"].map(str::to_owned);
    reload(&rack, &filter("a", "error"));
    assert_eq!(pass(&rack, 514, 0, &lines), ["error"]);
    reload(&rack, &filter("a", "status"));
    assert_eq!(pass(&rack, 514, 0, &lines), ["status"]);
    assert_eq!(matched(), 4.0, "a changed filter continues its counters");
    reload(&rack, &filter("b", "last"));
    assert_eq!(pass(&rack, 514, 0, &lines), ["last"]);
    assert_eq!(matched(), 2.0, "a removed filter has no metrics");
}

#[test]
fn matching_datagrams_become_records() {
    let rack = rack(
        "[kafka]\nbrokers = [\"127.0.0.1:19092\"]\n\
         [[filter]]\nname = \"syslog\"\nport = 514\ncontains = \"error\"\ntopic = \"syslog.errors\"\n",
    );
    let namespace = Some(rack.switch_host().namespace.as_str());
    let more = "auto.create.topics.enable=true";
    let settings = Settings { namespace, address: "127.0.0.1", more };
    let broker = Broker::start(rack.directory(), settings).unwrap();
    kcat(namespace, &["-b", &broker.address, "-P", "-t", "syslog.errors"], "first\n").unwrap();
    let lines: Vec<String> = (0..1000)
        .map(|number| format!("<6>web: {} {number}", if number % 10 == 0 { "error" } else { "request" }))
        .collect();
    let received = pass(&rack, 514, 0, &lines);
    assert_eq!(received.len(), 100);
    let mut expected = received.join("\n");
    expected = format!("first\n{expected}\n{LAST}\n");
    let mut records = String::new();
    let is_whole = wait::until_true("the records", PATIENCE, || {
        records = kcat(namespace, &["-b", &broker.address, "-C", "-e", "-t", "syslog.errors"], "").unwrap();
        records == expected
    });
    assert!(is_whole.is_ok(), "{records}{}{}", rack.admin().status().unwrap(), rack.switch_log());

    kcat(namespace, &["-b", &broker.address, "-P", "-t", "other"], "first\n").unwrap();
    reload(&rack, "[[filter]]\nname = 'syslog'\nport = 514\ncontains = 'error'\ntopic = 'other'\n");
    pass(&rack, 514, 0, &[]);
    let read = || kcat(namespace, &["-b", &broker.address, "-C", "-e", "-t", "other"], "").unwrap();
    wait::until_true("the record in the new topic", PATIENCE, || read() == format!("first\n{LAST}\n"))
        .unwrap();
}
