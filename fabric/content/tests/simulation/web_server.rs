//! A web server with one file, and with the faults that a test chooses for each request.

use std::future::pending;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use bytes::{Buf as _, Bytes};
use fabric_content::chunk::CHUNK_LEN;
use fabric_content::read::ByteStream;
use fabric_content::sources::Remedy;
use futures_util::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::network::{PIECES, carry_piece};
use crate::world::World;

/// The longest piece in which plain bytes cross a link.
pub(crate) const PIECE_LEN: u64 = CHUNK_LEN / PIECES as u64;
/// The time until the server begins to answer.
const LATENCY: Duration = Duration::from_millis(100);
/// The file repeats after this number of bytes. It is a prime, so that bytes from a wrong chunk differ.
const PERIOD: usize = 1_048_583;

static PATTERN: LazyLock<Bytes> =
    LazyLock::new(|| test_kit::random::Random::new(1).bytes(PERIOD).repeat(2).into());

/// Returns at most a chunk of the file.
pub(crate) fn file_bytes(range: Range<u64>) -> Bytes {
    let start = range.start as usize % PERIOD;
    PATTERN.slice(start..start + (range.end - range.start) as usize)
}

/// The server's reaction to one request.
#[derive(Clone, Copy)]
pub(crate) enum Behavior {
    Send,
    /// Sends with this pause before each piece, as a CDN that limits each connection does.
    Throttle(Duration),
    /// Slows down to 2 KB/s after this number of bytes.
    TrickleAfter(u64),
    /// Resets the connection after this number of bytes.
    ResetAfter(u64),
    /// Never sends the headers.
    Hang,
    /// Answers with status 500.
    Fail,
    /// Answers from a replica that has its own validator.
    OtherValidator,
}

/// Chooses the behavior by the number of earlier requests that it has seen.
type Script = Box<dyn FnMut(u64) -> Behavior + Send>;

pub(crate) struct WebServer {
    script: Mutex<Script>,
    /// The only token that is valid.
    pub(crate) token: AtomicU64,
    /// The requests and the bytes since the script was set.
    pub(crate) requests: AtomicU64,
    pub(crate) sent: AtomicU64,
}

impl WebServer {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            script: Mutex::new(Box::new(|_| Behavior::Send)),
            token: AtomicU64::new(0),
            requests: AtomicU64::new(0),
            sent: AtomicU64::new(0),
        })
    }

    pub(crate) fn set_script(&self, script: impl FnMut(u64) -> Behavior + Send + 'static) {
        *self.script.lock().unwrap() = Box::new(script);
        self.requests.store(0, Relaxed);
        self.sent.store(0, Relaxed);
    }

    /// Refuses further requests with the present token. Responses that have begun go on.
    pub(crate) fn expire_token(&self) {
        self.token.fetch_add(1, Relaxed);
    }

    /// Answers the request of a node. An error is the remedy that the HTTP front end chooses for such a response.
    pub(crate) async fn request(
        self: Arc<Self>,
        world: World,
        node: usize,
        token: u64,
        range: Range<u64>,
    ) -> Result<Socket, Remedy> {
        sleep(LATENCY).await;
        if token != self.token.load(Relaxed) {
            return Err(Remedy::GiveUp);
        }
        let behavior = self.script.lock().unwrap()(self.requests.fetch_add(1, Relaxed));
        match behavior {
            Behavior::Hang => pending().await,
            Behavior::Fail => Err(Remedy::Retry(None)),
            Behavior::OtherValidator => Err(Remedy::OTHER_REPLICA),
            _ => Ok(Socket::new(move |pieces| self.send(world, node, range, behavior, pieces))),
        }
    }

    async fn send(
        self: Arc<Self>,
        world: World,
        node: usize,
        range: Range<u64>,
        behavior: Behavior,
        pieces: mpsc::Sender<Bytes>,
    ) -> Option<()> {
        let node = &world.nodes()[node];
        let mut position = range.start;
        while position < range.end {
            let sent = position - range.start;
            let (len, pause) = match behavior {
                Behavior::ResetAfter(bytes) if sent >= bytes => return None,
                Behavior::TrickleAfter(bytes) if sent >= bytes => (1000, Duration::from_millis(500)),
                Behavior::Throttle(pause) => (PIECE_LEN, pause),
                _ => (PIECE_LEN, Duration::ZERO),
            };
            let end = range.end.min(position + len);
            sleep(pause).await;
            carry_piece(&[&node.down], &[node]).await;
            self.sent.fetch_add(end - position, Relaxed);
            pieces.send(file_bytes(position..end)).await.ok()?;
            position = end;
        }
        Some(())
    }
}

/// The body of a response. Its sender is up to a chunk ahead, as with the buffers of a TCP connection.
pub(crate) struct Socket {
    pieces: mpsc::Receiver<Bytes>,
    unread: Bytes,
    _sender: JoinSet<Option<()>>,
}

impl Socket {
    pub(crate) fn new<F>(send: impl FnOnce(mpsc::Sender<Bytes>) -> F) -> Self
    where
        F: Future<Output = Option<()>> + Send + 'static,
    {
        let (sender, pieces) = mpsc::channel(PIECES as usize);
        Self { pieces, unread: Bytes::new(), _sender: JoinSet::from_iter([send(sender)]) }
    }

    async fn take(&mut self, most: usize) -> Option<Bytes> {
        if !self.unread.has_remaining() {
            self.unread = self.pieces.recv().await?;
        }
        Some(self.unread.split_to(most.min(self.unread.len())))
    }
}

impl ByteStream for Socket {
    fn read<'a>(&'a mut self, buffer: &'a mut [u8]) -> BoxFuture<'a, Option<usize>> {
        Box::pin(async move {
            let piece = self.take(buffer.len()).await?;
            buffer[..piece.len()].copy_from_slice(&piece);
            Some(piece.len())
        })
    }

    fn skip(&mut self, most: u64) -> BoxFuture<'_, Option<usize>> {
        Box::pin(async move { Some(self.take(most as usize).await?.len()) })
    }
}
