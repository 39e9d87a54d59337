//! Requests that a server refuses because their shard was split.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use naming::NodeId;
use naming_directory::proto::{self, command::Action};
use naming_directory_client::client::Settings;
use naming_directory_client::{Client, Error};
use naming_directory_transport::wire::{self, FailureKind, Freshness, Request, Response, request, response};
use naming_directory_transport::{Channel, Receive as _, Transport};
use parking_lot::Mutex;
use prost::Message as _;
use prost::bytes::Bytes;
use tokio::time::sleep;

use crate::scripted::{name, proper};

const LATENCY: Duration = Duration::from_millis(20);

/// A server with two shards. It refuses to resolve names, and is slow to retire a holder.
#[derive(Default)]
struct Server {
    client: OnceLock<Client>,
    refusal: FailureKind,
    /// The shards that have retired a holder.
    retired: Mutex<Vec<u64>>,
}

impl Transport for Server {
    fn send(&self, to: NodeId, _: Channel, message: Bytes) -> bool {
        let (request, mut latency) = (Request::decode(message).unwrap(), LATENCY);
        let body = match request.body {
            Some(request::Body::Describe(_)) => {
                let border = Bytes::copy_from_slice(name("/m").as_name().as_bytes());
                let shard = |shard| wire::Shard {
                    shard,
                    voters: vec![1],
                    leader: 1,
                    leads: true,
                    ..Default::default()
                };
                let shards = vec![
                    wire::Shard { until: Some(border.clone()), ..shard(1) },
                    wire::Shard { from: border, ..shard(2) },
                ];
                Some(response::Body::Description(wire::Description { shards, ..Default::default() }))
            }
            Some(request::Body::Resolve(_)) => {
                let kind = self.refusal.into();
                Some(response::Body::Failure(wire::Failure { kind, ..Default::default() }))
            }
            Some(request::Body::Command(proto::Command {
                action: Some(Action::RetireHolder(_)), ..
            })) => {
                self.retired.lock().push(request.shard);
                latency *= 2;
                proper(&request)
            }
            _ => proper(&request),
        };
        let (client, id) = (self.client.get().unwrap().clone(), request.id);
        tokio::spawn(async move {
            sleep(latency).await;
            client.receive(to, Channel::Response, Response { id, body }.encode_to_vec().into());
        });
        true
    }
}

fn start(refusal: FailureKind) -> (Arc<Server>, Client) {
    let server = Arc::new(Server { refusal, ..Server::default() });
    let client = Client::new(NodeId::new(9).unwrap(), server.clone(), Settings::new(NodeId::new(1)));
    server.client.get_or_init(|| client.clone());
    (server, client)
}

async fn resolve(client: &Client) -> Error {
    client.resolve(&[name("/a").as_name()], Freshness::Local).await.unwrap_err()
}

#[tokio::test(start_paused = true)]
async fn a_holder_is_retired_in_all_shards_while_another_request_is_refused() {
    let (server, client) = start(FailureKind::NoReplica);
    // The refusal arrives while the first shard retires the holder, and makes the client forget that shard.
    let refused = async {
        sleep(LATENCY * 5 / 2).await;
        resolve(&client).await
    };
    let (retired, _) = tokio::join!(client.retire_holder(NodeId::new(9).unwrap(), 1), refused);
    retired.unwrap();
    assert_eq!(*server.retired.lock(), [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn a_lasting_refusal_is_not_reported_as_a_silent_server() {
    let error = resolve(&start(FailureKind::WrongShard).1).await;
    assert!(!matches!(error, Error::NoServer { .. }), "{error}");
}
