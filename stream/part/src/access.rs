//! The node's way to the brokers: TLS, its login, and its own connections.
//!
//! A connection that ends is the sign of a broker's restart. Brokers have two other reasons to close one, which must not give that sign:
//! a request after `connections.max.reauth.ms`, and no request for `connections.max.idle.ms`.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::ApiVersionsRequest;
use node_part::tls::{Connector, Stream};
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use stream::login::Login;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::buffers::ResponseBuffer;
use crate::connection::{Connection, MAX_ANSWER, encode_request};
use crate::{BoxError, Config};

/// How long a broker may take to accept a connection, with TLS.
const CONNECT: Duration = Duration::from_secs(5);
/// How long a broker may be unreachable before a connection to it ends.
const LOST: Duration = Duration::from_secs(30);
/// How long a connection stays open without a request.
const IDLE: Duration = Duration::from_secs(60);
/// A connection is a spare if the broker has answered on another one this much later. Probes keep the newest connection in use.
const SPARE_AFTER: Duration = Duration::from_secs(3);
/// Bytes of a broker's list of versions, at most. An alert of TLS reads as a length of 350 MB.
const MAX_VERSIONS: usize = 64 << 10;

/// Credentials, and the idle connections that were opened with them.
pub(crate) struct Access {
    tls: Option<Connector>,
    login: Option<Login>,
    /// By the broker's address.
    pools: Mutex<HashMap<String, Pool>>,
}

/// A connection in the node's own name.
pub(crate) struct NodeConnection {
    connection: Connection,
    /// The time from which it takes no new request, because its login expires soon. A broker still answers a long poll that came in time.
    retires: Option<Instant>,
}

/// The idle connections to one broker.
struct Pool {
    /// Each with the time of its last response. The newest comes last.
    idle: Vec<(NodeConnection, Instant)>,
    /// The time of the last response on any connection.
    last_response: Instant,
}

/// Reads the `password_file` of `[kafka.sasl]`.
pub(crate) fn read_password(path: &std::path::Path) -> Result<String, String> {
    let text = node_budget::small_file::read_to_string(path).map_err(|error| {
        format!("cannot read {}, the `password_file` in [kafka.sasl]: {error}", path.display())
    })?;
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

impl Access {
    /// Reads the certificates and the password.
    pub(crate) fn open(config: &Config) -> Result<Self, BoxError> {
        let tls =
            config.server_tls.as_ref().map(|tls| Connector::open(tls, "[kafka.server_tls]")).transpose()?;
        let login = config.user.as_ref().map(|user| {
            let password = read_password(&user.password_file)?;
            Ok::<_, String>(Login { mechanism: user.mechanism, user: user.user.clone(), password })
        });
        Ok(Self { tls, login: login.transpose()?, pools: Mutex::default() })
    }

    /// Connects to a broker for a client, which logs in by itself.
    pub(crate) async fn connect(&self, broker: &str) -> io::Result<Connection> {
        let connected = async {
            let tcp = TcpStream::connect(broker).await?;
            tcp.set_nodelay(true)?;
            let socket = SockRef::from(&tcp);
            let keepalive = TcpKeepalive::new().with_time(LOST).with_interval(LOST);
            socket.set_tcp_keepalive(&keepalive)?;
            socket.set_tcp_user_timeout(Some(LOST))?;
            match &self.tls {
                Some(tls) => tls.connect(tcp, broker).await,
                None => Ok(Stream::Plain(tcp)),
            }
        };
        Ok(timeout(CONNECT, connected).await??.into())
    }

    /// Sends a message of the node itself. Returns the answer, and the connection for [`Access::keep`].
    ///
    /// `lost` is notified if the broker may have restarted. `buffer` counts an answer with records.
    pub(crate) async fn exchange(
        &self,
        broker: &str,
        message: &[u8],
        buffer: Option<&ResponseBuffer>,
        lost: &Notify,
    ) -> Result<(Bytes, NodeConnection), BoxError> {
        if let Some(mut idle) = self.take_idle(broker, lost) {
            match idle.connection.exchange(message, MAX_ANSWER, buffer).await {
                Ok(answer) => return Ok((answer, idle)),
                Err(_) => lost.notify_one(),
            }
        }
        let mut connection = self.connect(broker).await?;
        let opened = Instant::now();
        let lifetime = timeout(CONNECT, self.greet(&mut connection)).await??;
        // The last quarter is left for a request to reach the broker.
        let retires = lifetime.and_then(|lifetime| opened.checked_add(lifetime - lifetime / 4));
        match connection.exchange(message, MAX_ANSWER, buffer).await {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof && self.login.is_none() => {
                Err("it has closed the connection; if it wants a login, add [kafka.sasl]".into())
            }
            answer => Ok((answer?, NodeConnection { connection, retires })),
        }
    }

    /// Returns the newest idle connection that can take a request, and drops the newer ones that cannot.
    fn take_idle(&self, broker: &str, lost: &Notify) -> Option<NodeConnection> {
        let mut pools = self.pools.lock();
        let pool = pools.get_mut(broker)?;
        loop {
            let (mut idle, used) = pool.idle.pop()?;
            if idle.connection.is_closed() {
                // A spare may have been idle for too long. A restart also ends the connection that has been used in its place.
                if pool.last_response < used + SPARE_AFTER {
                    lost.notify_one();
                }
            } else if idle.retires.is_none_or(|retires| Instant::now() < retires) {
                return Some(idle);
            }
        }
    }

    /// Checks that the other side speaks Kafka's protocol, and logs in. Returns the lifetime of the login, if it is limited.
    async fn greet(&self, connection: &mut Connection) -> Result<Option<Duration>, BoxError> {
        let versions = encode_request(0, &ApiVersionsRequest::default())?;
        if let Err(error) = connection.exchange(&versions, MAX_VERSIONS, None).await {
            let remedy = if self.tls.is_none() { "; if it wants TLS, add [kafka.server_tls]" } else { "" };
            return Err(format!("it does not answer as a broker does ({error}){remedy}").into());
        }
        match &self.login {
            Some(login) => connection.log_in(login).await,
            None => Ok(None),
        }
    }

    /// Keeps a connection for the next request.
    pub(crate) fn keep(&self, broker: &str, connection: NodeConnection) {
        let mut pools = self.pools.lock();
        let now = Instant::now();
        let pool = pools.entry(broker.to_owned()).or_insert(Pool { idle: Vec::new(), last_response: now });
        pool.last_response = now;
        pool.idle.push((connection, now));
    }

    /// Closes the connections that have not been used for a while.
    pub(crate) fn close_idle(&self) {
        self.pools.lock().retain(|_, pool| {
            pool.idle.retain(|(_, used)| used.elapsed() < IDLE);
            !pool.idle.is_empty()
        });
    }
}

#[cfg(test)]
mod tests;
