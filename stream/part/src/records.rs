//! Writes datagrams that match a filter into their topic.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::{Bytes, BytesMut};
use kafka_protocol::indexmap::IndexMap;
use kafka_protocol::messages::ProduceRequest;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::protocol::StrBytes;
use kafka_protocol::records::{Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType};
use node_budget::unix_time;
use node_part::Draining;
use node_part::retries::Retries;
use stream::datagram::{LossCounter, Mailbox, Source};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::BoxError;
use crate::cluster::{Cluster, topic_name};
use crate::codes::TOO_LARGE;
use crate::filters::Mailboxes;

/// The version in which the node writes: it names topics.
const PRODUCE: i16 = 9;
/// The header of a record that has the sender's address. A key would tie each sender to one partition.
const SENDER_HEADER: &str = "sender";
/// Datagrams are written so often.
const LINGER: Duration = Duration::from_millis(20);
/// Bytes of datagrams and their headers in a batch. Kafka takes 1 MiB by default.
const BATCH: usize = 512 << 10;
/// How long a broker may take for a batch. Less than a node has to end.
const SEND: Duration = Duration::from_secs(4);
/// Pause after a failure.
const RETRY: Duration = Duration::from_millis(500);

/// A datagram that has left its mailbox, and that Kafka has not accepted yet.
struct PendingRecord {
    record: Record,
    losses: LossCounter,
}

/// Runs a writer for each mailbox, also for those that a reload adds, until the node drains.
pub(crate) async fn write_all(
    cluster: Arc<Cluster>,
    mut mailboxes: watch::Receiver<Mailboxes>,
    retries: Arc<Retries>,
    mut draining: Draining,
) {
    let mut writers = JoinSet::new();
    let mut started = Mailboxes::new();
    loop {
        started.retain(|_, mailbox| !mailbox.is_closed());
        for (topic, mailbox) in mailboxes.borrow_and_update().iter() {
            if started.insert(topic.clone(), Arc::clone(mailbox)).is_none() {
                writers.spawn(write(
                    Arc::clone(&cluster),
                    topic.clone(),
                    Arc::clone(mailbox),
                    Arc::clone(&retries),
                ));
            }
        }
        tokio::select! {
            Ok(()) = mailboxes.changed() => {}
            Some(_) = writers.join_next() => {}
            _ = draining.wait_for(|draining| *draining) => break,
        }
    }
    started.values().for_each(|mailbox| mailbox.close());
    while writers.join_next().await.is_some() {}
}

/// Writes datagrams until the mailbox is closed and empty. While Kafka does not take them, they wait, and further ones are lost and
/// counted.
async fn write(cluster: Arc<Cluster>, topic: String, mailbox: Arc<Mailbox>, retries: Arc<Retries>) {
    let task = format!("datagrams for {topic}");
    // Each batch goes to the next partition, so that one without a leader does not hold up the others.
    let mut turn = 0;
    loop {
        let is_last = mailbox.is_closed();
        let mut waiting = vec![take(&mailbox)];
        if waiting[0].is_empty() {
            if is_last {
                return;
            }
            sleep(LINGER).await;
            continue;
        }
        while let Some(mut records) = waiting.pop() {
            turn += 1;
            let sent = timeout(SEND, send(&cluster, &topic, turn, &records)).await;
            let error: BoxError = match sent {
                Ok(Ok(0)) => {
                    retries.succeed(&task);
                    continue;
                }
                Ok(Ok(TOO_LARGE)) if records.len() > 1 => {
                    let second = records.split_off(records.len() / 2);
                    waiting.extend([second, records]);
                    continue;
                }
                Ok(Ok(TOO_LARGE)) => {
                    records.iter().for_each(|pending| pending.losses.increment());
                    tracing::error!(
                        topic,
                        "a datagram is lost: the topic does not accept records of its size"
                    );
                    continue;
                }
                Ok(Ok(code)) => format!("the leader of a partition answers with Kafka error {code}").into(),
                Ok(Err(error)) => error,
                Err(_) => "no answer in time".into(),
            };
            waiting.push(records);
            if mailbox.is_closed() {
                let count = discard(waiting, &mailbox);
                tracing::error!(
                    %error,
                    topic,
                    count,
                    "datagrams are lost: Kafka does not accept them, and their filter has ended"
                );
                // The fault ends with the filter.
                retries.succeed(&task);
                return;
            }
            let remedy = "check that the topic exists, and allow the node `Write` on it";
            retries
                .fail(&task, format!("Kafka does not accept datagrams yet for `{topic}`: {error}; {remedy}"));
            sleep(RETRY).await;
            _ = cluster.refresh().await;
        }
    }
}

/// Counts the records in `batches` and the rest of the mailbox as lost. Returns their number.
fn discard(batches: Vec<Vec<PendingRecord>>, mailbox: &Mailbox) -> usize {
    let taken = batches.into_iter().flatten().map(|pending| pending.losses);
    let queued = std::iter::from_fn(|| mailbox.take(|_, source| source.losses));
    let mut count = 0;
    for losses in taken.chain(queued) {
        losses.increment();
        count += 1;
    }
    count
}

fn take(mailbox: &Mailbox) -> Vec<PendingRecord> {
    let timestamp = unix_time(SystemTime::now()).as_millis() as i64;
    let (mut records, mut bytes) = (Vec::new(), 0);
    while bytes < BATCH
        && let Some((value, Source { sender, losses })) =
            mailbox.take(|datagram, source| (Bytes::copy_from_slice(datagram), source))
    {
        let sender = Bytes::from(sender.to_string());
        bytes += value.len() + SENDER_HEADER.len() + sender.len();
        let record = Record {
            transactional: false,
            control: false,
            delete_horizon: false,
            partition_leader_epoch: -1,
            producer_id: -1,
            producer_epoch: -1,
            timestamp_type: TimestampType::Creation,
            offset: records.len() as i64,
            // -1 is no sequence. The encoder begins a new batch unless sequences grow like offsets.
            sequence: records.len() as i32 - 1,
            timestamp,
            key: None,
            value: Some(value),
            headers: IndexMap::from([(StrBytes::from_static_str(SENDER_HEADER), Some(sender))]),
        };
        records.push(PendingRecord { record, losses });
    }
    records
}

/// Writes a batch to one of the topic's partitions, each in its turn. Returns the error code of Kafka, 0 for success.
async fn send(
    cluster: &Cluster,
    topic: &str,
    turn: usize,
    records: &[PendingRecord],
) -> Result<i16, BoxError> {
    cluster.follow([topic]).await;
    let partitions = cluster.topic(topic).ok_or("there is no such topic")?.partitions.len();
    let partition = (turn % partitions.max(1)) as i32;
    let metadata = cluster.metadata();
    let leader = metadata.leader(topic, partition).ok_or("the partition has no leader")?;
    let mut batch = BytesMut::new();
    let options = RecordEncodeOptions { version: 2, compression: Compression::None };
    let records = records.iter().map(|pending| &pending.record);
    RecordBatchEncoder::encode(&mut batch, records, &options).map_err(|error| error.to_string())?;
    let data = PartitionProduceData::default().with_index(partition).with_records(Some(batch.freeze()));
    let name = topic_name(topic);
    let data = TopicProduceData::default().with_name(name).with_partition_data(vec![data]);
    let request = ProduceRequest::default().with_acks(-1).with_timeout_ms(10_000).with_topic_data(vec![data]);
    let answer = cluster.ask(&leader.broker.address, PRODUCE, &request, Duration::ZERO).await?;
    let mut partitions = answer.responses.into_iter().flat_map(|topic| topic.partition_responses);
    Ok(partitions.next().ok_or("an empty answer")?.error_code)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use fabric_dataplane::counters::CounterSet;
    use node_part::config::Document;
    use stream::datagram::FilterCounters;

    use super::*;
    use crate::Config;
    use crate::access::Access;

    #[tokio::test]
    async fn datagrams_that_are_left_in_a_closed_mailbox_count_for_their_filters() {
        let config = Config::read(&Document::parse("node.toml", "[kafka]\nbrokers = ['k1:9092']")).unwrap();
        let without_brokers = Arc::new(Cluster::new(Vec::new(), Access::open(&config).unwrap()));
        let filters = [(); 2].map(|()| CounterSet::new::<FilterCounters>("filter", None, 1));
        // Only two of these datagrams fit into a batch.
        let datagram = vec![0; BATCH / 2];
        let mailbox = Arc::new(Mailbox::new(5, datagram.len()));
        for filter in [0, 1, 0, 1, 0] {
            let losses = LossCounter::new(Arc::clone(&filters[filter].workers[0]));
            assert!(mailbox.put(&datagram, Source { sender: Ipv4Addr::LOCALHOST, losses }));
        }
        mailbox.close();
        write(without_brokers, "logs".to_owned(), mailbox, Arc::default()).await;
        assert_eq!(filters.map(|filter| filter.total("lost")), [3, 2]);
    }
}
