//! The bytes of one request never become a part of another, whenever the origin answers an upload.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use crate::nodes::{Nodes, listener};
use crate::support::DEADLINE;

const EXPECTING: &str =
    "PUT /web/a HTTP/1.1\r\nhost: node\r\nexpect: 100-continue\r\ncontent-length: 8\r\n\r\n";

/// Two nodes, of which only node 0 has the origin. The test itself plays the origin.
struct Relay {
    nodes: Nodes,
    origin: TcpListener,
}

impl Relay {
    fn start() -> Self {
        let origin = TcpListener::bind("127.0.0.1:0").unwrap();
        let section = format!("[[origin]]\nname = 'web'\nurl = 'http://{}/'", origin.local_addr().unwrap());
        Self { nodes: Nodes::start_each([&section, ""]), origin }
    }

    /// Sends the start of a request to a node. Returns the client's connection, and the origin's after the request's head.
    fn begin(&self, node: usize, start: &str) -> (Connection, Connection) {
        let address = listener(&self.nodes[node], "files");
        let mut client = Connection::new(TcpStream::connect(address.trim_start_matches("http://")).unwrap());
        client.send(start);
        let mut origin = Connection::new(self.origin.accept().unwrap().0);
        assert!(origin.head().starts_with("put /a "));
        (client, origin)
    }
}

struct Connection(BufReader<TcpStream>);

impl Connection {
    fn new(stream: TcpStream) -> Self {
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        Self(BufReader::new(stream))
    }

    fn send(&mut self, text: &str) {
        self.0.get_mut().write_all(text.as_bytes()).unwrap();
    }

    /// Reads the head of a message, and returns it in lower case.
    fn head(&mut self) -> String {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert!(self.0.read_line(&mut head).unwrap() > 0, "the connection ends after {head:?}");
        }
        head.to_lowercase()
    }

    fn assert_receives(&mut self, expected: &str) {
        let mut received = vec![0; expected.len()];
        self.0.read_exact(&mut received).unwrap();
        assert_eq!(String::from_utf8_lossy(&received), expected);
    }

    /// Reads until the other side closes or resets the connection.
    fn rest(&mut self) -> String {
        let mut rest = String::new();
        if let Err(error) = self.0.read_to_string(&mut rest) {
            assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset);
        }
        rest
    }
}

#[test]
fn a_refusal_before_the_continue_closes_the_connection_and_ends_the_upload() {
    let relay = Relay::start();
    let refused = [(0, ""), (0, "sorry"), (1, ""), (1, "sorry")].map(|(node, text)| {
        let (mut client, mut origin) = relay.begin(node, EXPECTING);
        origin.send(&format!("HTTP/1.1 412 No\r\ncontent-length: {}\r\n\r\n{text}", text.len()));
        let head = client.head();
        assert!(head.starts_with("http/1.1 412") && head.contains("connection: close"), "{head}");
        client.assert_receives(text);
        // A client that ignores the header sends its next request.
        _ = client.0.get_mut().write_all(b"GET /web/b HTTP/1.1\r\nhost: node\r\n\r\n");
        (client, origin)
    });
    for (mut client, mut origin) in refused {
        assert_eq!(origin.rest(), "");
        assert_eq!(client.rest(), "");
    }
}

#[test]
fn a_response_in_the_middle_of_an_upload_announces_the_close_and_cuts_nothing() {
    let relay = Relay::start();
    let (mut client, mut origin) =
        relay.begin(0, "PUT /web/a HTTP/1.1\r\nhost: node\r\ncontent-length: 8\r\n\r\nhalf");
    origin.assert_receives("half");
    origin.send("HTTP/1.1 202 Go on\r\ncontent-length: 0\r\n\r\n");
    assert!(client.head().contains("connection: close"));
    client.send("rest");
    origin.assert_receives("rest");
}

#[test]
fn a_response_after_the_whole_upload_keeps_the_connection() {
    let relay = Relay::start();
    for node in 0..2 {
        let (mut client, mut origin) = relay.begin(node, EXPECTING);
        origin.send("HTTP/1.1 100 Continue\r\n\r\n");
        assert!(client.head().starts_with("http/1.1 100"));
        client.send("all data");
        origin.assert_receives("all data");
        origin.send("HTTP/1.1 412 No\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
        assert!(!client.head().contains("connection: close"));
        client.send("HEAD /folder-0/ HTTP/1.1\r\nhost: node\r\n\r\n");
        assert!(client.head().starts_with("http/1.1 200"));
    }
}
