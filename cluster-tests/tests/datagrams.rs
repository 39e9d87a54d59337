//! Datagrams are filtered in flight: syslog, statsd and JSON lines.
#![allow(clippy::unwrap_used, reason = "what goes wrong in a test fails it")]

mod support;

use std::net::{IpAddr, SocketAddrV4, UdpSocket};
use std::time::Duration;

use cluster_tests::kafka::{Broker, Settings, kcat};
use cluster_tests::rack::{ADMIN, Driver, Form, Rack, smartswitch_binary};
use cluster_tests::wait;
use cluster_tests::wire::{Ethernet, FrameSender, ethertype};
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
    let report = smartswitch(rack, &["reload"]).unwrap();
    assert!(!report.contains("restart"), "{report}");
}

/// Runs a command against the rack's node. An error has the command's output too.
fn smartswitch(rack: &Rack, command: &[&str]) -> Result<String, String> {
    let binary = smartswitch_binary().unwrap();
    let admin = ADMIN.to_string();
    let arguments = [command, &["--admin", &admin]].concat();
    rack.switch_host().exec(binary.to_str().unwrap(), &arguments).map_err(|error| error.to_string())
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
        "[[filter]]\nname = \"syslog\"\nport = 514\nwhere = 'payload.hasTextAt(0, \"<3>\")'\n\
         [[filter]]\nname = \"statsd\"\nport = 8125\nwhere = 'payload.hasText(\"errors:\")'\n\
         [[filter]]\nname = \"json\"\nport = 5140\nwhere = 'payload.hasFieldBetween(\"status\", 500, 1e308)'\n",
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
    let filter = |name: &str, word: &str| {
        format!("[[filter]]\nname = '{name}'\nport = 514\nwhere = 'payload.hasText(\"{word}\")'\n")
    };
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
         [[filter]]\nname = \"syslog\"\nport = 514\nwhere = 'payload.hasText(\"error\")'\ntopic = \"syslog.errors\"\n",
    );
    let namespace = Some(rack.switch_host().namespace.as_str());
    let more = "auto.create.topics.enable=true\nmessage.max.bytes=1200";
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
    // The length of a missing key is -1.
    let arguments = ["-b", &broker.address, "-C", "-e", "-t", "syslog.errors", "-o", "1", "-f", "%K %h\n"];
    let keys_and_headers = kcat(namespace, &arguments, "").unwrap();
    assert_eq!(keys_and_headers, format!("-1 sender={}\n", rack.client(0).address).repeat(101));

    kcat(namespace, &["-b", &broker.address, "-P", "-t", "other"], "first\n").unwrap();
    reload(
        &rack,
        "[[filter]]\nname = 'syslog'\nport = 514\nwhere = 'payload.hasText(\"error\")'\ntopic = 'other'\n",
    );
    pass(&rack, 514, 0, &[]);
    let read = || kcat(namespace, &["-b", &broker.address, "-C", "-e", "-t", "other"], "").unwrap();
    wait::until_true("the record in the new topic", PATIENCE, || read() == format!("first\n{LAST}\n"))
        .unwrap();

    let lost = || rack.admin().metrics().unwrap().sum("filter_lost") as u64;
    assert_eq!(lost(), 0);
    pass(&rack, 514, 0, &[format!("<6>web: error {}", "x".repeat(1300))]);
    wait::until_true("the count of the record that is too large", PATIENCE, || lost() == 1).unwrap();
}

/// Sends datagrams that filters cannot read to a port of the receiver. Two come in IPv4 fragments, and four over
/// IPv6, of which one is in fragments and one has an extension header.
fn send_unreadable(rack: &Rack, port: u16) {
    let receiver = rack.host("receiver");
    let socket = receiver.run(|| UdpSocket::bind(("::", port)).unwrap());
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let client = rack.client(0);
    let sender = client.run(|| UdpSocket::bind("[::]:0").unwrap());
    let send = |address: IpAddr, len: usize| {
        // Each later fragment begins with bytes that look like a UDP header with this port.
        let payload = port.to_be_bytes().repeat(len / 2);
        sender.send_to(&payload, (address, port)).unwrap();
        assert_eq!(socket.recv(&mut [0; 10_000]).unwrap(), len);
    };
    for len in [2000, 5000] {
        send(receiver.address.to_ipv6_mapped().into(), len);
    }
    for len in [10, 1000, 5000] {
        send(receiver.address6.into(), len);
    }
    // A header of destination options that has only padding, and then a UDP header without a checksum. The receiver drops this one.
    let headers = [&[17, 0, 1, 4, 0, 0, 0, 0, 0, 1][..], &port.to_be_bytes(), &[0, 8, 0, 0]].concat();
    let addresses = [client.address6.octets(), receiver.address6.octets()].concat();
    let packet = [&[0x60, 0, 0, 0, 0, 16, 60, 64][..], &addresses, &headers].concat();
    let frame = Ethernet { to: receiver.mac, from: client.mac, vlan: None }.frame(ethertype::IPV6, &packet);
    FrameSender::open(client).unwrap().send(&frame).unwrap();
}

fn count_unreadable(form: Form) {
    let filters = "[kafka]\nbrokers = ['127.0.0.1:19092']\n\
         [[filter]]\nname = 'errors'\nport = 514\nwhere = 'payload.hasText(\"error\")'\ntopic = 'logs'\n\
         [[filter]]\nname = 'warnings'\nport = 514\nwhere = 'payload.hasText(\"warning\")'\n\
         [[filter]]\nname = 'elsewhere'\nport = 515\nreceiver = '192.0.2.1'\nwhere = 'payload.hasText(\"error\")'\n";
    let builder = smart(Driver::AfXdp, 1).form(form).host("receiver");
    let rack = builder.configure(|config| config.more = filters.parse().unwrap()).build().unwrap();
    for port in [516, 515, 514] {
        send_unreadable(&rack, port);
    }
    let expected = [[2, 4, 0], [2, 4, 0], [0, 4, 0]];
    let mut counts = [[0; 3]; 3];
    let is_counted = wait::until_true("the counts", PATIENCE, || {
        let filters = &rack.admin().status().unwrap()["filters"];
        let count = |filter: usize, name: &str| filters[filter][name].as_u64().unwrap();
        counts = [0, 1, 2].map(|filter| ["fragmented", "ipv6", "bypassed"].map(|name| count(filter, name)));
        counts == expected
    });
    assert!(is_counted.is_ok(), "{counts:?}");
    let metrics = rack.admin().metrics().unwrap();
    assert_eq!([metrics.sum("filter_fragmented"), metrics.sum("filter_ipv6")], [4.0, 12.0]);
    let shown = smartswitch(&rack, &["stream", "status"]).unwrap();
    assert!(shown.contains("passed unfiltered: 2 in fragments, 4 over IPv6, 0 others"), "{shown}");

    // The status fails, because no broker runs.
    let status = || smartswitch(&rack, &["status"]).unwrap_or_else(|output| output);
    for note in [
        "IP fragments pass filter `errors` unread, and are missing in topic `logs` (2 so far); let the senders shorten",
        "IPv6 pass filter `errors` unread, and are missing in topic `logs` (4 so far); give the senders",
    ] {
        let has_note = wait::until_true("the note", PATIENCE, || status().contains(note));
        assert!(has_note.is_ok(), "{}", status());
    }
    assert_eq!(status().matches("unread").count(), 2, "filters without a topic have no note");
}

#[test]
fn a_switch_counts_fragments_and_ipv6() {
    count_unreadable(Form::Switch);
}

#[test]
fn a_node_beside_a_bridge_counts_fragments_and_ipv6() {
    count_unreadable(Form::BesideBridge);
}
