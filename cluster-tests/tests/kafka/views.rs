//! Views lose no record and hide none.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use cluster_tests::wait;
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{DeleteRecordsRequest, GroupId, OffsetCommitRequest, OffsetFetchRequest};
use serde_json::json;

use crate::wire::{Wire, name, offsets, read_at};
use crate::{BROKER, NODE, PATIENCE, append, read, smartswitch};

const REGISTRY: &str = "127.0.0.1:8081";

/// Writes the sources of the views. Returns the end of `[kafka]`.
pub(crate) fn prepare() -> String {
    ["hit", "miss", "miss"].iter().for_each(|value| append("rare", 0, value));
    append("occupied", 0, "own");
    // Schema 7 in Avro, with the counts 1 and 2.
    append("avro", 0, "\0\0\0\0\x07\x02\n\0\0\0\0\x07\x04");
    let views = [
        ("rare.hits", "rare", "value == 'hit'"),
        ("rare.unread", "rare", "value.matches('^h')"),
        ("occupied", "rare", "true"),
        ("avro.many", "avro", "value.count > 1"),
    ];
    let views = views.map(|(topic, source, text)| {
        format!("[[kafka.view]]\ntopic = {topic:?}\nsource = {source:?}\nwhere = \"{text}\"\n")
    });
    format!("zero_lag_at_brokers = true\nschema_registry = \"http://{REGISTRY}\"\n{}", views.concat())
}

pub(crate) fn a_group_behind_the_last_match_has_no_lag() {
    assert_eq!(read(NODE, "rare.hits"), ["hit"]);
    let group = GroupId("group".into());
    // A commit at the broker is plain, like those of nodes without `zero_lag_at_brokers`.
    for (server, committed, shown, at_broker) in [(NODE, 0, 0, 0), (NODE, 1, 3, 0), (BROKER, 1, 3, 1)] {
        let partition = OffsetCommitRequestPartition::default()
            .with_committed_offset(committed)
            .with_committed_metadata(Some("own".into()));
        let topic =
            OffsetCommitRequestTopic::default().with_name(name("rare.hits")).with_partitions(vec![partition]);
        let commit = OffsetCommitRequest::default().with_group_id(group.clone()).with_topics(vec![topic]);
        wait::until_true("the commit", PATIENCE, || {
            Wire::to(server).ask(7, &commit).topics[0].partitions[0].error_code == 0
        })
        .unwrap();
        let request = OffsetFetchRequest::default().with_group_id(group.clone()).with_topics(None);
        let [node, broker] = [NODE, BROKER]
            .map(|server| Wire::to(server).ask(7, &request).topics.remove(0).partitions.remove(0));
        assert_eq!((node.committed_offset, node.metadata.as_deref()), (shown, Some("own")));
        assert_eq!(broker.committed_offset, at_broker);
        let groups = vec![OffsetFetchRequestGroup::default().with_group_id(group.clone()).with_topics(None)];
        let newer = Wire::to(NODE).ask(8, &OffsetFetchRequest::default().with_groups(groups));
        assert_eq!(newer.groups[0].topics[0].partitions[0].committed_offset, shown);
    }
}

pub(crate) fn retention_costs_no_later_match() {
    ["miss", "miss", "hit"].iter().for_each(|value| append("rare", 0, value));
    let partition = DeleteRecordsPartition::default().with_offset(4);
    let topic = DeleteRecordsTopic::default().with_name(name("rare")).with_partitions(vec![partition]);
    Wire::to(BROKER)
        .ask(1, &DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(60_000));
    let data = Wire::to(NODE).fetch(&read_at("rare.unread", &[1]).with_max_wait_ms(60_000)).remove(0);
    assert_eq!((data.error_code, offsets(&data)), (0, vec![5]));
}

pub(crate) fn a_topic_with_records_is_not_hidden() {
    assert_eq!(read(NODE, "occupied"), ["own"]);
    assert!(smartswitch(&["stream", "status"]).contains("rename the view"));
    let status =
        std::process::Command::new(crate::smartswitch_binary().unwrap()).arg("status").output().unwrap();
    assert!(
        String::from_utf8_lossy(&status.stdout).contains("FAULT: `occupied` is not served"),
        "{status:?}"
    );
}

pub(crate) fn consumers_wait_for_a_registry_that_is_away() {
    let fetch = || Wire::to(NODE).fetch(&read_at("avro.many", &[0]).with_max_wait_ms(60_000)).remove(0);
    assert_eq!(fetch().error_code, -1);
    assert!(smartswitch(&["stream", "status"]).contains("cannot load schema 7"));
    // This registry is a replica that learns of the schema late. It answers twice.
    let listener = TcpListener::bind(REGISTRY).unwrap();
    let schema = json!({"type": "record", "name": "Order", "fields": [{"name": "count", "type": "int"}]});
    let answers =
        [("404 Not Found", json!({"error_code": 40403})), ("200 OK", json!({"schema": schema.to_string()}))];
    let registry = std::thread::spawn(move || {
        answers.map(|(status, body)| {
            let (mut client, _) = listener.accept().unwrap();
            let head: String = BufReader::new(&client)
                .lines()
                .map(Result::unwrap)
                .take_while(|line| !line.is_empty())
                .collect();
            write!(client, "HTTP/1.0 {status}\r\n\r\n{body}").unwrap();
            head
        })
    });
    assert_eq!(offsets(&fetch()), [1]);
    assert!(registry.join().unwrap()[0].starts_with("GET /schemas/ids/7"));
    let tried = smartswitch(&["stream", "try", "--source", "avro", "--where", "value.count == 1"]);
    assert!(tried.contains("1 of 2 records match"), "{tried}");
}
