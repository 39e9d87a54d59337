//! Limits the unsent bytes in a client's socket, for responses that ask for it.
//!
//! Linux takes up to 4 MiB for a client that reads nothing. If the body is fetched on demand, that client has cost as much upstream.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use parking_lot::{Mutex, MutexGuard};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// The value of `TCP_NOTSENT_LOWAT` for the first bytes of a response.
const FIRST_UNSENT_BYTES: u32 = 16 << 10;
/// The value of `TCP_NOTSENT_LOWAT` for its rest, which is written in larger pieces. Bytes in flight do not count.
const LATER_UNSENT_BYTES: u32 = 512 << 10;

/// An extension of a response: its body is read only as fast as the client's TCP accepts it, and so many first bytes in small pieces.
#[derive(Clone, Copy, Debug)]
pub struct OnDemand(pub u64);

/// The bytes that a connection still sends in small pieces. `None` if the response is not [`OnDemand`].
#[derive(Clone, Default)]
pub(super) struct Remaining(Arc<Mutex<Option<u64>>>);

impl Remaining {
    pub(super) fn begin<B>(&self, response: &hyper::Response<B>) {
        *self.lock() = response.extensions().get().map(|OnDemand(bytes)| *bytes);
    }

    fn lock(&self) -> MutexGuard<'_, Option<u64>> {
        self.0.lock()
    }
}

/// A connection that follows its [`Remaining`].
pub(super) struct Limited<Io> {
    io: Io,
    tcp: fn(&Io) -> &TcpStream,
    remaining: Remaining,
    /// The socket's `TCP_NOTSENT_LOWAT`. Zero is the system's default.
    limit: u32,
}

impl<Io> Limited<Io> {
    pub(super) fn new(io: Io, tcp: fn(&Io) -> &TcpStream, remaining: Remaining) -> Self {
        Self { io, tcp, remaining, limit: 0 }
    }

    pub(super) fn tcp(&self) -> &TcpStream {
        (self.tcp)(&self.io)
    }

    pub(super) fn remaining(&self) -> Remaining {
        self.remaining.clone()
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for Limited<Io> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let remaining = *self.remaining.lock();
        let limit = match remaining {
            None => 0,
            Some(0) => LATER_UNSENT_BYTES,
            Some(_) => FIRST_UNSENT_BYTES,
        };
        if std::mem::replace(&mut self.limit, limit) != limit {
            // A system that refuses the option only buffers more.
            _ = SockRef::from(self.tcp()).set_tcp_notsent_lowat(limit);
        }
        let written = ready!(Pin::new(&mut self.io).poll_write_vectored(context, slices))?;
        if let Some(remaining) = self.remaining.lock().as_mut() {
            *remaining = remaining.saturating_sub(written as u64);
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

impl<Io: AsyncRead + Unpin> AsyncRead for Limited<Io> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, buffer)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn the_limit_rises_after_the_first_bytes_and_ends_with_the_next_response() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (tcp, remaining) =
            (TcpStream::connect(listener.local_addr().unwrap()).await.unwrap(), Remaining::default());
        let mut connection = Limited::new(tcp, |tcp| tcp, remaining.clone());
        let mut limit = async || {
            connection.write_all(b"abc").await.unwrap();
            SockRef::from(&connection.io).tcp_notsent_lowat().unwrap()
        };
        let on_demand = hyper::Response::builder().extension(OnDemand(4)).body(()).unwrap();
        remaining.begin(&on_demand);
        assert_eq!(
            [limit().await, limit().await, limit().await],
            [FIRST_UNSENT_BYTES, FIRST_UNSENT_BYTES, LATER_UNSENT_BYTES]
        );
        remaining.begin(&on_demand);
        assert_eq!(limit().await, FIRST_UNSENT_BYTES);
        remaining.begin(&hyper::Response::new(()));
        assert_eq!(limit().await, 0);
    }
}
