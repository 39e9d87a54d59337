//! Adapts the body of an upstream response to [`ByteStream`], from which the read engine fills its chunks.
//!
//! A peer's body over TCP is decrypted straight into the chunk, to save a copy. Other users of the response see an ordinary [`Body`].

use std::sync::Arc;

use axum::body::{Body, BodyDataStream};
use axum::response::Response;
use bytes::{Buf as _, Bytes, BytesMut};
use fabric_content::read::ByteStream;
use fabric_quic::{StreamError, TcpReply};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;

/// Maximum length of one read from a peer's body, when the bytes are not read straight into a chunk.
const PIECE: usize = 128 << 10;

pub(crate) enum Feed {
    /// An ordinary body. `rest` has the bytes that were received but not read yet.
    Body { body: BodyDataStream, rest: Bytes },
    /// A peer's reply over TCP. `_body` is never read, and only keeps the request's tracing span open.
    Peer { reply: Box<TcpReply>, _body: Body },
}

/// A response extension that points to a peer's unread TCP reply.
/// Either the response's [`Body`] takes the reply when it is first polled, or [`Feed::of`] takes it before that.
#[derive(Clone)]
struct Unread(std::sync::Weak<Mutex<Option<TcpReply>>>);

/// Sets the unread remainder of a peer's TCP reply as the body of `response`.
pub(crate) fn attach(response: &mut Response, reply: TcpReply) {
    let unread = Arc::new(Mutex::new(Some(reply)));
    response.extensions_mut().insert(Unread(Arc::downgrade(&unread)));
    let reply = stream::once(async move { take(&unread).ok_or(StreamError::Broken) });
    *response.body_mut() =
        Body::from_stream(reply.map_ok(|reply| stream::try_unfold(reply, next_piece)).try_flatten());
}

fn take(unread: &Mutex<Option<TcpReply>>) -> Option<TcpReply> {
    unread.lock().take()
}

async fn next_piece(mut reply: TcpReply) -> Result<Option<(Bytes, TcpReply)>, StreamError> {
    let Some(len) = reply.remaining().await? else { return Ok(None) };
    let mut piece = BytesMut::with_capacity(len.clamp(1, PIECE));
    Ok((reply.read(&mut piece).await? > 0).then(|| (piece.freeze(), reply)))
}

impl Feed {
    pub(crate) fn of(response: Response) -> Self {
        match response.extensions().get().and_then(|Unread(unread)| take(&*unread.upgrade()?)) {
            Some(reply) => Self::Peer { reply: Box::new(reply), _body: response.into_body() },
            None => Self::Body { body: response.into_body().into_data_stream(), rest: Bytes::new() },
        }
    }
}

impl ByteStream for Feed {
    fn read<'a>(&'a mut self, mut buffer: &'a mut [u8]) -> BoxFuture<'a, Option<usize>> {
        Box::pin(async move {
            match self {
                Self::Body { body, rest } => {
                    let len = refill(body, rest).await?.min(buffer.len());
                    rest.copy_to_slice(&mut buffer[..len]);
                    Some(len)
                }
                Self::Peer { reply, .. } => reply.read(&mut buffer).await.ok().filter(|len| *len > 0),
            }
        })
    }

    fn skip(&mut self, most: u64) -> BoxFuture<'_, Option<usize>> {
        Box::pin(async move {
            let most = usize::try_from(most).unwrap_or(usize::MAX);
            let Self::Body { body, rest } = self else {
                return self.read(&mut vec![0; most.min(PIECE)]).await;
            };
            let len = refill(body, rest).await?.min(most);
            rest.advance(len);
            Some(len)
        })
    }
}

/// Reads from `body` until `rest` is not empty, and returns the length of `rest`. Returns `None` if the body ends or fails.
async fn refill(body: &mut BodyDataStream, rest: &mut Bytes) -> Option<usize> {
    while rest.is_empty() {
        *rest = body.next().await?.ok()?;
    }
    Some(rest.len())
}
