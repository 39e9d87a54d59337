//! Accepts connections of the clients that may use the bridge, within limits.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use node_part::Draining;
use node_part::limits::Connections;
use node_part::listen::Listener;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::HdfsPart;

/// Limits for calls and reads together. A job has some connections for each of its tasks.
pub(crate) const CONNECTIONS: Connections = Connections { all: 8192, per_client: 2048, stall: STALL };
/// How long a client may take nothing of a reply. DataNodes are as patient: a job may compute between two reads.
pub(crate) const STALL: Duration = Duration::from_secs(8 * 60);

type Served = BoxFuture<'static, io::Result<()>>;

/// Calls `serve` for each connection until the node drains, and then waits for those that are open.
pub(crate) async fn accept(
    part: Arc<HdfsPart>,
    listener: Listener,
    mut draining: Draining,
    serve: impl Fn(Arc<HdfsPart>, TcpStream, SocketAddr, Draining) -> Served,
) {
    let mut connections = JoinSet::new();
    loop {
        let (stream, client, in_use) = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(_) = connections.join_next() => continue,
            _ = draining.wait_for(|draining| *draining) => break,
        };
        let Some(place) = part.admission.admit(&stream, client.ip()) else { continue };
        // Replies are small and awaited. Without this they are only slower.
        _ = stream.set_nodelay(true);
        let served = serve(Arc::clone(&part), stream, client, draining.clone());
        connections.spawn(async move {
            if let Err(error) = served.await {
                tracing::debug!(%client, %error, "a connection of an HDFS client ends");
            }
            drop((place, in_use));
        });
    }
    drop(listener);
    while connections.join_next().await.is_some() {}
}
