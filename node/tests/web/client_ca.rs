//! An origin with `client_ca` reaches only clients with a certificate of that CA, by whichever port or node they come.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use crate::client::{Shell, get, send, sha256};
use crate::nodes::{LISTEN, Nodes, listener};
use crate::origin::{Origin, Reply};
use crate::support::{connect, wait};
use crate::{MIB, assert_comes_once, random};

const REFUSAL: &str = "demands a client certificate";

/// The CAs `ours` and `other`, and a certificate of each that fits both clients and nodes.
struct Certificates(Shell);

impl Certificates {
    fn new() -> Self {
        let shell = Shell::new();
        let new = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
        for ca in ["ours", "other"] {
            shell.run(&format!(
                "{new} -subj /CN={ca}-ca -out {ca}-ca.crt -keyout {ca}-ca.key
                 {new} -subj /CN={ca} -out {ca}.crt -keyout {ca}.key -CA {ca}-ca.crt -CAkey {ca}-ca.key \
                 -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
            ));
        }
        Self(shell)
    }

    /// Returns the key `tls` of a port that demands a certificate of `ca`.
    fn demand(&self, ca: &str) -> String {
        let home = self.0.home.display();
        format!(
            "tls = {{ certificate = '{home}/ours.crt', key = '{home}/ours.key', client_ca = '{home}/{ca}-ca.crt' }}\n"
        )
    }

    /// Returns the section of an origin that demands a certificate of `ours`.
    fn section(&self, origin: &Origin, name: &str, more: &str) -> String {
        origin.section(name, &format!("{more}\n{LISTEN}\n{}", self.demand("ours")))
    }

    /// Runs curl with a certificate of `ca`, and returns the body.
    fn curl(&self, ca: &str, arguments: &str) -> Vec<u8> {
        self.0.run(&format!(
            "curl -sS --cacert ours-ca.crt --cert {ca}.crt --key {ca}.key -o body {arguments}"
        ));
        std::fs::read(self.0.home.join("body")).unwrap()
    }
}

#[track_caller]
fn assert_refused(body: &[u8]) {
    let text = String::from_utf8_lossy(body);
    assert!(text.contains(REFUSAL), "{text:.200}");
}

#[test]
fn no_other_port_and_no_other_node_serves_it() {
    let certificates = Certificates::new();
    let origin = Origin::start(|request| request.file("1", b"secret").with("cache-control", "max-age=600"));
    let section = certificates.section(&origin, "vault", "kind = 'registry'\nhonor_max_age = true");
    let nodes = Nodes::start_each([&section, ""]);
    nodes.shell.run(&nodes.command(0, "get vault/v2/a --nodes 1"));
    assert_eq!(certificates.curl("ours", &(listener(&nodes[0], "vault") + "/v2/a")), b"secret");

    let requests = origin.requests().len();
    for (node, status) in [(0, 403), (1, 421)] {
        for method in ["GET", "PUT"] {
            let reply = send(method, &nodes.url(node, "vault/v2/a"), &[], b"");
            assert_eq!(reply.status, status);
            assert_refused(&reply.body);
        }
    }
    assert_refused(&get(&nodes.url(0, &format!("v2/a?ns={}", origin.address)), &[]).body);
    for option in ["", "--proxytunnel"] {
        let proxy = format!("--noproxy '' --proxy {} {option}", listener(&nodes[0], "files"));
        assert_refused(&certificates.curl("ours", &format!("{proxy} http://{}/v2/a", origin.address)));
    }
    assert_eq!(origin.requests().len(), requests);
}

#[test]
fn the_shared_port_serves_it_only_if_it_demands_the_same_ca() {
    let certificates = Certificates::new();
    let origin = Origin::start(|request| request.file("1", b"secret"));
    let section = certificates.section(&origin, "vault", "");
    let nodes = Nodes::start_each([&section, ""]);
    let read = |ca| {
        nodes.configure(0, &(certificates.demand(ca) + &section));
        nodes[0].run("reload", 0);
        certificates.curl(ca, &nodes.url(0, "vault/a").replace("http:", "https:"))
    };
    assert_eq!(read("ours"), b"secret");
    assert_refused(&read("other"));
}

#[test]
fn nodes_that_demand_a_certificate_share_its_bodies() {
    let certificates = Certificates::new();
    let file = random(1, 2 * MIB);
    let origin = Origin::start(move |request| request.file("1", file));
    let nodes = Nodes::start(&certificates.section(&origin, "vault", ""));
    let read = |node| assert!(certificates.curl("ours", &(listener(&nodes[node], "vault") + "/a")) == file);
    assert_comes_once(file.len(), || origin.sent(), read);
}

#[test]
fn a_node_whose_own_section_demands_none_gets_no_body_from_its_peer() {
    let certificates = Certificates::new();
    let origin = Origin::start(|request| request.file("1", b"secret"));
    let section = certificates.section(&origin, "vault", "kind = 'packages'");
    let nodes = Nodes::start_each([&section, &origin.section("vault", "kind = 'packages'")]);
    assert_eq!(certificates.curl("ours", &(listener(&nodes[0], "vault") + "/a")), b"secret");
    origin.leave();
    assert_eq!(get(&nodes.url(1, "vault/a"), &[]).status, 502);
}

#[test]
fn another_origin_of_its_group_gets_none_of_its_bodies() {
    let certificates = Certificates::new();
    let layer = random(1, MIB);
    let origin = Origin::start(move |request| request.range(layer));
    let down = Origin::start(|_| Reply::new(503, ""));
    let keys = "kind = 'registry'\ngroup = 'images'";
    let sections = certificates.section(&origin, "vault", keys) + &down.section("open", keys);
    let nodes = Nodes::start_each([&sections, ""]);
    let path = format!("v2/app/blobs/sha256:{}", sha256(layer));
    // The second read finds the digest verified.
    for _ in 0..2 {
        assert!(certificates.curl("ours", &format!("{}/{path}", listener(&nodes[0], "vault"))) == layer);
    }
    assert_eq!(get(&nodes.url(0, &format!("open/{path}")), &[]).status, 503);
}

#[test]
fn a_reload_that_adds_it_ends_the_reads_of_open_connections_and_other_nodes() {
    let certificates = Certificates::new();
    let origin = Origin::start(|request| request.file("1", b"secret"));
    let mut nodes =
        Nodes::start_each([&origin.section("vault", &format!("kind = 'packages'\n{LISTEN}")), ""]);
    let status = |connection: &mut TcpStream, path: &str| {
        write!(connection, "HEAD {path} HTTP/1.1\r\nHost: node\r\n\r\n").unwrap();
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            head.push(0);
            connection.read_exact(head.last_chunk_mut::<1>().unwrap()).unwrap();
        }
        String::from_utf8(head[9..12].to_vec()).unwrap()
    };
    let mut open = [("vault", "/a"), ("files", "/folder-0/")].map(|(name, path)| {
        (connect(listener(&nodes[0], name).trim_start_matches("http://").parse().unwrap()), path)
    });
    assert_eq!(open.each_mut().map(|(connection, path)| status(connection, path)), ["200"; 2]);
    get(&nodes.url(1, "vault/a"), &[]).assert(200, b"secret");

    let section = certificates.section(&origin, "vault", "kind = 'packages'");
    nodes.configure(0, &(certificates.demand("ours") + &section));
    nodes[0].run("reload", 0);
    assert_eq!(open.each_mut().map(|(connection, path)| status(connection, path)), ["403"; 2]);
    assert_refused(&get(&nodes.url(1, "vault/a"), &[]).body);
    let marks = || nodes[1].run("directory ls /origin/vault", 0);
    wait("the end of the permission to serve stale", || (!marks().contains("stale")).then_some(()));
    nodes.kill(0);
    wait("the refusal", || (get(&nodes.url(1, "vault/a"), &[]).status == 502).then_some(()));
}
