//! Tells a broker's restart from its other reasons to close a connection.

use std::sync::Arc;

use futures_util::FutureExt as _;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsResponse, ResponseHeader, SaslAuthenticateResponse, SaslHandshakeResponse,
};
use stream::login::Mechanism;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::task::{JoinHandle, yield_now};

use super::*;
use crate::connection::{encode, read};

/// The broker's `connections.max.reauth.ms`.
const LIFETIME: Duration = Duration::from_secs(3600);

/// A node, and a broker that accepts any login.
struct Pair {
    access: Access,
    address: String,
    lost: Notify,
    /// The broker's connections, oldest first.
    accepted: Arc<Mutex<Vec<JoinHandle<io::Result<()>>>>>,
}

impl Pair {
    async fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let accepted = Arc::new(Mutex::new(Vec::new()));
        let connections = Arc::clone(&accepted);
        tokio::spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                connections.lock().push(tokio::spawn(serve(tcp)));
            }
        });
        let login = Login { mechanism: Mechanism::Plain, user: "node".into(), password: "secret".into() };
        let access = Access { tls: None, login: Some(login), pools: Mutex::default() };
        Self { access, address, lost: Notify::new(), accepted }
    }

    async fn request(&self) -> NodeConnection {
        let message = encode_request(0, &ApiVersionsRequest::default()).unwrap();
        self.access.exchange(&self.address, &message, None, &self.lost).await.unwrap().1
    }

    /// Sends requests on `count` connections, which are idle afterwards.
    async fn use_connections(&self, count: usize) {
        let mut connections = Vec::new();
        for _ in 0..count {
            connections.push(self.request().await);
        }
        connections.into_iter().for_each(|connection| self.access.keep(&self.address, connection));
    }

    /// Lets the broker close its oldest connection, and waits until the node can see that.
    async fn close_oldest(&self) {
        self.accepted.lock()[0].abort();
        while !self.access.pools.lock().get_mut(&self.address).unwrap().idle[0].0.connection.is_closed() {
            yield_now().await;
        }
    }

    fn has_seen_a_restart(&self) -> bool {
        self.lost.notified().now_or_never().is_some()
    }
}

/// Answers requests. Like Kafka, it closes the connection at the first request after the login has expired.
async fn serve(mut tcp: TcpStream) -> io::Result<()> {
    let expires = Instant::now() + LIFETIME;
    let header = ResponseHeader::default();
    loop {
        let len = tcp.read_u32().await? as usize;
        let request = read(&mut tcp, len, len).await?;
        if Instant::now() >= expires {
            return Ok(());
        }
        let login = SaslAuthenticateResponse::default().with_session_lifetime_ms(LIFETIME.as_millis() as i64);
        let response = match ApiKey::try_from(i16::from(request[1])) {
            Ok(ApiKey::SaslHandshake) => encode(&header, 0, &SaslHandshakeResponse::default(), 1),
            Ok(ApiKey::SaslAuthenticate) => encode(&header, 0, &login, 1),
            _ => encode(&header, 0, &ApiVersionsResponse::default(), 0),
        };
        tcp.write_all(&response.unwrap()).await?;
    }
}

/// Moves the clock. It runs otherwise, because a paused one would jump to the timeouts while the sockets are busy.
async fn skip(duration: Duration) {
    tokio::time::pause();
    tokio::time::advance(duration).await;
    tokio::time::resume();
}

#[tokio::test]
async fn a_login_that_expires_is_no_restart() {
    let pair = Pair::new().await;
    for connections_so_far in [2, 2, 4, 4, 6] {
        pair.use_connections(2).await;
        assert!(!pair.has_seen_a_restart());
        assert_eq!(pair.accepted.lock().len(), connections_so_far);
        skip(LIFETIME / 2).await;
    }
}

#[tokio::test]
async fn a_spare_connection_that_the_broker_closes_is_no_restart() {
    let pair = Pair::new().await;
    pair.use_connections(2).await;
    skip(2 * SPARE_AFTER).await;
    pair.use_connections(1).await;
    pair.close_oldest().await;
    pair.use_connections(2).await;
    assert!(!pair.has_seen_a_restart());
}

#[tokio::test]
async fn the_end_of_the_newest_connection_is_a_restart_even_if_its_login_has_expired() {
    for idle_time in [Duration::ZERO, 2 * SPARE_AFTER, 2 * LIFETIME] {
        let pair = Pair::new().await;
        pair.use_connections(1).await;
        skip(idle_time).await;
        pair.close_oldest().await;
        pair.use_connections(1).await;
        assert!(pair.has_seen_a_restart(), "after {idle_time:?}");
    }
}
