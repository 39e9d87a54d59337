//! `stream try --file`, on lines and on what tcpdump captures of logger. No node runs.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use nix::sched::{CloneFlags, unshare};
use serde_json::Value;

use crate::support::{
    SMARTSWITCH, assert_has, fresh_directory, peak_resident_bytes, said, smartswitch, wait,
};

const WARNINGS: &str = r#"severity <= 4 && !value.contains("healthz")"#;

fn command(file: impl AsRef<Path>, predicate: &str, options: &str) -> Command {
    let mut command = Command::new(SMARTSWITCH);
    command.args(["stream", "try", "--where", predicate, "--file"]).arg(file.as_ref());
    command.args(options.split_whitespace());
    command
}

/// Tries a predicate on a file with this content. Returns the output.
fn try_on(content: impl AsRef<[u8]>, predicate: &str, options: &str, code: i32) -> String {
    let file = fresh_directory().join("input");
    fs::write(&file, content).unwrap();
    said(&mut command(file, predicate, options), code)
}

#[test]
fn lines_are_shown_by_their_verdict() {
    let lines =
        "\u{feff}<11>disk \x1b[31mfull\r\n<14>fine\r\n<12>GET /healthz\r\nJan  5 02:00:00 host cron: done";
    for (options, shown, passed) in [
        ("", "<11>disk \\u001b[31mfull\nJan  5 02:00:00 host cron: done\n", 2),
        ("--on-error drop", "<11>disk \\u001b[31mfull\n", 1),
        ("--show dropped", "<14>fine\n<12>GET /healthz\n", 2),
        ("--show none", "", 2),
    ] {
        let output = try_on(lines, WARNINGS, options, 0);
        let counts = "of 4 datagrams would pass: 1 matched, 2 did not, 1 could not be evaluated\n";
        assert!(output.starts_with(&format!("{shown}{passed} {counts}")), "{options}: {output}");
        assert_has(&output, &["the last that could not be evaluated: ", "priority such as <11>: 1."]);
    }
    let output = try_on(lines, WARNINGS, "--show failed --json", 0);
    let objects: Vec<Value> = output.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let [failed, summary] = &objects[..] else { panic!("{output}") };
    assert_eq!([&failed["number"], &summary["datagrams"], &summary["failed"]], [3, 4, 1]);
    assert_eq!(failed["failure"].as_str().unwrap(), summary["failure"]);
}

#[test]
fn lines_have_a_program_and_a_message() {
    let kept =
        "<11>billing: it is done\0\n<11>1 - - billing 7 - - done\r\nJan  5 02:00:00 web1 billing[7]: done\n";
    let lines = format!("{kept}<11>cron: billing is done\n<11>billing: done at last\n");
    let output = try_on(lines, r#"program == "billing" && message.endsWith("done")"#, "--show dropped", 0);
    assert!(output.starts_with("<11>cron: billing is done\n<11>billing: done at last\n3 of 5"), "{output}");
}

#[test]
fn lines_have_a_number_and_a_sender() {
    let sample = r#"number % 2 == 0 && sender == "10.0.1.7""#;
    assert!(try_on("a\nb\nc\n", sample, "--sender 10.0.1.7", 0).starts_with("a\nc\n2 of 3"));
    assert_has(&try_on("a\nb\nc\n", sample, "", 0), &["0 of 3", "set it with --sender"]);
}

#[test]
fn mistakes_are_named() {
    assert_has(&try_on("a", "severty < 3", "", 1), &["severty"]);
    assert_has(&said(&mut command("/no/file", WARNINGS, ""), 1), &["cannot read /no/file: No such file"]);
    for options in ["--source clicks", "--last 5"] {
        assert_has(&try_on("a", WARNINGS, options, 2), &["cannot be used with"]);
    }
    assert_has(&smartswitch(&["stream", "try", "--where", "true"], 2), &["--source", "--file"]);
    let for_a_view = ["stream", "try", "--where", "true", "--source", "clicks", "--on-error", "drop"];
    assert_has(&smartswitch(&for_a_view, 2), &["cannot be used with"]);
}

#[test]
fn an_endless_input_takes_no_more_memory_and_ends_with_its_reader() {
    let mut child = command("-", WARNINGS, "").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    let mut output = BufReader::new(child.stdout.take().unwrap());
    let mut peak_after = |bytes: &[u8]| {
        input.write_all(bytes).unwrap();
        input.write_all(b"<14>\n<11>last\n").unwrap();
        let mut line = String::new();
        output.read_line(&mut line).unwrap();
        assert_eq!(line, "<11>last\n");
        peak_resident_bytes(child.id())
    };
    let line = format!("<14>{}\n", "x".repeat(1000));
    let before = peak_after(line.as_bytes());
    let after = peak_after((line.repeat(16 << 10) + &"x".repeat(16 << 20)).as_bytes());
    assert!(after < before + (8 << 20), "from {before} to {after} bytes");
    drop(output);
    input.write_all(b"<11>unread\n").unwrap();
    assert!(wait("the end of the command", || child.try_wait().unwrap()).success());
}

/// Sends eight packets: four datagrams to port 514, one to port 515, one over IPv6, and one in two fragments.
const SENDER: &str = r#"
send() { logger --udp --size 4000 --tag web "$@"; }
send -n 127.0.0.1 -P 514 --rfc3164 -p user.err 'the disk is full'
send -n 127.0.0.1 -P 514 --rfc5424 -p local0.warning 'the disk is slow'
send -n 127.0.0.1 -P 514 -p user.info 'all is well'
send -n 127.0.0.1 -P 515 -p user.err 'another port'
send -n ::1 -P 514 -p user.err 'another protocol'
send -n 127.0.0.1 -P 514 -p user.err "$(printf %2000s trace)"
send -n 127.0.0.1 -P 514 -p user.err 'GET /healthz'
"#;

/// Returns what tcpdump captures of [`SENDER`] with these options.
fn capture(options: &str) -> Vec<u8> {
    let file = fresh_directory().join("capture");
    let mut tcpdump = Command::new("tcpdump");
    tcpdump.args(["-c", "8", "--immediate-mode", "-B", "8192", "-Z", "root", "-w", "-"]);
    tcpdump.args(options.split(' ')).arg("udp");
    let mut tcpdump =
        tcpdump.stdout(fs::File::create(&file).unwrap()).stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(tcpdump.stderr.take().unwrap()).lines();
    assert!(log.any(|line| line.unwrap().contains("listening on")), "tcpdump {options} did not start");
    said(Command::new("sh").args(["-ec", SENDER]), 0);
    assert!(wait("the end of tcpdump", || tcpdump.try_wait().unwrap()).success());
    fs::read(file).unwrap()
}

#[test]
fn root_captures_of_tcpdump_show_what_a_filter_would_see() {
    unshare(CloneFlags::CLONE_NEWNET).expect("this test needs root");
    said(Command::new("ip").args(["link", "set", "lo", "up", "mtu", "1500"]), 0);
    for options in ["-i lo", "-i lo --nano", "-i any -y LINUX_SLL", "-i any -y LINUX_SLL2"] {
        let output = try_on(capture(options), WARNINGS, "--port 514", 0);
        let lines: Vec<&str> = output.lines().collect();
        assert_has(lines[0], &["127.0.0.1  <11>", "web: the disk is full"]);
        assert_has(lines[1], &["127.0.0.1  <132>1 ", "the disk is slow"]);
        let summary = [
            "2 of 4 datagrams would pass: 2 matched, 2 did not, 0 could not be evaluated",
            "  fragmented datagrams, which pass unfiltered: 1",
            "  IPv6 datagrams, which pass unfiltered: 1",
            "  other packets: 2",
        ];
        assert_eq!(lines[2..], summary, "{options}");
    }
    let whole = capture("-i lo");
    assert_has(&try_on(&whole, WARNINGS, "", 0), &["3 of 5", "2 ports, 4 of them to port 514"]);
    assert_has(&try_on(&whole, WARNINGS, "--receiver 127.0.0.2", 0), &["0 of 0", "other packets: 7"]);
    assert_has(&try_on(&whole[..whole.len() - 5], WARNINGS, "--port 514", 0), &["2 of 3", "is cut off"]);
    assert_has(&try_on(capture("-i lo -s 64"), WARNINGS, "--port 514", 0), &["0 of 0", "`tcpdump -s 0`): 4"]);
}
