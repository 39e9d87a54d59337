//! Connects to servers from their clients' addresses, and finds the clients for which no replies return.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, SocketAddrV4};
use std::time::{Duration, Instant};

use fabric_dataplane::intercept::{Cause, Path};
use futures_util::future::{join_all, try_join_all};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::{Interceptor, sockets};

/// Time between two probes of a client's return path.
const PROBE: Duration = Duration::from_secs(5);
/// Connections of one probe. All must succeed, because ECMP sends the replies to some ports another way.
const CONNECTIONS: usize = 16;
/// Maximum number of clients of one server that are probed at once.
const MAX_PROBED: usize = 8;

impl Interceptor {
    /// Connects to the server of an intercepted connection, from its client's address. So the server sees the real client.
    ///
    /// # Errors
    /// If the server does not accept the connection within some seconds. If it accepts only those from the node's own address, the client
    /// bypasses the node from then on.
    pub async fn connect(&self, client: SocketAddr, server: SocketAddr) -> io::Result<TcpStream> {
        let (SocketAddr::V4(client), SocketAddr::V4(server)) = (client, server) else {
            return Err(ErrorKind::Unsupported.into());
        };
        let (this, (sender, connected)) = (self.clone(), oneshot::channel());
        // The task also judges the path of a client that gives up early.
        tokio::spawn(async move {
            let first = this.connect_from(client, server).await;
            let is_suspect = is_unanswered(&first);
            _ = sender.send(first);
            // The second attempt rules out a server that was away for a moment.
            if is_suspect
                && sockets::probe(server).await.is_ok()
                && is_unanswered(&this.connect_from(client, server).await)
            {
                this.0.health.lock().fail(
                    Path { client: *client.ip(), server },
                    Cause::NoReturn,
                    Instant::now(),
                );
                this.0.changed.notify_one();
            }
        });
        connected.await.map_err(io::Error::other)?
    }

    /// Ends the bypass of the clients of `server` whose replies return again. Never returns.
    pub(super) async fn probe_return_paths(&self, server: SocketAddrV4) {
        loop {
            sleep(PROBE).await;
            let clients = self
                .0
                .diverted
                .borrow()
                .bypass
                .clients()
                .remove(&(server, Cause::NoReturn))
                .unwrap_or_default();
            for some in clients.chunks(MAX_PROBED) {
                join_all(some.iter().map(|&client| self.probe_return_path(Path { client, server }))).await;
            }
        }
    }

    async fn probe_return_path(&self, path: Path) {
        let connect = || self.connect_from(SocketAddrV4::new(path.client, 0), path.server);
        if connect().await.is_ok() && try_join_all((1..CONNECTIONS).map(|_| connect())).await.is_ok() {
            self.0.health.lock().recover(path, Cause::NoReturn);
            self.0.changed.notify_one();
        }
    }

    async fn connect_from(&self, client: SocketAddrV4, server: SocketAddrV4) -> io::Result<TcpStream> {
        let interface = self.0.workers.get().and_then(|workers| workers.interface_for(*client.ip()));
        sockets::connect(client, server.into(), interface, |source| self.claim(source)).await
    }

    /// Tells the workers and the client's bridge that the next connection from `source` is the node's own.
    fn claim(&self, source: SocketAddrV4) -> io::Result<()> {
        if let Some(workers) = self.0.workers.get() {
            workers.relays.claim(source);
        }
        let bridge = self
            .0
            .bridges
            .lock()
            .iter()
            .find(|bridge| bridge.address.contains(source.ip()))
            .map(|bridge| bridge.name.clone());
        bridge.map_or(Ok(()), |bridge| sockets::send_claim(source, &bridge))
    }
}

fn is_unanswered(attempt: &io::Result<TcpStream>) -> bool {
    attempt.as_ref().is_err_and(|error| error.kind() != ErrorKind::ConnectionRefused)
}
