//! What clients of pools and of the embedded server may do: the built program, real sockets.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Stdio;

use crate::support::binary::{ask_binary, binary};
use crate::support::fleet::Fleet;
use crate::support::{DEADLINE, Node, ask, connect, is_served, wait, write_config};
use nix::sys::signal::Signal;

/// A node with a pool `web` in front of another one.
fn behind(server: &Node, name: &str, keys: &str) -> Node {
    let pool = format!(
        "[[pool]]\nname = \"web\"\nlisten = \"127.0.0.1:0\"\n{keys}\n[[pool.server]]\nname = \"{}\"\n",
        server.memcached
    );
    Node::start_configured(name, "", &pool)
}

/// Whether the other side closes the connection.
fn is_closed(mut stream: &TcpStream) -> bool {
    matches!(stream.read(&mut [0; 64]), Ok(0) | Err(_))
}

#[test]
fn a_pools_limits_hold_for_all_connections_of_a_client() {
    let server = Node::start();
    let keys = "client_requests_per_s = 1\nclient_burst = 10\nmax_value = \"1KiB\"\nmax_ttl_s = 60";
    let node = behind(&server, "limits", keys);
    let pool = node.pool("web");
    let large = format!("set k 0 0 1025\r\n{}\r\n", "v".repeat(1025));
    assert_eq!(ask(pool, &large), "SERVER_ERROR object too large for cache\r\n");
    assert_eq!(ask(pool, "set k 0 0 1\r\n1\r\nmg k t\r\n"), "STORED\r\nHD t60\r\n");
    let replies: Vec<String> = (0..4).map(|_| ask(pool, &"get none\r\n".repeat(10))).collect();
    let busy = replies.concat().matches("SERVER_ERROR this client sends too many requests\r\n").count();
    // A new connection is no new share: of 42 requests 10 pass at once, and those of some seconds.
    assert!((20..=32).contains(&busy), "{busy} of 40 refused");
    node.wait_metric("smartswitch_proxy_refused_client_rate_total", busy as f64);
    node.wait_metric("smartswitch_proxy_refused_too_large_total", 1.0);
}

/// Checks that a listener serves so many connections, tells one more that it is full, and serves again once one has left.
fn assert_admits(address: SocketAddr, connections: usize) {
    let mut clients: Vec<TcpStream> = (0..connections).map(|_| connect(address)).collect();
    assert!(clients.iter().all(is_served));
    assert_eq!(std::io::read_to_string(connect(address)).unwrap(), "ERROR Too many open connections\r\n");
    clients.pop();
    wait("a free connection", || is_served(connect(address)).then_some(()));
}

#[test]
fn one_connection_too_many_is_told_so() {
    let embedded = Node::start_configured("connections", "", "max_connections = 2");
    assert_admits(embedded.memcached, 2);
    let fleet = Fleet::start("full", 1, "max_connections = 1");
    assert_admits(fleet.node.memcached, 1);
}

#[test]
fn a_client_has_so_many_connections_and_no_more() {
    let server = Node::start_configured("crowd-embedded", "", "max_connections_per_client = 2");
    assert_admits(server.memcached, 2);
    server.wait_metric("smartswitch_embedded_crowded_clients_total", 1.0);
    // Not earlier: the pool connects to the server from the same address.
    let node = behind(&server, "crowd", "max_connections_per_client = 2");
    assert_admits(node.pool("web"), 2);
    node.wait_metric("smartswitch_proxy_crowded_clients_total", 1.0);
}

#[test]
fn a_command_in_flight_is_finished_before_the_end() {
    let (mut embedded, mut fleet) = (Node::start(), Fleet::start("drain", 2, ""));
    for node in [&mut embedded, &mut fleet.node] {
        let (mut idle, mut busy) = (node.connect(), node.connect());
        assert!(is_served(&idle));
        busy.write_all(b"mn\r\nset k 0 0 5\r\nhe").unwrap();
        busy.read_exact(&mut [0; 4]).unwrap();
        node.signal(Signal::SIGTERM);
        // The idle connection is closed; that tells that the node drains.
        assert_eq!(idle.read(&mut [0; 16]).unwrap_or(0), 0);
        busy.write_all(b"llo\r\n").unwrap();
        assert_eq!(std::io::read_to_string(busy).unwrap(), "STORED\r\n");
        assert_eq!(node.stop(Signal::SIGTERM).code(), Some(0));
    }
}

#[test]
fn who_does_not_finish_a_command_is_cut() {
    let server = Node::start_configured("stall-embedded", "", "stall_timeout_s = 1");
    let node = behind(&server, "stall", "stall_timeout_s = 1");
    for (address, node, metric) in [
        (server.memcached, &server, "smartswitch_embedded_stalled_clients_total"),
        (node.pool("web"), &node, "smartswitch_proxy_cut_stalled_total"),
    ] {
        let (idle, mut begins, mut sends) = (connect(address), connect(address), connect(address));
        begins.write_all(b"get k").unwrap();
        sends.write_all(b"set k 0 0 1000\r\nv").unwrap();
        assert!(is_closed(&begins) && is_closed(&sends));
        node.wait_metric(metric, 2.0);
        assert!(is_served(&idle));
    }
}

#[test]
fn who_does_not_read_is_cut() {
    let server = Node::start_configured("unread-embedded", "", "stall_timeout_s = 1");
    // Without a cache nobody else waits behind what it does not read.
    let node = behind(&server, "unread", "stall_timeout_s = 1\ncache = 0");
    let value = "v".repeat(900_000);
    assert_eq!(ask(server.memcached, &format!("set k 0 0 900000\r\n{value}\r\n")), "STORED\r\n");
    for (address, node, metric) in [
        (server.memcached, &server, "smartswitch_embedded_stalled_clients_total"),
        (node.pool("web"), &node, "smartswitch_proxy_cut_stalled_total"),
    ] {
        let mut client = connect(address);
        client.write_all(&b"get k\r\n".repeat(50)).unwrap();
        node.wait_metric(metric, 1.0);
    }
}

/// Returns a built-in server with few buffers, and clients that have asked it for much more. None has read anything yet.
fn crowded_server(name: &str) -> (Node, Vec<TcpStream>, String) {
    let server = Node::start_configured(name, "", "[node]\nbuffers = \"32MiB\"");
    let value = "v".repeat(900_000);
    let requests = format!("set k 0 0 900000\r\n{value}\r\nset small 0 0 1\r\ns\r\n");
    assert_eq!(ask(server.memcached, &requests), "STORED\r\nSTORED\r\n");
    let mut clients: Vec<TcpStream> = (0..120).map(|_| connect(server.memcached)).collect();
    for client in &mut clients {
        client.write_all(&b"get k\r\n".repeat(CROWD_GETS)).unwrap();
    }
    wait("full buffers", || (server.metric("smartswitch_buffers_refusals_total") > 0.0).then_some(()));
    (server, clients, format!("VALUE k 0 900000\r\n{value}\r\nEND\r\n"))
}

/// The replies to so many gets are more than a socket takes.
const CROWD_GETS: usize = 8;

#[test]
fn a_crowd_that_fills_the_buffers_of_the_built_in_server_is_slowed_down() {
    let (server, clients, reply) = crowded_server("crowd-reads");
    let replies = ask(server.memcached, "get small\r\nset other 0 0 1\r\no\r\n");
    assert_eq!(replies, "VALUE small 0 1\r\ns\r\nEND\r\nSTORED\r\n");
    let read_replies = |mut client: &TcpStream| {
        let mut bytes = vec![0; reply.len()];
        for _ in 0..CROWD_GETS {
            client.read_exact(&mut bytes).unwrap();
            assert!(bytes == reply.as_bytes());
        }
    };
    std::thread::scope(|scope| {
        for client in &clients {
            scope.spawn(|| read_replies(client));
        }
    });
    assert_eq!(server.metric("smartswitch_embedded_stalled_clients_total"), 0.0);
}

#[test]
fn who_does_not_read_is_cut_early_if_others_wait_for_buffers() {
    let (server, _clients, _) = crowded_server("crowd-unread");
    let cut = || server.metric("smartswitch_embedded_stalled_clients_total");
    wait("a disconnected client", || (cut() > 0.0).then_some(()));
}

#[test]
fn a_pool_with_a_password_file_serves_who_authenticates() {
    let server = Node::start();
    let users = write_config("pool-users", "alice:wonderland\n");
    let node = behind(&server, "pool-passwords", &format!("password_file = {users:?}"));
    let stranger = connect(node.pool("web"));
    assert_eq!(ask_binary(&stranger, &binary(0x00, b"k", b"")).0, 0x20);
    assert!(is_closed(&stranger), "a stranger may go on");
    let alice = connect(node.pool("web"));
    assert_eq!(ask_binary(&alice, &binary(0x21, b"PLAIN", b"\0alice\0wrong")).0, 0x20);
    assert_eq!(ask_binary(&alice, &binary(0x21, b"PLAIN", b"\0alice\0wonderland")).0, 0);
    assert_eq!(ask_binary(&alice, &binary(0x00, b"k", b"")).0, 1);
    assert_eq!(node.metric("smartswitch_proxy_auth_cmds_total"), 2.0);
    assert_eq!(node.metric("smartswitch_proxy_auth_errors_total"), 1.0);
}

#[test]
fn a_node_may_open_as_many_files_as_the_system_lets_it() {
    let node = Node::start_after(
        "ulimit -Sn 100",
        &["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"],
        Stdio::inherit(),
    );
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", node.pid())).unwrap();
    let files = limits.lines().find_map(|line| line.strip_prefix("Max open files")).unwrap();
    let files: Vec<&str> = files.split_whitespace().collect();
    assert_eq!(files[0], files[1], "{limits}");
}

#[test]
fn without_open_files_clients_wait_and_the_log_says_so_once() {
    let server = Node::start();
    let pool = format!(
        "[admin]\nlisten = \"127.0.0.1:0\"\n[embedded]\nlisten = \"127.0.0.1:0\"\n[proxy]\nthreads = 1\n\
         [[pool]]\nname = \"far\"\nlisten = \"127.0.0.1:0\"\n[[pool.server]]\nname = \"{}\"\n",
        server.memcached
    );
    let config = write_config("open-files", &pool);
    let log = config.with_extension("log");
    let file = File::create(&log).unwrap();
    let node = Node::start_after("ulimit -n 100", &["--config", config.to_str().unwrap()], file.into());
    let told = |what: &str| std::fs::read_to_string(&log).unwrap().matches(what).count();
    for address in [node.memcached, node.pool("far")] {
        let clients: Vec<TcpStream> = (0..200).map(|_| connect(address)).collect();
        wait("a failure", || (told("connections cannot be accepted") > 0).then_some(()));
        // Each client that leaves lets one in.
        assert!(clients.into_iter().all(is_served));
    }
    // On a busy machine a failure may come so late that it is told as a new one.
    wait("the end of the failures", || {
        assert!(is_served(connect(node.memcached)));
        (told("connections are accepted again") == told("connections cannot be accepted")).then_some(())
    });
}

#[test]
fn many_clients_may_connect_at_once() {
    let node = Node::start();
    // While it stands still, the system accepts connections for it.
    node.signal(Signal::SIGSTOP);
    for address in [node.memcached, node.admin] {
        let connect = |_| TcpStream::connect_timeout(&address, DEADLINE).unwrap();
        let clients: Vec<TcpStream> = (0..500).map(connect).collect();
        drop(clients);
    }
}
