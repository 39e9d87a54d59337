//! Who may ask the admin server: the built program, real sockets.

mod routes;

use std::io::{BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Command, Stdio};

use crate::support::{
    DEADLINE, Node, SMARTSWITCH, assert_has, connect, line, said, smartswitch, write_config,
};
use cluster_tests::scratch::Scratch;
use socket2::{Domain, Socket, Type};

/// Status and body of the answer to a request with these lines.
fn ask(node: &Node, lines: &[&str]) -> (u16, String) {
    let mut stream = connect(node.admin);
    stream.write_all(format!("{}\r\nconnection: close\r\n\r\n", lines.join("\r\n")).as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}

#[test]
fn a_request_must_call_the_node_by_a_name_of_its_own() {
    let node = Node::start_configured("hosts", "hosts = [\"node1.example\"]", "");
    let own = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    for host in ["127.0.0.1:9311", "[::1]", "localhost:9311", "node1.example:9311", own.trim()] {
        assert_eq!(
            ask(&node, &["GET /healthz HTTP/1.1", &format!("host: {host}")]),
            (200, "ok\n".to_owned())
        );
    }
    assert_eq!(ask(&node, &["GET /healthz HTTP/1.0"]).0, 200);
    let changes = ["POST /api/reload", "POST /api/directory/split?prefix=/a", "GET /", "GET /nothing"];
    for request in changes {
        let request = format!("{request} HTTP/1.1");
        let (status, reason) =
            ask(&node, &[&request, "host: page.example:9311", "x-smartswitch: page", "content-length: 0"]);
        assert_eq!(status, 421, "{request}");
        assert!(reason.contains("`page.example:9311`") && reason.contains("`hosts` in [admin]"), "{reason}");
    }
}

#[test]
fn commands_show_why_a_node_refuses() {
    // Stands for a node behind a name: not every machine has one that leads to itself.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let admin = listener.local_addr().unwrap().to_string();
    let refusing = std::thread::spawn(move || {
        for stream in listener.incoming().take(3) {
            let mut stream = BufReader::new(stream.unwrap());
            while line(&mut stream) != "\r\n" {}
            let answer = b"HTTP/1.1 421 Misdirected Request\r\ncontent-length: 6\r\n\r\nreason";
            stream.get_mut().write_all(answer).unwrap();
        }
    });
    for command in [&["top", "--once"][..], &["reload"], &["directory", "status"]] {
        assert_has(&smartswitch(&[command, &["--admin", &admin]].concat(), 1), &["reason"]);
    }
    refusing.join().unwrap();
}

#[test]
fn an_address_off_the_allowlist_is_closed_before_it_asks() {
    let node = Node::start_configured("strangers", "allow = [\"127.0.0.1/32\"]", "");
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from(([127, 0, 0, 2], 0)).into()).unwrap();
    socket.connect(&node.admin.into()).unwrap();
    let mut stranger = TcpStream::from(socket);
    stranger.set_read_timeout(Some(DEADLINE)).unwrap();
    assert_eq!(stranger.read(&mut [0; 16]).unwrap(), 0);
    assert_eq!(node.metric("smartswitch_http_refused_clients_total"), 1.0);
}

/// Returns the status of the answer to a request that a user of this machine sends.
fn status_for(node: &Node, user: &str, request: &str, header: &str) -> String {
    let (method, path) = request.split_once(' ').unwrap();
    let mut curl = Command::new("setpriv");
    curl.args(["--reuid", user, "curl", "-qso", "/dev/null", "-w", "%{http_code}", "-H", "x-smartswitch: 1"]);
    said(curl.args(["-X", method, "-H", header, &format!("http://{}{path}", node.admin)]), 0)
}

#[test]
fn root_and_the_user_of_a_node_reload_it_without_a_token_file() {
    let scratch = Scratch::new("own-user").unwrap();
    let binary = scratch.path().join("smartswitch");
    // The build may be in a folder that only its owner can enter.
    std::fs::copy(SMARTSWITCH, &binary).unwrap();
    let file = scratch.path().join("node.toml");
    std::fs::write(&file, "admin.listen = '127.0.0.1:0'\nembedded.listen = '127.0.0.1:0'").unwrap();
    said(Command::new("chmod").args(["-R", "a+rX"]).arg(scratch.path()), 0);
    let mut command = Command::new("setpriv");
    command.args(["--reuid", "daemon"]).arg(binary);
    let node = Node::start_by(command, &["--config", file.to_str().unwrap()], Stdio::inherit());
    for request in ["POST /api/reload", "POST /api/reload?dry_run=true"] {
        let statuses = ["root", "daemon", "nobody"].map(|user| status_for(&node, user, request, "a: b"));
        assert_eq!(statuses, ["200", "200", "401"], "{request}");
    }
}

#[test]
fn root_and_the_token_change_the_node_and_other_users_only_monitor() {
    let (old, new) = ("0123456789abcdef", "fedcba9876543210");
    let file = write_config("token", &format!("{old}\n"));
    let node = Node::start_configured("rights", &format!("token_file = {file:?}"), "");
    let ask_as = |user, request, header: &str| status_for(&node, user, request, header);
    let reload_with =
        |token: &str| ask_as("nobody", "POST /api/reload", &format!("authorization: Bearer {token}"));
    assert_eq!(ask_as("nobody", "GET /metrics", "a: b"), "200");
    assert_eq!(ask_as("nobody", "POST /api/directory/split?prefix=/a", "a: b"), "401");
    assert_eq!(ask_as("root", "POST /api/reload", "x-forwarded-for: 10.0.0.1"), "401");
    assert_eq!([old, new, ""].map(reload_with), ["200", "401", "401"]);
    std::fs::write(&file, new).unwrap();
    node.run("reload", 0);
    assert_eq!([old, new].map(reload_with), ["401", "200"]);
    std::fs::write(&file, "short").unwrap();
    assert!(node.run("reload", 1).contains("at least 16"));
    let other_file = write_config("other-token", old);
    write_config(
        "rights",
        &format!(
            "[admin]\nlisten = '127.0.0.1:0'\ntoken_file = {other_file:?}\n[embedded]\nlisten = '127.0.0.1:0'"
        ),
    );
    node.run("reload", 0);
    assert_eq!([old, new].map(reload_with), ["200", "401"]);
}
