//! The history of a log changes: by an unclean election, a recreated topic or compaction. Consumers behind a node get what direct ones get.
//!
//! The key of a record is a letter for its history, and its offset. Views keep the even offsets.

use std::ops::Range;
use std::path::Path;

use cluster_tests::kafka::{Broker, Settings, kcat};
use cluster_tests::scratch::Scratch;
use cluster_tests::wait;
use kafka_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{BrokerId, CreateTopicsRequest, DeleteTopicsRequest, MetadataRequest};

use crate::cut_off::{CUT, nft};
use crate::readers::Access::{Direct, Node, View};
use crate::readers::{BOTH, JAVA, MATCH, Readers, Reading};
use crate::tap::{TAP, Tap};
use crate::wire::{Wire, name, read_at};
use crate::{BROKER, NODE, PATIENCE, VIEW, enter_namespace, read, start_node};

/// Failures are noticed within seconds. Replication has its own listener, so that a rule can stop it.
const BOTH_BROKERS: &str = "\
auto.create.topics.enable=false
replica.lag.time.max.ms=2000
broker.heartbeat.interval.ms=500
broker.session.timeout.ms=6000
log.cleaner.backoff.ms=200
inter.broker.listener.name=REPLICAS
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,REPLICAS:PLAINTEXT";
/// Broker 1 is the controller, and advertises the tap.
const FIRST: &str = "\
listeners=PLAINTEXT://127.0.0.1:19092,CONTROLLER://0.0.0.0:19093,REPLICAS://127.0.0.1:19094
advertised.listeners=PLAINTEXT://127.0.0.1:19095,CONTROLLER://127.0.0.9:19093,REPLICAS://127.0.0.1:19094";
/// Broker 2 reaches the controller at the address that [`CUT`] blocks.
const SECOND: &str = "\
node.id=2
process.roles=broker
listeners=PLAINTEXT://127.0.0.2:19092,REPLICAS://127.0.0.2:19094
controller.quorum.voters=1@127.0.0.9:19093";
/// Drops the leader's responses, so that not even a fetch request that is under way gets records.
const STOP_REPLICATION: &str =
    "table ip lag { chain in { type filter hook input priority 0; tcp sport 19094 drop; }; }";

#[test]
fn long_consumers_follow_a_changed_history_as_direct_ones_do() {
    enter_namespace();
    let scratch = Scratch::new("kafka-history").unwrap();
    let folder = scratch.path();
    let tap = Tap::start();
    let _first = start_broker(folder, "127.0.0.1", FIRST);
    let second = start_broker(folder, "127.0.0.2", SECOND);
    let mut readers = Readers::start(folder);
    // Only `clicks` depends on the broker that fails.
    create("clicks", &[&[2, 1]], &[("unclean.leader.election.enable", "true")]);
    create("clicks.errors", &[&[1]], &[]);
    create("__consumer_offsets", &[&[1], &[1]], &[("cleanup.policy", "compact")]);
    create("prices", &[&[1], &[1]], &[]);
    let configuration = format!("[kafka]\nbrokers = ['{TAP}']\n{VIEW}");
    let node = start_node(folder, "node", &configuration);

    cache_a_table(&mut readers);
    // Meanwhile the node stops following the table, so it will not see the tombstones.
    a_lag_of_zero_means_all_records(&mut readers, &tap);
    the_table_has_no_deleted_keys(&mut readers);

    elect_a_replica_that_lags(&mut readers, second);
    readers.compare(&group("after-election", 'b', 120), &keys('b', 50..120));

    // The leader epoch falls back to 0. A running consumer of librdkafka reads nothing after that, even without a node.
    let java = Reading { libraries: &[JAVA], ..running("lower-epoch", 'c', 20) };
    recreate_clicks(&mut readers, &java, &[keys('a', 0..50), keys('b', 50..120)].concat(), 'c');
    write("clicks", 'c', 20..150);
    readers.compare(&group("after-recreation", 'c', 150), &keys('c', 0..150));
    recreate_clicks(&mut readers, &running("same-epoch", 'd', 20), &keys('c', 0..150), 'd');

    write("clicks", 'd', 20..100);
    readers.compare(&group("before-downtime", 'd', 100), &keys('d', 0..100));
    drop(node);
    delete("clicks");
    create("clicks", &[&[1]], &[]);
    write("clicks", 'e', 0..200);
    let _node = start_node(folder, "restarted", &configuration);
    readers.compare(&group("after-downtime", 'e', 200), &keys('e', 0..200));

    assert!(readers.differences.is_empty(), "{}", readers.differences.join("\n"));
}

fn cache_a_table(readers: &mut Readers) {
    let settings = [
        ("cleanup.policy", "compact"),
        ("delete.retention.ms", "2000"),
        ("segment.ms", "200"),
        ("min.cleanable.dirty.ratio", "0"),
    ];
    create("users", &[&[1]], &settings);
    write("users", 'a', 0..10);
    readers.compare(&load("before-compaction", "users"), &keys('a', 0..10));
}

/// Four keys are deleted, and the broker removes their values and their tombstones.
fn the_table_has_no_deleted_keys(readers: &mut Readers) {
    produce("users", "a0|\na1|\na2|\na3|\n");
    let mut end = 14;
    wait::until_true("the removal of the tombstones", PATIENCE, || {
        // The broker compacts only closed segments, and only a write closes one.
        write("users", 'a', end..end + 1);
        end += 1;
        !kcat(None, &["-b", BROKER, "-C", "-t", "users", "-e", "-f", "%k\n"], "").unwrap().contains("a0\n")
    })
    .unwrap();
    readers.compare(&load("after-compaction", "users"), &[keys('a', 4..10), keys('a', 14..end)].concat());
}

/// Records are written just after the node has stopped following a topic, while it still remembers the end.
fn a_lag_of_zero_means_all_records(readers: &mut Readers, tap: &Tap) {
    write("prices", 'a', 0..10);
    assert_eq!(read(NODE, "prices").len(), 10);
    let mut follower = Wire::to(NODE);
    let mut request = read_at("prices", &[10, 0]);
    wait::until_true("a fetch session", PATIENCE, || {
        follower.fetch(&request);
        tap.has_seen(|fetch| fetch.session_epoch > 0 && fetch.topics.is_empty())
    })
    .unwrap();
    // Partition 1 keeps the node's session alive, so the tap sees when the node removes partition 0 from it.
    request.topics[0].partitions.remove(0);
    let mut end = 10;
    wait::until_true("the end of the subscription", PATIENCE, || {
        write("prices", 'a', end..end + 1);
        end += 1;
        follower.fetch(&request);
        tap.has_seen(|fetch| !fetch.forgotten_topics_data.is_empty())
    })
    .unwrap();
    write("prices", 'a', end..end + 10);
    readers.compare(&load("lag-of-zero", "prices"), &keys('a', 0..end + 10));
}

/// Broker 2 leads `clicks`, and alone has the offsets from 50 on. Broker 1 takes over, and gets other records at these offsets.
fn elect_a_replica_that_lags(readers: &mut Readers, second: Broker) {
    let running = &running("election", 'b', 120);
    readers.begin(running);
    write("clicks", 'a', 0..50);
    wait::until_true("both replicas", PATIENCE, || replicas_in_sync("clicks").len() == 2).unwrap();
    nft(STOP_REPLICATION);
    // The leader acknowledges these once it has given up on its follower.
    write("clicks", 'a', 50..100);
    wait::until_true("one replica", PATIENCE, || replicas_in_sync("clicks") == [2]).unwrap();
    readers.compare(&group("before-election", 'a', 100), &keys('a', 0..100));
    readers.wait_for(running, &[Direct, Node], "a99");
    readers.wait_for(running, &[View], "a98");

    nft(CUT);
    wait::until_true("the election", PATIENCE, || replicas_in_sync("clicks") == [1]).unwrap();
    write("clicks", 'b', 50..120);
    // The old leader still serves its log. The node must leave it, but a direct consumer may stay until it ends.
    readers.wait_for(running, &[Node, View], "closed");
    drop(second);
    readers.finish(running, &[keys('a', 0..100), keys('b', 50..120)].concat());
}

/// Consumers read the `old` keys, and keep running while the topic is deleted, created again, and gets 20 records of a new history.
fn recreate_clicks(readers: &mut Readers, running: &Reading, old: &[String], history: char) {
    readers.begin(running);
    readers.wait_for(running, &[Direct, Node], &old[old.len() - 1]);
    readers.wait_for(running, &[View], &old[old.len() - 2]);
    delete("clicks");
    readers.wait_for(running, &[Direct, Node], "revoked");
    create("clicks", &[&[1]], &[]);
    write("clicks", history, 0..20);
    readers.finish(running, &[old, &keys(history, 0..20)].concat());
}

/// Returns consumers in new groups. They do not commit, because even a direct one would commit its old position to a recreated topic.
fn running(name: &'static str, history: char, end: u32) -> Reading {
    Reading { group: Some(name), commits: false, ..group(name, history, end) }
}

/// Returns consumers that resume their groups in `clicks`, and stop at the offset `end` of a history.
fn group(name: &'static str, history: char, end: u32) -> Reading {
    let last_key = format!("{history}{}", end - 1);
    let last_match = format!("{history}{}", end - 2);
    Reading {
        name,
        topic: "clicks",
        libraries: BOTH,
        accesses: &[Direct, Node, View],
        group: Some("stopped"),
        commits: true,
        last_key,
        last_match,
    }
}

/// Returns consumers that read a topic until their lag is 0.
fn load(name: &'static str, topic: &'static str) -> Reading {
    Reading {
        name,
        topic,
        libraries: BOTH,
        accesses: &[Direct, Node],
        group: None,
        commits: false,
        last_key: "-".into(),
        last_match: "-".into(),
    }
}

fn start_broker(folder: &Path, address: &str, settings: &str) -> Broker {
    let folder = folder.join(address);
    std::fs::create_dir(&folder).unwrap();
    let more = format!("{BOTH_BROKERS}\n{settings}");
    Broker::start(&folder, Settings { namespace: None, address, more: &more }).unwrap()
}

/// Creates a topic with the given replicas for each partition, and waits until broker 1 knows it.
fn create(topic: &'static str, partitions: &[&[i32]], settings: &[(&'static str, &'static str)]) {
    let assignments = (0..).zip(partitions).map(|(index, replicas)| {
        let brokers = replicas.iter().copied().map(BrokerId).collect();
        CreatableReplicaAssignment::default().with_partition_index(index).with_broker_ids(brokers)
    });
    let configs = settings.iter().map(|&(key, value)| {
        CreatableTopicConfig::default().with_name(key.into()).with_value(Some(value.into()))
    });
    let creatable = CreatableTopic::default()
        .with_name(name(topic))
        .with_num_partitions(-1)
        .with_replication_factor(-1)
        .with_assignments(assignments.collect())
        .with_configs(configs.collect());
    let request = CreateTopicsRequest::default().with_topics(vec![creatable]).with_timeout_ms(60_000);
    let response = Wire::to(BROKER).ask(5, &request);
    assert_eq!(response.topics[0].error_code, 0, "{response:?}");
    wait::until_true(topic, PATIENCE, || !replicas_in_sync(topic).is_empty()).unwrap();
}

fn delete(topic: &'static str) {
    let request = DeleteTopicsRequest::default().with_topic_names(vec![name(topic)]).with_timeout_ms(60_000);
    assert_eq!(Wire::to(BROKER).ask(5, &request).responses[0].error_code, 0);
    wait::until_true("the deletion", PATIENCE, || replicas_in_sync(topic).is_empty()).unwrap();
}

/// Returns the replicas of partition 0 that are in sync, or none if the topic does not exist.
fn replicas_in_sync(topic: &'static str) -> Vec<i32> {
    let topics = vec![MetadataRequestTopic::default().with_name(Some(name(topic)))];
    let response = Wire::to(BROKER).ask(12, &MetadataRequest::default().with_topics(Some(topics)));
    let first = response.topics[0].partitions.iter().filter(|partition| partition.partition_index == 0);
    first.flat_map(|partition| &partition.isr_nodes).map(|broker| broker.0).collect()
}

fn keys(history: char, offsets: Range<u32>) -> Vec<String> {
    offsets.map(|offset| format!("{history}{offset}")).collect()
}

fn write(topic: &str, history: char, offsets: Range<u32>) {
    let line = |offset: u32| {
        let value = if offset.is_multiple_of(2) { MATCH } else { "{\"status\": 200}" };
        format!("{history}{offset}|{value}\n")
    };
    produce(topic, &offsets.map(line).collect::<String>());
}

/// Writes lines of `KEY|VALUE` to partition 0. An empty value is a tombstone.
fn produce(topic: &str, lines: &str) {
    let arguments = ["-b", BROKER, "-P", "-t", topic, "-p", "0", "-K", "|", "-Z", "-X", "max.in.flight=1"];
    kcat(None, &arguments, lines).unwrap();
}
