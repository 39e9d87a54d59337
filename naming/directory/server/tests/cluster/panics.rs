//! A server one of whose threads panics.

use std::assert_matches;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::support::{Cluster, PATIENCE, connect, has, node, publish, serve};
use naming::NodeId;
use naming_directory::Bytes;
use naming_directory_client::{Client, Error, ShardId, client};
use naming_directory_server::{Begin, Ended, Panicked, Server, Settings};
use naming_directory_transport::{Channel, Network, Opening, Transport};
use tempfile::TempDir;

/// A transport that panics, once it is armed: in whichever thread of the server uses it in this way.
struct Mined {
    transport: Arc<dyn Transport>,
    mine: Mine,
    armed: AtomicBool,
}

#[derive(PartialEq)]
enum Mine {
    Message(Channel),
    Stream,
}

impl Mined {
    fn new(transport: Arc<dyn Transport>, mine: Mine) -> Arc<Self> {
        Arc::new(Self { transport, mine, armed: AtomicBool::new(false) })
    }

    fn step(&self, mine: Mine) {
        assert!(mine != self.mine || !self.armed.load(Ordering::Relaxed), "a mine was stepped on");
    }

    fn arm(&self) {
        self.armed.store(true, Ordering::Relaxed);
    }
}

impl Transport for Mined {
    fn send(&self, to: NodeId, channel: Channel, message: Bytes) -> bool {
        self.step(Mine::Message(channel));
        self.transport.send(to, channel, message)
    }

    fn open(&self, to: NodeId, opening: Bytes) -> Opening {
        self.step(Mine::Stream);
        self.transport.open(to, opening)
    }
}

fn start(network: &Network, path: &Path, transport: Arc<dyn Transport>) -> Arc<Server> {
    let settings = Settings::new(node(1), path, Begin::Found(vec![node(1)]));
    let server = Arc::new(serve(settings, transport).unwrap());
    network.attach(node(1), server.clone());
    server
}

fn client(network: &Network) -> Client {
    let timeout = Duration::from_secs(1);
    connect(network, 100, client::Settings { timeout, ..client::Settings::new([node(1)]) })
}

async fn panicked(server: &Server) -> Panicked {
    match tokio::time::timeout(PATIENCE, server.ended()).await.expect("the server tells that it ended") {
        Ended::Panicked(panicked) => panicked,
        Ended::Refused(refused) => panic!("{refused}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_driver() {
    let (disk, network) = (TempDir::new().unwrap(), Network::default());
    let mined = Mined::new(network.transport(node(1)), Mine::Message(Channel::Response));
    let server = start(&network, disk.path(), mined.clone());
    let client = client(&network);
    publish(&client, "/acknowledged").await.unwrap();
    mined.arm();
    let error = publish(&client, "/unanswered").await.unwrap_err();
    assert_matches!(&error, Error::NoQuorum { last, .. } if last.contains("no answer"), "{error}");
    let told = panicked(&server).await;
    assert_eq!((told.thread, told.message.as_str()), ("directory", "a mine was stepped on"));
    assert!(told.to_string().contains("start the node again"), "{told}");
    // It does not hold anyone up, nor its store.
    assert!(server.status().is_empty() && server.drain(PATIENCE));
    server.stop();
    let server = start(&network, disk.path(), network.transport(node(1)));
    assert!(has(&client, "/acknowledged").await);
    server.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_thread_of_snapshots() {
    let (disk, network) = (TempDir::new().unwrap(), Network::default());
    let mined = Mined::new(network.transport(node(1)), Mine::Stream);
    let server = start(&network, disk.path(), mined.clone());
    let client = client(&network);
    publish(&client, "/p").await.unwrap();
    // Node 2 has nothing, and needs a snapshot.
    let mut other = Cluster::found(&[]);
    other.network = network.clone();
    other.start(2);
    mined.arm();
    let added = client.members(ShardId::FIRST).replace(None, node(2), Duration::from_secs(2)).await;
    assert!(added.is_err());
    assert_eq!(panicked(&server).await.thread, "directory-snap");
    // All of it ended.
    assert!(server.status().is_empty());
    server.stop();
}
