//! Answers of a node have what those of a broker have.

use cluster_tests::wait;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::fetch_request::ForgottenTopic;
use kafka_protocol::messages::{AlterClientQuotasRequest, FetchRequest, MetadataRequest};

use crate::operating::metrics;
use crate::uplink::fetched_bytes;
use crate::wire::{Wire, name, offsets, read_at};
use crate::{BROKER, NODE, PATIENCE, append, topics};

pub(crate) fn a_backlog_starves_no_partition() {
    append("fair", 0, "backlog");
    let mut node = Wire::to(NODE);
    assert_eq!(offsets(&node.fetch(&read_at("fair", &[0]))[0]), [0]);
    // The first partition is in memory now. The node has never read the second one.
    assert_eq!(node.fetch(&read_at("fair", &[0, 0]))[1].high_watermark, 0);
    append("fair", 1, "new");
    let mut second = |offset| node.fetch(&read_at("fair", &[0, offset])).remove(1);
    wait::until_true("the new record", PATIENCE, || offsets(&second(0)) == [0]).unwrap();
    wait::until_true("OFFSET_OUT_OF_RANGE", PATIENCE, || second(99).error_code == 1).unwrap();
}

pub(crate) fn limits_and_ids_count_as_at_the_broker() {
    [0, 0, 1].into_iter().for_each(|partition| append("limits", partition, "record"));
    let topics = Wire::to(BROKER).ask(12, &MetadataRequest::default().with_topics(None)).topics;
    let id = topics.iter().find(|topic| topic.name == Some(name("limits"))).unwrap().topic_id;
    let unknown = "00000000000000070000000000000007".parse().unwrap();
    for (id, most, each) in [(id, 1000, 1000), (id, 1, 1000), (id, 1000, 1), (unknown, 1000, 1000)] {
        let mut request = read_at("limits", &[0, 0]).with_max_bytes(most).with_max_wait_ms(0);
        request.topics[0].topic_id = id;
        request.topics[0].partitions.iter_mut().for_each(|partition| partition.partition_max_bytes = each);
        for version in 13..=16 {
            let [through, direct] = [NODE, BROKER].map(|server| {
                let topic = Wire::to(server).ask(version, &request).responses.remove(0);
                let partitions =
                    topic.partitions.iter().map(|data| (data.error_code, data.high_watermark, offsets(data)));
                (topic.topic_id, partitions.collect::<Vec<_>>())
            });
            assert_eq!(through, direct, "version {version}, {most} bytes, {each} of each partition");
        }
    }
}

pub(crate) fn a_topic_that_was_made_again_has_only_its_new_records() {
    let id_of_topic = || {
        let topics = Wire::to(BROKER).ask(12, &MetadataRequest::default().with_topics(None)).topics;
        topics.iter().find(|topic| topic.name == Some(name("again"))).unwrap().topic_id
    };
    // A new connection has no right yet, and its first response must be that of the current topic.
    for (records, version) in [(3, 12), (2, 13), (1, 12)] {
        topics(&["--create", "--topic", "again", "--partitions", "1"]);
        append("again", 0, &"record\n".repeat(records));
        let mut request = read_at("again", &[0]);
        request.topics[0].topic_id = id_of_topic();
        let data = Wire::to(NODE).ask(version, &request).responses.remove(0).partitions.remove(0);
        assert_eq!((data.error_code, offsets(&data).len()), (0, records), "version {version}");
        topics(&["--delete", "--topic", "again"]);
    }
}

/// A client with a fetch session.
struct Session {
    wire: Wire,
    id: i32,
    epoch: i32,
}

impl Session {
    /// Returns the response's error code, and the number, high watermark and offsets of each partition that it lists.
    fn fetch(&mut self, request: &FetchRequest) -> (i16, Vec<(i32, i64, Vec<i64>)>) {
        let response =
            self.wire.ask(12, &request.clone().with_session_id(self.id).with_session_epoch(self.epoch));
        self.id = response.session_id;
        self.epoch += 1;
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        (
            response.error_code,
            partitions.map(|data| (data.partition_index, data.high_watermark, offsets(data))).collect(),
        )
    }
}

pub(crate) fn a_session_lists_what_that_of_a_broker_lists() {
    topics(&["--create", "--topic", "session", "--partitions", "3"]);
    append("session", 0, "first");
    let mut sessions = [NODE, BROKER].map(|server| Session { wire: Wire::to(server), id: 0, epoch: 0 });
    let mut listed_partitions = |request: &FetchRequest| {
        let [through, direct] = sessions.each_mut().map(|session| session.fetch(request));
        assert_eq!(through, direct);
        Vec::from_iter(through.1.into_iter().map(|(partition, ..)| partition))
    };
    let unchanged = read_at("session", &[]).with_topics(Vec::new());
    let until_news = unchanged.clone().with_max_wait_ms(30_000);
    assert_eq!(listed_partitions(&read_at("session", &[0, 0, 0])), [0, 1, 2]);
    assert_eq!(listed_partitions(&unchanged), [0], "the client has not moved its offset");
    assert_eq!(listed_partitions(&read_at("session", &[1])), [0; 0]);
    append("session", 2, "second");
    assert_eq!(listed_partitions(&until_news), [2]);
    let forgotten = ForgottenTopic::default().with_topic(name("session")).with_partitions(vec![2]);
    assert_eq!(listed_partitions(&unchanged.clone().with_forgotten_topics_data(vec![forgotten])), [0; 0]);
    append("session", 2, "unseen");
    append("session", 1, "third");
    assert_eq!(listed_partitions(&until_news), [1]);
    for session in &mut sessions {
        session.epoch += 1;
        assert_eq!(session.fetch(&unchanged).0, 71, "INVALID_FETCH_SESSION_EPOCH");
        assert_eq!(session.fetch(&unchanged).0, 70, "FETCH_SESSION_ID_NOT_FOUND");
    }
}

pub(crate) fn a_backlog_is_read_with_the_consumers_limits_and_is_kept() {
    (0..10).for_each(|_| append("replay", 0, &"x".repeat(500_000)));
    let mut request = read_at("replay", &[0]);
    request.topics[0].partitions[0].partition_max_bytes = 4_200_000;
    let before = fetched_bytes();
    for _ in 0..3 {
        assert_eq!(offsets(&Wire::to(NODE).fetch(&request)[0]), Vec::from_iter(0..8));
    }
    assert_eq!(fetched_bytes() - before, 4_200_000);
}

/// Gives a client id a quota of 10 kB a second.
fn set_small_quota(client_id: &'static str) {
    let entity =
        EntityData::default().with_entity_type("client-id".into()).with_entity_name(Some(client_id.into()));
    let rate = OpData::default().with_key("consumer_byte_rate".into()).with_value(10_000.0);
    let entry = EntryData::default().with_entity(vec![entity]).with_ops(vec![rate]);
    Wire::to(BROKER).ask(1, &AlterClientQuotasRequest::default().with_entries(vec![entry]));
}

pub(crate) fn a_replay_counts_in_the_quota_of_its_consumer() {
    set_small_quota("backfill");
    let mut backfill = Wire::to(NODE).with_client_id("backfill");
    let mut next = 0;
    wait::until_true("a throttled response", PATIENCE, || {
        // The consumer reads one of these two batches, and so never reaches the end.
        append("backlog", 0, &format!("{0}\n{0}", "x".repeat(600_000)));
        let mut request = read_at("backlog", &[next]);
        request.topics[0].partitions[0].partition_max_bytes = 1;
        let response = backfill.ask(12, &request);
        let data = &response.responses[0].partitions[0];
        assert_eq!(data.error_code, 0);
        next += offsets(data).len() as i64;
        response.throttle_time_ms > 0
    })
    .unwrap();
    let response = Wire::to(NODE).ask(12, &read_at("backlog", &[next]));
    assert_eq!((response.throttle_time_ms, offsets(&response.responses[0].partitions[0])[0]), (0, next));
}

/// Leaves the node with a small quota.
pub(crate) fn the_quota_of_the_node_throttles_no_consumer() {
    set_small_quota("smartswitch");
    let throttled_reads = || -> u64 {
        let metrics = metrics();
        let value =
            metrics.lines().find_map(|line| line.strip_prefix("smartswitch_kafka_throttled_reads_total "));
        value.unwrap().parse().unwrap()
    };
    let before = throttled_reads();
    let mut node = Wire::to(NODE);
    let mut next = 0;
    let mut read_a_new_record = || {
        append("quota", 0, &"x".repeat(300_000));
        wait::until_true("the record", PATIENCE, || {
            let response = node.ask(12, &read_at("quota", &[next]));
            let data = &response.responses[0].partitions[0];
            assert_eq!((data.error_code, response.throttle_time_ms), (0, 0));
            offsets(data) == [next]
        })
        .unwrap();
        next += 1;
    };
    wait::until_true("the node's quota to be used up", PATIENCE, || {
        read_a_new_record();
        throttled_reads() > before
    })
    .unwrap();
    // The node's own quota would take five minutes for these.
    (0..10).for_each(|_| read_a_new_record());
}
