//! Sends a request over TCP, and receives its reply.

use std::sync::Arc;
use std::time::Duration;

use bytes::BufMut;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::runtime::Handle;
use tokio::time::timeout;

use super::pool::{self, Pooled};
use super::socket::while_connected;
use super::wire::{HEADER_LEN, Header};
use crate::channel::Bulk;
use crate::chunks::{Bounds, Hold};
use crate::connection::Connection;
use crate::error::{StreamError, Unreachable};
use crate::shared::Shared;

/// How long a reply that was dropped between two chunks may take to end. If it does, its connection is used again.
const DRAIN: Duration = Duration::from_millis(100);

/// A reply that comes over TCP. Dropping it cancels the rest.
#[derive(Debug)]
pub struct TcpReply {
    /// `None` after the end of the reply, and after a failure.
    pooled: Option<Pooled>,
    connection: Arc<Connection>,
    bounds: Bounds,
    state: State,
    /// Whether dropping the reply waits for its end.
    drains: bool,
    hold: Hold,
}

#[derive(Clone, Copy, Debug)]
enum State {
    /// So many bytes of the next header have come.
    Header([u8; HEADER_LEN], usize),
    /// So many bytes of a chunk are still to come.
    Chunk(usize),
    End,
}

const BETWEEN_CHUNKS: State = State::Header([0; HEADER_LEN], 0);

/// Sends a request, and waits for the start of its reply. `None`: the request has to use QUIC.
pub(crate) async fn request(
    shared: &Arc<Shared>,
    connection: Arc<Connection>,
    channel: &Bulk,
    request: &[u8],
) -> Option<TcpReply> {
    (request.len() <= channel.request.max).then_some(())?;
    let hold = connection.hold(None);
    let mut pooled = pool::take(shared, &connection).await?;
    if connection.is_revoked() {
        return None;
    }
    let bytes = [&[channel.number][..], &Header::Chunk(request.len()).encode(), request].concat();
    let send = async {
        pooled.tls.write_all(&bytes).await?;
        pooled.tls.flush().await
    };
    let pooled = while_connected(&connection, send).await.ok().map(|()| pooled);
    let mut reply =
        TcpReply { pooled, connection, bounds: channel.reply, state: BETWEEN_CHUNKS, drains: false, hold };
    match reply.remaining().await {
        Ok(_) => {}
        // The peer has refused this request.
        Err(StreamError::CutOff) => return None,
        Err(_) => {
            reply.connection.tcp.clear();
            return None;
        }
    }
    reply.drains = true;
    Some(reply)
}

impl TcpReply {
    /// Waits until a chunk has begun, and returns the number of its bytes that are not read yet. `None` after the last chunk. Cancel safe.
    ///
    /// # Errors
    /// If the reply breaks off.
    pub async fn remaining(&mut self) -> Result<Option<usize>, StreamError> {
        loop {
            self.state = match self.state {
                State::Chunk(len) => return Ok(Some(len)),
                State::End => return Ok(None),
                State::Header(header, HEADER_LEN) => self.begin(header)?,
                State::Header(mut header, len) => {
                    let read = self.receive(&mut &mut header[len..]).await?;
                    State::Header(header, len + read)
                }
            };
        }
    }

    /// Decrypts the next bytes into `buffer`, which must have room, whichever chunk they belong to. Returns their number, or 0 at the end.
    /// Cancel safe.
    ///
    /// # Errors
    /// If the reply breaks off.
    pub async fn read(&mut self, buffer: &mut impl BufMut) -> Result<usize, StreamError> {
        while let Some(len) = self.remaining().await? {
            let read = if len > 0 { self.receive(&mut buffer.limit(len)).await? } else { 0 };
            self.state = if read < len { State::Chunk(len - read) } else { BETWEEN_CHUNKS };
            if read > 0 {
                return Ok(read);
            }
        }
        Ok(0)
    }

    /// Returns the next chunk, in a buffer that `allocate` makes for its length. `None` after the last one.
    ///
    /// # Errors
    /// If the reply breaks off.
    pub async fn next<B: AsMut<[u8]>>(
        &mut self,
        allocate: impl FnOnce(usize) -> B,
    ) -> Result<Option<B>, StreamError> {
        let Some(len) = self.remaining().await? else { return Ok(None) };
        let mut chunk = allocate(len);
        let mut rest = &mut chunk.as_mut()[..len];
        while !rest.is_empty() {
            self.read(&mut rest).await?;
        }
        self.state = BETWEEN_CHUNKS;
        Ok(Some(chunk))
    }

    fn begin(&mut self, header: [u8; HEADER_LEN]) -> Result<State, StreamError> {
        let Bounds { channel, max } = self.bounds;
        match Header::decode(header, max) {
            Ok(Header::Chunk(len)) => Ok(State::Chunk(len)),
            Ok(Header::End) => {
                self.pooled.take().into_iter().for_each(|pooled| self.connection.tcp.put(pooled));
                Ok(State::End)
            }
            Err(too_long) => {
                self.pooled = None;
                Err(StreamError::TooLong { channel, len: too_long.len, max })
            }
        }
    }

    /// Reads at least one byte.
    async fn receive(&mut self, buffer: &mut impl BufMut) -> Result<usize, StreamError> {
        if self.connection.is_revoked() {
            self.pooled = None;
            return Err(Unreachable::Revoked(self.connection.peer).into());
        }
        let tls = &mut self.pooled.as_mut().ok_or(StreamError::Broken)?.tls;
        let read = while_connected(&self.connection, tls.read_buf(buffer)).await;
        read.and_then(|read| if read > 0 { Ok(read) } else { Err(StreamError::CutOff) })
            .inspect_err(|_| self.pooled = None)
    }
}

impl Drop for TcpReply {
    /// A reader that knows the length of a body does not read the end behind it.
    fn drop(&mut self) {
        if self.drains
            && self.pooled.is_some()
            && matches!(self.state, State::Header(..))
            && let Ok(runtime) = Handle::try_current()
        {
            let (connection, hold) = (Arc::clone(&self.connection), Arc::clone(&self.hold));
            let mut rest = Self { pooled: self.pooled.take(), connection, drains: false, hold, ..*self };
            runtime.spawn(async move { timeout(DRAIN, rest.remaining()).await });
        }
    }
}
