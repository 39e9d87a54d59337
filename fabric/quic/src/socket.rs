//! The socket under the endpoint.
//!
//! It differs from quinn's own in two things. It sends in [bursts](crate::burst).
//!
//! Where messages are short, most looks at the socket find one datagram, and
//! quinn's looks again each time, only to hear that there is nothing: a system call for each datagram, with an array of
//! headers to fill. A receive that leaves room in its array has emptied the socket; this one takes that for an answer.

use std::fmt;
use std::future::Future;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::runtime::Handle;

use crate::burst::Burst;

/// A UDP socket of a tokio runtime.
#[derive(Debug)]
pub(crate) struct Socket {
    /// `None` once the port is released.
    io: Mutex<Option<Arc<UdpSocket>>>,
    address: SocketAddr,
    state: UdpSocketState,
    burst: Mutex<Burst>,
    runtime: Handle,
    this: Weak<Self>,
}

impl Socket {
    /// Has to be called on the runtime.
    pub(crate) fn new(socket: std::net::UdpSocket) -> io::Result<Arc<Self>> {
        let state = UdpSocketState::new((&socket).into())?;
        let (io, runtime) = (UdpSocket::from_std(socket)?, Handle::current());
        let address = io.local_addr()?;
        Ok(Arc::new_cyclic(|this| Self {
            io: Mutex::new(Some(Arc::new(io))),
            address,
            state,
            burst: Mutex::default(),
            runtime,
            this: Weak::clone(this),
        }))
    }

    /// Frees the port, although closed connections still refer to this socket. Their datagrams are dropped.
    pub(crate) fn release(&self) {
        self.io.lock().take();
    }

    fn io(&self) -> Option<Arc<UdpSocket>> {
        self.io.lock().clone()
    }

    /// Sends a burst that has not become full, after the connections have had their turns.
    async fn finish_burst(self: Arc<Self>) {
        tokio::task::yield_now().await;
        let Some(io) = self.io() else { return };
        let flush = || self.burst.lock().flush(|burst| self.state.send((&*io).into(), burst));
        // This fails only if the runtime ends: quinn takes errors of the network for lost datagrams.
        let _ = io.async_io(Interest::WRITABLE, flush).await;
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller { socket: self, waiting: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let Some(io) = self.io() else { return Ok(()) };
        let push = || self.burst.lock().push(transmit, |burst| self.state.send((&*io).into(), burst));
        let begins_burst = io.try_io(Interest::WRITABLE, push)?;
        if begins_burst && let Some(this) = self.this.upgrade() {
            self.runtime.spawn(this.finish_burst());
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let Some(io) = self.io() else { return Poll::Pending };
        let room = buffers.len().min(meta.len());
        loop {
            ready!(io.poll_recv_ready(cx))?;
            let mut received = 0;
            let result = io.try_io(Interest::READABLE, || {
                received = self.state.recv((&*io).into(), buffers, meta)?;
                // tokio then knows that there is nothing to read, unless it was told otherwise since the look began.
                if received < room { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
            });
            match result {
                _ if received > 0 => return Poll::Ready(Ok(received)),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Poll::Ready(Err(error)),
                _ => {}
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }
}

type Writable = Pin<Box<dyn Future<Output = io::Result<()>> + Send + Sync>>;

/// Wakes one task when the socket can be written to: many may wait.
struct Poller {
    socket: Arc<Socket>,
    waiting: Option<Writable>,
}

impl fmt::Debug for Poller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Poller").field("waiting", &self.waiting.is_some()).finish_non_exhaustive()
    }
}

impl UdpPoller for Poller {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(io) = self.socket.io() else { return Poll::Ready(Ok(())) };
        let wait = || -> Writable { Box::pin(async move { io.writable().await }) };
        let result = ready!(self.waiting.get_or_insert_with(wait).as_mut().poll(cx));
        self.waiting = None;
        Poll::Ready(result)
    }
}
