//! memcached over kernel sockets, end to end: the built program, real sockets.

use std::io::{Read, Write};
use std::net::UdpSocket;
use std::process::Command;

use crate::support::binary::{ask_binary, binary};
use crate::support::{DEADLINE, Node, SMARTSWITCH, refusal, resident_bytes, wait, write_config};
use nix::sys::signal::Signal;

/// One request over UDP, and the datagrams of the reply: sequence, total, payload.
fn ask_udp(node: &Node, socket: &UdpSocket, commands: &[u8]) -> Vec<(u16, u16, Vec<u8>)> {
    socket.send_to(&[&[0x12, 0x34, 0, 0, 0, 1, 0, 0], commands].concat(), node.memcached).unwrap();
    let mut datagrams = Vec::new();
    let mut buffer = [0; 2048];
    loop {
        let len = socket.recv(&mut buffer).unwrap();
        let number = |at: usize| u16::from_be_bytes([buffer[at], buffer[at + 1]]);
        assert_eq!((number(0), number(6)), (0x1234, 0));
        datagrams.push((number(2), number(4), buffer[8..len].to_vec()));
        if datagrams.len() == usize::from(number(4)) {
            return datagrams;
        }
    }
}

fn udp() -> UdpSocket {
    udp_from("127.0.0.1:0")
}

fn udp_from(address: &str) -> UdpSocket {
    let socket = UdpSocket::bind(address).unwrap();
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    socket
}

#[test]
fn it_serves_over_tcp_and_udp_and_ends_when_told() {
    let mut node = Node::start();
    let expected = format!(
        "ready: memcached {} (tcp, udp), directory (node 0000000000000001), admin http://{}/\n",
        node.memcached, node.admin
    );
    assert_eq!(node.ready, expected);
    assert_eq!(node.ask("set a 7 0 5\r\nhello\r\nget a b\r\n"), "STORED\r\nVALUE a 7 5\r\nhello\r\nEND\r\n");

    let socket = udp();
    let reply = ask_udp(&node, &socket, b"get a\r\n");
    assert_eq!(reply, [(0, 1, b"VALUE a 7 5\r\nhello\r\nEND\r\n".to_vec())]);
    assert!(node.ask(&format!("set big 0 0 10000\r\n{}\r\n", "v".repeat(10_000))).starts_with("STORED"));
    let reply = ask_udp(&node, &socket, b"get big\r\n");
    let numbers: Vec<_> = reply.iter().map(|(sequence, total, _)| (*sequence, *total)).collect();
    assert_eq!(numbers, Vec::from_iter((0..8).map(|sequence| (sequence, 8))));
    let whole: Vec<u8> = reply.into_iter().flat_map(|(_, _, payload)| payload).collect();
    assert_eq!(whole.len(), "VALUE big 0 10000\r\n".len() + 10_000 + "\r\nEND\r\n".len());

    assert_eq!(node.stop(Signal::SIGTERM).code(), Some(0));
}

#[test]
fn the_admin_server_shows_what_happens() {
    let mut node = Node::start();
    node.ask("set a 0 0 1\r\n1\r\nget a\r\nget b\r\n");
    assert_eq!(node.http("/healthz"), (200, "ok\n".to_owned()));
    assert_eq!(node.metric("smartswitch_embedded_get_hits_total"), 1.0);
    assert_eq!(node.metric("smartswitch_embedded_get_misses_total"), 1.0);
    let (_, text) = node.http("/metrics");
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let (name, value) = line.rsplit_once(' ').unwrap();
        let name = name.split('{').next().unwrap();
        assert!(value.parse::<f64>().is_ok() && text.contains(&format!("# TYPE {name} ")), "{line}");
    }
    let status = node.status();
    assert_eq!(status["embedded"]["hits"], 1);
    assert_eq!(status["embedded"]["commands"]["cmd_get"], 2);
    let (code, page) = node.http("/");
    assert_eq!(code, 200);
    assert!(!page.contains("://"), "the page must load nothing from elsewhere");
    let parts: Vec<&str> = page.split('"').filter(|part| part.starts_with('/')).collect();
    assert!(["/page.css", "/page.js", "/api/status"].iter().all(|part| parts.contains(part)), "{page}");
    for part in parts {
        assert_eq!(node.http(part).0, 200, "{part}");
    }
    assert_eq!(node.http("/nothing").0, 404);
    assert_eq!(node.stop(Signal::SIGINT).code(), Some(0));
}

#[test]
fn every_command_is_counted() {
    let node = Node::start();
    node.ask("set a 0 0 1\r\n1\r\nadd a 0 0 1\r\n1\r\nget a b\r\nmg a\r\ngat 0 a\r\ntouch b 0\r\nincr a 1\r\ndecr b 1\r\n");
    node.ask("me a\r\nms b 1\r\n1\r\nma a\r\nmd b\r\ndelete b\r\nflush_all\r\n");
    let status = node.status();
    let expected = serde_json::json!({
        "cmd_get": 3, "cmd_set": 3, "cmd_touch": 2, "cmd_incr": 2, "cmd_decr": 1, "cmd_delete": 2, "cmd_meta": 1, "cmd_flush": 1
    });
    assert_eq!(status["embedded"]["commands"], expected);
    assert_eq!(node.metric("smartswitch_embedded_commands_total"), 15.0);
}

#[test]
fn a_client_off_the_allowlist_gets_no_reply_and_changes_nothing() {
    let node = Node::start_configured("allowlist", "", "clients = [\"127.0.0.2/32\"]");
    let (allowed, stranger) = (udp_from("127.0.0.2:0"), udp());
    assert_eq!(ask_udp(&node, &allowed, b"set k 0 0 1\r\nv\r\n")[0].2, b"STORED\r\n");
    for request in ["get k\r\n", "get missing\r\n", "set k 0 0 1\r\nx\r\n", "flush_all\r\n"] {
        stranger.send_to(&[b"\0\x01\0\0\0\x01\0\0", request.as_bytes()].concat(), node.memcached).unwrap();
    }
    // The node answers datagrams in their order, so a reply to the stranger would have come first.
    assert_eq!(ask_udp(&node, &allowed, b"get k\r\n")[0].2, b"VALUE k 0 1\r\nv\r\nEND\r\n");
    stranger.set_nonblocking(true).unwrap();
    assert_eq!(stranger.recv(&mut [0; 64]).unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
    node.wait_metric("smartswitch_embedded_refused_clients_total", 4.0);

    let mut stream = node.connect();
    assert_eq!(stream.read(&mut [0; 16]).unwrap_or(0), 0, "served over TCP");
    node.wait_metric("smartswitch_embedded_refused_clients_total", 5.0);
}

#[test]
fn check_names_the_replacement_of_the_amplification_limit() {
    let pool = "[[pool]]\nname = 'web'\nlisten = '127.0.0.1:0'\nserver = [{ name = '127.0.0.1:1' }]\n";
    let file = crate::support::write_config("amplification", &format!("{pool}amplification_limit = 3.0\n"));
    let report = crate::support::smartswitch(&["check", "--text-only", file.to_str().unwrap()], 0);
    assert!(report.contains("list all readers in `clients`"), "{report}");
}

#[test]
fn a_taken_port_is_named_with_a_remedy() {
    let node = Node::start();
    let taken = node.memcached.to_string();
    let run = |options: &[&str]| {
        let output = Command::new(SMARTSWITCH).arg("run").args(options).output().unwrap();
        assert_eq!(output.status.code(), Some(1));
        assert!(output.stdout.is_empty());
        String::from_utf8(output.stderr).unwrap()
    };
    let message = run(&["--listen", &taken, "--admin", "127.0.0.1:0"]);
    assert!(message.contains(&format!("cannot listen on {taken} (tcp) for memcached")), "{message}");
    let owner = format!("smartswitch (process {}) is using it", node.pid());
    assert!(message.contains(&owner) && message.contains("with --listen"), "{message}");
    let message = run(&["--listen", "127.0.0.1:0", "--admin", &node.admin.to_string()]);
    assert!(message.contains("for the admin server") && message.contains("--admin"), "{message}");
}

#[test]
fn a_client_that_does_not_read_holds_nobody_up() {
    let node = Node::start();
    let value = "v".repeat(10_000);
    assert!(node.ask(&format!("set k 0 0 10000\r\n{value}\r\n")).starts_with("STORED"));
    let before = resident_bytes(node.pid());
    // Asks for half a gigabyte and reads none of it. The requests fit into the sockets' buffers.
    let mut slow = node.connect();
    slow.set_nonblocking(true).unwrap();
    let requests = b"get k\r\n".repeat(50_000);
    let asked = slow.write(&requests).unwrap();
    assert!(asked > 100_000, "only {asked} bytes of requests were taken");
    // While the node answers others, it could go on with the slow one, too.
    for _ in 0..300 {
        assert_eq!(node.ask("get none\r\n"), "END\r\n");
    }
    let grown = resident_bytes(node.pid()).saturating_sub(before);
    assert!(grown < 32 << 20, "{grown} bytes are held for one slow client");
}

#[test]
fn clients_that_never_pause_leave_others_their_turn() {
    let node = Node::start();
    // More floods than threads. They end with the node.
    for _ in 0..2 * std::thread::available_parallelism().unwrap().get() {
        let mut flood = node.connect();
        flood.write_all(b"get x\r\n").unwrap();
        flood.read_exact(&mut [0; 5]).unwrap();
        let mut replies = flood.try_clone().unwrap();
        std::thread::spawn(move || std::io::copy(&mut replies, &mut std::io::sink()));
        let requests = b"get x\r\n".repeat(10_000);
        std::thread::spawn(move || while flood.write_all(&requests).is_ok() {});
    }
    for _ in 0..20 {
        assert_eq!(node.ask("get none\r\n"), "END\r\n");
        assert_eq!(node.http("/healthz").0, 200);
    }
}

#[test]
fn memccapable_finds_nothing_wrong() {
    for protocol in ["-a", "-b"] {
        let node = Node::start();
        let port = node.memcached.port().to_string();
        let output =
            Command::new("memccapable").args(["-h", "127.0.0.1", "-p", &port, "-t", "10", protocol]).output();
        let output = output.expect("memccapable is missing: apt-get install libmemcached-tools");
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && text.contains("All tests passed"), "{protocol}: {text}");
    }
}

#[test]
fn memcached_tool_shows_and_dumps_the_items() {
    let node = Node::start();
    node.ask("set a%:b 7 0 5\r\nhello\r\n");
    let tool = |mode| {
        let arguments = ["/usr/share/memcached/scripts/memcached-tool", &node.memcached.to_string(), mode];
        let output = Command::new("perl").args(arguments).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    };
    let table = tool("display");
    let row: Vec<&str> = table.lines().nth(1).unwrap_or_default().split_whitespace().collect();
    assert_eq!((row.first(), row.get(4), row.get(5)), (Some(&"1"), Some(&"1"), Some(&"no")), "{table}");
    assert_eq!(tool("dump"), "add a%:b 7 0 5\r\nhello\r\n");
}

#[test]
fn with_a_password_file_strangers_are_not_served() {
    let users = write_config("users", "alice:wonderland\n");
    let node = Node::start_configured("passwords", "", &format!("password_file = {users:?}"));
    assert!(node.ready.contains(" (tcp), "), "{}: a datagram cannot authenticate", node.ready);
    let mut stranger = node.connect();
    assert_eq!(ask_binary(&stranger, &binary(0x00, b"k", b"")), (0x20, b"Auth failure.".to_vec()));
    assert_eq!(stranger.read(&mut [0; 1]).unwrap_or(0), 0, "a stranger may go on");
    let alice = node.connect();
    let (plain, message) = (b"PLAIN", b"\0alice\0wonderland");
    assert_eq!(ask_binary(&alice, &binary(0x21, plain, b"\0alice\0wonder")).0, 0x20);
    assert_eq!(ask_binary(&alice, &binary(0x21, plain, message)), (0, b"Authenticated".to_vec()));
    assert_eq!(ask_binary(&alice, &binary(0x00, b"k", b"")), (0x01, b"Not found".to_vec()));
    node.wait_metric("smartswitch_embedded_auth_cmds_total", 2.0);
    assert_eq!(node.metric("smartswitch_embedded_auth_errors_total"), 1.0);
    let mut text = node.connect();
    text.write_all(b"version\r\n").unwrap();
    let mut reply = [0; 12];
    text.read_exact(&mut reply).unwrap();
    assert_eq!(&reply, b"CLIENT_ERROR", "a stranger is told that a login is missing");
}

#[test]
fn a_password_file_that_cannot_be_used_is_named_with_a_remedy() {
    let fails = |name: &str, path: &str| {
        let listen = "listen = \"127.0.0.1:0\"";
        refusal(&write_config(
            name,
            &format!("[admin]\n{listen}\n[embedded]\n{listen}\npassword_file = {path:?}\n"),
        ))
    };
    let message = fails("no-users", "/nonexistent/users");
    assert!(message.contains("/nonexistent/users") && message.contains("`password_file`"), "{message}");
    let bad = write_config("bad-users", "alice:wonderland\nnonsense\n");
    let message = fails("wrong-users", bad.to_str().unwrap());
    assert!(message.contains("line 2: write `user:password`"), "{message}");
}

#[test]
fn who_is_connected_is_listed() {
    let node = Node::start();
    let mut stream = node.connect();
    let local = stream.local_addr().unwrap();
    stream.write_all(b"stats conns\r\nquit\r\n").unwrap();
    let mut reply = String::new();
    stream.read_to_string(&mut reply).unwrap();
    assert!(reply.contains(&format!(":addr tcp:{local}\r\n")), "{reply}");
    let settings = node.ask("stats settings\r\n");
    assert!(settings.contains(&format!("STAT tcpport {}\r\n", node.memcached.port())), "{settings}");
    wait("its end", || (!node.ask("stats conns\r\n").contains(&format!("tcp:{local}\r"))).then_some(()));
}
