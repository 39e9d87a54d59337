//! Answers reads of consumers and of other nodes.
//!
//! A consumer of a view gets the matching records only. The node reads on until one matches, because some clients ask again at once if
//! they get none.

mod gaps;
mod gather;
mod part;
mod unsent;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::fetch_request::FetchPartition;
use kafka_protocol::messages::fetch_response::FetchableTopicResponse;
use kafka_protocol::messages::{FetchRequest, FetchResponse, TopicName};
use node_budget::{Budget, Priority};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

pub(crate) use self::gaps::Gaps;
use self::gather::Limits;
use self::part::{Part, nothing};
use self::unsent::Unsent;
use crate::counts::Flow;
use crate::fetches::{Fetches, LookedAt, PATIENCE, Wanted};
use crate::view::{MODULE, Options, Rule, View, Views};
use crate::{BoxError, codes};

/// Bytes of an answer at most, unless one batch is longer. Brokers have the same default.
const MAX_ANSWER: u64 = 55 << 20;
/// Predicates of other nodes that are kept.
const MAX_PREDICATES: usize = 256;

pub(crate) struct Reads {
    pub(crate) fetches: Arc<Fetches>,
    pub(crate) views: Views,
    /// Views for other nodes, by their predicate and options.
    foreign: Mutex<HashMap<(String, Options), Arc<View>>>,
    /// Once responses that clients have not taken fill half of it, further ones have one batch. So slow clients hold up nobody.
    budget: Budget,
    /// A response waits here if the budget has no room even for that.
    pub(crate) unsent: Unsent,
}

/// The records that a consumer reads by a name: those of a topic, or those that a view shows of it.
struct Subject {
    topic: Arc<str>,
    view: Option<Arc<View>>,
    flow: Option<Arc<Flow>>,
    gaps: Gaps,
}

impl Reads {
    pub(crate) fn new(fetches: Arc<Fetches>, budget: &Budget) -> Arc<Self> {
        let (views, foreign) = Default::default();
        Arc::new(Self { fetches, views, foreign, budget: budget.clone(), unsent: Unsent::new(budget) })
    }

    /// Answers a consumer. `names` has an item for each topic of the request: its name, or an error code if it may not be read.
    pub(crate) async fn answer(
        &self,
        request: FetchRequest,
        names: Vec<Result<TopicName, i16>>,
        gaps: Gaps,
    ) -> FetchResponse {
        let (views, counts) = (self.views.served(), &self.fetches.counts);
        let subject = |name: TopicName| {
            let view = views.get(name.as_str()).cloned();
            let topic = view.as_ref().map_or(name.as_str(), |view| &view.source).into();
            Subject { topic, view, flow: Some(counts.topic(&name)), gaps }
        };
        let subjects = names.iter().map(|name| name.clone().map(subject)).collect();
        let (response, _) = self.read(request, subjects).await;
        for (name, topic) in names.iter().zip(&response.responses) {
            let Ok(name) = name else { continue };
            if topic.partitions.iter().any(|data| data.error_code == codes::TOPIC_REFUSED) {
                let source = views.get(name.as_str()).map_or(name.as_str(), |view| &view.source);
                counts.note_failure(
                    name,
                    Some(format!("the node may not read `{source}`; allow its user `Read` on it")),
                );
            }
        }
        response
    }

    /// Finds matching records for another node. Also returns what was looked at and what failed, for each partition.
    ///
    /// # Errors
    /// If this node does not understand the predicate, or has no view with this module.
    pub(crate) async fn find(
        &self,
        request: FetchRequest,
        predicate: &str,
        options: Options,
    ) -> Result<(FetchResponse, Vec<LookedAt>), BoxError> {
        let key = (predicate.to_owned(), options.clone());
        let known = self.foreign.lock().get(&key).cloned();
        let view = match known {
            Some(view) => view,
            None if predicate.starts_with(MODULE) => {
                let views = self.views.served();
                let view = views.values().find(|view| view.text == predicate);
                Arc::clone(view.ok_or("this node has no view with the module that the other node asks for")?)
            }
            None => {
                let rule = Rule::predicate(predicate)?;
                let view =
                    Arc::new(View::new(String::new(), String::new(), predicate.to_owned(), rule, options));
                let mut foreign = self.foreign.lock();
                if foreign.len() >= MAX_PREDICATES {
                    foreign.clear();
                }
                foreign.insert(key, Arc::clone(&view));
                view
            }
        };
        let subjects = request.topics.iter().map(|asked| {
            Ok(Subject {
                topic: asked.topic.as_str().into(),
                view: Some(Arc::clone(&view)),
                flow: None,
                gaps: Gaps::Plain,
            })
        });
        let subjects = subjects.collect();
        Ok(self.read(request, subjects).await)
    }

    /// Answers a request, which has a subject or an error code for each of its topics.
    async fn read(
        &self,
        request: FetchRequest,
        subjects: Vec<Result<Subject, i16>>,
    ) -> (FetchResponse, Vec<LookedAt>) {
        let sources: Vec<&str> = subjects.iter().flatten().map(|subject| &*subject.topic).collect();
        self.fetches.cluster.follow(sources).await;
        let (mut topics, mut parts) = self.parts(&request, &subjects);
        let has_errors = topics.iter().flat_map(|topic| &topic.partitions).any(|data| data.error_code != 0);
        let wait =
            Duration::from_millis(if request.min_bytes > 0 { request.max_wait_ms.max(0) as u64 } else { 0 });
        let limits = Limits {
            wait: if has_errors { wait.min(PATIENCE) } else { wait },
            min_bytes: request.min_bytes.max(0) as u64,
            max_bytes: MAX_ANSWER.min(request.max_bytes.max(0) as u64),
        };
        let deadline = Instant::now() + limits.wait;
        self.gather(&mut parts, limits).await;
        if matches!(&parts[..], [part] if part.is_plain_gap()) {
            sleep_until(deadline + gaps::DELAY).await;
        }
        // A client pauses for this time. It need not while it gets records from memory.
        let throttle = parts
            .iter()
            .all(Part::is_empty)
            .then(|| parts.iter().map(|part| self.fetches.throttle(&part.wanted)).max());
        let throttle_ms = throttle.flatten().unwrap_or_default().as_millis() as i32;
        let (mut parts, mut amounts) = (parts.into_iter(), Vec::new());
        for data in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            let part = if data.error_code == 0 { parts.next() } else { None };
            amounts.push(part.as_ref().map(|part| (part.source, part.failures.clone())).unwrap_or_default());
            if let Some(part) = part {
                let ends = self.fetches.ends(&part.wanted.log);
                *data = part.into_data(ends);
            }
        }
        (FetchResponse::default().with_throttle_time_ms(throttle_ms).with_responses(topics), amounts)
    }

    /// Returns an answer without records, and a part for each of its partitions that has no error.
    fn parts(
        &self,
        request: &FetchRequest,
        subjects: &[Result<Subject, i16>],
    ) -> (Vec<FetchableTopicResponse>, Vec<Part>) {
        let (mut topics, mut parts) = (Vec::new(), Vec::new());
        for (asked, subject) in request.topics.iter().zip(subjects) {
            let mut topic = FetchableTopicResponse::default()
                .with_topic(asked.topic.clone())
                .with_topic_id(asked.topic_id);
            for partition in &asked.partitions {
                let subject = subject.as_ref().map_err(|error| *error);
                let part =
                    subject.and_then(|subject| self.part(subject, partition, request.isolation_level == 1));
                let error = part.map(|part| parts.push(part)).err().unwrap_or(0);
                topic.partitions.push(nothing(partition.partition).with_error_code(error));
            }
            topics.push(topic);
        }
        (topics, parts)
    }

    fn part(&self, subject: &Subject, asked: &FetchPartition, committed: bool) -> Result<Part, i16> {
        let (Subject { topic, view, flow, gaps }, cluster) = (subject, &self.fetches.cluster);
        let leader = cluster
            .leader(topic, asked.partition)
            .ok_or_else(|| cluster.why_no_leader(topic, asked.partition))?;
        if view.is_none() && (0..leader.epoch).contains(&asked.current_leader_epoch) {
            return Err(codes::OLD_EPOCH);
        }
        if view.as_ref().is_some_and(|view| view.options.tombstones.is_none()) {
            // The next refresh tells whether the source is compacted.
            return Err(codes::NOT_LEADER);
        }
        let log = leader.log(asked.partition, committed, view.as_ref().map_or(0, |view| view.id));
        let wanted = Wanted { topic: Arc::clone(topic), view: view.clone(), log, offset: asked.fetch_offset };
        Ok(Part::new(wanted, flow.clone(), asked.partition_max_bytes, *gaps))
    }

    /// Returns the bytes that further answers may take.
    fn free_bytes(&self) -> u64 {
        self.budget.available(Priority::Speed)
    }
}
