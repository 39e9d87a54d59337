//! A shard was split, and the node that answers first does not know it yet.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use naming::NodeId;
use naming_directory::proto::{self, command::Action, refused::Reason, reply::Outcome};
use naming_directory_client::Client;
use naming_directory_client::client::Settings;
use naming_directory_transport::wire::{self, FailureKind, Freshness, Request, Response, request, response};
use naming_directory_transport::{Channel, Receive as _, Transport};
use prost::Message as _;
use prost::bytes::Bytes;
use tokio::time::{Instant, sleep};

use crate::scripted::{name, proper};

/// The near node describes shard 1 as it was before the split.
const NEAR: u64 = 1;
/// The distant node has shard 1, which now ends at `/m`, and shard 2 with the remaining names.
const DISTANT: u64 = 2;

/// The source of the near node's description.
#[derive(Clone, Copy, Debug)]
enum Outdated {
    Hint,
    Replica,
}

struct Nodes {
    client: OnceLock<Client>,
    outdated: Outdated,
    /// The number of `Describe` requests to the distant node that are still to be dropped.
    losses: AtomicU32,
}

fn border() -> Bytes {
    Bytes::copy_from_slice(name("/m").as_name().as_bytes())
}

fn shard(id: u64, applied: u64) -> wire::Shard {
    wire::Shard { shard: id, voters: vec![DISTANT], leader: DISTANT, applied, ..Default::default() }
}

impl Nodes {
    fn describe(&self, node: u64) -> wire::Description {
        match (node, self.outdated) {
            (NEAR, Outdated::Hint) => {
                wire::Description { elsewhere: vec![shard(1, 10)], ..Default::default() }
            }
            (NEAR, Outdated::Replica) => {
                wire::Description { shards: vec![shard(1, 10)], ..Default::default() }
            }
            _ => {
                let first = wire::Shard { until: Some(border()), ..shard(1, 11) };
                let second = wire::Shard { from: border(), ..shard(2, 1) };
                wire::Description { shards: vec![first, second], ..Default::default() }
            }
        }
    }

    /// Answers a request for the name `/z`.
    fn answer(&self, node: u64, request: &Request) -> Option<response::Body> {
        let answer = match (request.shard, request.body.as_ref()?) {
            (_, request::Body::Describe(_)) => response::Body::Description(self.describe(node)),
            (1, request::Body::Resolve(_) | request::Body::Snapshot(_)) => {
                let kind = FailureKind::WrongShard.into();
                response::Body::Failure(wire::Failure { kind, ..Default::default() })
            }
            (1, request::Body::List(_)) => {
                response::Body::Listing(wire::Listing { until: Some(border()), ..Default::default() })
            }
            (1, request::Body::Command(proto::Command { action: Some(Action::Split(_)), .. })) => {
                let reason = Some(Reason::WrongShard(proto::WrongShard::default()));
                let outcome = Some(Outcome::Refused(proto::Refused { reason }));
                response::Body::Reply(proto::Reply { outcome, ..Default::default() })
            }
            _ => return proper(request),
        };
        Some(answer)
    }
}

impl Transport for Nodes {
    fn send(&self, to: NodeId, _: Channel, message: Bytes) -> bool {
        let request = Request::decode(message).unwrap();
        let may_get_lost = to.get() == DISTANT && matches!(request.body, Some(request::Body::Describe(_)));
        if may_get_lost && self.losses.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)).is_ok() {
            return true;
        }
        let response = Response { id: request.id, body: self.answer(to.get(), &request) };
        let latency = Duration::from_millis(if to.get() == NEAR { 1 } else { 20 });
        let client = self.client.get().unwrap().clone();
        tokio::spawn(async move {
            sleep(latency).await;
            client.receive(to, Channel::Response, response.encode_to_vec().into());
        });
        true
    }
}

fn client(outdated: Outdated, losses: u32) -> Client {
    let nodes = Arc::new(Nodes { client: OnceLock::new(), outdated, losses: losses.into() });
    let settings = Settings::new([NEAR, DISTANT].into_iter().filter_map(NodeId::new));
    let client = Client::new(NodeId::new(9).unwrap(), nodes.clone(), settings);
    nodes.client.get_or_init(|| client).clone()
}

/// Returns a client for each source of the outdated description.
fn clients() -> [Client; 2] {
    [Outdated::Hint, Outdated::Replica].map(|outdated| client(outdated, 0))
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_comes_from_the_new_shard() {
    for client in clients() {
        let snapshot = client.snapshot(name("/z").as_name()).await.unwrap();
        assert_eq!(snapshot.shard().0, 2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_name_is_resolved_by_the_new_shard() {
    for client in clients() {
        client.resolve(&[name("/z").as_name()], Freshness::Linearizable).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_prefix_is_listed_by_the_new_shard() {
    for client in clients() {
        client.list(name("/z").as_name(), Freshness::Linearizable).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_command_is_executed_by_the_new_shard() {
    for client in clients() {
        client.split(name("/z").as_name()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_lost_description_is_requested_again_at_the_next_refusal() {
    let began = Instant::now();
    client(Outdated::Hint, 2).resolve(&[name("/z").as_name()], Freshness::Linearizable).await.unwrap();
    assert!(began.elapsed() < Duration::from_millis(500), "{:?} of simulated time", began.elapsed());
}
