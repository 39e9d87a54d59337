//! Tries a predicate on the last records of a topic, before there is a view.

use std::cell::RefCell;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use serde::{Deserialize, Serialize};
use stream::Predicate;
use stream::allowance::{Allowance, Excess};
use stream::batch::{Batch, Filter, Record, UNREADABLE_BATCH, Verdict, batches, filter};
use stream::fetch::{ClientInfo, ConsumerId, Subject, TopicKey};
use stream::predicate::Matcher;

use crate::BoxError;
use crate::cluster::topic_name;
use crate::connection::NODE_CLIENT_ID;
use crate::fetches::Fetches;
use crate::offsets::End;
use crate::reads::Reads;
use crate::registry::Scope;

/// Records that are looked at, at most.
const MAX_RECORDS: u64 = 1_000_000;
/// Maximum time for which a trial evaluates its predicate. It shares the CPUs with the views.
const MAX_EVALUATION_TIME: Duration = Duration::from_secs(10);
/// Answers without records after which a partition is left. A broker that throttles or names a replica sends one.
const MAX_EMPTY_ANSWERS: u32 = 3;
/// Bytes that are read at a time.
const FETCH_BYTES: i32 = 1 << 20;
/// How long a fetch request waits for records.
const FETCH_WAIT_MS: i32 = 500;
/// Matching records that are returned, at most, and bytes of their keys and values.
const MAX_MATCHES: usize = 1000;
const MAX_TEXT: usize = 1000;

/// What a predicate shows of a topic.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Trial {
    /// Records that were looked at.
    pub(crate) records: u64,
    /// Records that match.
    pub(crate) matching: u64,
    /// The first of them.
    pub(crate) matches: Vec<Match>,
    /// Records for which the predicate has no value. They do not match.
    pub(crate) failing: u64,
    /// Why the last of them has none.
    pub(crate) failure: Option<String>,
    /// Failing records that do not just lack a field. They can stop a view without `on_error`.
    #[serde(default)]
    pub(crate) stopping: u64,
}

/// A matching record.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Match {
    pub(crate) partition: i32,
    pub(crate) offset: i64,
    pub(crate) key: Option<String>,
    pub(crate) value: Option<String>,
}

/// Tries a predicate on the `last` records, the same number of each partition.
///
/// # Errors
/// If the text is no predicate, the topic cannot be read, or the evaluation takes too long.
pub(crate) async fn run(reads: &Reads, source: &str, text: &str, last: u64) -> Result<Trial, BoxError> {
    let Reads { fetches, views, .. } = reads;
    let text = text.to_owned();
    let predicate = fetches.filter_threads.run(move || Predicate::compile(&text)).await?;
    let predicate = predicate.map_err(|error| format!("`--where` is not a valid predicate: {error}"))?;
    let cluster = &fetches.cluster;
    cluster.note_use([source]);
    cluster.refresh().await?;
    let topic = cluster.topic(source).ok_or_else(|| format!("the node knows no topic `{source}`"))?;
    let each = last.min(MAX_RECORDS).div_ceil(topic.partitions.len().max(1) as u64) as i64;
    let views = views.configured();
    let mut contexts =
        views.iter().filter(|view| view.source == source).map(|view| &view.options.schema_context);
    let scope = Scope { topic: source.to_owned(), context: contexts.find_map(Clone::clone) };
    let mut evaluation = Evaluation { predicate: Arc::new(predicate), scope, time_left: MAX_EVALUATION_TIME };
    let mut trial = Trial::default();
    let consumer = fetches.add_consumer();
    for partition in topic.partitions {
        let partition = partition.partition_index;
        let [start, end] = [End::Earliest, End::Latest].map(|end| cluster.offset(source, partition, end));
        let ((start, _), (end, _)) =
            start.await.zip(end.await).ok_or("the leader of a partition does not answer; try again")?;
        let range = start.max(end - each)..end;
        let mut offset = range.start;
        let mut empty_answers = 0;
        while offset < end && empty_answers < MAX_EMPTY_ANSWERS {
            let records = fetch(reads, consumer.id, source, partition, offset).await?;
            match batches(&records).last().map(Batch::next_offset) {
                Some(next) => offset = next,
                None => empty_answers += 1,
            }
            trial.append(evaluation.evaluate(fetches, partition, &range, &records).await?);
        }
    }
    Ok(trial)
}

/// Returns the batches of a partition from `offset` on.
async fn fetch(
    reads: &Reads,
    consumer: ConsumerId,
    topic: &str,
    partition: i32,
    offset: i64,
) -> Result<Bytes, BoxError> {
    let fetches = &reads.fetches;
    fetches.cluster.note_use([topic]);
    let wanted = FetchPartition::default()
        .with_partition(partition)
        .with_fetch_offset(offset)
        .with_partition_max_bytes(FETCH_BYTES);
    let topics = vec![FetchTopic::default().with_topic(topic_name(topic)).with_partitions(vec![wanted])];
    let request =
        FetchRequest::default().with_min_bytes(1).with_max_wait_ms(FETCH_WAIT_MS).with_topics(topics);
    let client = ClientInfo { client_id: Some(NODE_CLIENT_ID.into()), ..ClientInfo::default() };
    let failure = |code| format!("partition {partition} returns Kafka error {code}");
    fetches
        .with_fetcher(|fetcher, now| fetcher.handle_request(consumer, &request, client, now))
        .map_err(failure)?;
    let subjects = [(TopicKey::Name(topic.into()), Ok(Subject { topic: topic.into(), view: None }))].into();
    let response = fetches.response(consumer, &subjects, reads.unsent.attempts().limits).await;
    let (message, _) = response.ok_or("the request was cancelled")?.into_message();
    let data = message.responses.into_iter().flat_map(|topic| topic.partitions).next().unwrap_or_default();
    if data.error_code != 0 {
        return Err(failure(data.error_code).into());
    }
    Ok(data.records.unwrap_or_default())
}

/// The predicate of a trial, and the time that it may still take.
struct Evaluation {
    predicate: Arc<Predicate>,
    scope: Scope,
    time_left: Duration,
}

impl Evaluation {
    /// Evaluates the records in `range`, and again after loading the schemas that were missing.
    async fn evaluate(
        &mut self,
        fetches: &Fetches,
        partition: i32,
        range: &Range<i64>,
        batches: &Bytes,
    ) -> Result<Trial, BoxError> {
        let mut schemas = fetches.registry.as_ref().map(|registry| registry.schemas(&self.scope));
        loop {
            let (predicate, range, batches) = (Arc::clone(&self.predicate), range.clone(), batches.clone());
            let time_left = self.time_left;
            let work = move |allowance| {
                let start = Instant::now();
                let is_over = || start.elapsed() >= time_left;
                let matcher = predicate
                    .matcher()
                    .within(allowance)
                    .in_partition(partition)
                    .with_schemas(schemas.as_deref())
                    .interrupted_by(&is_over);
                let counter = Counter { matcher, partition, range, trial: RefCell::default() };
                let excess = filter(&batches, &counter).excess;
                (excess, counter.trial.into_inner(), counter.matcher.into_notes().missing, start.elapsed())
            };
            let (excess, trial, missing, elapsed) =
                fetches.filter_threads.run_with_allowance(work, |outcome| outcome.0).await?;
            self.time_left = time_left.saturating_sub(elapsed);
            if self.time_left.is_zero() {
                let seconds = MAX_EVALUATION_TIME.as_secs();
                return Err(format!("the predicate takes more than {seconds} s for these records; simplify it, or give a smaller --last").into());
            }
            if let Some(excess) = excess {
                return Err(excess.into());
            }
            let Some(registry) = fetches.registry.as_ref().filter(|_| !missing.is_empty()) else {
                return Ok(trial);
            };
            schemas = Some(registry.load(&self.scope, missing).await?);
        }
    }
}

/// A filter that keeps nothing, and counts the results for the records in `range`.
struct Counter<'p> {
    matcher: Matcher<'p>,
    partition: i32,
    range: Range<i64>,
    trial: RefCell<Trial>,
}

impl Filter for Counter<'_> {
    fn judge<'a>(&'a self, _records: &'a [u8]) -> impl FnMut(Record<'a>) -> Verdict + 'a {
        |record| {
            if self.range.contains(&record.offset) {
                self.trial.borrow_mut().add(&self.matcher, self.partition, record);
            }
            Verdict::Drop
        }
    }

    fn cannot_read(&self, batch: Batch<'_>) {
        let offsets = batch.base_offset().max(self.range.start)..batch.next_offset().min(self.range.end);
        if !offsets.is_empty() {
            let records = offsets.end.abs_diff(offsets.start).min(batch.records() as u64);
            let failure = Some(UNREADABLE_BATCH.to_owned());
            self.trial.borrow_mut().append(Trial {
                records,
                failing: records,
                stopping: records,
                failure,
                ..Trial::default()
            });
        }
    }

    fn allowance(&self) -> Allowance {
        self.matcher.allowance()
    }

    fn excess(&self) -> Option<Excess> {
        self.matcher.excess()
    }
}

impl Trial {
    fn add(&mut self, matcher: &Matcher<'_>, partition: i32, record: Record<'_>) {
        let text = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_TEXT)]).into_owned();
        self.records += 1;
        match matcher.evaluate(record) {
            Ok(false) => {}
            Ok(true) => {
                self.matching += 1;
                if self.matches.len() < MAX_MATCHES {
                    let (key, value) = (record.key.map(text), record.value.map(text));
                    self.matches.push(Match { partition, offset: record.offset, key, value });
                }
            }
            Err(failure) => {
                self.failing += 1;
                self.stopping += u64::from(!failure.is_missing_field);
                self.failure = Some(failure.reason);
            }
        }
    }

    /// Adds the results for later records.
    fn append(&mut self, later: Self) {
        self.records += later.records;
        self.matching += later.matching;
        self.matches.extend(later.matches);
        self.matches.truncate(MAX_MATCHES);
        self.failing += later.failing;
        self.stopping += later.stopping;
        self.failure = later.failure.or(self.failure.take());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_records_of_an_unreadable_batch_count_as_failing() {
        // The header of a batch with the offsets 0 to 2: its length, format, last offset and number of records. Its checksum is wrong.
        let mut batch = vec![0; 61];
        (batch[11], batch[16], batch[26], batch[60]) = (49, 2, 2, 3);
        let predicate = Predicate::compile("true").unwrap();
        let counter =
            Counter { matcher: predicate.matcher(), partition: 0, range: 1..9, trial: RefCell::default() };
        filter(&batch.into(), &counter);
        let trial = counter.trial.into_inner();
        assert_eq!((trial.records, trial.failing, trial.failure.as_deref()), (2, 2, Some(UNREADABLE_BATCH)));
    }
}
