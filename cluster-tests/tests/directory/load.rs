//! Clients that publish, withdraw and resolve names, and record what they saw.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cluster_tests::fleet::{CLIENT, Fleet, PATIENCE};
use cluster_tests::random::Random;
use cluster_tests::wait;
use naming::{Digest, Name, NodeId};
use naming_directory_client::client::{Copy, Settings};
use naming_directory_client::{Client, Error};
use naming_directory_transport::quic::Link;
use naming_directory_transport::wire::Freshness;
use test_kit::copies::{History, Operation, Outcome};
use tokio::runtime::Runtime;

const CLIENTS: usize = 6;
/// Few enough that clients meet, enough that the check of each is quick.
const NAMES: usize = 8;
/// Between two operations of a client: the machine is the members', too.
const PACE: Duration = Duration::from_millis(4);
/// After so many more operations load counts as going on.
const GOES_ON: u64 = 60;

struct Shared {
    origin: Instant,
    done: AtomicU64,
    stop: AtomicBool,
    history: Mutex<History>,
    failed: Mutex<Vec<String>>,
}

/// Clients at work.
pub(crate) struct Load {
    seed: u64,
    shared: Arc<Shared>,
    runtime: Runtime,
    client: Arc<Client>,
    clients: Vec<tokio::task::JoinHandle<()>>,
}

impl Load {
    /// Clients with random operations from a seed.
    pub(crate) fn start(fleet: &Fleet, seed: u64) -> Self {
        // Its threads are in the namespace of this one.
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let place = fleet.client();
        let mut settings = Settings::new(place.peers.keys().copied());
        (settings.timeout, settings.try_timeout) = (Duration::from_secs(5), Duration::from_millis(500));
        let client = {
            let _entered = runtime.enter();
            let node = NodeId::new(CLIENT).unwrap();
            let link = Link::open(node, Some(&place), fabric_quic::Services::default()).unwrap();
            let client = Arc::new(Client::new(node, link.transport(), settings));
            link.deliver_to(&client);
            client
        };
        let shared = Arc::new(Shared {
            origin: Instant::now(),
            done: AtomicU64::new(0),
            stop: AtomicBool::new(false),
            history: Mutex::default(),
            failed: Mutex::default(),
        });
        let start = |number: usize| {
            let random = Random::new(seed * 1000 + number as u64);
            runtime.spawn(work(Client::clone(&client), Arc::clone(&shared), random, number as u64))
        };
        let clients = (0..CLIENTS).map(start).collect();
        Self { seed, shared, runtime, client, clients }
    }

    /// Waits until so many more operations have succeeded that they cannot all have been under way before.
    pub(crate) fn goes_on(&self, when: &str) {
        let done = || self.shared.done.load(Ordering::Relaxed);
        let enough = done() + GOES_ON;
        let waited =
            wait::until_true(format!("requests to be answered: {when}"), PATIENCE, || done() >= enough);
        let failed = self.shared.failed.lock().unwrap().last().cloned();
        waited.unwrap_or_else(|error| panic!("seed {}: {error}; the last failure: {failed:?}", self.seed));
    }

    /// Asks something as the clients' node.
    pub(crate) fn ask<T>(&self, ask: impl AsyncFnOnce(&Client) -> T) -> T {
        self.runtime.block_on(ask(&self.client))
    }

    /// Publishes copies of these names, all of which have to be acknowledged.
    pub(crate) fn publish(&self, numbers: std::ops::Range<usize>) {
        let copies: Vec<Copy> = numbers.map(copy).collect();
        let node = NodeId::new(CLIENT).unwrap();
        let published = self.ask(async |client| client.publish(node, 1, copies.clone()).await.unwrap());
        assert_eq!((published.added as usize, published.refused), (copies.len(), 0));
    }

    /// Whether what was published is there.
    pub(crate) fn find(&self, numbers: std::ops::Range<usize>) {
        let copies: Vec<Copy> = numbers.map(copy).collect();
        let names: Vec<_> = copies.iter().map(|copy| copy.name.as_name()).collect();
        let found = self.ask(async |client| client.resolve(&names, Freshness::Linearizable).await.unwrap());
        for (copy, found) in copies.iter().zip(found) {
            assert_eq!(found.map(|found| found.digest), Some(copy.digest), "{}", copy.name);
        }
    }

    /// Stops, reads every name once more, and checks that what clients saw is explained by one directory that executes one
    /// command at a time. What failed on the way, in words.
    pub(crate) fn check(self) -> Vec<String> {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.runtime.block_on(async {
            for client in self.clients {
                client.await.unwrap();
            }
            for name in 0..NAMES {
                let read = run(&self.client, &self.shared, name, Operation::Read).await;
                read.unwrap_or_else(|error| panic!("seed {}: the last read of {name}: {error}", self.seed));
            }
        });
        let history = self.shared.history.lock().unwrap();
        history.check().unwrap_or_else(|error| panic!("seed {}: {error}", self.seed));
        let failed = std::mem::take(&mut *self.shared.failed.lock().unwrap());
        let all = history.answered() + failed.len();
        println!("seed {}: {all} operations, {} failed", self.seed, failed.len());
        assert!(
            failed.len() * 4 < all,
            "too much that nobody knows the outcome of explains everything: {:?}",
            failed.last()
        );
        failed
    }
}

/// On both sides of the names that the clients change.
fn copy(number: usize) -> Copy {
    let name = format!("/{}/{number:05}/v=1", if number.is_multiple_of(2) { "hdfs" } else { "tests" });
    Copy { name: name.parse().unwrap(), digest: Digest::of(name.as_bytes()), length: 1 }
}

async fn work(client: Client, shared: Arc<Shared>, mut random: Random, number: u64) {
    let mut values = number << 32;
    while !shared.stop.load(Ordering::Relaxed) {
        let name = random.below(NAMES);
        values += 1;
        let operation = match random.below(4) {
            0 | 1 => Operation::Read,
            2 => Operation::Publish { node: CLIENT, content: values },
            _ => Operation::Withdraw { node: CLIENT },
        };
        match run(&client, &shared, name, operation).await {
            Ok(()) => {
                shared.done.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => shared.failed.lock().unwrap().push(error.to_string()),
        }
        tokio::time::sleep(PACE).await;
    }
}

/// Asks, and records what came of it. A command that failed may still be executed, a read is then as if it had not been.
async fn run(client: &Client, shared: &Shared, name: usize, operation: Operation) -> Result<(), Error> {
    let now = || shared.origin.elapsed().as_nanos() as u64;
    let call = shared.history.lock().unwrap().call(now(), name, operation);
    let outcome = ask(client, format!("/test/{name}").parse().unwrap(), operation).await?;
    shared.history.lock().unwrap().returned(now(), call, outcome);
    Ok(())
}

async fn ask(client: &Client, name: Name, operation: Operation) -> Result<Outcome, Error> {
    let id = |node| NodeId::new(node).unwrap();
    Ok(match operation {
        Operation::Publish { node, content } => {
            let copy = Copy { name, digest: Digest::of(b""), length: content };
            Outcome::Changed(client.publish(id(node), 1, vec![copy]).await?.added)
        }
        Operation::Withdraw { node } => Outcome::Changed(client.withdraw(id(node), vec![name]).await?),
        Operation::Read => {
            let found = client.resolve(&[name.as_name()], Freshness::Linearizable).await?.remove(0);
            Outcome::Found(found.iter().map(|copies| (copies.holders[0].get(), copies.length)).collect())
        }
    })
}
