//! Watches of what never changes, and of what makes no sense.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use naming::{Name, NodeId};
use naming_directory::proto;
use naming_directory::proto::{Event, event};
use naming_directory_client::Client;
use naming_directory_client::cache::Size;
use naming_directory_client::client::Settings;
use naming_directory_transport::wire::PROGRESS;
use naming_directory_transport::wire::{self, Request, Response, request, response::Body};
use naming_directory_transport::{Channel, Receive, Transport};
use parking_lot::Mutex;
use prost::Message;
use prost::bytes::Bytes;
use tokio::time::sleep;

/// How long an answer is under way.
const LATENCY: Duration = Duration::from_millis(1);

/// A server in whose directory nothing is. It tells its watchers the same again and again: that nothing happens, unless
/// it is to say something else.
#[derive(Default)]
struct Same {
    tells: wire::Changed,
    requests: Mutex<Vec<request::Body>>,
    client: OnceLock<Client>,
    /// The ids of the watches that have ended.
    unwatched: Arc<Mutex<Vec<u64>>>,
}

impl Same {
    /// A server, and who watches all it has.
    fn watched(tells: wire::Changed) -> (Arc<Self>, Client) {
        let (server, node) = (Arc::new(Self { tells, ..Self::default() }), NodeId::new(1).unwrap());
        let client = Client::new(NodeId::new(9).unwrap(), server.clone(), Settings::new([node]));
        drop(server.client.set(client.clone()));
        (server, client)
    }

    fn count(&self, is: fn(&request::Body) -> bool) -> usize {
        self.requests.lock().iter().filter(|request| is(request)).count()
    }

    fn begun(&self) -> usize {
        self.count(|request| matches!(request, request::Body::Watch(_)))
    }

    fn ended(&self) -> usize {
        self.count(|request| matches!(request, request::Body::Unwatch(_)))
    }
}

impl Transport for Same {
    fn send(&self, to: NodeId, _: Channel, message: Bytes) -> bool {
        let Request { id, body, .. } = Request::decode(message).unwrap();
        let asked = body.unwrap();
        self.requests.lock().push(asked.clone());
        let body = match asked {
            request::Body::Describe(_) => {
                let shard = wire::Shard { shard: 1, voters: vec![to.get()], ..Default::default() };
                Body::Description(wire::Description { shards: vec![shard], ..Default::default() })
            }
            request::Body::List(_) => Body::Listing(wire::Listing::default()),
            request::Body::Watch(_) => Body::Changed(self.tells.clone()),
            request::Body::Unwatch(unwatch) => {
                self.unwatched.lock().push(unwatch.watch);
                return true;
            }
            _ => return true,
        };
        let again = matches!(body, Body::Changed(_));
        let (client, message) = (self.client.get().unwrap().clone(), Response { id, body: Some(body) });
        let unwatched = Arc::clone(&self.unwatched);
        tokio::spawn(async move {
            sleep(LATENCY).await;
            while !unwatched.lock().contains(&id) {
                client.receive(to, Channel::Response, message.encode_to_vec().into());
                if !again {
                    return;
                }
                sleep(PROGRESS).await;
            }
        });
        true
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_nobody_reads_any_more_ends_though_nothing_changes() {
    let (server, client) = Same::watched(wire::Changed::default());
    let is_read = Arc::new(AtomicBool::new(true));
    let seen = Arc::clone(&is_read);
    client.watch("/".parse().unwrap(), move |_| seen.load(Ordering::Relaxed)).await.unwrap();
    sleep(10 * PROGRESS).await;
    assert_eq!((server.begun(), server.ended()), (1, 0), "as long as it is read it goes on");
    is_read.store(false, Ordering::Relaxed);
    sleep(PROGRESS + LATENCY).await;
    assert_eq!((server.begun(), server.ended()), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_cache_ends_with_its_last_handle() {
    let (server, client) = Same::watched(wire::Changed::default());
    let cache = client.cache("/a".parse().unwrap(), Size { names: 10, bytes: 10_000 }).await.unwrap();
    let other = cache.clone();
    drop(cache);
    sleep(10 * PROGRESS).await;
    let name = "/a/b".parse::<Name>().unwrap();
    assert_eq!(other.resolve(name.as_name()), Ok(None));
    assert_eq!((server.begun(), server.ended()), (1, 0));
    drop(other);
    sleep(2 * PROGRESS).await;
    assert_eq!((server.begun(), server.ended()), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_watch_asks_no_more_than_ten_times_a_second_whatever_it_is_told() {
    let position = |index| Some(proto::Position { term: 1, index });
    let event = |change| vec![Event { name: Bytes::new(), change: Some(change) }];
    let split = event(event::Change::Split(event::Split {}));
    let nonsense = event(event::Change::NodeDown(event::NodeDown::default()));
    for tells in [
        // A message before it was lost.
        wire::Changed { after: position(1), ..Default::default() },
        // The names are another shard's.
        wire::Changed { position: position(1), events: split, ..Default::default() },
        wire::Changed { events: nonsense, ..Default::default() },
    ] {
        let (server, client) = Same::watched(tells);
        client.watch("/".parse().unwrap(), |_| true).await.unwrap();
        sleep(10 * PROGRESS).await;
        assert!((50..=101).contains(&server.begun()), "{} times: {:?}", server.begun(), server.tells);
    }
}

#[tokio::test(start_paused = true)]
async fn a_watch_of_an_earlier_run_is_ended_at_its_next_message() {
    let (server, client) = Same::watched(wire::Changed::default());
    let message = Response { id: 17, body: Some(Body::Changed(wire::Changed::default())) };
    client.receive(NodeId::new(1).unwrap(), Channel::Response, message.encode_to_vec().into());
    assert_eq!(*server.unwatched.lock(), [17]);
}
