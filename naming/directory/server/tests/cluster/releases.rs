//! Nodes and clients of different releases: what the other one does not know yet.

use std::assert_matches;

use crate::support::{Cluster, has, name, publish, raw, until};
use naming_directory::catalog::VERSION;
use naming_directory::proto::{Command, RaiseVersion, Withdraw, command::Action, reply::Outcome};
use naming_directory_client::ShardId;
use naming_directory_transport::wire::{FailureKind, Request, request, response::Body};
use prost::Message;

/// A field 4000 of a message, with `bytes`.
fn unknown(bytes: &[u8]) -> Vec<u8> {
    [&[0x82, 0xfa, 0x01, bytes.len() as u8], bytes].concat()
}

fn withdraw() -> Withdraw {
    Withdraw { node: 100, names: vec![name("/a").as_bytes().to_vec().into()] }
}

#[tokio::test(flavor = "multi_thread")]
async fn fields_that_are_not_known_are_passed_over() {
    let cluster = Cluster::found(&[1]);
    let client = cluster.client(100);
    publish(&client, "/a").await.unwrap();
    // In the request, in its command, and in what that asks for: field 16 of one, field 26 of the other.
    let asked = [withdraw().encode_to_vec(), unknown(b"later")].concat();
    let action = [&[0xd2, 0x01, asked.len() as u8], &asked[..]].concat();
    let command = [action, unknown(b"later")].concat();
    let body = [&[0x82, 0x01, command.len() as u8], &command[..]].concat();
    let request = [
        Request { id: 7, shard: 1, timeout_ms: 0, silent: Vec::new(), body: None }.encode_to_vec(),
        body,
        unknown(b"later"),
    ]
    .concat();
    let [answer] = raw::ask(&cluster, [request]);
    assert_matches!(&answer, Body::Reply(reply) if matches!(reply.outcome, Some(Outcome::Withdrawn(_))),
        "{answer:?}");
    assert!(!has(&client, "/a").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_or_a_command_that_is_not_known_is_refused_and_the_leader_goes_on() {
    let cluster = Cluster::found(&[1]);
    let client = cluster.client(100);
    publish(&client, "/a").await.unwrap();
    let field = unknown(b"\x08\x01");
    let command = [&[0x82, 0x01, field.len() as u8], &field[..]].concat();
    let request = |body| {
        [Request { id: 7, shard: 1, timeout_ms: 0, silent: Vec::new(), body: None }.encode_to_vec(), body]
            .concat()
    };
    for answer in raw::ask(&cluster, [request(field), request(command)]) {
        let Body::Failure(failure) = answer else { panic!("{answer:?}") };
        assert_eq!(failure.kind(), FailureKind::Unsupported);
        assert!(failure.text.contains("upgrade this node"), "{}", failure.text);
    }
    publish(&client, "/a").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_is_too_old_for_its_shard_stops_and_says_so_and_others_go_on() {
    let mut cluster = Cluster::found(&[1]);
    let client = cluster.client(100);
    publish(&client, "/a").await.unwrap();
    client.split(name("/m").as_name()).await.unwrap();
    publish(&client, "/z").await.unwrap();
    // What the first release that knows the next version proposes once all of its replicas should.
    let raise = Action::RaiseVersion(RaiseVersion { version: VERSION + 1 });
    let command = Command { action: Some(raise), ..Default::default() };
    let request = Request {
        id: 7,
        shard: 1,
        timeout_ms: 0,
        silent: Vec::new(),
        body: Some(request::Body::Command(command)),
    };
    let [answer] = raw::ask(&cluster, [request.encode_to_vec()]);
    // Whether it was done: other replicas may know it.
    assert_matches!(&answer, Body::Failure(failure) if failure.kind() == FailureKind::Unknown,
        "{answer:?}");
    for _ in 0..2 {
        let failure = || cluster.shard(1, ShardId::FIRST).map(|shard| shard.failure).unwrap_or_default();
        until("it says so", || failure().contains("upgrade this node")).await;
        publish(&client, "/z").await.unwrap();
        cluster.kill(1);
        cluster.start(1);
    }
}
