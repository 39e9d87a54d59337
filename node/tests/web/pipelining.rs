//! Pipelined requests start together, and are answered in order.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use crate::nodes::{Nodes, listener};
use crate::origin::{Flag, Origin, Reply};
use crate::support::{DEADLINE, wait};
use crate::{MIB, random};

/// A connection to node 0.
struct Client(BufReader<TcpStream>);

impl Client {
    fn connect(nodes: &Nodes) -> Self {
        let url = listener(&nodes[0], "files");
        let stream = TcpStream::connect(url.trim_start_matches("http://")).unwrap();
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        Self(BufReader::new(stream))
    }

    fn send(&mut self, text: &str) {
        self.0.get_mut().write_all(text.as_bytes()).unwrap();
    }

    /// Returns the body of the next response, which must be a success with a length.
    fn receive(&mut self) -> Vec<u8> {
        let lines = (&mut self.0).lines().map(|line| line.unwrap().to_lowercase());
        let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
        assert!(head[0].starts_with("http/1.1 200"), "{head:?}");
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
        let mut body = vec![0; length.parse().unwrap()];
        self.0.read_exact(&mut body).unwrap();
        body
    }
}

fn get_request(name: &str) -> String {
    format!("GET /web/{name} HTTP/1.1\r\nHost: node\r\nX-Mixed-CASE: 1\r\n\r\n")
}

/// The client sends a new request after each response, as apt does.
#[test]
fn ten_requests_are_at_the_origin_at_a_time() {
    const DEPTH: usize = 10;
    const COUNT: usize = 25;
    let arrived = AtomicUsize::new(0);
    let origin = Origin::start(move |request| {
        arrived.fetch_add(1, SeqCst);
        let index: usize = request.target[1..].parse().unwrap();
        wait("a full pipeline", || (arrived.load(SeqCst) >= COUNT.min(index + DEPTH)).then_some(()));
        request.file("1", request.target.as_bytes())
    });
    let nodes = Nodes::start_each([&origin.section("web", ""), ""]);
    let mut client = Client::connect(&nodes);
    for index in 0..DEPTH {
        client.send(&get_request(&index.to_string()));
    }
    for index in 0..COUNT {
        assert_eq!(client.receive(), format!("/{index}").as_bytes());
        if index + DEPTH < COUNT {
            client.send(&get_request(&(index + DEPTH).to_string()));
        }
    }
    assert_eq!(origin.requests().len(), COUNT);
    for request in origin.requests() {
        assert!(request.lines.iter().any(|line| line == "X-Mixed-CASE: 1"), "{:?}", request.lines);
    }
}

#[test]
fn a_read_sees_the_write_before_it_and_a_body_is_no_request() {
    let stored = Mutex::new(b"old".to_vec());
    let origin = Origin::start(move |request| {
        let mut stored = stored.lock().unwrap();
        if request.method == "PUT" {
            stored.clone_from(&request.body);
        }
        Reply::new(200, stored.clone())
    });
    let nodes = Nodes::start_each([&origin.section("web", ""), ""]);
    let mut client = Client::connect(&nodes);
    let body = get_request("body");
    let put = format!("PUT /web/b HTTP/1.1\r\nHost: node\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    client.send(&[get_request("a"), put, get_request("c")].concat());
    assert_eq!(client.receive(), b"old");
    assert_eq!(client.receive(), body.as_bytes());
    assert_eq!(client.receive(), body.as_bytes());
    let targets = Vec::from_iter(origin.requests().into_iter().map(|request| request.target));
    assert_eq!(targets, ["/a", "/b", "/c"]);
}

#[test]
fn an_uncacheable_body_that_waits_behind_a_long_download_arrives_whole() {
    let file = random(1, MIB);
    let release = Flag::new();
    let requests = AtomicUsize::new(0);
    let origin = Origin::start(move |request| {
        let reply = Reply::new(200, file).with("cache-control", "no-store");
        if request.target == "/long" {
            return reply.hold(MIB / 2, release);
        }
        match requests.fetch_add(1, SeqCst) {
            // The origin closes the connection of a response that nobody reads.
            0 => reply.cut(MIB / 2),
            // Direct access would not have sent this second request.
            1 => Reply::new(500, ""),
            _ => reply,
        }
    });
    let nodes = Nodes::start_each([&format!("log_requests = true\n{}", origin.section("web", "")), ""]);
    let mut client = Client::connect(&nodes);
    client.send(&[get_request("long"), get_request("behind")].concat());
    wait("the end of the unread response", || nodes.log(0).contains("/web/behind").then_some(()));
    release.set();
    assert!(client.receive() == file);
    assert!(client.receive() == file);
}
