//! One connection, plain or not.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use arrayvec::ArrayVec;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

/// Parts that are sent with one system call at most.
const MAX_PARTS: usize = 65;
/// How long a peer may take for the last bytes of a connection.
const CLOSE: Duration = Duration::from_secs(5);

/// A connection, plain or encrypted. Calls on a plain one cost no more than calls on its socket.
pub enum Stream {
    /// Plain TCP.
    Plain(TcpStream),
    /// TLS over TCP.
    Tls(Box<TlsStream<TcpStream>>),
}

impl Stream {
    /// Returns the TCP connection.
    pub fn tcp(&self) -> &TcpStream {
        match self {
            Stream::Plain(tcp) => tcp,
            Stream::Tls(tls) => tls.get_ref().0,
        }
    }

    /// Returns the name by which a client called this server, if it used TLS and a name.
    pub fn server_name(&self) -> Option<&str> {
        match self {
            Stream::Tls(tls) => match &**tls {
                TlsStream::Server(server) => server.get_ref().1.server_name(),
                TlsStream::Client(_) => None,
            },
            Stream::Plain(_) => None,
        }
    }

    /// Reads what there is. A read from a plain connection that does not fill the buffer also clears its readiness, which saves
    /// the next read.
    pub fn poll_read(&mut self, context: &mut Context<'_>, bytes: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self {
            Stream::Plain(tcp) => Pin::new(tcp).poll_read(context, bytes),
            Stream::Tls(tls) => Pin::new(tls).poll_read(context, bytes),
        }
    }

    /// Whether a read may find something at once.
    pub fn is_readable(&self) -> bool {
        let is_ready =
            |tcp: &TcpStream| tcp.poll_read_ready(&mut Context::from_waker(Waker::noop())).is_ready();
        match self {
            Stream::Plain(tcp) => is_ready(tcp),
            // Decrypted bytes may be left from the last read.
            Stream::Tls(tls) => !tls.get_ref().1.wants_read() || is_ready(tls.get_ref().0),
        }
    }

    /// Sends what goes at once; more may be taken in, which [`has_unsent`](Self::has_unsent) then tells.
    pub fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Stream::Plain(tcp) => tcp.try_write(bytes),
            Stream::Tls(tls) => at_once(|context| Pin::new(tls).poll_write(context, bytes)),
        }
    }

    /// [`try_write`](Self::try_write) of several parts, one after the other.
    pub fn try_write_parts(&mut self, parts: &[&[u8]]) -> io::Result<usize> {
        let parts: ArrayVec<IoSlice<'_>, MAX_PARTS> =
            parts.iter().take(MAX_PARTS).map(|part| IoSlice::new(part)).collect();
        match self {
            Stream::Plain(tcp) => tcp.try_write_vectored(&parts),
            Stream::Tls(tls) => at_once(|context| Pin::new(tls).poll_write_vectored(context, &parts)),
        }
    }

    /// Whether bytes that were taken in have not all left.
    pub fn has_unsent(&self) -> bool {
        match self {
            Stream::Plain(_) => false,
            Stream::Tls(tls) => tls.get_ref().1.wants_write(),
        }
    }

    /// Ready once all that was taken in has left, and more can be sent.
    pub fn poll_writable(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self {
            Stream::Plain(tcp) => tcp.poll_write_ready(context),
            Stream::Tls(tls) => Pin::new(tls).poll_flush(context),
        }
    }

    /// Tells a TLS peer that nothing was cut off. A plain connection ends when it is dropped.
    pub async fn close(&mut self) {
        if let Stream::Tls(tls) = self {
            let shutdown = poll_fn(|context| Pin::new(&mut *tls).poll_shutdown(context));
            _ = tokio::time::timeout(CLOSE, shutdown).await;
        }
    }
}

/// What `poll` comes to if nobody waits for it. Whoever has to wait polls again with his own waker.
fn at_once<T>(poll: impl FnOnce(&mut Context<'_>) -> Poll<io::Result<T>>) -> io::Result<T> {
    match poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
    }
}
