//! Limits the unsent bytes in a client's socket, for responses that ask for it.
//!
//! Linux takes up to 4 MiB for a client that reads nothing. If the body is fetched on demand, that client has cost as much upstream.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// The value of `TCP_NOTSENT_LOWAT` during the limit. Zero restores the system's default.
const UNSENT_BYTES: u32 = 16 << 10;

/// An extension of a response: for so many bytes, its body is read only as fast as the client's TCP accepts it.
#[derive(Clone, Copy, Debug)]
pub struct OnDemand(pub u64);

/// The bytes that a connection still sends on demand.
#[derive(Clone, Default)]
pub(super) struct Remaining(Arc<AtomicU64>);

impl Remaining {
    pub(super) fn begin<B>(&self, response: &hyper::Response<B>) {
        self.0.store(response.extensions().get().map_or(0, |OnDemand(bytes)| *bytes), Relaxed);
    }
}

/// A connection that follows its [`Remaining`].
pub(super) struct Limited<Io> {
    io: Io,
    tcp: fn(&Io) -> &TcpStream,
    remaining: Remaining,
    is_limited: bool,
}

impl<Io> Limited<Io> {
    pub(super) fn new(io: Io, tcp: fn(&Io) -> &TcpStream, remaining: Remaining) -> Self {
        Self { io, tcp, remaining, is_limited: false }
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
        let remaining = self.remaining.0.load(Relaxed);
        if self.is_limited != (remaining > 0) {
            self.is_limited = remaining > 0;
            // A system that refuses the option only buffers more.
            _ = SockRef::from((self.tcp)(&self.io)).set_tcp_notsent_lowat(if self.is_limited {
                UNSENT_BYTES
            } else {
                0
            });
        }
        let written = ready!(Pin::new(&mut self.io).poll_write_vectored(context, slices))?;
        self.remaining.0.store(remaining.saturating_sub(written as u64), Relaxed);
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
    async fn the_limit_ends_after_its_bytes_or_with_the_next_response() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (tcp, remaining) =
            (TcpStream::connect(listener.local_addr().unwrap()).await.unwrap(), Remaining::default());
        let mut connection = Limited::new(tcp, |tcp| tcp, remaining.clone());
        let mut is_limited = async || {
            connection.write_all(b"abc").await.unwrap();
            SockRef::from(&connection.io).tcp_notsent_lowat().unwrap() == UNSENT_BYTES
        };
        let on_demand = hyper::Response::builder().extension(OnDemand(4)).body(()).unwrap();
        remaining.begin(&on_demand);
        assert_eq!([is_limited().await, is_limited().await, is_limited().await], [true, true, false]);
        remaining.begin(&on_demand);
        assert!(is_limited().await);
        remaining.begin(&hyper::Response::new(()));
        assert!(!is_limited().await);
    }
}
