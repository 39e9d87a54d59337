//! The Unix socket for `systemctl reload`. A signal could not tell that a reload has failed, and the service does not know where the
//! admin server is or whom it allows.
//!
//! The client sends [`REQUEST`], and gets the outcome as JSON.

use std::error::Error;
use std::io::{self, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;

use node_part::BoxError;
use node_part::listen::{Listener, SocketFile};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixListener};

use super::{Reloader, Report};

const REQUEST: &[u8; 7] = b"reload\n";

/// Serves `reload.sock` in the folder that systemd gives the service, if there is one. Only root and the node's user can connect.
pub(crate) fn serve(reloader: Arc<Reloader>) -> io::Result<()> {
    let Some(folder) =
        std::env::var_os("RUNTIME_DIRECTORY").and_then(|all| std::env::split_paths(&all).next())
    else {
        return Ok(());
    };
    let (listener, file) = SocketFile::listen(&folder.join("reload.sock"), 0o600)?;
    let listener = Listener::Unix(UnixListener::from_std(listener)?);
    tokio::spawn(async move {
        let _file = file;
        loop {
            tokio::spawn(answer(listener.accept().await.0, Arc::clone(&reloader)));
        }
    });
    Ok(())
}

async fn answer(mut client: TcpStream, reloader: Arc<Reloader>) -> Result<(), BoxError> {
    let mut request = [0; REQUEST.len()];
    client.read_exact(&mut request).await?;
    if request == *REQUEST {
        let outcome = reloader.reload(false).await.map_err(|error| error.to_string());
        client.write_all(&serde_json::to_vec(&outcome)?).await?;
    }
    Ok(())
}

/// Has the node at `path` reload.
pub(super) fn ask(path: &Path) -> Result<Report, Box<dyn Error>> {
    let mut node = UnixStream::connect(path)
        .map_err(|error| format!("no node answers at {}: {error}", path.display()))?;
    node.write_all(REQUEST)?;
    Ok(serde_json::from_reader::<_, Result<Report, String>>(io::BufReader::new(node))??)
}
