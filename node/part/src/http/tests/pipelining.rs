//! Pipelined requests, with a service whose responses the test sends by hand.

use hyper::StatusCode;
use hyper::service::service_fn;
use tokio::sync::{mpsc, oneshot};

use super::*;

type Responder = oneshot::Sender<Response>;

struct Connection {
    client: TcpStream,
    server: Arc<Server>,
    /// The path of each call of the service.
    calls: mpsc::UnboundedReceiver<(String, Responder)>,
    drain: watch::Sender<bool>,
}

impl Connection {
    async fn open(connections_per_client: usize, max_wait: fn(&Response) -> Duration) -> Self {
        let listener = listen::open("127.0.0.1:0".parse().unwrap()).unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.set_nodelay(true).unwrap();
        let limits = Limits { connections: 1000, connections_per_client, ..LIMITS };
        let server = Server::new("test", vec!["127.0.0.0/30".parse().unwrap()], limits);
        let (sender, calls) = mpsc::unbounded_channel();
        let service = service_fn(move |request: Request<Incoming>| {
            let (responder, response) = oneshot::channel::<Response>();
            _ = sender.send((request.uri().path().to_owned(), responder));
            async move { Ok::<_, !>(response.await.unwrap_or_default()) }
        });
        let (drain, draining) = watch::channel(false);
        let protocols =
            Protocols { versions: Versions::Http1, pipelining: Pipelining::Concurrent { max_wait } };
        let serving = Arc::clone(&server);
        tokio::spawn(async move {
            serving.serve_over(listener, || None, |tcp| tcp, protocols, move |_| service, draining).await;
        });
        Self { client, server, calls, drain }
    }

    async fn send(&mut self, text: &str) {
        self.client.write_all(text.as_bytes()).await.unwrap();
    }

    async fn expect_call(&mut self, path: &str) -> Responder {
        let (called, responder) = timeout(DEADLINE, self.calls.recv()).await.unwrap().unwrap();
        assert_eq!(called, path);
        responder
    }

    /// Reads up to the end of `text`.
    async fn expect_text(&mut self, text: &str) {
        let mut received = Vec::new();
        while !received.ends_with(text.as_bytes()) {
            received.push(timeout(DEADLINE, self.client.read_u8()).await.unwrap().unwrap());
        }
    }
}

fn gets(paths: &[&str]) -> String {
    Vec::from_iter(paths.iter().map(|path| format!("GET {path} HTTP/1.1\r\nhost: test\r\n\r\n"))).concat()
}

fn respond(responder: Responder, body: impl Into<Body>) {
    responder.send(Response::new(body.into())).unwrap();
}

#[tokio::test]
async fn requests_start_as_they_arrive_and_are_answered_in_order() {
    for seed in 0..50 {
        println!("seed {seed}");
        let mut random = fastrand::Rng::with_seed(seed);
        let mut connection = Connection::open(100, |_| HOUR).await;
        let mut text = String::new();
        for index in 0..10 {
            let end = if random.bool() { "\r\n" } else { "\n" };
            let empty_lines = end.repeat(random.usize(..3));
            text += &format!("{empty_lines}GET /{index} HTTP/1.1{end}host: test{end}{end}");
        }
        for piece in text.as_bytes().chunks(random.usize(1..200)) {
            connection.client.write_all(piece).await.unwrap();
            tokio::task::yield_now().await;
        }
        let mut responders = Vec::new();
        for index in 0..10 {
            responders.push((index, connection.expect_call(&format!("/{index}")).await));
        }
        random.shuffle(&mut responders);
        for (index, responder) in responders {
            respond(responder, format!("<{index}>"));
            tokio::task::yield_now().await;
        }
        for index in 0..10 {
            connection.expect_text(&format!("<{index}>")).await;
        }
        assert!(connection.calls.is_empty());
    }
}

#[tokio::test]
async fn nothing_starts_behind_a_request_that_is_no_plain_read() {
    for barrier in [
        "PUT /b HTTP/1.1",
        "GET /b HTTP/1.0\r\nconnection: keep-alive",
        "GET /b HTTP/1.1\r\ncontent-length: 31",
        "GET /b HTTP/1.1\r\ntransfer-encoding: chunked",
        "GET /b HTTP/1.1\r\nconnection: close",
        "GET /b HTTP/1.1\r\nupgrade: websocket",
    ] {
        let mut connection = Connection::open(100, |_| HOUR).await;
        connection.send(&format!("{}{barrier}\r\n\r\n{}", gets(&["/a"]), gets(&["/c"]))).await;
        respond(connection.expect_call("/a").await, "<a>");
        connection.expect_text("<a>").await;
        let _pending = connection.expect_call("/b").await;
        assert!(connection.calls.is_empty(), "{barrier}");
    }
}

#[tokio::test]
async fn a_repeated_url_and_requests_beyond_the_limit_wait() {
    let mut connection = Connection::open(4, |_| HOUR).await;
    connection.send(&gets(&["/a", "/a", "/b", "/c"])).await;
    let first = connection.expect_call("/a").await;
    respond(connection.expect_call("/b").await, "<b>");
    assert!(connection.calls.is_empty());
    assert_eq!(connection.server.admission.open(), 2);
    respond(first, "<first>");
    respond(connection.expect_call("/a").await, "<second>");
    respond(connection.expect_call("/c").await, "<c>");
    for text in ["<first>", "<second>", "<b>", "<c>"] {
        connection.expect_text(text).await;
    }
    assert_eq!(connection.server.admission.crowded_clients.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn a_request_runs_again_after_a_long_wait_or_a_refusal() {
    let long = Response::new(Body::from(vec![b'x'; 2 * BUFFER_BYTES]));
    let refusal = Response::builder().status(StatusCode::TOO_MANY_REQUESTS).body(Body::empty()).unwrap();
    for response in [long, refusal] {
        let mut connection = Connection::open(100, |_| Duration::ZERO).await;
        connection.send(&gets(&["/a", "/b", "/c"])).await;
        let first = connection.expect_call("/a").await;
        connection.expect_call("/b").await.send(response).unwrap();
        let mut third = connection.expect_call("/c").await;
        timeout(DEADLINE, third.closed()).await.unwrap();
        respond(first, "<a>");
        respond(connection.expect_call("/b").await, "<b>");
        respond(connection.expect_call("/c").await, "<c>");
        for text in ["<a>", "<b>", "<c>"] {
            connection.expect_text(text).await;
        }
    }
}

#[tokio::test]
async fn early_requests_are_cancelled_when_the_client_leaves_or_the_server_drains() {
    for is_draining in [false, true] {
        let mut connection = Connection::open(100, |_| HOUR).await;
        connection.send(&gets(&["/a", "/b"])).await;
        let _first = connection.expect_call("/a").await;
        let mut second = connection.expect_call("/b").await;
        if is_draining {
            connection.drain.send_replace(true);
        } else {
            connection.client.shutdown().await.unwrap();
        }
        timeout(DEADLINE, second.closed()).await.unwrap();
        assert_eq!(connection.server.admission.open(), 1);
    }
}
