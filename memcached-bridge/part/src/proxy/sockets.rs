//! The open connections of a thread.

use std::io;
use std::task::{Context, Poll, Waker};

use memcached_bridge::offers::{Scope, Shelf};
use memcached_kernel::Shortcut;
use memcached_proxy::{Arrival, BackendId, ClientId, Transmit};
use node_part::listen::{InUse, TcpInfo};
use node_part::tls::Stream;
use slotmap::SecondaryMap;
use tokio::io::ReadBuf;
use tokio::task::AbortHandle;

use super::client::Seat;
use super::user_timeout::UserTimeout;

/// A connection: the task that makes and reads it, and once it is made its socket. Closed when it is dropped.
pub(super) struct Connection {
    task: AbortHandle,
    pub(super) socket: Option<Socket>,
    /// A client's place.
    pub(super) seat: Option<Seat>,
}

impl Connection {
    pub(super) fn new(task: AbortHandle, socket: Option<Socket>, seat: Option<Seat>) -> Self {
        Self { task, socket, seat }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The socket of a connection.
pub(super) struct Socket {
    stream: Stream,
    _in_use: InUse,
    /// A client's way through the kernel, and the offers that it may read there.
    shortcut: Option<(Shortcut, Scope)>,
    /// It took no more: its task waits until it does.
    blocked: bool,
    /// Set for a connection to a server over TCP.
    user_timeout: Option<UserTimeout>,
    /// Wakes the task.
    waker: Option<Waker>,
}

/// What an attempt to send came to.
pub(super) enum Sent {
    /// So many bytes; if not all, the rest goes later.
    Some(usize),
    /// The connection is gone.
    Lost,
}

impl Socket {
    fn new(stream: Stream) -> Self {
        Self {
            stream,
            _in_use: InUse::default(),
            shortcut: None,
            blocked: false,
            user_timeout: None,
            waker: None,
        }
    }

    pub(super) fn of_server(stream: Stream, user_timeout: Option<UserTimeout>) -> Self {
        Self { user_timeout, ..Self::new(stream) }
    }

    /// See [`UserTimeout::follow`].
    pub(super) fn follow_backlog(&mut self, backlog_bytes: usize) {
        if let Some(user_timeout) = &mut self.user_timeout {
            user_timeout.follow(self.stream.tcp(), backlog_bytes);
        }
    }

    fn info(&self) -> Option<TcpInfo> {
        TcpInfo::of(self.stream.tcp())
    }

    pub(super) fn of_client(stream: Stream, in_use: InUse, shortcut: Shortcut, scope: Scope) -> Self {
        Self { shortcut: Some((shortcut, scope)), _in_use: in_use, ..Self::new(stream) }
    }

    pub(super) fn set_scope(&mut self, new: Scope) {
        self.shortcut.iter_mut().for_each(|(_, scope)| *scope = new);
    }

    /// Whether the kernel may come to answer on this connection.
    pub(super) fn has_shortcut(&self) -> bool {
        self.shortcut.as_ref().is_some_and(|(shortcut, _)| shortcut.is_possible())
    }

    /// See [`Shortcut::hit`].
    pub(super) fn hit(&mut self, unsent: usize) -> Option<Shelf<'_>> {
        let (shortcut, scope) = self.shortcut.as_mut()?;
        shortcut.hit(self.stream.tcp(), *scope, unsent)
    }

    /// See [`Shortcut::miss`].
    pub(super) fn miss(&mut self) {
        self.shortcut.iter_mut().for_each(|(shortcut, _)| shortcut.miss());
    }

    /// See [`Shortcut::will_send`].
    pub(super) fn will_send(&self, unsent: usize) {
        self.shortcut.iter().for_each(|(shortcut, scope)| shortcut.will_send(unsent, *scope));
    }

    fn count_sent(&mut self, len: usize) {
        self.shortcut.iter_mut().for_each(|(shortcut, _)| shortcut.sent(len));
    }

    /// Reads what there is.
    pub(super) fn poll_read(
        &mut self,
        context: &mut Context<'_>,
        bytes: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = bytes.filled().len();
        let read = self.stream.poll_read(context, bytes);
        self.shortcut.iter_mut().for_each(|(shortcut, _)| shortcut.received(bytes.filled().len() - before));
        read
    }

    /// Sends what goes at once.
    pub(super) fn send(&mut self, bytes: &[u8]) -> Sent {
        if self.blocked {
            return Sent::Some(0);
        }
        match self.stream.try_write(bytes) {
            Ok(len) => {
                self.count_sent(len);
                if len < bytes.len() || self.stream.has_unsent() {
                    self.block();
                }
                Sent::Some(len)
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.block();
                Sent::Some(0)
            }
            Err(_) => Sent::Lost,
        }
    }

    fn block(&mut self) {
        self.blocked = true;
        self.wake();
    }

    /// Has the task look at the connection again.
    pub(super) fn wake(&self) {
        if let Some(waker) = &self.waker {
            waker.wake_by_ref();
        }
    }

    /// Remembers how to wake the task. Whether there is something to send that can be sent again.
    pub(super) fn poll_unblocked(&mut self, context: &mut Context<'_>) -> bool {
        if self.waker.as_ref().is_none_or(|waker| !waker.will_wake(context.waker())) {
            self.waker = Some(context.waker().clone());
        }
        if !self.blocked || self.stream.poll_writable(context).is_pending() {
            return false;
        }
        self.blocked = false;
        true
    }

    fn send_parts(&mut self, parts: &[&[u8]]) -> usize {
        let sent = match parts {
            _ if self.blocked => return 0,
            [bytes] => self.stream.try_write(bytes),
            parts => self.stream.try_write_parts(parts),
        };
        if self.stream.has_unsent() {
            self.block();
        }
        // Whoever sends the rest finds out what is wrong.
        sent.inspect(|len| self.count_sent(*len)).unwrap_or(0)
    }

    /// Returns the stream, and takes the connection off the kernel path.
    pub(super) fn into_stream(self) -> Stream {
        self.stream
    }
}

/// The connections of a thread.
#[derive(Default)]
pub(super) struct Sockets {
    pub(super) clients: SecondaryMap<ClientId, Connection>,
    pub(super) backends: SecondaryMap<BackendId, Connection>,
}

impl Sockets {
    pub(super) fn client(&mut self, id: ClientId) -> Option<&mut Socket> {
        self.clients.get_mut(id)?.socket.as_mut()
    }

    pub(super) fn backend(&mut self, id: BackendId) -> Option<&mut Socket> {
        self.backends.get_mut(id)?.socket.as_mut()
    }
}

impl Transmit for Sockets {
    fn transmit(&mut self, client: ClientId, parts: &[&[u8]]) -> usize {
        self.client(client).map_or(0, |socket| socket.send_parts(parts))
    }

    fn arrival(&mut self, client: ClientId) -> Arrival {
        let info = self.client(client).and_then(|socket| socket.info());
        info.map(|info| Arrival { age: info.input_age(), closed_after: info.closed_after() })
            .unwrap_or_default()
    }

    fn undelivered_bytes(&mut self, backend: BackendId) -> u64 {
        self.backend(backend).and_then(|socket| socket.info()).map_or(0, |info| info.undelivered_bytes())
    }
}
