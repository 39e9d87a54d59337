//! Commands that reach the leader through a follower.

use std::assert_matches;

use naming_directory::proto::command::Action;
use naming_directory::proto::{Command, OpenSession, Reply};
use naming_directory_client::{Error, ShardId};
use naming_directory_transport::wire::{ForwardedCommand, Request, request};
use naming_directory_transport::{Channel, Receive, forward};
use prost::Message;

use crate::support::{Cluster, copy, has, node, publish, until};

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_link_to_the_leader_publishes_once_and_only_for_itself() {
    let cluster = Cluster::adjusted(&[1, 2, 3], |settings| settings.trusts_clients = false);
    cluster.separate(100, cluster.leader().await);
    let client = cluster.client(100);
    assert!(publish(&client, "/a").await.unwrap());
    assert!(has(&client, "/a").await);
    let refused = client.publish(node(101), 1, vec![copy("/b")]).await;
    assert_matches!(refused, Err(Error::Rejected(_)), "{refused:?}");
    assert!(!has(&client, "/b").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_members_may_forward() {
    let cluster = Cluster::found(&[1]);
    let command = Some(Command { action: Some(Action::OpenSession(OpenSession {})), ..Command::default() });
    let body = Some(request::Body::ForwardedCommand(ForwardedCommand { client: 100, id: 7, command }));
    let reply =
        Request { timeout_ms: 60_000, ..forward::reply(ShardId::FIRST, node(100), 7, Reply::default()) };
    for request in [Request { body, ..reply.clone() }, reply] {
        cluster.server(1).receive(node(50), Channel::Request, request.encode_to_vec().into());
    }
    until("both are refused", || cluster.count(1, "messages_refused") == 2).await;
}
