//! TCP: one task for each connection.
//!
//! An idle connection owns no buffers: input is read into a buffer of the thread, and only what a command still waits
//! for is kept. Replies are written as they come; while a client does not take them, nothing more is read from it.
//!
//! A client that always has more to ask shares its thread with the others: see [`Turn`].
//!
//! **Bounds.** `max_connections` connections: one more reads `ERROR Too many open connections` and is closed, as
//! memcached does. [`HELD_INPUT_BYTES`] of unfinished commands over all connections: the one that asks for more is told
//! that there is no memory for it and closed. A client that takes nothing for `stall_timeout_s`, or leaves a command
//! unfinished for as long, is cut; of a large one [`ENOUGH_BYTES`](memcached_proxy::limits::ENOUGH_BYTES) in that time are enough.
//! A get of a large value waits for [memory](super::memory). While one does, a client that holds some is cut after [`MAX_STILL`].

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use memcached_bridge::offers::{Get, Scope};
use memcached_kernel::Shortcut;
use memcached_proxy::limits::{FIRST_REQUEST, Progress};
use memcached_server::session::stats::connections::Listed;
use memcached_server::session::{Needs, Session};
use node_budget::{Permit, Priority, Reservation};
use node_part::limits::{self, Share};
use node_part::tls::Stream;
use node_part::{listen, sampling};
use tokio::io::ReadBuf;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::Shared;
use super::counters::{add, read};
use super::memory::MAX_STILL;
use super::turn::Turn;
use crate::keepalive;

/// Bytes read at a time.
const READ_BYTES: usize = 64 * 1024;
/// Time between two attempts to answer while the store is closed.
const CLOSING: Duration = Duration::from_millis(100);
/// What a connection may hold without asking: any command line but a long multiget.
const FREE_INPUT_BYTES: usize = 4096;
/// Unsent bytes that a connection may hold without a reservation.
const FREE_OUTPUT_BYTES: usize = 8192;

/// Accepts until `draining` turns true. Returns the connections that are still open.
pub(super) async fn accept(
    listener: TcpListener,
    shared: &Arc<Shared>,
    mut draining: watch::Receiver<bool>,
) -> JoinSet<()> {
    let mut connections = JoinSet::new();
    loop {
        let (tcp, client) = tokio::select! {
            accepted = listen::accept(&listener) => accepted,
            _ = draining.wait_for(|draining| *draining) => return connections,
            Some(_) = connections.join_next() => continue,
        };
        match admit(client, shared) {
            Ok(seat) => _ = connections.spawn(serve(tcp, seat, draining.clone())),
            Err(Refused::Full) => reject(tcp, shared),
            Err(Refused::Stranger) => limits::log_refused(&tcp, client.ip()),
        }
    }
}

/// A place among the connections, until it is dropped.
struct Seat {
    client: SocketAddr,
    shared: Arc<Shared>,
    _share: Share,
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.shared.server.facts.curr_connections.fetch_sub(1, std::sync::atomic::Ordering::Relaxed);
    }
}

/// Why a client is not served.
enum Refused {
    /// It is off the allowlist.
    Stranger,
    /// There are too many connections, its own or all.
    Full,
}

fn admit(client: SocketAddr, shared: &Arc<Shared>) -> Result<Seat, Refused> {
    let facts = &shared.server.facts;
    if !limits::is_allowed(&shared.config.clients, client.ip()) {
        add(&shared.counters.refused_clients, 1);
        return Err(Refused::Stranger);
    }
    if read(&facts.curr_connections) >= shared.config.max_connections as u64 {
        add(&facts.rejected_connections, 1);
        return Err(Refused::Full);
    }
    let Some(share) = shared.clients.admit(client.ip(), shared.clock.now().at.0) else {
        add(&shared.counters.crowded_clients, 1);
        return Err(Refused::Full);
    };
    add(&facts.curr_connections, 1);
    add(&facts.total_connections, 1);
    Ok(Seat { client, shared: Arc::clone(shared), _share: share })
}

/// Tells the client why, if that can be done at once, and closes.
fn reject(tcp: TcpStream, shared: &Shared) {
    if shared.acceptor.is_none()
        && let Ok(mut stream) = tcp.into_std()
    {
        _ = io::Write::write(&mut stream, b"ERROR Too many open connections\r\n");
    }
}

/// Serves one connection, after its handshake if it needs one.
async fn serve(tcp: TcpStream, seat: Seat, mut draining: watch::Receiver<bool>) {
    // Replies are written whole, so there is nothing to wait for.
    _ = tcp.set_nodelay(true);
    let shared = &seat.shared;
    _ = keepalive::enable(&tcp, shared.config.stall_timeout);
    let stream = match &shared.acceptor {
        None => Stream::Plain(tcp),
        Some(acceptor) => tokio::select! {
            stream = acceptor.accept(tcp) => match stream {
                Ok(stream) => {
                    add(&shared.counters.handshakes, 1);
                    add(&shared.counters.handshakes_resumed, stream.is_resumed().into());
                    stream
                }
                Err(error) => {
                    tracing::debug!(client = %seat.client, %error, "the TLS handshake with a client failed");
                    return add(&shared.counters.handshakes_failed, 1);
                }
            },
            _ = draining.wait_for(|draining| *draining) => return,
        },
    };
    Connection::new(stream, seat).run(draining).await;
}

thread_local! {
    static SCRATCH: RefCell<Scratch> = RefCell::new(Scratch { input: vec![0; READ_BYTES], out: Vec::new() });
}

/// Buffers that the connections of a thread take turns with.
struct Scratch {
    input: Vec<u8>,
    out: Vec<u8>,
}

struct Connection {
    stream: Stream,
    shortcut: Shortcut,
    listed: Listed,
    shared: Arc<Shared>,
    session: Session,
    /// Input that is not consumed yet.
    held: Vec<u8>,
    /// When the client last got on with what it has begun to send.
    progress: Progress,
    /// Replies that the client has not taken yet.
    unsent: Vec<u8>,
    /// What the session needs to go on. [`Needs::Close`] if the client ended the connection, too.
    needs: Needs,
    turn: Turn,
    /// The shares of the budget for `held` and for `unsent`.
    permit: Option<Reservation>,
    unsent_permit: Option<Permit>,
    _seat: Seat,
}

/// Waits until the node stops, and for so long after that.
async fn drained(draining: &mut watch::Receiver<bool>, then: Duration) {
    _ = draining.wait_for(|draining| *draining).await;
    tokio::time::sleep(then).await;
}

impl Connection {
    fn new(stream: Stream, seat: Seat) -> Self {
        let shared = Arc::clone(&seat.shared);
        let now = shared.clock.now();
        Self {
            shortcut: Shortcut::new(&shared.kernel, shared.acceptor.is_some()),
            stream,
            listed: shared.server.facts.connections.enter(seat.client, now),
            shared,
            session: Session::new(),
            held: Vec::new(),
            progress: Progress::new(now.at),
            unsent: Vec::new(),
            needs: Needs::Input,
            turn: Turn::default(),
            permit: None,
            unsent_permit: None,
            _seat: seat,
        }
    }

    async fn run(mut self, draining: watch::Receiver<bool>) {
        if self.answer_requests(draining.clone()).await.is_err() {
            return;
        }
        // The kernel path must not answer on a connection that is closing.
        drop(self.shortcut);
        self.stream.close().await;
        if *draining.borrow() {
            crate::DRAIN_LINGER.close(self.stream.tcp()).await;
        }
    }

    /// Until the connection ends in order, or is lost.
    async fn answer_requests(&mut self, mut draining: watch::Receiver<bool>) -> io::Result<()> {
        let mut has_asked = false;
        loop {
            if self.turn.is_over() {
                // A client that has no more for now is waited for below, which lets others run, too.
                if self.needs == Needs::Output || self.stream.is_readable() {
                    tokio::task::yield_now().await;
                }
                self.turn = Turn::default();
            }
            if !self.unsent.is_empty() || self.stream.has_unsent() {
                self.send_rest().await?;
                continue;
            }
            match self.needs {
                Needs::Input => {}
                Needs::Output => {
                    self.answer_held()?;
                    continue;
                }
                Needs::Disk(wanted) => {
                    if !self.shared.load(wanted).await {
                        self.session.pass_over(wanted);
                    }
                    self.answer_held()?;
                    continue;
                }
                Needs::Records(stretch) => {
                    let records = self.shared.read(stretch).await;
                    self.session.has_read(records);
                    self.answer_held()?;
                    continue;
                }
                Needs::Memory(len) => {
                    self.unsent_permit = Some(self.shared.reply_memory.acquire(len).await);
                    self.answer_held()?;
                    continue;
                }
                Needs::Store => {
                    // The store is closed, and this connection will be soon.
                    tokio::time::sleep(CLOSING).await;
                    self.answer_held()?;
                    continue;
                }
                Needs::Close => return Ok(()),
            }
            let left = if self.is_idle() { self.shared.config.stall_timeout } else { self.time_left() };
            let first_request = if has_asked { Duration::ZERO } else { FIRST_REQUEST };
            tokio::select! {
                biased;
                read = poll_fn(|context| self.poll_read(context)) => {
                    read?;
                    has_asked = true;
                }
                () = drained(&mut draining, first_request), if self.is_idle() => return Ok(()),
                () = tokio::time::sleep(left), if !self.is_idle() => {
                    if self.time_left().is_zero() {
                        add(&self.shared.counters.stalled_clients, 1);
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                }
            }
        }
    }

    /// How long the client may leave what it has begun to send.
    fn time_left(&self) -> Duration {
        let now = self.shared.clock.now().at;
        self.shared.config.stall_timeout.saturating_sub(self.progress.age(now))
    }

    /// Whether nothing of the client's is in flight.
    fn is_idle(&self) -> bool {
        self.held.is_empty() && self.session.is_between_requests()
    }

    /// Waits until the client takes more. Fails after the stall timeout, or earlier if others wait for the client's memory.
    async fn writable(&mut self) -> io::Result<()> {
        let mut left = self.shared.config.stall_timeout;
        loop {
            let step = left.min(MAX_STILL);
            let writable = poll_fn(|context| self.stream.poll_writable(context));
            if let Ok(writable) = tokio::time::timeout(step, writable).await {
                return writable;
            }
            left -= step;
            if left.is_zero() || self.unsent_permit.is_some() && self.shared.reply_memory.is_awaited() {
                add(&self.shared.counters.stalled_clients, 1);
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
    }

    async fn send_rest(&mut self) -> io::Result<()> {
        self.writable().await?;
        if self.unsent.is_empty() {
            return Ok(());
        }
        let sent = match self.stream.try_write(&self.unsent) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
            sent => sent?,
        };
        self.shared.server.facts.bytes_written.add(sent as u64);
        self.shortcut.sent(sent);
        self.unsent.drain(..sent);
        if self.unsent.is_empty() {
            (self.unsent, self.unsent_permit) = (Vec::new(), None);
        }
        Ok(())
    }

    /// Reads what there is and answers it.
    fn poll_read(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        SCRATCH.with_borrow_mut(|Scratch { input, out }| {
            let mut bytes = ReadBuf::new(input);
            ready!(self.stream.poll_read(context, &mut bytes))?;
            Poll::Ready(self.receive(bytes.filled(), out))
        })
    }

    /// Answers `input`, which is empty if the client has ended the connection.
    fn receive(&mut self, input: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        if input.is_empty() {
            self.needs = Needs::Close;
            return Ok(());
        }
        self.shared.server.facts.bytes_read.add(input.len() as u64);
        self.shortcut.received(input.len());
        let _span = self.shared.sampling.picks().then(|| self.span(input.len()));
        let is_new = self.is_idle();
        if !is_new {
            self.progress.moved(input.len(), self.shared.clock.now().at);
        }
        if !self.held.is_empty() {
            self.held.extend_from_slice(input);
            return self.answer_all_held(out);
        }
        let consumed = self.answer(input, out)?;
        self.held.extend_from_slice(&input[consumed..]);
        if is_new && !self.is_idle() {
            self.progress = Progress::new(self.shared.clock.now().at);
        }
        self.account(out)
    }

    /// The span of what is answered now: the commands that came in one read.
    fn span(&self, len: usize) -> tracing::span::EnteredSpan {
        let client = self.stream.tcp().peer_addr().map_or(String::new(), |client| client.to_string());
        let read = u64::try_from(len).unwrap_or(u64::MAX);
        tracing::info_span!(
            target: sampling::TRACE,
            "memcached",
            otel.kind = "server",
            network.transport = "tcp",
            client.address = client,
            memcached.bytes_read = read
        )
        .entered()
    }

    fn answer_held(&mut self) -> io::Result<()> {
        SCRATCH.with_borrow_mut(|scratch| self.answer_all_held(&mut scratch.out))
    }

    fn answer_all_held(&mut self, out: &mut Vec<u8>) -> io::Result<()> {
        let held = std::mem::take(&mut self.held);
        let consumed = self.answer(&held, out)?;
        self.held = held;
        self.held.drain(..consumed);
        if self.held.is_empty() {
            self.held = Vec::new();
        }
        self.account(out)
    }

    /// Carries out requests in `input` and sends the replies: as many as the session does in one call. Returns how much of
    /// the input is done with.
    fn answer(&mut self, input: &[u8], out: &mut Vec<u8>) -> io::Result<usize> {
        out.clear();
        let now = self.shared.clock.now();
        self.listed.is_active(now);
        self.session.limit_values(match self.needs {
            // The connection has just got the permit for it.
            Needs::Memory(len) => len,
            _ => self.shared.reply_memory.max_value(),
        });
        let progress = self.session.receive(input, &self.shared.server, now, out);
        if progress.consumed > 0 && self.session.is_between_requests() {
            self.progress = Progress::new(now.at);
        }
        self.needs = progress.needs;
        match progress.needs {
            Needs::Output => self.turn.end(),
            _ => self.turn.count(progress.consumed + out.len()),
        }
        if self.shortcut.is_possible() {
            let is_done = progress.consumed == input.len() && progress.needs == Needs::Input;
            if is_done && self.session.may_be_bypassed(&self.shared.server) {
                self.leave_to_kernel(input, out.len());
            } else {
                self.shortcut.miss();
            }
        }
        self.send(out)?;
        Ok(progress.consumed)
    }

    /// Lets the kernel answer the next request. `input` is the last input, wholly consumed. Its reply of `reply_len` bytes is not sent yet.
    fn leave_to_kernel(&mut self, input: &[u8], reply_len: usize) {
        let store = &self.shared.server.store;
        let unsent = self.unsent.len() + reply_len;
        match Get::parse(input)
            .filter(|get| store.is_hot(get) && store.may_offer(get, self.shared.clock.now()))
        {
            Some(get) => {
                if let Some(shelf) = self.shortcut.hit(self.stream.tcp(), Scope::EMBEDDED, unsent) {
                    store.offer(&get, shelf, self.shared.clock.now());
                }
            }
            None => self.shortcut.miss(),
        }
        self.shortcut.will_send(unsent, Scope::EMBEDDED);
    }

    /// Sends `out` as far as it goes at once; the rest waits in `unsent`. Fails if the budget has no room for that.
    fn send(&mut self, out: &[u8]) -> io::Result<()> {
        let mut sent = 0;
        while sent < out.len() {
            match self.stream.try_write(&out[sent..]) {
                Ok(len) => sent += len,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
        }
        self.shared.server.facts.bytes_written.add(sent as u64);
        self.shortcut.sent(sent);
        let unsent = self.unsent.len() + out.len() - sent;
        if unsent <= FREE_OUTPUT_BYTES {
            self.unsent_permit = None;
        } else if self.unsent_permit.is_none() {
            self.unsent_permit = self.shared.reply_memory.try_reserve(unsent);
            if self.unsent_permit.is_none() {
                add(&self.shared.counters.stalled_clients, 1);
                return Err(io::ErrorKind::OutOfMemory.into());
            }
        }
        self.unsent.extend_from_slice(&out[sent..]);
        Ok(())
    }

    /// Keeps the share of the budget in step with what is held.
    fn account(&mut self, out: &mut Vec<u8>) -> io::Result<()> {
        let wanted = self.held.len().max(self.session.awaited_input());
        let reserved = self.permit.as_ref().map_or(0, |permit| permit.bytes() as usize);
        if self.held.is_empty() {
            self.permit = None;
            return Ok(());
        }
        if wanted <= reserved.max(FREE_INPUT_BYTES) || self.needs == Needs::Close {
            return Ok(());
        }
        let more = (wanted.next_power_of_two() - reserved) as u64;
        let Some(permit) = self.shared.budget.try_reserve(more, Priority::Request) else {
            add(&self.shared.counters.input_full, 1);
            self.needs = Needs::Close;
            out.clear();
            self.session.out_of_memory(&self.held, out);
            return self.send(out);
        };
        match &mut self.permit {
            Some(held) => held.merge(permit),
            None => self.permit = Some(permit),
        }
        Ok(())
    }
}
