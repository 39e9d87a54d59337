//! The node as a service of systemd.

use std::fs::File;
use std::io::{BufReader, Write as _};
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::os::linux::fs::MetadataExt as _;
use std::os::unix::net::UnixDatagram;
use std::process::{Command, Stdio};

use crate::support::{
    DEADLINE, Node, SMARTSWITCH, ask_line, assert_has, connect, fresh_directory, is_served, said, wait,
    write_config,
};
use nix::sys::signal::Signal;

#[test]
fn systemd_learns_when_the_node_serves_and_when_it_stops() {
    let folder = fresh_directory();
    let socket = UnixDatagram::bind(folder.join("notify")).unwrap();
    socket.set_read_timeout(Some(DEADLINE)).unwrap();
    // Copies of sockets come as well.
    let receive = || loop {
        let mut message = [0; 1024];
        let length = socket.recv(&mut message).unwrap();
        let message = String::from_utf8_lossy(&message[..length]).into_owned();
        if !message.starts_with("FDSTORE") {
            break message;
        }
    };
    let path = folder.join("log");
    let log = File::create(&path).unwrap();
    let stream = log.metadata().map(|file| format!("{}:{}", file.st_dev(), file.st_ino())).unwrap();

    let environment = format!("export NOTIFY_SOCKET={}/notify JOURNAL_STREAM={stream}", folder.display());
    let options = ["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"];
    let mut node = Node::start_after(&environment, &options, log.into());
    assert_eq!(receive(), "READY=1");
    assert!(node.stop(Signal::SIGTERM).success());
    assert_eq!(receive(), "STOPPING=1");

    // Lines for the journal have a priority and no time.
    let log = std::fs::read_to_string(path).unwrap();
    assert!(log.lines().any(|line| line.starts_with("<6> INFO node::run: stopped")), "{log}");
}

#[test]
fn a_stopping_node_fails_its_health_check_and_serves_until_its_downloads_end() {
    let folder = fresh_directory();
    // The sockets in its unread messages stay open, as those that systemd keeps.
    let _systemd = UnixDatagram::bind(folder.join("notify")).unwrap();
    File::create(folder.join("large")).unwrap().set_len(64 << 20).unwrap();
    File::create(folder.join("small")).unwrap().write_all(b"small").unwrap();
    let any = "listen = '127.0.0.1:0'";
    let text = format!(
        "[node]\ndrain_s = 600\n[admin]\n{any}\n[embedded]\n{any}\n[content]\n{any}\n[[origin]]\nname = 'files'\npath = {folder:?}"
    );
    let file = write_config("stopping", &text);
    let environment = format!("export NOTIFY_SOCKET={}/notify", folder.display());
    let mut node = Node::start_after(&environment, &["--config", file.to_str().unwrap()], Stdio::inherit());
    let get = |address, path: &str| {
        let mut client = BufReader::new(connect(address));
        let status = ask_line(&mut client, &format!("GET {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"));
        (status, client)
    };
    let files = node.address("files http://");
    let mut download = get(files, "/files/large");
    assert_has(&download.0, &["200"]);
    node.signal(Signal::SIGTERM);
    wait("a failing check", || get(node.admin, "/healthz").0.contains("503").then_some(()));
    assert_has(&get(node.admin, "/healthz/content").0, &["503"]);
    assert_has(&node.run("reload", 1), &["draining"]);
    // Each download begins before the one before it ends.
    for _ in 0..3 {
        assert_has(&get(files, "/files/small").0, &["200"]);
        assert!(is_served(node.connect()));
        download = get(files, "/files/large");
        assert_has(&download.0, &["200"]);
    }
    drop(download);
    assert!(node.wait_for_exit().success());
}

#[test]
fn a_healthy_node_keeps_feeding_the_watchdog() {
    let notify = fresh_directory().join("notify");
    let systemd = UnixDatagram::bind(&notify).unwrap();
    systemd.set_read_timeout(Some(DEADLINE)).unwrap();
    let environment = format!("export NOTIFY_SOCKET={} WATCHDOG_USEC=5000000", notify.display());
    let _node = Node::start_after(
        &environment,
        &["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"],
        Stdio::inherit(),
    );
    let (mut message, mut fed) = ([0; 1024], 0);
    while fed < 4 {
        let length = systemd.recv(&mut message).unwrap();
        fed += usize::from(&message[..length] == b"WATCHDOG=1");
    }
}

#[test]
fn a_start_that_fails_has_systemd_close_the_sockets() {
    let notify = fresh_directory().join("notify");
    let systemd = UnixDatagram::bind(&notify).unwrap();
    let kept = File::from(OwnedFd::from(TcpListener::bind("127.0.0.1:0").unwrap()));
    let name = kept.metadata().unwrap().st_ino();
    let mut start = Command::new("sh");
    start.args([
        "-c",
        "export LISTEN_PID=$$ LISTEN_FDS=1; exec \"$0\" --config /nonexistent 3<&0",
        SMARTSWITCH,
    ]);
    said(start.env("NOTIFY_SOCKET", notify).stdin(kept), 1);
    systemd.set_nonblocking(true).unwrap();
    let mut message = [0; 1024];
    let length = systemd.recv(&mut message).unwrap();
    assert_eq!(String::from_utf8_lossy(&message[..length]), format!("FDSTOREREMOVE=1\nFDNAME={name}"));
}

#[test]
fn a_reload_of_the_service_tells_its_outcome_without_the_admin_server() {
    let text = "[admin]\nlisten = \"127.0.0.1:0\"\nallow = []\n[embedded]\nlisten = \"127.0.0.1:0\"\n";
    let (folder, file) = (fresh_directory(), write_config("service", text));
    let environment = format!("export RUNTIME_DIRECTORY={}", folder.display());
    let node = Node::start_after(&environment, &["--config", file.to_str().unwrap()], Stdio::inherit());
    let reload = |code| said(node.command("reload").arg("--socket").arg(folder.join("reload.sock")), code);
    reload(0);
    std::fs::write(&file, format!("{text}memroy = 1\n")).unwrap();
    assert!(reload(1).contains("did you mean `memory`?"));
}
