mod closing;
mod connect;
mod pipelining;

use std::net::SocketAddr;
use std::sync::atomic::Ordering;

use axum::body::{Body, Bytes};
use axum::http::StatusCode;
use axum::routing::{connect, get};
use axum::{Extension, Router};
use futures_util::{StreamExt as _, stream};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::*;

const DEADLINE: Duration = Duration::from_secs(20);
const HOUR: Duration = Duration::from_secs(3600);
const LIMITS: Limits = Limits { connections: 3, connections_per_client: 2, headers: HOUR, stall: HOUR };
const PROTOCOLS: Protocols =
    Protocols { versions: Versions::All, pipelining: Pipelining::Concurrent { max_wait: |_| HOUR } };
const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nhost: test\r\n\r\n";
/// The preface of HTTP/2, and empty settings.
const HTTP2_START: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The length of `/large`. It fits into the server's send buffer, and into the first window of HTTP/2.
const LARGE_BYTES: usize = 48_000;

struct Running {
    server: Arc<Server>,
    address: SocketAddr,
    drain: watch::Sender<bool>,
    serving: JoinHandle<()>,
    /// Told when `/slow` or `/large` is requested.
    asked: Arc<Notify>,
    /// Lets `/slow` answer, and `/cut` fail.
    go_on: Arc<Notify>,
}

fn start(limits: Limits) -> Running {
    start_with(limits, None)
}

fn start_with(limits: Limits, tls: Option<Arc<Acceptor>>) -> Running {
    let listener = listen::open("127.0.0.1:0".parse().unwrap()).unwrap();
    // Accepted sockets inherit the size.
    socket2::SockRef::from(&listener).set_send_buffer_size(4 * LARGE_BYTES).unwrap();
    let address = listener.local_addr().unwrap();
    let server = Server::new("test", vec!["127.0.0.0/30".parse().unwrap()], limits);
    let (asked, go_on) = (Arc::new(Notify::new()), Arc::new(Notify::new()));
    let slow = {
        let (asked, go_on) = (Arc::clone(&asked), Arc::clone(&go_on));
        || async move {
            asked.notify_one();
            go_on.notified().await;
            "slow"
        }
    };
    let endless = || async {
        Body::from_stream(stream::repeat_with(|| Ok::<_, std::io::Error>(Bytes::from_static(&[b'x'; 4096]))))
    };
    let large = {
        let asked = Arc::clone(&asked);
        || async move {
            asked.notify_one();
            vec![b'x'; LARGE_BYTES]
        }
    };
    let cut = {
        let go_on = Arc::clone(&go_on);
        || async move {
            let failure = stream::once(async move {
                go_on.notified().await;
                Err::<Bytes, _>(io::Error::other("the origin is gone"))
            });
            Body::from_stream(stream::iter([Ok(Bytes::from_static(b"start"))]).chain(failure))
        }
    };
    let router = Router::new()
        .route("/", get(|| async { "ok" }))
        .route("/slow", get(slow))
        .route("/large", get(large))
        .route("/cut", get(cut))
        .route("/endless", get(endless))
        .fallback(connect(|| async { Extension(AcceptedConnect) }).fallback(StatusCode::NOT_FOUND));
    let (drain, draining) = watch::channel(false);
    let serving = {
        let server = Arc::clone(&server);
        tokio::spawn(async move {
            server
                .serve_over(
                    listener,
                    move || tls.clone(),
                    |tcp| tcp,
                    PROTOCOLS,
                    |_| TowerToHyperService::new(router),
                    draining,
                )
                .await
        })
    };
    Running { server, address, drain, serving, asked, go_on }
}

impl Running {
    async fn connect(&self, from: &str) -> TcpStream {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(format!("{from}:0").parse().unwrap()).unwrap();
        socket.connect(self.address).await.unwrap()
    }

    async fn is_served(&self, stream: &mut TcpStream) -> bool {
        // The other side may have closed the connection already.
        _ = stream.write_all(REQUEST).await;
        matches!(timeout(DEADLINE, stream.read(&mut [0; 1024])).await.unwrap(), Ok(1..))
    }

    async fn wait_for_open(&self, count: usize) {
        let reached = async {
            while self.server.admission.open() != count {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(DEADLINE, reached).await.unwrap();
    }
}

/// What comes before the other side closes the connection.
async fn rest(stream: &mut TcpStream) -> String {
    let mut rest = Vec::new();
    // A reset is an end, too.
    _ = timeout(DEADLINE, stream.read_to_end(&mut rest)).await.unwrap();
    String::from_utf8(rest).unwrap()
}

#[tokio::test]
async fn a_stranger_is_closed_before_it_asks() {
    let running = start(LIMITS);
    let mut stranger = running.connect("127.0.0.9").await;
    assert_eq!(rest(&mut stranger).await, "");
    assert_eq!(running.server.admission.refused_clients.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn one_client_cannot_take_all_connections() {
    let running = start(LIMITS);
    let (mut first, mut second) = (running.connect("127.0.0.1").await, running.connect("127.0.0.1").await);
    assert!(running.is_served(&mut first).await && running.is_served(&mut second).await);
    assert_eq!(rest(&mut running.connect("127.0.0.1").await).await, "");
    assert_eq!(running.server.admission.crowded_clients.load(Ordering::Relaxed), 1);
    let mut other = running.connect("127.0.0.2").await;
    assert!(running.is_served(&mut other).await);
    assert_eq!(rest(&mut running.connect("127.0.0.3").await).await, "");
    assert_eq!(running.server.admission.rejected_connections.load(Ordering::Relaxed), 1);
    drop(first);
    running.wait_for_open(2).await;
    let mut third = running.connect("127.0.0.1").await;
    assert!(running.is_served(&mut third).await, "the place of a closed connection is not free");
}

#[tokio::test]
async fn a_connection_without_a_request_is_closed() {
    let running = start(Limits { connections_per_client: 3, headers: Duration::from_millis(50), ..LIMITS });
    let (mut silent, mut begins) = (running.connect("127.0.0.1").await, running.connect("127.0.0.1").await);
    begins.write_all(&REQUEST[..20]).await.unwrap();
    assert_eq!(rest(&mut silent).await, "");
    assert_eq!(rest(&mut begins).await, "");
    // A busy machine may be too slow for the deadline.
    let answered_and_closed = async {
        loop {
            let mut idle = running.connect("127.0.0.1").await;
            _ = idle.write_all(REQUEST).await;
            if rest(&mut idle).await.ends_with("ok") {
                return;
            }
        }
    };
    timeout(DEADLINE, answered_and_closed).await.unwrap();
}

#[tokio::test]
async fn a_client_that_does_not_read_is_cut() {
    let running = start(Limits { stall: Duration::from_secs(1), ..LIMITS });
    let mut client = running.connect("127.0.0.1").await;
    client.write_all(b"GET /endless HTTP/1.1\r\nhost: test\r\n\r\n").await.unwrap();
    client.read_exact(&mut [0; 1024]).await.unwrap();
    running.wait_for_open(0).await;
}

#[tokio::test]
async fn an_open_request_is_answered_while_the_server_drains() {
    let running = start(LIMITS);
    let (mut idle, mut asks) = (running.connect("127.0.0.1").await, running.connect("127.0.0.1").await);
    assert!(running.is_served(&mut idle).await);
    asks.write_all(b"GET /slow HTTP/1.1\r\nhost: test\r\n\r\n").await.unwrap();
    timeout(DEADLINE, running.asked.notified()).await.unwrap();
    running.drain.send_replace(true);
    rest(&mut idle).await;
    running.go_on.notify_one();
    assert!(rest(&mut asks).await.ends_with("slow"));
    timeout(DEADLINE, running.serving).await.unwrap().unwrap();
}

/// Opens a connection of HTTP/2, and returns the response for a path. Its body gets no window beyond the first one.
async fn get_over_http2(running: &Running, path: &str) -> hyper::Response<h2::RecvStream> {
    let (mut client, connection) = h2::client::handshake(running.connect("127.0.0.1").await).await.unwrap();
    tokio::spawn(connection);
    let request = Request::get(format!("http://test{path}")).body(()).unwrap();
    timeout(DEADLINE, client.send_request(request, true).unwrap().0).await.unwrap().unwrap()
}

#[tokio::test]
async fn a_stream_counts_as_a_connection_of_its_client() {
    let running = start(Limits { connections: 9, connections_per_client: 3, ..LIMITS });
    let first = get_over_http2(&running, "/endless").await;
    assert_eq!((first.status().as_u16(), running.server.admission.open()), (200, 2));
    assert_eq!(get_over_http2(&running, "/").await.status(), 503);
    drop(first);
    running.wait_for_open(0).await;
}

#[tokio::test]
async fn a_client_that_opens_no_window_is_cut() {
    let running = start(Limits { stall: Duration::from_secs(1), ..LIMITS });
    let stalled = get_over_http2(&running, "/endless").await;
    running.wait_for_open(0).await;
    assert_eq!(stalled.status(), 200);
}

#[tokio::test]
async fn draining_waits_for_an_open_stream_but_not_for_a_silent_client() {
    let running = start(LIMITS);
    let mut silent = running.connect("127.0.0.2").await;
    silent.write_all(HTTP2_START).await.unwrap();
    silent.read_u8().await.unwrap();
    let drain = async {
        running.asked.notified().await;
        running.drain.send_replace(true);
        running.wait_for_open(2).await;
        running.go_on.notify_one();
    };
    assert_eq!(tokio::join!(get_over_http2(&running, "/slow"), drain).0.status(), 200);
    timeout(DEADLINE, running.serving).await.unwrap().unwrap();
}

/// Returns a `GET` as a frame of HTTP/2.
fn headers_frame(stream_id: u8, path: &str) -> Vec<u8> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: test\r\nUpgrade: h2c\r\nHTTP2-Settings: \r\n\r\n");
    let (_, mut frame) = upgrade_frame(request.as_bytes()).unwrap();
    frame[8] = stream_id;
    frame
}

#[tokio::test]
async fn a_burst_of_cancelled_streams_does_not_end_the_connection() {
    let running = start(Limits { connections: 800, connections_per_client: 400, ..LIMITS });
    let mut frames = HTTP2_START.to_vec();
    for stream_id in (1..100).step_by(2) {
        let cancel_frame: [u8; 13] = [0, 0, 4, 3, 0, 0, 0, 0, stream_id, 0, 0, 0, 8];
        frames.extend(headers_frame(stream_id, "/"));
        frames.extend(cancel_frame);
    }
    frames.extend(headers_frame(101, "/slow"));
    let mut client = running.connect("127.0.0.1").await;
    client.write_all(&frames).await.unwrap();
    timeout(DEADLINE, running.asked.notified()).await.unwrap();
}
