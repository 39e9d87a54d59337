//! A filter's `where` selects the datagrams that its user means. For syslog, rsyslog is the reference.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::net::{SocketAddrV4, UdpSocket};
use std::ops::Range;

use cluster_tests::rack::{Driver, Form, Rack, run, smartswitch_binary};
use cluster_tests::{rsyslog, wait};
use flate2::Compression;
use flate2::read::{GzEncoder, ZlibEncoder};
use serde_json::{Value, json};

use crate::beside_kernel::{Flow, PLAIN, SYSLOG, edit_config};
use crate::guests::smartswitch;
use crate::support::{IN_TIME, smart};

/// The host beside the rack's two clients.
const THIRD_HOST: &str = "third";

/// Returns a rack whose filter has these keys, beside its name and its port.
fn rack(keys: &str) -> Rack {
    let filter = format!("[[filter]]\nname = 'logs'\nport = {SYSLOG}\n{keys}");
    let builder = smart(Driver::AfXdp, 1).form(Form::BesideBridge).host(THIRD_HOST);
    builder.configure(move |config| config.more = filter.parse().unwrap()).build().unwrap()
}

fn filter_status(rack: &Rack) -> Value {
    rack.admin().status().unwrap()["filters"][0].take()
}

/// Waits until the filter has counted so many datagrams as matched, unmatched and failed.
#[track_caller]
fn wait_counts(rack: &Rack, expected: [u64; 3]) {
    let counts = || {
        let status = filter_status(rack);
        ["matched", "unmatched", "failed"].map(|name| status[name].as_u64().unwrap())
    };
    let waited = wait::until_true("the filter's counters", IN_TIME, || counts() == expected);
    assert!(waited.is_ok(), "{:?} instead of {expected:?}", counts());
}

/// The priorities that logger(1) can send. It replaces the kernel's facility, 0, with that of users.
const PRIORITIES: Range<u8> = 8..192;
/// The facility `auth` with the severity `err`.
const AUTH_ERROR: u8 = 35;
/// Maximum number of lines in flight. They fit into a socket's default buffer.
const BURST_LINES: usize = 64;

/// The priority and the text of a line. The rest of its header differs from one run of logger(1) to the next.
type Line = (u8, &'static str);

/// One rule in both languages, and the texts that are sent with each priority.
struct Comparison {
    predicate: &'static str,
    rsyslog_condition: &'static str,
    texts: &'static [&'static str],
    /// A further text, which ends each burst. The rule must keep it with the priority [`AUTH_ERROR`].
    last: &'static str,
    /// The number of lines that the rule keeps.
    kept: usize,
}

impl Comparison {
    fn check(&self) {
        let rack = rack(&format!("where = '{}'", self.predicate));
        let filtered = Flow::across(&rack, SYSLOG);
        let relayed = Flow::across(&rack, PLAIN);
        let relay = rack.host(THIRD_HOST);
        let collector = rack.client(1).address;
        let _rsyslog =
            rsyslog::start_relay(relay, self.rsyslog_condition, SocketAddrV4::new(collector, PLAIN)).unwrap();
        for format in ["--rfc3164", "--rfc5424"] {
            let by_rsyslog =
                self.kept_lines(&rack, format, SocketAddrV4::new(relay.address, PLAIN), &relayed);
            assert_eq!(by_rsyslog.len(), self.kept, "{format}");
            let by_node = self.kept_lines(&rack, format, SocketAddrV4::new(collector, SYSLOG), &filtered);
            assert_eq!(by_node, by_rsyslog, "{format}");
        }
    }

    /// Sends all lines with logger(1), and returns those that the receiver of `flow` gets.
    fn kept_lines(&self, rack: &Rack, format: &str, server: SocketAddrV4, flow: &Flow) -> BTreeSet<Line> {
        let with_texts = |priority| self.texts.iter().map(move |text| format!("<{priority}>{text}\n"));
        let lines: Vec<String> = PRIORITIES.flat_map(with_texts).collect();
        let mut kept = BTreeSet::new();
        for burst in lines.chunks(BURST_LINES) {
            let mut logger = rack.client(0).command("logger").unwrap();
            logger.args([
                "--udp",
                "--server",
                &server.ip().to_string(),
                "--port",
                &server.port().to_string(),
            ]);
            logger.args([format, "--prio-prefix", "--tag", "app", "--id"]);
            run(&mut logger, &format!("{}<{AUTH_ERROR}>{}\n", burst.concat(), self.last)).unwrap();
            loop {
                let datagram = flow.receive();
                if datagram.ends_with(self.last) {
                    break;
                }
                assert!(kept.insert(self.parse(&datagram)), "received twice: {datagram}");
            }
        }
        kept
    }

    fn parse(&self, datagram: &str) -> Line {
        let (priority, _) = datagram.strip_prefix('<').unwrap().split_once('>').unwrap();
        let text = self.texts.iter().find(|text| datagram.ends_with(**text)).unwrap();
        (priority.parse().unwrap(), text)
    }
}

/// The number of facilities in [`PRIORITIES`].
const FACILITIES: usize = 23;
const SEVERITIES: usize = 8;
/// The number of severities from `emerg` to `warning`.
const WARNINGS_AND_WORSE: usize = 5;

#[test]
fn warnings_and_worse_are_those_of_rsyslog() {
    let comparison = Comparison {
        predicate: "severity <= 4",
        rsyslog_condition: "$syslogseverity <= 4",
        texts: &["Out of memory: killed process 4711", "the line began with <3> and had an error"],
        last: "the end",
        kept: FACILITIES * WARNINGS_AND_WORSE * 2,
    };
    comparison.check();
}

#[test]
fn facilities_are_those_of_rsyslog() {
    let comparison = Comparison {
        predicate: "facility in [4, 10] || facility >= 22",
        rsyslog_condition: r#"prifilt("auth,authpriv,local6,local7.*")"#,
        texts: &["Accepted publickey for deploy"],
        last: "the end",
        kept: 4 * SEVERITIES,
    };
    comparison.check();
}

#[test]
fn noise_is_dropped_as_by_rsyslog() {
    let comparison = Comparison {
        predicate: r#"severity <= 4 && !value.contains("healthz")"#,
        rsyslog_condition: r#"$syslogseverity <= 4 and not ($msg contains "healthz")"#,
        texts: &["GET /healthz took 3 s", "healthz", "GET /HEALTHZ took 4 s", "GET /health took 5 s"],
        last: "the end",
        kept: FACILITIES * WARNINGS_AND_WORSE * 2,
    };
    comparison.check();
}

#[test]
fn programs_and_messages_are_those_of_rsyslog() {
    let comparison = Comparison {
        predicate: r#"program == "app" && (message.startsWith("ERROR") || message.endsWith("done"))"#,
        rsyslog_condition: r#"$programname == "app" and re_match($msg, "^ ?ERROR|done\$")"#,
        texts: &["ERROR the payment has failed", "the payment is done", "no ERROR until it is done at last"],
        last: "ERROR the end",
        kept: FACILITIES * SEVERITIES * 2,
    };
    comparison.check();
}

#[test]
fn json_behind_a_header_is_read_as_by_rsyslog() {
    let comparison = Comparison {
        predicate: "value.status >= 500",
        rsyslog_condition: r#"$parsesuccess != "OK" or $!status >= 500"#,
        texts: &[
            r#"{"path":"/cart","status":500}"#,
            r#"{"path":"/cart","status":499}"#,
            r#"{"upstream": {"status": 200}, "status": 502}"#,
            r#"{"upstream": {"status": 502}, "status": 200}"#,
            r#"{"body": "\"status\": 503", "status": 200}"#,
            "worker process 4711 exited on signal 11",
        ],
        last: r#"{"status": 599}"#,
        kept: FACILITIES * SEVERITIES * 3,
    };
    comparison.check();
}

fn gelf(level: u8) -> Vec<u8> {
    json!({ "version": "1.1", "host": "web1", "short_message": "no payment", "level": level })
        .to_string()
        .into()
}

/// Returns an error of GELF in each form that needs decompression or reassembly.
fn unreadable_gelf() -> Vec<Vec<u8>> {
    let message = gelf(3);
    let mut zlib = Vec::new();
    ZlibEncoder::new(&message[..], Compression::default()).read_to_end(&mut zlib).unwrap();
    let mut gzip = Vec::new();
    GzEncoder::new(&message[..], Compression::default()).read_to_end(&mut gzip).unwrap();
    // A chunk begins with two magic bytes, the message's id, its own index and the number of chunks.
    let chunk = |index: u8, part: &[u8]| [b"\x1e\x0fmessage1", &[index, 2][..], part].concat();
    let (first, second) = message.split_at(message.len() / 2);
    vec![zlib, gzip, chunk(0, first), chunk(1, second)]
}

/// Sends the `unreadable` datagrams, then one that does not match and one that does: first with the default `on_error`, then with `drop`.
fn check_unreadable(predicate: &str, unreadable: &[Vec<u8>], unwanted: Vec<u8>, wanted: Vec<u8>) {
    let rack = rack(&format!("where = '{predicate}'"));
    let flow = Flow::across(&rack, SYSLOG);
    let passed_before_wanted = || {
        for datagram in unreadable.iter().chain([&unwanted, &wanted]) {
            flow.sender.send(datagram).unwrap();
        }
        let receive = || {
            let mut buffer = [0; 1500];
            let len = flow.receiver.recv(&mut buffer).unwrap();
            buffer[..len].to_vec()
        };
        std::iter::repeat_with(receive).take_while(|datagram| *datagram != wanted).collect::<Vec<_>>()
    };
    assert_eq!(filter_status(&rack)["failure"], Value::Null);

    assert_eq!(passed_before_wanted(), unreadable);
    wait_counts(&rack, [1, 1, unreadable.len() as u64]);
    let failure = || filter_status(&rack)["failure"].as_str().map(str::to_owned);
    let reason = wait::until("the reason", IN_TIME, failure).unwrap();
    let binary = smartswitch_binary().unwrap();
    let shown = rack.switch_host().exec(binary.to_str().unwrap(), &["stream", "status"]).unwrap();
    assert!(!reason.is_empty() && shown.contains(&reason), "{reason:?} is missing in:\n{shown}");

    edit_config(&rack, "where =", "on_error = 'drop'\nwhere =");
    smartswitch(&rack, "reload");
    assert_eq!(passed_before_wanted(), Vec::<Vec<u8>>::new());
    wait_counts(&rack, [2, 2, 2 * unreadable.len() as u64]);
}

#[test]
fn compressed_and_chunked_gelf_passes_unless_on_error_drops_it() {
    check_unreadable("value.level <= 3", &unreadable_gelf(), gelf(6), gelf(3));
}

#[test]
fn a_status_in_a_string_passes_unless_on_error_drops_it() {
    let nginx = |status: &str| {
        format!(r#"<190>Jan  4 10:00:00 web1 nginx: {{"request":"GET /cart","status":{status}}}"#)
            .into_bytes()
    };
    check_unreadable("value.status >= 500", &[nginx(r#""503""#)], nginx("200"), nginx("503"));
}

#[test]
fn a_filter_that_only_counts_drops_nothing_until_a_reload() {
    let rack = rack("where = 'value.status >= 500'\non_error = 'drop'\ncount_only = true");
    let flow = Flow::across(&rack, SYSLOG);
    let lines = [r#"{"status": 200}"#, "no JSON", r#"{"status": 503}"#];
    for line in lines {
        flow.send(line);
        assert_eq!(flow.receive(), line);
    }
    wait_counts(&rack, [1, 1, 1]);

    edit_config(&rack, "count_only = true", "");
    smartswitch(&rack, "reload");
    lines.iter().for_each(|line| flow.send(line));
    assert_eq!(flow.receive(), lines[2]);
    wait_counts(&rack, [2, 2, 2]);
}

#[test]
fn the_running_number_keeps_a_sample() {
    let rack = rack("where = 'number % 10 == 0'");
    let flow = Flow::across(&rack, SYSLOG);
    for number in 0..=50 {
        flow.send(&format!("line {number}"));
    }
    for number in [0, 10, 20, 30, 40, 50] {
        assert_eq!(flow.receive(), format!("line {number}"));
    }
    wait_counts(&rack, [6, 45, 0]);
}

#[test]
fn the_sender_selects_a_host() {
    let rack = rack(r#"where = 'sender == "10.77.0.1"'"#);
    let flow = Flow::across(&rack, SYSLOG);
    let collector = flow.receiver.local_addr().unwrap();
    let other = rack.host(THIRD_HOST).run(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
    other.send_to(b"from another host, about 10.77.0.1", collector).unwrap();
    wait_counts(&rack, [0, 1, 0]);
    flow.send("from the first client");
    assert_eq!(flow.receive(), "from the first client");
}
