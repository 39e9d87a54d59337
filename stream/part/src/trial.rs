//! Tries a predicate on the last records of a topic, before there is a view.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Instant;

use serde::{Deserialize, Serialize};
use stream::Predicate;
use stream::batch::each_record;
use stream::polls::Demand;
use stream::predicate::Matcher;
use stream::schema::{Id, Schemas};

use crate::BoxError;
use crate::fetches::{PATIENCE, Wanted};
use crate::offsets::End;
use crate::reads::Reads;
use crate::registry::Scope;

/// Records that are looked at, at most.
const MAX_RECORDS: u64 = 1_000_000;
/// Answers without records after which a partition is left. A broker that throttles or names a replica sends one.
const MAX_EMPTY_ANSWERS: u32 = 3;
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
/// If the text is no predicate, or the topic cannot be read.
pub(crate) async fn run(
    Reads { fetches, views, .. }: &Reads,
    source: &str,
    text: &str,
    last: u64,
) -> Result<Trial, BoxError> {
    let predicate = Predicate::compile(text).map_err(|error| format!("`{text}` is no predicate: {error}"))?;
    let cluster = &fetches.cluster;
    cluster.follow([source]).await;
    let topic = cluster.topic(source).ok_or_else(|| format!("the node knows no topic `{source}`"))?;
    let each = last.min(MAX_RECORDS).div_ceil(topic.partitions.len().max(1) as u64) as i64;
    let views = views.configured();
    let mut contexts =
        views.iter().filter(|view| view.source == source).map(|view| &view.options.schema_context);
    let scope = Scope { topic: source.to_owned(), context: contexts.find_map(Clone::clone) };
    let mut trial = Trial::default();
    for partition in topic.partitions {
        let partition = partition.partition_index;
        let leader = cluster.leader(source, partition).ok_or("a partition has no leader now; try again")?;
        let [start, end] = [End::Earliest, End::Latest].map(|end| cluster.offset(source, partition, end));
        let (start, end) =
            start.await.zip(end.await).ok_or("the leader of a partition does not answer; try again")?;
        let (log, mut empty_answers) = (leader.log(partition, false, 0), 0);
        let range = start.max(end - each)..end;
        let mut wanted = Wanted { topic: source.into(), view: None, log, offset: range.start };
        while wanted.offset < end && empty_answers < MAX_EMPTY_ANSWERS {
            let mut demand = Demand::new(1, PATIENCE, Instant::now());
            let fetch = fetches.begin(std::slice::from_ref(&wanted), &mut demand).fetches.remove(0).await;
            let chunk =
                fetch.map_err(|error| format!("partition {partition} gives error {error} of Kafka"))?;
            empty_answers += u32::from(chunk.next <= wanted.offset);
            wanted.offset = chunk.next;
            let schemas = match &fetches.registry {
                Some(registry) => {
                    let missing = missing(&predicate, &registry.schemas(&scope), &chunk.batches);
                    Some(registry.load(&scope, missing).await?)
                }
                None => None,
            };
            let matcher = predicate.matcher().in_partition(partition).with_schemas(schemas.as_deref());
            trial.add(&matcher, partition, &range, &chunk.batches);
        }
    }
    Ok(trial)
}

/// Returns the ids of the schemas that the predicate needs for these batches, besides those that are `known`.
fn missing(predicate: &Predicate, known: &Schemas, batches: &[u8]) -> BTreeSet<Id> {
    let matcher = predicate.matcher().with_schemas(Some(known));
    each_record(batches, |record| _ = matcher.evaluate(record));
    matcher.into_notes().missing
}

impl Trial {
    fn add(&mut self, matcher: &Matcher<'_>, partition: i32, range: &Range<i64>, batches: &[u8]) {
        let text = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_TEXT)]).into_owned();
        each_record(batches, |record| {
            if !range.contains(&record.offset) {
                return;
            }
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
                    self.failure = Some(failure);
                }
            }
        });
    }
}
