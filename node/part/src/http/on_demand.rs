//! Backpressure for response bodies that cost something to produce.
//!
//! hyper buffers 64 KiB for a client that reads nothing, and Linux up to 4 MiB more. If the client then leaves, those bytes were
//! fetched for nobody. So the body of an [`OnDemand`] response is polled only when its previous frame has nearly left the socket.

use std::io::{self, IoSlice};
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, ready};

use axum::body::{Body, Bytes, HttpBody};
use axum::response::Response;
use hyper::body::{Frame, SizeHint};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;

/// `TCP_NOTSENT_LOWAT` is this fraction of the response's bytes so far, within the two limits.
const UNSENT_DIVISOR: u64 = 64;
const MIN_UNSENT_BYTES: u64 = 2 << 10;
const MAX_UNSENT_BYTES: u64 = 4 << 20;

/// An extension of a response: its body is polled only as fast as the client's TCP accepts it.
#[derive(Clone, Copy, Debug)]
pub struct OnDemand;

/// The state that a connection shares with the bodies of its responses. One task polls them all.
#[derive(Default)]
pub(super) struct Demand {
    /// Whether the current response is [`OnDemand`].
    is_active: AtomicBool,
    /// Whether its last frame still waits in a buffer.
    has_backlog: AtomicBool,
}

impl Demand {
    /// Prepares the connection's next response.
    pub(super) fn apply(self: Arc<Self>, response: Response) -> Response {
        let is_active = response.extensions().get::<OnDemand>().is_some();
        self.is_active.store(is_active, Relaxed);
        if is_active { response.map(|body| Body::new(PacedBody { body, demand: self })) } else { response }
    }
}

struct PacedBody {
    body: Body,
    demand: Arc<Demand>,
}

impl HttpBody for PacedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        if self.demand.has_backlog.load(Relaxed) {
            // hyper flushes next, and that wakes the task.
            return Poll::Pending;
        }
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        let data = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
        self.demand.has_backlog.store(data.is_some_and(|data| !data.is_empty()), Relaxed);
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A connection that reports to its [`Demand`] when the socket wants more bytes.
pub(super) struct Paced<Io> {
    io: Io,
    tcp: fn(&Io) -> &TcpStream,
    demand: Arc<Demand>,
    /// The bytes written since the last response that was not [`OnDemand`].
    written: u64,
    /// The value of `TCP_NOTSENT_LOWAT`. Zero is the system's default.
    low_water: u32,
}

impl<Io> Paced<Io> {
    pub(super) fn new(io: Io, tcp: fn(&Io) -> &TcpStream, demand: Arc<Demand>) -> Self {
        Self { io, tcp, demand, written: 0, low_water: 0 }
    }

    fn adjust_low_water(&mut self) {
        let low_water = if self.demand.is_active.load(Relaxed) {
            1 << (self.written / UNSENT_DIVISOR).clamp(MIN_UNSENT_BYTES, MAX_UNSENT_BYTES).ilog2()
        } else {
            self.written = 0;
            0
        };
        if std::mem::replace(&mut self.low_water, low_water) != low_water {
            // A system that refuses the option only buffers more.
            _ = SockRef::from((self.tcp)(&self.io)).set_tcp_notsent_lowat(low_water);
        }
    }
}

/// Waits until a socket's unsent bytes are below its low-water mark. A write does not tell that: it first fills up the last segment,
/// to 64 KiB.
fn poll_below_low_water(tcp: &TcpStream, context: &mut Context<'_>) -> Poll<io::Result<()>> {
    let check = || match poll(&mut [PollFd::new(tcp.as_fd(), PollFlags::POLLOUT)], PollTimeout::ZERO) {
        Ok(0) => Err(io::ErrorKind::WouldBlock.into()),
        _ => Ok(()),
    };
    loop {
        ready!(tcp.poll_write_ready(context))?;
        if tcp.try_io(Interest::WRITABLE, check).is_ok() {
            return Poll::Ready(Ok(()));
        }
    }
}

impl<Io: AsyncWrite + Unpin> AsyncWrite for Paced<Io> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.adjust_low_water();
        let written = ready!(Pin::new(&mut self.io).poll_write_vectored(context, slices))?;
        self.written += written as u64;
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.io).poll_flush(context))?;
        if self.demand.has_backlog.load(Relaxed) {
            ready!(poll_below_low_water((self.tcp)(&self.io), context))?;
            self.demand.has_backlog.store(false, Relaxed);
            context.waker().wake_by_ref();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

impl<Io: AsyncRead + Unpin> AsyncRead for Paced<Io> {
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
    async fn the_low_water_mark_grows_with_a_response_and_ends_with_it() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let tcp = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut client, demand) = (listener.accept().await.unwrap().0, Arc::<Demand>::default());
        tokio::spawn(async move { tokio::io::copy(&mut client, &mut tokio::io::sink()).await });
        let mut connection = Paced::new(tcp, |tcp| tcp, Arc::clone(&demand));
        let mut mark_after = async |len| {
            connection.write_all(&vec![0; len]).await.unwrap();
            connection.write_all(b"a").await.unwrap();
            SockRef::from(&connection.io).tcp_notsent_lowat().unwrap()
        };
        let on_demand = || Response::builder().extension(OnDemand).body(Body::empty()).unwrap();
        Arc::clone(&demand).apply(on_demand());
        assert_eq!([mark_after(1).await, mark_after(1 << 20).await], [2 << 10, 16 << 10]);
        Arc::clone(&demand).apply(Response::default());
        assert_eq!(mark_after(1).await, 0);
        demand.apply(on_demand());
        assert_eq!(mark_after(1).await, 2 << 10);
    }
}
