//! Nodes with certificates of their own, and waiting for what is to come.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use fabric_quic::pki::{Authority, Validity};
use fabric_quic::{
    Builder, CallError, Calls, Config, Endpoint, Files, Identity, IncomingCall, IncomingStream, MessageInbox,
    Messages, Services, Streams, TcpServer,
};
use naming::NodeId;
use tempfile::TempDir;
use tokio::sync::mpsc;

/// Ordinary messages.
pub(crate) const NEWS: Messages = Messages::new(1, "news");
/// Messages with little room.
pub(crate) const TIGHT: Messages = Messages::new(2, "tight").max_bytes(1 << 20).queue(16, 1 << 20);
/// Ordinary calls.
pub(crate) const ASK: Calls = Calls::new(3, "ask").max_bytes(64 << 20, 64 << 20);
/// One call at a time.
pub(crate) const ONE: Calls = Calls::new(4, "one").concurrent(1);
/// Streams of chunks.
pub(crate) const FLOW: Streams = Streams::new(5, "flow");
/// What no node serves.
pub(crate) const NOBODY: Calls = Calls::new(99, "nobody");
/// What no node serves.
pub(crate) const SILENCE: Messages = Messages::new(98, "silence");

/// Any free port of the loopback interface.
pub(crate) const LOOPBACK: SocketAddr = SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0));

/// What takes longer than this does not come any more.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);
/// Between two looks whether it has come.
const PAUSE: Duration = Duration::from_millis(2);

pub(crate) fn id(number: u64) -> NodeId {
    NodeId::new(number).unwrap()
}

/// An authority, in a directory that is gone with it.
pub(crate) struct Ca {
    dir: TempDir,
    authority: Authority,
}

impl Ca {
    pub(crate) fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let authority = Authority::create(dir.path(), "test", Validity::days(30).unwrap()).unwrap();
        Self { dir, authority }
    }

    /// A node's files, made if it has none.
    pub(crate) fn files(&self, node: NodeId) -> Files {
        let files = self.authority.files(node);
        if files.key.exists() {
            files
        } else {
            self.authority.issue(node, &[], Validity::days(1).unwrap()).unwrap()
        }
    }

    /// A new certificate for a node that has files.
    pub(crate) fn renew(&self, node: NodeId, until: SystemTime) -> Files {
        let from = SystemTime::now() - Duration::from_secs(3600);
        self.authority.renew(node, &[], Validity { from, until }).unwrap()
    }

    pub(crate) fn certificate(&self) -> PathBuf {
        self.dir.path().join("ca.crt")
    }

    pub(crate) fn key(&self) -> PathBuf {
        self.dir.path().join("ca.key")
    }

    pub(crate) fn identity(&self, node: NodeId) -> Identity {
        Identity::open(&self.files(node)).unwrap()
    }

    pub(crate) fn node(&self, number: u64) -> Node {
        self.node_with(number, config())
    }

    pub(crate) fn node_with(&self, number: u64, config: Config) -> Node {
        Node::start(self.identity(id(number)), config, LOOPBACK)
    }
}

/// Nodes 1 and 2 of one authority. The first knows where the second is, and the second [echoes](Node::echo).
pub(crate) fn pair() -> (Node, Node) {
    let ca = Ca::new();
    let (a, mut b) = (ca.node(1), ca.node(2));
    a.knows(&b);
    b.echo();
    (a, b)
}

/// So patient that it is no fault of anybody if the machine is busy, or stands still.
pub(crate) fn config() -> Config {
    Config { dial_ms: 60_000, backoff_max_ms: 200, idle_timeout_ms: 600_000, ..Config::default() }
}

/// Impatient, so that tests of who is gone need not be patient.
pub(crate) fn impatient() -> Config {
    Config { dial_ms: 1000, idle_timeout_ms: 3000, keep_alive_ms: 500, ..config() }
}

/// A node that serves every channel above.
pub(crate) struct Node {
    pub(crate) endpoint: Endpoint,
    pub(crate) news: MessageInbox,
    pub(crate) tight: MessageInbox,
    pub(crate) ask: mpsc::Receiver<IncomingCall>,
    pub(crate) one: mpsc::Receiver<IncomingCall>,
    pub(crate) flow: mpsc::Receiver<IncomingStream>,
    /// Until it runs.
    pub(crate) tcp: Option<TcpServer>,
}

impl Node {
    pub(crate) fn start(identity: Identity, config: Config, address: SocketAddr) -> Self {
        let mut services = Services::default();
        let news = services.messages(&NEWS);
        let tight = services.messages(&TIGHT);
        let ask = services.calls(&ASK);
        let one = services.calls(&ONE);
        let flow = services.streams(&FLOW);
        let tcp = Some(services.tcp_server());
        let endpoint = Builder::new(identity, config, services).bind(address).unwrap();
        Self { endpoint, news, tight, ask, one, flow, tcp }
    }

    /// Opens its TCP port.
    pub(crate) async fn serve_tcp(&mut self) {
        tokio::spawn(self.tcp.take().unwrap().run());
        until("the TCP port", || std::net::TcpStream::connect(self.address()).is_ok()).await;
    }

    pub(crate) fn id(&self) -> NodeId {
        self.endpoint.node()
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.endpoint.local_address()
    }

    /// Tells it where `other` is.
    pub(crate) fn knows(&self, other: &Node) {
        self.endpoint.set_addresses(other.id(), &[other.address()]).unwrap();
    }

    pub(crate) async fn call(&self, other: &Node, request: impl Into<Bytes>) -> Result<Bytes, CallError> {
        self.endpoint.call(other.id(), &ASK, request.into(), PATIENCE).await
    }

    pub(crate) fn count(&self, counter: &str) -> u64 {
        self.endpoint.counters().all().find(|(name, ..)| *name == counter).expect(counter).2
    }

    /// Connections made, by whom ever.
    pub(crate) fn connections(&self) -> u64 {
        self.count("connections_dialed") + self.count("connections_accepted")
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.endpoint.connections() > 0
    }

    /// Answers each call with what it asks, from now on.
    pub(crate) fn echo(&mut self) {
        let (_, unused) = mpsc::channel(1);
        let mut calls = std::mem::replace(&mut self.ask, unused);
        tokio::spawn(async move {
            while let Some(call) = calls.recv().await {
                let reply = call.request().clone();
                call.reply(reply).unwrap();
            }
        });
    }
}

/// Waits until it is so. Looks are counted, not time: a virtual machine may stand still for long.
pub(crate) async fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    for _ in 0..PATIENCE.as_millis() / PAUSE.as_millis() {
        if is_so() {
            return;
        }
        tokio::time::sleep(PAUSE).await;
    }
    panic!("it did not come: {what}");
}

/// Waits for something, which has to come. Counts as [`until`] does.
pub(crate) async fn soon<T>(what: &str, coming: impl Future<Output = T>) -> T {
    let mut coming = std::pin::pin!(coming);
    for _ in 0..PATIENCE.as_millis() / PAUSE.as_millis() {
        if let Ok(came) = tokio::time::timeout(PAUSE, coming.as_mut()).await {
            return came;
        }
    }
    panic!("it did not come: {what}");
}

/// Calls node 2 until it answers.
pub(crate) async fn answered(a: &Node) {
    let deadline = Instant::now() + PATIENCE;
    while let Err(error) = a.endpoint.call(id(2), &ASK, Bytes::new(), Duration::from_secs(2)).await {
        assert!(Instant::now() < deadline, "{error}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
