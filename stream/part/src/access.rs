//! The node's way to the brokers: TLS, its login, and its own connections.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::messages::ApiVersionsRequest;
use node_part::tls::{Connector, Stream};
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use stream::login::Login;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::connection::{Connection, MAX_ANSWER, encode_request};
use crate::{BoxError, Config};

/// How long a broker may take to accept a connection, with TLS.
const CONNECT: Duration = Duration::from_secs(5);
/// How long a broker may be unreachable before a connection to it ends.
const LOST: Duration = Duration::from_secs(30);
/// How long a connection stays open without a request.
const IDLE: Duration = Duration::from_secs(60);
/// Bytes of a broker's list of versions, at most. An alert of TLS reads as a length of 350 MB.
const MAX_VERSIONS: usize = 64 << 10;

/// Credentials, and the idle connections that were opened with them.
pub(crate) struct Access {
    tls: Option<Connector>,
    login: Option<Login>,
    /// By the broker's address, with the time of the last use. The newest comes last.
    idle: Mutex<HashMap<String, Vec<(Connection, Instant)>>>,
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
        Ok(Self { tls, login: login.transpose()?, idle: Mutex::default() })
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
    /// `lost` is notified if a connection has ended that was open before.
    pub(crate) async fn exchange(
        &self,
        broker: &str,
        message: &[u8],
        lost: &Notify,
    ) -> Result<(Bytes, Connection), BoxError> {
        let idle = self.idle.lock().get_mut(broker).and_then(Vec::pop);
        if let Some((mut connection, _)) = idle {
            match connection.exchange(message, MAX_ANSWER).await {
                Ok(answer) => return Ok((answer, connection)),
                Err(_) => lost.notify_one(),
            }
        }
        // The broker may have closed an idle connection.
        let mut connection = self.connect(broker).await?;
        timeout(CONNECT, self.greet(&mut connection)).await??;
        match connection.exchange(message, MAX_ANSWER).await {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof && self.login.is_none() => {
                Err("it has closed the connection; if it wants a login, add [kafka.sasl]".into())
            }
            answer => Ok((answer?, connection)),
        }
    }

    /// Checks that the other side speaks Kafka's protocol, and logs in.
    async fn greet(&self, connection: &mut Connection) -> Result<(), BoxError> {
        let versions = encode_request(0, &ApiVersionsRequest::default())?;
        if let Err(error) = connection.exchange(&versions, MAX_VERSIONS).await {
            let remedy = if self.tls.is_none() { "; if it wants TLS, add [kafka.server_tls]" } else { "" };
            return Err(format!("it does not answer as a broker does ({error}){remedy}").into());
        }
        match &self.login {
            Some(login) => connection.log_in(login).await,
            None => Ok(()),
        }
    }

    /// Keeps a connection for the next request.
    pub(crate) fn keep(&self, broker: &str, connection: Connection) {
        self.idle.lock().entry(broker.to_owned()).or_default().push((connection, Instant::now()));
    }

    /// Closes the connections that have not been used for a while.
    pub(crate) fn close_idle(&self) {
        self.idle.lock().retain(|_, connections| {
            connections.retain(|(_, used)| used.elapsed() < IDLE);
            !connections.is_empty()
        });
    }
}
