//! Watches the NameNodes. The status and the log name those that do not answer, and a restart ends the known versions of blocks.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::HdfsPart;

/// How long a NameNode may take to accept a connection. Clients then try the next one.
pub(crate) const CONNECT: Duration = Duration::from_secs(5);
/// The pause between two probes of a NameNode.
const PROBE: Duration = Duration::from_secs(10);
/// The pause after a probe has failed, and between two keep-alives on a probe's connection.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The errors of NameNodes that do not answer, by their index.
#[derive(Default)]
pub(crate) struct Faults(Mutex<HashMap<usize, String>>);

impl Faults {
    pub(crate) fn of_namenode(&self, index: usize) -> Option<String> {
        self.errors().get(&index).cloned()
    }

    fn errors(&self) -> MutexGuard<'_, HashMap<usize, String>> {
        self.0.lock()
    }
}

impl HdfsPart {
    /// Connects to a NameNode, and notes whether it answers. The log has each change once.
    pub(crate) async fn connect(&self, index: usize) -> io::Result<TcpStream> {
        let namenode = &self.config.namenodes[index].address;
        let connected = self.connect_to(namenode).await;
        let mut errors = self.faults.errors();
        if let Err(error) = &connected {
            if errors.insert(index, error.to_string()).is_none() {
                tracing::warn!(%namenode, %error, "a NameNode does not answer; clients try the next one");
            }
        } else if errors.remove(&index).is_some() {
            self.versions.forget();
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
    ///
    /// Each connection stays open until the next one is made, so no restart of the NameNode goes unnoticed.
    pub(crate) async fn probe(self: Arc<Self>, index: usize) {
        let keepalive = TcpKeepalive::new().with_time(RECHECK_INTERVAL).with_interval(RECHECK_INTERVAL);
        let mut open = self.connect(index).await;
        loop {
            let mut has_lasted = false;
            if let Ok(stream) = &mut open {
                _ = SockRef::from(&*stream).set_tcp_keepalive(&keepalive);
                has_lasted = timeout(PROBE, stream.read_u8()).await.is_err();
                if !has_lasted {
                    self.versions.forget();
                }
            }
            if !has_lasted {
                sleep(RECHECK_INTERVAL).await;
            }
            open = self.connect(index).await;
        }
    }
}
