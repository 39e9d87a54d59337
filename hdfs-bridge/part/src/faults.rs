//! NameNodes that do not answer, and clients that are refused: for the status and the log.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use node_part::limits::is_allowed;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::HdfsPart;

/// How long a NameNode may take to accept a connection. Clients then try the next one.
pub(crate) const CONNECT: Duration = Duration::from_secs(5);
/// The pause between two probes of a NameNode.
const PROBE: Duration = Duration::from_secs(10);
/// The least time between two lines in the log about refused clients.
const QUIET: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Faults(Mutex<State>);

#[derive(Default)]
struct State {
    /// The errors of NameNodes that do not answer, by their index.
    namenodes: HashMap<usize, String>,
    last_refused: Option<IpAddr>,
    refusal_logged: Option<Instant>,
}

impl Faults {
    pub(crate) fn of_namenode(&self, index: usize) -> Option<String> {
        self.state().namenodes.get(&index).cloned()
    }

    /// Returns the last address that was not in `clients`.
    pub(crate) fn last_refused(&self) -> Option<IpAddr> {
        self.state().last_refused
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl HdfsPart {
    /// Connects to a NameNode, and notes whether it answers. The log has each change once.
    pub(crate) async fn connect(&self, index: usize) -> io::Result<TcpStream> {
        let namenode = &self.config.namenodes[index].address;
        let connected = self.connect_to(namenode).await;
        let errors = &mut self.faults.state().namenodes;
        if let Err(error) = &connected {
            if errors.insert(index, error.to_string()).is_none() {
                tracing::warn!(%namenode, %error, "a NameNode does not answer; clients try the next one");
            }
        } else if errors.remove(&index).is_some() {
            tracing::info!(%namenode, "a NameNode answers again");
        }
        connected
    }

    /// Fails if a name leads back to this node, which would connect to itself without end.
    async fn connect_to(&self, namenode: &str) -> io::Result<TcpStream> {
        let stream = timeout(CONNECT, TcpStream::connect(namenode)).await??;
        let peer = stream.peer_addr()?;
        let is_here = peer.ip().is_loopback() || peer.ip() == stream.local_addr()?.ip();
        let is_own = |own: SocketAddr| {
            own == peer || (is_here && own.ip().is_unspecified() && own.port() == peer.port())
        };
        if self.config.namenodes.iter().any(|namenode| is_own(namenode.listen)) {
            return Err(io::Error::other("this is the node's own address: correct `namenodes`"));
        }
        Ok(stream)
    }

    /// Connects to a NameNode again and again, so that the status also knows of one that no client uses.
    pub(crate) async fn probe(self: Arc<Self>, index: usize) {
        loop {
            _ = self.connect(index).await;
            sleep(PROBE).await;
        }
    }

    /// Notes a connection that was not admitted.
    pub(crate) fn note_refusal(&self, client: IpAddr) {
        let (mut state, client) = (self.faults.state(), client.to_canonical());
        let reason = if is_allowed(&self.config.clients, client) {
            "there are too many connections"
        } else {
            state.last_refused = Some(client);
            "it is not in `clients` of [hdfs]"
        };
        if state.refusal_logged.is_none_or(|logged| logged.elapsed() >= QUIET) {
            state.refusal_logged = Some(Instant::now());
            tracing::warn!(%client, "a client of HDFS is refused: {reason}");
        }
    }
}
