//! The Unix socket for `systemctl reload` and for the package's upgrades. A signal could not tell of a failure, and the service does not
//! know where the admin server is or whom it allows.
//!
//! The client sends [`RELOAD`] or [`UPGRADE`], and gets the outcome as JSON.

use std::error::Error;
use std::io::{self, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;

use node_part::listen::{Listener, SocketFile};
use node_part::{BoxError, Draining};
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixListener};
use tokio::task::JoinSet;

use super::Reloader;
use crate::upgrade::Upgrader;

type Request = [u8; 7];
pub(super) const RELOAD: &Request = b"reload\n";
pub(crate) const UPGRADE: &Request = b"upgrade";

/// The open socket. Only root and the node's user can connect.
pub(crate) struct Socket {
    listener: Listener,
    _file: SocketFile,
}

impl Socket {
    /// Opens `reload.sock` in the folder that systemd gives the service, if there is one.
    pub(crate) fn open() -> io::Result<Option<Self>> {
        let Some(folder) =
            std::env::var_os("RUNTIME_DIRECTORY").and_then(|all| std::env::split_paths(&all).next())
        else {
            return Ok(None);
        };
        let (listener, _file) = SocketFile::listen(&folder.join("reload.sock"), 0o600)?;
        Ok(Some(Self { listener: Listener::Unix(UnixListener::from_std(listener)?), _file }))
    }

    /// Serves until `draining` turns true and the open requests are answered.
    pub(crate) async fn serve(
        self,
        reloader: Arc<Reloader>,
        upgrader: Arc<Upgrader>,
        mut draining: Draining,
    ) {
        let mut clients = JoinSet::new();
        loop {
            tokio::select! {
                (client, ..) = self.listener.accept() => {
                    clients.spawn(answer(client, Arc::clone(&reloader), Arc::clone(&upgrader)));
                }
                Some(_) = clients.join_next() => {}
                _ = draining.wait_for(|draining| *draining) => break,
            }
        }
        drop(self);
        clients.join_all().await;
    }
}

async fn answer(
    mut client: TcpStream,
    reloader: Arc<Reloader>,
    upgrader: Arc<Upgrader>,
) -> Result<(), BoxError> {
    let mut request = Request::default();
    client.read_exact(&mut request).await?;
    let outcome = match &request {
        RELOAD => serde_json::to_vec(&reloader.reload(false).await.map_err(|error| error.to_string()))?,
        UPGRADE => serde_json::to_vec(&upgrader.upgrade().await)?,
        _ => return Ok(()),
    };
    Ok(client.write_all(&outcome).await?)
}

/// Sends a request to the node at `path`. Fails if the node hangs up without an answer.
pub(crate) fn ask<T: DeserializeOwned>(path: &Path, request: &Request) -> Result<T, Box<dyn Error>> {
    let mut node = UnixStream::connect(path)
        .map_err(|error| format!("no node answers at {}: {error}", path.display()))?;
    node.write_all(request)?;
    let answer = serde_json::Deserializer::from_reader(io::BufReader::new(node)).into_iter().next();
    Ok(answer.ok_or("the node has not answered")??)
}
