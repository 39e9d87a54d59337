//! Logins of the node at servers, and of clients at the node. The servers are real memcacheds that want a password.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use crate::support::binary::{ask_binary, binary, packet};
use crate::support::daemon::Daemon;
use crate::support::{Node, ask, fresh_directory, wait, write_config};
use serde_json::Value;

const LOGIN: &str = "set auth 0 0 12\r\nalice secret\r\n";

fn file(text: &str) -> PathBuf {
    let file = fresh_directory().join("passwords");
    fs::write(&file, text).unwrap();
    file
}

/// A node with a pool of one server, at which it logs in as `login`.
fn start(name: &str, server: SocketAddr, login: &str, more: &str) -> Node {
    let listen = "listen = \"127.0.0.1:0\"";
    let login = file(login).display().to_string();
    let pool = format!(
        "[[pool]]\nname = \"web\"\n{listen}\nserver_password_file = \"{login}\"\n{more}\nserver = [{{ name = \"{server}\" }}]"
    );
    Node::start_file(&write_config(name, &format!("[admin]\n{listen}\n{pool}\n")))
}

fn server(node: &Node) -> Value {
    node.status()["pools"][0]["servers"][0].clone()
}

fn wait_down(node: &Node, why: &str) {
    wait(why, || server(node)["down"].as_str().filter(|down| down.contains(why)).map(drop));
}

/// The status of the reply to the last of `requests`.
fn binary_status(to: SocketAddr, requests: &[Vec<u8>]) -> u16 {
    let connection = crate::support::connect(to);
    requests.iter().fold(0, |_, request| ask_binary(&connection, request).0)
}

#[test]
fn the_node_logs_in_by_the_text_protocol() {
    let users = file("alice:secret\n");
    let (_memcached, address) = Daemon::memcached(&format!("-Y {}", users.display()));
    let node = start("login-text", address, "alice:secret\n", "");
    assert_eq!(node.ask("set a 0 0 1\r\nx\r\nget a b\r\n"), "STORED\r\nVALUE a 0 1\r\nx\r\nEND\r\n");
    // Such a memcached never answers a binary client. Others do not suffer.
    assert_eq!(binary_status(node.memcached, &[binary(0, b"a", b"")]), 0x86);
    assert_eq!(node.ask("get b\r\n"), "END\r\n");
    assert_eq!(server(&node)["alive"], true);
    let stranger = start("login-wrong", address, "alice:wrong\n", "");
    wait_down(&stranger, "refuses the user name or password");
    assert!(stranger.ask("get a\r\n").starts_with("SERVER_ERROR "));
}

#[test]
fn a_server_without_logins_does_not_keep_the_password() {
    let (_memcached, address) = Daemon::memcached("");
    let node = start("login-needless", address, "alice:secret\n", "");
    assert_eq!(node.ask("get auth\r\n"), "END\r\n");
}

#[test]
fn the_node_logs_in_by_sasl() {
    let folder = fresh_directory();
    let database = folder.join("users").display().to_string();
    let settings = format!(
        "mech_list: plain\npwcheck_method: auxprop\nauxprop_plugin: sasldb\nsasldb_path: {database}\n"
    );
    fs::write(folder.join("memcached.conf"), settings).unwrap();
    let add = format!(
        "echo secret | /usr/sbin/saslpasswd2 -p -f {database} -a memcached -c alice && chmod 644 {database}"
    );
    let added = Command::new("sh").args(["-c", &add]).status().unwrap();
    assert!(added.success(), "apt-get install sasl2-bin");
    let address = cluster_tests::loopback::free_address().unwrap();
    let mut memcached = Command::new("memcached");
    memcached.env("SASL_CONF_PATH", &folder);
    let options = format!("-u root -t 1 -U 0 -S -l 127.0.0.1 -p {}", address.port());
    let _memcached = Daemon::start_with(memcached, "memcached", &options);
    let address = SocketAddr::from(address);
    wait("memcached", || std::net::TcpStream::connect(address).ok());

    // The node finds the protocol without taking the server for dead, which would empty it.
    let sasl = binary(0x21, b"PLAIN", b"\0alice\0secret");
    assert_eq!(binary_status(address, &[sasl, packet(1, &[0; 8], b"kept", b"value")]), 0);
    let node = start("login-sasl", address, "alice:secret\n", "flush_on_return = true");
    assert_eq!(binary_status(node.memcached, &[binary(0, b"a", b"")]), 1, "there is no such key");
    node.wait_metric("smartswitch_proxy_probes_sent_total", 5.0);
    assert_eq!(server(&node)["alive"], true);
    assert_eq!(binary_status(node.memcached, &[binary(0, b"kept", b"")]), 0);
    // Such a memcached closes the connection of a text client. Others do not suffer.
    assert!(node.ask("get a\r\n").starts_with("SERVER_ERROR "));
    assert_eq!(binary_status(node.memcached, &[binary(0, b"a", b"")]), 1);
    let stranger = start("login-sasl-wrong", address, "alice:wrong\n", "");
    wait_down(&stranger, "refuses the user name or password");
}

#[test]
fn clients_log_in_by_both_protocols() {
    let users = file("alice:secret\n").display().to_string();
    let (_memcached, address) = Daemon::memcached("");
    let listen = format!("listen = \"127.0.0.1:0\"\npassword_file = \"{users}\"");
    let text = format!(
        "[admin]\nlisten = \"127.0.0.1:0\"\n[embedded]\n{listen}\n[[pool]]\nname = \"web\"\n{listen}\nserver = [{{ name = \"{address}\" }}]\n[[route]]\nname = \"front\"\npool = \"web\"\n{listen}\n"
    );
    let node = Node::start_file(&write_config("login-clients", &text));
    for owner in ["memcached ", "pool web ", "route front "] {
        let place = node.address(owner);
        assert_eq!(ask(place, &format!("{LOGIN}get a\r\n")), "STORED\r\nEND\r\n", "{owner}");
        let refused = "CLIENT_ERROR unauthenticated\r\n";
        let wrong = LOGIN.replace("secret", "wrong!");
        // `quit` has to wait for a login, too, so the connection is left.
        let mut connection = crate::support::connect(place);
        std::io::Write::write_all(&mut connection, format!("get a\r\n{wrong}").as_bytes()).unwrap();
        let expected = format!("{refused}CLIENT_ERROR authentication failure\r\n");
        let mut reply = vec![0; expected.len()];
        std::io::Read::read_exact(&mut connection, &mut reply).unwrap();
        assert_eq!(String::from_utf8(reply).unwrap(), expected, "{owner}");
        let sasl = binary(0x21, b"PLAIN", b"\0alice\0secret");
        assert_eq!(binary_status(place, &[sasl, binary(0, b"a", b"")]), 1, "{owner}");
    }
}
