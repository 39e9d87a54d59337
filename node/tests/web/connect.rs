//! A client that begins with `CONNECT` is served like other clients of a proxy, and gets no tunnel.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use crate::nodes::{LISTEN, Nodes};
use crate::origin::{Origin, Reply};
use crate::support::upgrade::wait_for_end;
use crate::support::{connect, line};

const FILE: &str = "the bytes of a file";

struct Client(BufReader<TcpStream>);

impl Client {
    /// Sends `CONNECT`, and returns the client with the status.
    fn begin(node: SocketAddr, server: &str) -> (Self, u16) {
        let mut client = Self(BufReader::new(connect(node)));
        let (status, _) = client.send(&format!("CONNECT {server} HTTP/1.1\r\nhost: {server}\r\n\r\n"));
        (client, status)
    }

    #[track_caller]
    fn connected(node: SocketAddr, server: &str) -> Self {
        let (client, status) = Self::begin(node, server);
        assert_eq!(status, 200, "{server}");
        client
    }

    fn get(&mut self, host: &str, path: &str) -> (u16, String) {
        self.send(&format!("GET {path} HTTP/1.1\r\nhost: {host}\r\n\r\n"))
    }

    /// Returns the status and the body of the response.
    fn send(&mut self, text: &str) -> (u16, String) {
        self.0.get_mut().write_all(text.as_bytes()).unwrap();
        let status = line(&mut self.0).split(' ').nth(1).unwrap().parse().unwrap();
        let mut body = Vec::new();
        for header in (&mut self.0).lines().map(Result::unwrap).take_while(|header| !header.is_empty()) {
            if let Some(length) = header.to_lowercase().strip_prefix("content-length: ") {
                body.resize(length.parse().unwrap(), 0);
            }
        }
        self.0.read_exact(&mut body).unwrap();
        (status, String::from_utf8(body).unwrap())
    }

    fn is_closed(&mut self) -> bool {
        self.0.read(&mut [0]).unwrap() == 0
    }
}

fn store() -> Origin {
    Origin::start(|request| match request.method.as_str() {
        "PUT" => Reply::new(200, request.body.clone()),
        _ => request.file("1", FILE.as_bytes()),
    })
}

/// The section of the origin `s3.test` on port 80. The store is its outbound proxy, so the name needs no address.
fn on_port_80(store: &Origin) -> String {
    format!(
        "[[origin]]\nname = 's3'\nkind = 's3'\nurl = 'http://s3.test/'\nproxy = 'http://{}'\n",
        store.address
    )
}

#[test]
fn reads_after_a_connect_are_cached_and_writes_are_relayed() {
    let store = store();
    let sections = on_port_80(&store) + &store.section("minio", &format!("kind = 's3'\n{LISTEN}"));
    let nodes = Nodes::start_each([&sections, ""]);
    let shared = nodes[0].address("files http://");
    let minio = store.address.to_string();
    for (node, server, host, path, is_cached) in [
        (shared, "s3.test:80", "s3.test", "/lake/a", false),
        (shared, "lake.s3.test:80", "lake.s3.test", "/a", true),
        (shared, &minio, &minio, "/lake/a", false),
        (nodes[0].address("minio http://"), &minio, &minio, "/lake/a", true),
    ] {
        let mut client = Client::connected(node, server);
        assert_eq!(client.get(host, path), (200, FILE.to_owned()));
        let request = store.requests().pop().unwrap();
        assert_eq!(request.header("host"), host);
        assert_eq!(!request.header("if-none-match").is_empty(), is_cached, "{server}");
        let upload = format!("PUT /lake/b HTTP/1.1\r\nhost: {host}\r\ncontent-length: 3\r\n\r\nnew");
        assert_eq!(client.send(&upload), (200, "new".to_owned()));
    }
    assert!(store.requests().iter().all(|request| request.method != "CONNECT"));
}

#[test]
fn a_connect_leads_to_nothing_but_its_origin() {
    let store = store();
    let nodes = Nodes::start_each([&(on_port_80(&store) + &store.section("web", LISTEN)), ""]);
    let shared = nodes[0].address("files http://");
    let web = store.address.to_string();
    for server in ["s3.test:443", "s3.test:81", "other.test:80", "a@s3.test:80", &shared.to_string()] {
        let (mut client, status) = Client::begin(shared, server);
        assert_eq!(status, 404, "{server}");
        assert!(client.is_closed());
    }
    for server in ["s3.test", "/web/a", "http://s3.test:80/"] {
        assert_eq!(Client::begin(shared, server).1, 400, "{server}");
    }
    assert_eq!(Client::begin(nodes[0].address("web http://"), "s3.test:80").1, 404);
    for (bytes, status) in [
        ("\x16\x03\x01\x02\x00\x01\x00\x01".to_owned(), 400),
        (format!("CONNECT {web} HTTP/1.1\r\nhost: {web}\r\n\r\n"), 400),
        (format!("GET /a HTTP/1.1\r\nhost: {web}\r\n\r\n"), 421),
        (format!("GET http://{web}/a HTTP/1.1\r\nhost: s3.test\r\n\r\n"), 421),
        ("GET /a HTTP/1.1\r\nhost: lake.s3.test\r\n\r\n".to_owned(), 421),
    ] {
        let mut client = Client::connected(shared, "s3.test:80");
        assert_eq!(client.send(&bytes).0, status, "{bytes:?}");
        assert!(client.is_closed());
    }
    assert!(store.requests().is_empty());
}

#[test]
fn a_connection_loses_its_origin_at_a_reload() {
    let store = store();
    let nodes = Nodes::start_each([&on_port_80(&store), ""]);
    nodes.shell.write("folder-0/a", "a local file");
    let mut client = Client::connected(nodes[0].address("files http://"), "s3.test:80");
    assert_eq!(client.get("s3.test", "/folder-0/a"), (200, FILE.to_owned()));
    nodes.configure(0, "");
    nodes.shell.run(&nodes.command(0, "reload"));
    assert_eq!(client.get("s3.test", "/folder-0/a").0, 404);
}

#[test]
fn an_upload_after_a_connect_outlasts_an_upgrade() {
    let store = store();
    let nodes = Nodes::start_each([&on_port_80(&store), ""]);
    let mut client = Client::connected(nodes[0].address("files http://"), "s3.test:80");
    let head = "PUT /lake/a HTTP/1.1\r\nhost: s3.test\r\ncontent-length: 4\r\n\r\n";
    client.0.get_mut().write_all(format!("{head}ab").as_bytes()).unwrap();
    let _successor = nodes[0].upgrade();
    assert_eq!(client.send("cd"), (200, "abcd".to_owned()));
    assert!(client.is_closed());
    drop(client);
    wait_for_end(nodes[0].pid());
}
