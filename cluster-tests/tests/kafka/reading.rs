//! Answers of a node have what those of a broker have.

use cluster_tests::wait;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::{AlterClientQuotasRequest, MetadataRequest};

use crate::wire::{Wire, name, offsets, read_at};
use crate::{BROKER, NODE, PATIENCE, append};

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

/// Leaves the node with a small quota.
pub(crate) fn a_quota_is_no_error() {
    let entity = EntityData::default()
        .with_entity_type("client-id".into())
        .with_entity_name(Some("smartswitch".into()));
    let rate = OpData::default().with_key("consumer_byte_rate".into()).with_value(10_000.0);
    let entry = EntryData::default().with_entity(vec![entity]).with_ops(vec![rate]);
    Wire::to(BROKER).ask(1, &AlterClientQuotasRequest::default().with_entries(vec![entry]));
    let (mut node, mut next, mut throttled_at) = (Wire::to(NODE), 0, None);
    wait::until_true("records after a pause", PATIENCE, || {
        if throttled_at.is_none() {
            append("quota", 0, &"x".repeat(30_000));
        }
        let answer = node.ask(12, &read_at("quota", &[next]));
        let data = &answer.responses[0].partitions[0];
        assert_eq!(data.error_code, 0);
        next += offsets(data).len() as i64;
        throttled_at = throttled_at.or((answer.throttle_time_ms > 0).then_some(next));
        throttled_at.is_some_and(|offset| next > offset)
    })
    .unwrap();
}
