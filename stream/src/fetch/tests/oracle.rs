//! Checks each response that a client gets against the logs of the brokers.

use std::collections::BTreeSet;
use std::time::Duration;

use kafka_protocol::messages::FetchResponse;
use kafka_protocol::messages::fetch_response::PartitionData;

use super::client::{Client, Settings};
use super::cluster::{CORRUPT_MESSAGE, Cluster, Topic, record_bytes};
use super::seconds;
use crate::batch::{batches, each_record};
use crate::codes;
use crate::fetch::TopicKey;

/// Checks that only one batch is beyond the limits (KIP-74). The batches of views that have no records are free.
pub(super) fn check_limits(settings: &Settings, response: &FetchResponse) {
    let mut all = Vec::new();
    let mut overlong = Vec::new();
    for topic in &response.responses {
        let is_view = Topic::of(&TopicKey::of(&topic.topic, topic.topic_id)).view != 0;
        for data in &topic.partitions {
            let counted = batches(data.records.as_deref().unwrap_or_default())
                .filter(|batch| !is_view || batch.records() > 0);
            let lengths = Vec::from_iter(counted.map(|batch| batch.byte_len() as i32));
            if lengths.iter().sum::<i32>() > settings.partition_bytes {
                overlong.extend(lengths.iter().copied());
            }
            all.extend(lengths);
        }
    }
    assert!(overlong.len() <= 1, "{overlong:?} are beyond the limit of a partition: {settings:?}");
    let fits = all.iter().sum::<i32>() <= settings.max_bytes;
    assert!(fits || all.len() == 1, "{all:?} are beyond the limit of the response: {settings:?}");
}

/// Checks the records or the error of a partition. Returns the offset at which the client goes on.
pub(super) fn check_partition(client: &Client, topic: Topic, data: &PartitionData, cluster: &Cluster) -> i64 {
    let committed = client.settings.committed;
    let partition = cluster.partition(topic, data.partition_index);
    let (offset, _) = client.asked[&(topic, data.partition_index)];
    let revoked = cluster.revoked.get(&(client.user, topic));
    let place = (client.user, topic, data.partition_index, offset);
    match data.error_code {
        0 | codes::NOT_LEADER | codes::OLD_EPOCH | codes::NEW_EPOCH => {}
        codes::OUT_OF_RANGE => {
            let (_, high) = partition.ends_at(client.requested);
            assert!(!(partition.log_start..=high).contains(&offset), "{place:?} is in the log");
        }
        codes::TOPIC_REFUSED => {
            // A late response of a broker can refuse a right that has been given back since.
            let was_revoked = client.granted.is_some_and(|granted| client.requested < granted + seconds(10));
            assert!(revoked.is_some() || was_revoked, "{place:?} is refused despite its right");
        }
        CORRUPT_MESSAGE => assert_eq!(partition.damaged, Some(offset), "{place:?} is not damaged"),
        code => panic!("{place:?} has the error {code}"),
    }
    let (_, first_high) = partition.ends_at(client.connected - Duration::from_nanos(1));
    assert!(
        !(0..first_high).contains(&data.high_watermark),
        "{place:?} gets an end that is older than the connection"
    );
    if record_bytes(data) == 0 {
        return offset;
    }
    assert_eq!(data.error_code, 0);
    assert!(
        revoked.is_none_or(|revoked| client.requested <= *revoked + seconds(5)),
        "{place:?} is shown without its right"
    );
    let (shown, next) = consume(data, offset, committed);
    assert!(next > offset, "{place:?} gets only old batches");
    assert!(!(0..next).contains(&data.high_watermark), "{place:?} gets records beyond the high watermark");
    // A view leads its consumer over the offsets that retention has removed.
    let is_skipped =
        |offset: &i64| topic.view != 0 && *offset < partition.log_start && !shown.contains(offset);
    let expected = partition.visible(offset..next, committed).filter(|offset| topic.shows(*offset));
    assert_eq!(shown, Vec::from_iter(expected.filter(|offset| !is_skipped(offset))), "{place:?}");
    assert!(!committed || next <= partition.last_stable(), "{place:?} gets unstable records");
    next
}

/// Returns the offsets of the records that a client hands to its application, and the offset after the batches.
fn consume(data: &PartitionData, from: i64, committed: bool) -> (Vec<i64>, i64) {
    let mut rest = data.records.as_deref().unwrap_or_default();
    let mut announced =
        if committed { data.aborted_transactions.clone().unwrap_or_default() } else { Vec::new() };
    let mut aborting = BTreeSet::new();
    let mut shown = Vec::new();
    let mut next = from;
    for batch in batches(rest) {
        let bytes = rest.split_off(..batch.byte_len()).unwrap();
        next = batch.next_offset();
        let begun = announced.extract_if(.., |transaction| transaction.first_offset < next);
        aborting.extend(begun.map(|transaction| transaction.producer_id.0));
        if batch.is_control() {
            if !batch.is_commit() {
                aborting.remove(&batch.producer());
            }
        } else if batch.is_transactional() && aborting.contains(&batch.producer()) {
            continue;
        } else if batch.records() as i64 == next - batch.base_offset() {
            shown.extend(batch.base_offset()..next);
        } else {
            each_record(bytes, |record| shown.push(record.offset));
        }
    }
    shown.retain(|offset| *offset >= from);
    (shown, next)
}
