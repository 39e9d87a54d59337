//! Connections of clients: accepted, admitted, read.

use std::future::poll_fn;
use std::io::{self, Write as _};
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use fabric_dataplane::time::Nanos;
use memcached_bridge::offers::Get;
use memcached_proxy::{ClientId, Proxy};
use node_part::limits::{Share, TokenBucket};
use node_part::listen::{InUse, Listener};
use node_part::tls::Stream;
use tokio::io::ReadBuf;
use tokio::net::TcpStream;
use tokio::task::spawn_local;

use super::OpenFrontend;
use super::listeners::SocketOptions;
use super::sockets::Connection;
use super::thread::{Moved, Shell};

/// Reads of one client before others have their turn.
const READS: usize = 4;

/// Accepts clients of the frontend at index `frontend`, for ever.
pub(super) async fn accept(shell: Rc<Shell>, frontend: u16, listener: Rc<Listener>) {
    let mut options = SocketOptions::new(&listener, shell.frontend(frontend).config.stall_timeout);
    loop {
        let (stream, client, in_use) = listener.accept().await;
        options.apply(&stream);
        admit(&shell, frontend, stream, client, in_use);
    }
}

fn admit(shell: &Rc<Shell>, index: u16, tcp: TcpStream, client: SocketAddr, in_use: InUse) {
    let frontend = shell.frontend(index);
    if !frontend.admits(client.ip()) {
        frontend.counters.refused_clients.fetch_add(1, Ordering::Relaxed);
        node_part::limits::log_refused(&tcp, client.ip());
        return;
    }
    let Some(share) = frontend.clients.admit(client.ip(), shell.now().0) else {
        frontend.counters.crowded_clients.fetch_add(1, Ordering::Relaxed);
        return reject(tcp, frontend);
    };
    let Some(seat) = Seat::take(frontend, client.ip(), share) else {
        frontend.counters.rejected_connections.fetch_add(1, Ordering::Relaxed);
        return reject(tcp, frontend);
    };

    if frontend.acceptor.is_some() {
        spawn_local(secure(Rc::clone(shell), index, tcp, seat, in_use));
    } else {
        enter(shell, index, Stream::Plain(tcp), seat, in_use);
    }
}

/// Tells the client why, if that can be done at once.
fn reject(tcp: TcpStream, frontend: &OpenFrontend) {
    if frontend.acceptor.is_none()
        && let Ok(mut stream) = tcp.into_std()
    {
        _ = stream.write(b"ERROR Too many open connections\r\n");
    }
}

/// Does the handshake of TLS first.
async fn secure(shell: Rc<Shell>, index: u16, tcp: TcpStream, seat: Seat, in_use: InUse) {
    let frontend = Arc::clone(&seat.frontend);
    let Some(acceptor) = &frontend.acceptor else { return };
    let stream = match acceptor.accept(tcp).await {
        Ok(stream) => stream,
        Err(error) => {
            tracing::debug!(client = %seat.client, %error, "the TLS handshake with a client failed");
            frontend.counters.handshakes_failed.fetch_add(1, Ordering::Relaxed);
            return;
        }
    };
    frontend.counters.handshakes.fetch_add(1, Ordering::Relaxed);
    frontend.counters.handshakes_resumed.fetch_add(stream.is_resumed().into(), Ordering::Relaxed);
    // The pools may have been reloaded meanwhile.
    let Some((shell, index)) = shell.latest(index).filter(|(latest, _)| !latest.is_draining()) else {
        return;
    };
    let is_same = Arc::ptr_eq(shell.frontend(index), &seat.frontend);
    let seat = if is_same { Some(seat) } else { seat.keep(shell.frontend(index), shell.now()) };
    if let Some(seat) = seat {
        enter(&shell, index, stream, seat, in_use);
    }
}

/// The client can be served.
fn enter(shell: &Rc<Shell>, index: u16, stream: Stream, seat: Seat, in_use: InUse) {
    let mut proxy = shell.proxy.borrow_mut();
    let id = proxy.client_opened(shell.frontend(index).id, shell.now());
    proxy.limit_client(id, seat.bucket());
    let task = spawn_local(read(Rc::clone(shell), id)).abort_handle();
    let connection = Connection::new(task, Some(shell.client_socket(index, stream, in_use)), Some(seat));
    shell.sockets.borrow_mut().clients.insert(id, connection);
}

/// One of a frontend's `max_connections`, and of those that the client may have.
pub(super) struct Seat {
    frontend: Arc<OpenFrontend>,
    client: IpAddr,
    share: Share,
}

impl Seat {
    fn take(frontend: &Arc<OpenFrontend>, client: IpAddr, share: Share) -> Option<Self> {
        let most = frontend.config.max_connections;
        let free = |taken: usize| (taken < most).then_some(taken + 1);
        frontend.connections.try_update(Ordering::Relaxed, Ordering::Relaxed, free).ok()?;
        Some(Self { frontend: Arc::clone(frontend), client, share })
    }

    /// Moves a connected client to a reloaded frontend, even if that exceeds the new limits. Returns `None` if TLS or the
    /// password file has changed, or if the frontend does not admit the client's address.
    pub(super) fn keep(self, frontend: &Arc<OpenFrontend>, now: Nanos) -> Option<Self> {
        let old = &self.frontend.config;
        let new = &frontend.config;
        let is_kept =
            old.tls == new.tls && old.password_file == new.password_file && frontend.admits(self.client);
        is_kept.then(|| {
            frontend.connections.fetch_add(1, Ordering::Relaxed);
            let share = frontend.clients.keep(self.client, now.0);
            Self { frontend: Arc::clone(frontend), client: self.client, share }
        })
    }

    /// Whose it is.
    pub(super) fn client(&self) -> IpAddr {
        self.client
    }

    /// What limits the client's requests, if something does.
    pub(super) fn bucket(&self) -> Option<Arc<TokenBucket>> {
        self.share.bucket()
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.frontend.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Reads from a client until its connection ends, in whatever generation of pools it is.
async fn read(mut shell: Rc<Shell>, mut id: ClientId) {
    let mut ended = false;
    loop {
        match poll_fn(|context| poll(&shell, id, &mut ended, context)).await {
            Ok(None) => return,
            Ok(Some(moved)) => (shell, id) = (moved.shell, moved.id),
            Err(_) => {
                shell.proxy.borrow_mut().client_closed(id, shell.now());
                shell.schedule_flush();
                return shell.forget_client(id);
            }
        }
    }
}

/// Sends what had to wait, and reads what there is. Ready when the connection is closed or lost, or goes on elsewhere.
fn poll(
    shell: &Shell,
    id: ClientId,
    ended: &mut bool,
    context: &mut Context<'_>,
) -> Poll<io::Result<Option<Moved>>> {
    let unblocked = shell.sockets.borrow_mut().client(id).map(|socket| socket.poll_unblocked(context));
    let Some(unblocked) = unblocked else { return Poll::Ready(Ok(shell.moved(id))) };
    if unblocked {
        shell.send_to_client(id);
        shell.schedule_flush();
    }
    for _ in 0..READS {
        let wants = shell.proxy.borrow().client_wants(id);
        if wants == 0 || *ended {
            return Poll::Pending;
        }
        let mut input = shell.input.borrow_mut();
        let mut bytes = ReadBuf::new(&mut input[..wants]);
        let mut sockets = shell.sockets.borrow_mut();
        let Some(socket) = sockets.client(id) else { return Poll::Ready(Ok(None)) };
        let read = ready!(socket.poll_read(context, &mut bytes));
        let mut proxy = shell.proxy.borrow_mut();
        if bytes.filled().is_empty() && proxy.postpone_end(id, shell.now()) {
            return Poll::Pending;
        }
        read?;
        if bytes.filled().is_empty() {
            *ended = true;
            proxy.client_ended(id, shell.now());
        } else {
            let hits = proxy.cache_hits();
            proxy.client_received(id, bytes.filled(), shell.now(), &mut *sockets);
            if let Some(socket) = sockets.client(id).filter(|socket| socket.has_shortcut()) {
                match answerable_get(&proxy, id, bytes.filled(), proxy.cache_hits() - hits) {
                    Some(get) => {
                        if let Some(shelf) = socket.hit(proxy.client_output(id).len()) {
                            proxy.offer(id, &get, shelf, shell.now());
                        }
                    }
                    None => socket.miss(),
                }
            }
        }
        shell.schedule_flush();
    }
    context.waker().wake_by_ref();
    Poll::Pending
}

/// Returns the get in `input`, if the kernel could answer it. `hits` is the number of values with which the proxy's caches have just answered it.
fn answerable_get<'a>(proxy: &Proxy, id: ClientId, input: &'a [u8], hits: u64) -> Option<Get<'a>> {
    if hits == 0 || !proxy.may_be_bypassed(id) {
        return None;
    }
    Get::parse(input).filter(|get| get.keys().count() as u64 == hits && proxy.may_offer(id, get))
}
