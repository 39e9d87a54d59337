//! Bytes that nobody means.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::support::{connect, has, name, node, publish};
use fastrand::Rng;
use naming::{NameRef, NodeId};
use naming_directory::{Bytes, DirectoryId};
use naming_directory_client::client;
use naming_directory_server::{Begin, Server, Settings};
use naming_directory_transport::identity::Stamp;
use naming_directory_transport::wire::{Freshness, Request, request};
use naming_directory_transport::{Channel, Network, Receive, Stream};
use prost::Message;
use tempfile::TempDir;

/// A server that remembers what came to it.
struct Tapped {
    server: Server,
    messages: Mutex<Vec<(NodeId, Channel, Bytes)>>,
    /// The first chunks of streams.
    openings: Mutex<Vec<(NodeId, Bytes)>>,
}

impl Receive for Tapped {
    fn receive(&self, from: NodeId, channel: Channel, message: Bytes) {
        self.messages.lock().unwrap().push((from, channel, message.clone()));
        self.server.receive(from, channel, message);
    }

    fn accept(&self, from: NodeId, opening: Bytes, stream: Stream) {
        self.openings.lock().unwrap().push((from, opening.clone()));
        self.server.accept(from, opening, stream);
    }
}

/// Whether a message names another directory. That is a valid reason for a server to stop its replicas.
fn names_another_directory(channel: Channel, message: &[u8]) -> bool {
    matches!(Stamp::of_message(channel, message), Some(Stamp::Follows(id) | Stamp::Serves(id)) if id != DirectoryId::LEGACY)
}

/// Changes, adds or removes a few bytes.
fn changes(random: &mut Rng, message: &Bytes) -> Bytes {
    let mut bytes = message.to_vec();
    for _ in 0..=random.usize(..4) {
        let at = random.usize(..bytes.len().max(1));
        match random.usize(..3) {
            0 => bytes.truncate(at),
            1 => bytes.insert(at.min(bytes.len()), random.u8(..)),
            _ if at < bytes.len() => bytes[at] = random.u8(..),
            _ => {}
        }
    }
    bytes.into()
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_with_any_bytes_changed_are_survived() {
    let seed = 20_261_123;
    println!("seed {seed}");
    let network = Network::default();
    let disks: Vec<TempDir> = (0..3).map(|_| TempDir::new().unwrap()).collect();
    let founders: Vec<NodeId> = [1, 2, 3].map(node).to_vec();
    let servers: Vec<Arc<Tapped>> = (1..=3)
        .map(|number| {
            let path = disks[number as usize - 1].path().join("directory");
            let mut settings = Settings::new(node(number), path, Begin::Found(founders.clone()));
            (settings.group.snapshot_entries, settings.group.retained_entries) = (20, 5);
            let server = crate::support::serve(settings, network.transport(node(number))).unwrap();
            let tapped = Arc::new(Tapped { server, messages: Mutex::default(), openings: Mutex::default() });
            network.attach(node(number), tapped.clone());
            tapped
        })
        .collect();
    let client = connect(&network, 100, client::Settings::new(founders));
    client.watch(name("/"), |_| true).await.unwrap();
    // The first that this one asks is node 3.
    let fetcher = connect(&network, 101, client::Settings::new([1, 2, 3].map(node)));
    let mut snapshot = fetcher.snapshot(NameRef::default()).await.unwrap();
    while snapshot.next().await.unwrap().is_some() {}
    assert_eq!(snapshot.node(), node(3));
    drop(snapshot);
    // Something of each kind, a snapshot among them.
    network.detach(node(3));
    for number in 0..100 {
        let text = format!("/p/{number}");
        publish(&client, &text).await.unwrap();
        assert!(has(&client, &text).await);
    }
    network.attach(node(3), servers[2].clone());
    client.list(NameRef::default(), Freshness::Linearizable).await.unwrap();
    crate::support::until("a snapshot arrived", || servers[2].server.counters().snapshots_received.get() > 0)
        .await;
    let mut random = Rng::with_seed(seed);
    // To a server that has no part in it: what changed could be a message that makes sense.
    let aside = TempDir::new().unwrap();
    let begin = Begin::Found([1, 2, 3].map(node).to_vec());
    let mut settings = Settings::new(node(3), aside.path(), begin);
    settings.forget_empty_after = Duration::from_millis(200);
    let lone = crate::support::serve(settings, Network::default().transport(node(3))).unwrap();
    let messages = std::mem::take(&mut *servers[2].messages.lock().unwrap());
    for kind in [Channel::Raft, Channel::Request] {
        let of_kind: Vec<_> = messages.iter().filter(|(_, channel, _)| *channel == kind).collect();
        assert!(!of_kind.is_empty(), "{kind:?}");
        for _ in 0..3000 {
            let (from, channel, message) = of_kind[random.usize(..of_kind.len())];
            let message = changes(&mut random, message);
            if names_another_directory(kind, &message) {
                continue;
            }
            // A change may make a valid request to delete the replica.
            let body = Request::decode(message.clone()).ok().and_then(|request| request.body);
            if kind == Channel::Raft || !matches!(body, Some(request::Body::Retire(_))) {
                lone.receive(*from, *channel, message);
            }
        }
    }
    let openings = std::mem::take(&mut *servers[2].openings.lock().unwrap());
    for _ in 0..300 {
        let (from, opening) = &openings[random.usize(..openings.len())];
        let (mut near, far) = Stream::pair(|| false);
        let changed = changes(&mut random, opening);
        if names_another_directory(Channel::Request, &changed) {
            continue;
        }
        lone.accept(*from, changed, far);
        // Refused, or broken already.
        _ = near.send(changes(&mut random, opening)).await;
    }
    crate::support::until("the server goes on", || !lone.status().is_empty()).await;
    let forgotten = || lone.counters().replicas_forgotten.get();
    crate::support::until("shards that never were are forgotten", || forgotten() > 0).await;
    lone.stop();
    publish(&client, "/p").await.unwrap();
}
