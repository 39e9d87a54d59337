//! Sends a reply over TCP.

use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::oneshot;

use super::socket::{Tls, while_connected};
use super::wire::Header;
use crate::connection::Connection;
use crate::error::StreamError;

/// Has the connection while a reply is sent. Dropping it closes the connection, which tells the peer that the reply is incomplete.
#[derive(Debug)]
pub(crate) struct TcpSender {
    tls: Tls,
    connection: Arc<Connection>,
    finished: oneshot::Sender<Tls>,
}

impl TcpSender {
    /// Also returns the channel by which the connection comes back after the last chunk.
    pub(super) fn new(tls: Tls, connection: Arc<Connection>) -> (Self, oneshot::Receiver<Tls>) {
        let (finished, returned) = oneshot::channel();
        (Self { tls, connection, finished }, returned)
    }

    pub(crate) async fn send(&mut self, chunk: Bytes) -> Result<(), StreamError> {
        let Self { tls, connection, .. } = self;
        if let Some(error) = connection.quic.close_reason().filter(|_| !connection.has_ended_by_upgrade()) {
            return Err(StreamError::lost(&error));
        }
        let header = Header::Chunk(chunk.len()).encode();
        let write = async {
            tls.write_all_buf(&mut (&header[..]).chain(chunk)).await?;
            tls.flush().await
        };
        while_connected(connection, write).await?;
        // A fast peer never makes this task wait, and other tasks of its thread would starve.
        tokio::task::yield_now().await;
        Ok(())
    }

    pub(crate) fn finish(self) -> Result<(), StreamError> {
        self.finished.send(self.tls).or(Err(StreamError::Broken))
    }

    /// Waits until the peer cancels the reply. It sends nothing before the reply's end, so any event on the socket means that.
    pub(crate) async fn closed(&self) {
        _ = while_connected(&self.connection, self.tls.get_ref().0.get_ref().peek(&mut [0])).await;
    }
}
