//! `smartswitch upgrade`: the listeners, the failures of the new process, and the messages to systemd.

use std::fs;
use std::io::{BufReader, Read as _, Write as _};
use std::net::{TcpListener, UdpSocket};
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::os::unix::net::{UnixDatagram, UnixStream};
use std::process::{Command, Stdio};
use std::thread;

use cluster_tests::loopback::free_address;
use cluster_tests::upgrade::Successor;

use crate::support::upgrade::wait_for_end;
use crate::support::{
    DEADLINE, Node, SMARTSWITCH, assert_has, fresh_directory, is_served, line, smartswitch, write_config,
};

const CONFIG: &str = "[admin]\nlisten = '127.0.0.1:0'\n[embedded]\nlisten = '127.0.0.1:0'\n";

#[test]
fn an_upgrade_refuses_no_client_and_keeps_the_items_on_disk() {
    let folder = fresh_directory();
    let path = std::env::temp_dir().join(format!("smartswitch-upgrade-{}.sock", std::process::id()));
    let pool = format!(
        "[[pool]]\nname = 'local'\nlisten = 'unix:{}'\nserver = [{{ name = '{}' }}]",
        path.display(),
        free_address().unwrap()
    );
    let node = Node::start_file(&write_config(
        "upgrade",
        &format!("{CONFIG}disk = {folder:?}\ncapacity = '256MiB'\n{pool}"),
    ));
    assert_eq!(node.ask("set a 0 0 1\r\n1\r\n"), "STORED\r\n");
    let created = || fs::metadata(&path).map(|file| (file.ino(), file.mtime_nsec())).unwrap();
    let before = created();
    let successor = thread::scope(|scope| {
        let upgrade = scope.spawn(|| node.upgrade());
        while !upgrade.is_finished() {
            drop((node.connect(), UnixStream::connect(&path).unwrap()));
            assert_eq!(node.http("/healthz").0, 200);
        }
        upgrade.join().unwrap()
    });
    wait_for_end(node.pid());
    assert_has(
        &node.ask("get a\r\nstats\r\n"),
        &["VALUE a 0 1\r\n1\r\n", &format!("STAT pid {}\r\n", successor.0)],
    );
    assert!(is_served(UnixStream::connect(&path).unwrap()) && created() == before);
    fs::remove_file(path).and(fs::remove_dir_all(folder)).unwrap();
}

#[test]
fn items_on_disk_have_every_write_that_was_acknowledged_during_an_upgrade() {
    let folder = fresh_directory();
    let config = format!("{CONFIG}disk = {folder:?}\ncapacity = '256MiB'");
    let node = Node::start_file(&write_config("upgrade-writes", &config));
    let (mut client, mut reply, mut acknowledged) = (node.connect(), [0; 8], 0u64);
    assert_eq!(node.ask("set a 0 0 1\r\n0\r\n"), "STORED\r\n");
    let _successor = thread::scope(|scope| {
        let upgrade = scope.spawn(|| node.upgrade());
        while !upgrade.is_finished() {
            let request = format!("set a 0 0 10\r\n{:010}\r\n", acknowledged + 1);
            // The old process closes this connection, and no later write may hide a lost one.
            if client.write_all(request.as_bytes()).and_then(|()| client.read_exact(&mut reply)).is_err() {
                break;
            }
            assert_eq!(&reply, b"STORED\r\n");
            acknowledged += 1;
        }
        upgrade.join().unwrap()
    });
    let stored: u64 = node.ask("get a\r\n").lines().nth(1).unwrap().parse().unwrap();
    assert!((acknowledged..=acknowledged + 1).contains(&stored), "{stored} after {acknowledged} writes");
    fs::remove_dir_all(folder).unwrap();
}

#[test]
fn an_upgrade_is_refused_while_the_fleet_has_a_node_before_the_oldest_peer() {
    let member = |id: u64, version: Option<&str>, health: &str| {
        serde_json::json!({
            "id": format!("{id:016x}"), "name": format!("cache-{id}"), "version": version, "health": health, "problems": []
        })
    };
    let nodes = [
        member(1, Some("0.8.0+c6a17a88"), "healthy"),
        member(2, Some("0.7.0+0b1c4bfa"), "healthy"),
        member(3, Some("0.4.0+689c7ef2"), "degraded"),
        member(4, None, "older"),
    ];
    let body = serde_json::json!({ "nodes": nodes }).to_string();
    // This admin server answers one request, so a request for the upgrade would fail with another message.
    let admin = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = admin.local_addr().unwrap().to_string();
    thread::spawn(move || {
        let mut client = BufReader::new(admin.accept().unwrap().0);
        assert!(line(&mut client).starts_with("GET /api/fleet"));
        while !line(&mut client).trim().is_empty() {}
        let head = format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}", body.len());
        client.get_mut().write_all(format!("{head}\r\n\r\n{body}").as_bytes()).unwrap();
    });
    let said = smartswitch(&["upgrade", "--admin", &address], 1);
    assert_has(
        &said,
        &[
            "cache-2 (0000000000000002) runs 0.7.0",
            "cache-3 (0000000000000003) runs 0.4.0",
            "Install release 0.8.0 on these nodes first",
        ],
    );
    assert!(!said.contains("cache-1"), "{said}");
}

#[test]
fn a_bad_binary_or_configuration_leaves_the_node_serving() {
    let (link, file) = (fresh_directory().join("smartswitch"), write_config("bad-upgrade", CONFIG));
    let install = |binary| {
        _ = fs::remove_file(&link);
        symlink(binary, &link).unwrap();
    };
    install(SMARTSWITCH);
    let node = Node::start_by(Command::new(&link), &["--config", file.to_str().unwrap()], Stdio::inherit());
    let client = node.connect();
    for (binary, cause) in [("/bin/true", "has started no node"), ("/nonexistent", "cannot be started")] {
        install(binary);
        assert_has(&node.run("upgrade", 1), &["goes on serving", cause]);
    }
    install(SMARTSWITCH);
    for (line, cause) in
        [("memroy = 1", "did you mean `memory`?"), ("password_file = '/nonexistent'", "/nonexistent")]
    {
        fs::write(&file, format!("{CONFIG}{line}")).unwrap();
        assert_has(&node.run("upgrade", 1), &["goes on serving", cause]);
    }
    assert_eq!(node.post_as_page("/api/upgrade"), 403);
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    fs::write(&file, CONFIG.replacen("127.0.0.1:0", &taken.local_addr().unwrap().to_string(), 1)).unwrap();
    assert_has(&node.run("upgrade", 1), &["goes on serving", "cannot listen", "[admin]"]);
    assert!(is_served(client));

    // Only the start finds that memcached's UDP port is taken.
    let address = free_address().unwrap();
    let _taken = UdpSocket::bind(address).unwrap();
    fs::write(
        &file,
        format!("admin.listen = '127.0.0.1:0'\nembedded = {{ listen = '{address}', udp = true }}"),
    )
    .unwrap();
    let said = node.run("upgrade", 1);
    let _replacement = Successor(said.split_whitespace().last().unwrap().parse().expect(&said));
    assert_has(&said, &["cannot listen", "serve again"]);
    assert!(is_served(node.connect()));
    install("/bin/true");
    assert_has(&node.run("upgrade", 1), &["has started no node"]);
}

#[test]
fn a_node_with_a_taken_port_or_a_missing_folder_can_be_upgraded() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = format!("[content]\nlisten = '{}'", taken.local_addr().unwrap());
    let folder = "[content]\nlisten = '127.0.0.1:0'\n[[origin]]\nname = 'gone'\npath = '/nonexistent'";
    for (sections, metric) in
        [(port.as_str(), "smartswitch_part_troubles"), (folder, "smartswitch_part_faults")]
    {
        let node = Node::start_file(&write_config("troubled-upgrade", &format!("{CONFIG}{sections}")));
        node.wait_metric(metric, 1.0);
        let _successor = node.upgrade();
        node.wait_metric(metric, 1.0);
    }
}

#[test]
fn long_a_new_process_with_a_new_trouble_gives_the_node_back() {
    let namenode = TcpListener::bind("127.0.0.1:0").unwrap();
    let config = |namenode: String| {
        let any = "'127.0.0.1:0'";
        let hdfs = format!("[hdfs]\ncluster = 'c'\nnamenodes = ['{namenode}']\nlisten = {any}\ndata = {any}");
        write_config("worse-upgrade", &format!("{CONFIG}[content]\nlisten = {any}\n{hdfs}"))
    };
    let node = Node::start_file(&config(namenode.local_addr().unwrap().to_string()));
    config(free_address().unwrap().to_string());
    let said = node.run("upgrade", 1);
    let _replacement = Successor(said.split_whitespace().last().unwrap().parse().expect(&said));
    assert_has(&said, &["no NameNode answers", "serve again"]);
    node.run("status", 0);
}

#[test]
fn systemd_hears_only_from_the_main_process() {
    let notify = fresh_directory().join("notify");
    let systemd = UnixDatagram::bind(&notify).unwrap();
    systemd.set_read_timeout(Some(DEADLINE)).unwrap();
    let environment = format!("export NOTIFY_SOCKET={}", notify.display());
    let node = Node::start_after(
        &environment,
        &["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"],
        Stdio::inherit(),
    );
    let expect = |lines: &[&str]| {
        for line in lines {
            let mut message = [0; 1024];
            let length = systemd.recv(&mut message).unwrap();
            assert_eq!(String::from_utf8_lossy(&message[..length]).lines().next(), Some(*line));
        }
    };
    expect(&["FDSTORE=1", "FDSTORE=1", "READY=1"]);
    let successor = node.upgrade();
    expect(&["FDSTOREREMOVE=1", "FDSTOREREMOVE=1", &format!("MAINPID={}", successor.0)]);
    expect(&["FDSTORE=1", "FDSTORE=1", "READY=1"]);
    wait_for_end(node.pid());
    systemd.set_nonblocking(true).unwrap();
    systemd.recv(&mut [0]).unwrap_err();
}

#[test]
fn a_unit_that_would_not_follow_the_new_process_needs_a_restart() {
    let options = ["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"];
    let node = Node::start_after("export SYSTEMD_EXEC_PID=$$", &options, Stdio::inherit());
    assert_has(&node.run("upgrade", 3), &["Type=notify", "restart the node"]);
}
