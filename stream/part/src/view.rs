//! Views, and the rules that choose their records.

use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use stream::Predicate;
use stream::allowance::Allowance;
use stream::batch::{Filtered, filter, transform};
use stream::metadata::Metadata;
use stream::predicate::{NoPredicate, Notes, OnError};
use stream::schema::Schemas;
use stream::view_topics::{Lifetime, ViewTopics};
use stream_operator::Operator;

use crate::BoxError;
use crate::offsets::Partition;

/// Begins the text of a view that has a module.
pub(crate) const MODULE: &str = "wasm:";
/// Maximum time for which one run of a view evaluates its predicate. All views share the CPUs.
const MAX_RUN_TIME: Duration = Duration::from_secs(10);
const OCCUPIED: &str = "a topic with the name of the view has records, and consumers get those; rename the view, or delete the records";
const TOMBSTONES_CHOICE: &str = "set `tombstones` in the view: with `true`, a row that does not match becomes a tombstone, so tables are right, \
    but consumers see the keys of all rows; with `false`, they see only matches, but a table keeps rows that were deleted or no longer match";

/// A view that consumers can read.
#[derive(Clone)]
pub(crate) struct View {
    /// The topic that consumers subscribe to.
    pub(crate) topic: String,
    /// The topic with the records.
    pub(crate) source: String,
    /// What other nodes know the rule by: a predicate, or the digest of a module.
    pub(crate) text: String,
    rule: Arc<Rule>,
    pub(crate) options: Options,
    /// Differs from that of views with another text or other options, and is not 0.
    pub(crate) id: u64,
}

/// The settings besides the rule that decide which records a view shows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Options {
    pub(crate) on_error: OnError,
    /// Whether the view has a tombstone for each record that does not match. A view of a compacted topic is not served without it.
    pub(crate) tombstones: Option<bool>,
    /// The context of the schemas in the registry, such as `.team`.
    pub(crate) schema_context: Option<String>,
}

impl Options {
    pub(crate) fn has_tombstones(&self) -> bool {
        self.tombstones == Some(true)
    }
}

impl View {
    pub(crate) fn new(topic: String, source: String, text: String, rule: Rule, options: Options) -> Self {
        Self { topic, source, id: id(&text, &options), text, rule: Arc::new(rule), options }
    }

    /// Returns whether this view shows the same records as one with this text and these options.
    pub(crate) fn has_rule(&self, text: &str, options: &Options) -> bool {
        self.text == text && self.id == id(text, options)
    }

    /// Returns the batches of a partition with only the records that the view shows to a consumer at `offset`.
    ///
    /// # Errors
    /// If the module fails, or the rule is broken.
    pub(crate) fn apply(
        &self,
        data: &Bytes,
        partition: i32,
        offset: i64,
        schemas: Option<&Schemas>,
        allowance: Allowance,
    ) -> Result<(Filtered, Notes), BoxError> {
        match &*self.rule {
            Rule::Predicate(predicate) => {
                let start = Instant::now();
                let is_over = || start.elapsed() >= MAX_RUN_TIME;
                let matcher = predicate
                    .matcher()
                    .within(allowance)
                    .interrupted_by(&is_over)
                    .in_partition(partition)
                    .with_schemas(schemas)
                    .on_error(self.options.on_error, offset)
                    .with_tombstones(self.options.has_tombstones());
                Ok((filter(data, &matcher), matcher.into_notes()))
            }
            Rule::Operator(operator) => {
                let mut run = operator.start();
                let mut notes = Notes::default();
                let filtered = transform(
                    data,
                    allowance,
                    self.options.has_tombstones(),
                    |records| run.select(records),
                    |batch| notes.add_unreadable(batch, self.options.on_error, offset),
                )?;
                Ok((filtered, notes))
            }
            Rule::Broken(mistake) => Err(mistake.as_str().into()),
        }
    }
}

fn id(text: &str, options: &Options) -> u64 {
    let mut hasher = DefaultHasher::new();
    (text, options.on_error, options.has_tombstones(), &options.schema_context).hash(&mut hasher);
    hasher.finish().max(1)
}

/// The `cleanup.policy` of a source.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Policy {
    /// Its value, and Kafka's code for where it is set.
    Known(String, i8),
    /// The node may not read it.
    Hidden,
    /// It has never been read, for this reason.
    Failed(String),
}

impl Policy {
    /// Returns why a view of this source needs the key `tombstones`, with a remedy besides the key if there is one.
    fn need_for_tombstones(&self, source: &str) -> Option<String> {
        match self {
            Self::Known(value, _) if value.contains("compact") => Some(format!("`{source}` is compacted;")),
            Self::Known(..) => None,
            Self::Hidden => Some(format!(
                "the node cannot tell whether `{source}` is compacted; allow its user `DescribeConfigs` on it, or"
            )),
            Self::Failed(error) => {
                Some(format!("the node cannot tell whether `{source}` is compacted: {error};"))
            }
        }
    }
}

/// The rule that decides which records a view shows.
pub(crate) enum Rule {
    Predicate(Box<Predicate>),
    Operator(Operator),
    /// A predicate with a mistake, and the message about it. Consumers wait at their offsets until it is mended.
    Broken(String),
}

impl Rule {
    pub(crate) fn predicate(text: &str) -> Result<Self, NoPredicate> {
        Ok(Self::Predicate(Box::new(Predicate::compile(text)?)))
    }
}

/// Views by their topics.
pub(crate) type ByTopic = HashMap<String, Arc<View>>;

/// The views of a node. A view is off while its own topic has records, because it would hide them.
#[derive(Default)]
pub(crate) struct Views(Mutex<Table>);

#[derive(Default)]
struct Table {
    configured: Vec<Arc<View>>,
    /// Topics that have records.
    occupied: HashSet<String>,
    /// The ends of the views' own topics. They are 0, unless a topic once had records.
    ends: HashMap<Partition, i64>,
    /// By the name of the source.
    policies: HashMap<String, Policy>,
    topics: ViewTopics,
    /// By the name of the view: why its topic has no mark.
    problems: HashMap<String, String>,
    served: Arc<ByTopic>,
}

impl Views {
    /// Returns all views, also those that are off.
    pub(crate) fn configured(&self) -> Vec<Arc<View>> {
        self.0.lock().configured.clone()
    }

    /// Returns the views that consumers get.
    pub(crate) fn served(&self) -> Arc<ByTopic> {
        Arc::clone(&self.0.lock().served)
    }

    /// Takes on other views. Consumers of views that stay notice nothing.
    pub(crate) fn configure(&self, views: Vec<Arc<View>>) {
        let mut table = self.0.lock();
        table.configured = views;
        table.choose();
    }

    /// Notes whether the topic with the name of a view has records.
    pub(crate) fn note_occupied(&self, topic: &str, is_occupied: bool) {
        let mut table = self.0.lock();
        if is_occupied && table.occupied.insert(topic.to_owned()) {
            tracing::error!(view = topic, "{OCCUPIED}");
            table.choose();
        } else if !is_occupied && table.occupied.remove(topic) {
            table.choose();
        }
    }

    /// Notes the policy of a source. A failure does not replace an earlier result.
    pub(crate) fn note_policy(&self, source: &str, policy: Policy) {
        let mut table = self.0.lock();
        if matches!(policy, Policy::Failed(_)) && table.policies.contains_key(source) {
            return;
        }
        if table.policies.insert(source.to_owned(), policy.clone()) != Some(policy) {
            for view in table.configured.iter().filter(|view| view.source == source) {
                if let Some(error) = table.tombstones_fault(view) {
                    tracing::error!(view = view.topic, error, "consumers get no records");
                }
            }
        }
    }

    /// Returns whether the consumers of a view must wait, because it lacks the key `tombstones` and its source may be compacted.
    pub(crate) fn is_withheld(&self, view: &View) -> bool {
        let needs_key = |policy: &Policy| policy.need_for_tombstones(&view.source).is_some();
        view.options.tombstones.is_none() && self.0.lock().policies.get(&view.source).is_none_or(needs_key)
    }

    /// Returns the policy of a view's source. `None` if the topic is no view.
    pub(crate) fn policy(&self, topic: &str) -> Option<Policy> {
        let table = self.0.lock();
        table.policies.get(&table.served.get(topic)?.source).cloned()
    }

    /// Reads or changes the sources to which the topics of views belong.
    pub(crate) fn with_topics<T>(&self, call: impl FnOnce(&mut ViewTopics) -> T) -> T {
        call(&mut self.0.lock().topics)
    }

    /// Returns whether the topic of a view belongs to its present source.
    pub(crate) fn lifetime(&self, view: &View, metadata: &Metadata) -> Lifetime {
        self.with_topics(|topics| topics.lifetime(&view.topic, &view.source, metadata))
    }

    /// Notes a problem that does not keep consumers from a view, or that it has none.
    pub(crate) fn note_problem(&self, topic: &str, problem: Option<String>) {
        let problems = &mut self.0.lock().problems;
        let Some(problem) = problem else {
            problems.remove(topic);
            return;
        };
        if problems.insert(topic.to_owned(), problem.clone()).is_none() {
            tracing::warn!("{problem}");
        }
    }

    /// Returns the problems of the configured views.
    pub(crate) fn problems(&self) -> Vec<String> {
        let table = self.0.lock();
        table.configured.iter().filter_map(|view| table.problems.get(&view.topic).cloned()).collect()
    }

    /// Notes where the topics with the names of views end.
    pub(crate) fn note_ends(&self, ends: HashMap<Partition, i64>) {
        self.0.lock().ends.extend(ends);
    }

    /// Returns the end of a partition of a view, as brokers see it. `None` if the topic is no view.
    pub(crate) fn end_at_brokers(&self, topic: &str, partition: i32) -> Option<i64> {
        let table = self.0.lock();
        let end = || table.ends.get(&(topic.to_owned(), partition)).copied().unwrap_or(0);
        table.served.contains_key(topic).then(end)
    }

    /// Returns why a view cannot be read at all.
    pub(crate) fn failure(&self, view: &View) -> Option<String> {
        let table = self.0.lock();
        match &*view.rule {
            Rule::Broken(mistake) => Some(mistake.clone()),
            _ if table.occupied.contains(&view.topic) => Some(OCCUPIED.to_owned()),
            _ => table.tombstones_fault(view),
        }
    }
}

impl Table {
    fn choose(&mut self) {
        let served = self.configured.iter().filter(|view| !self.occupied.contains(&view.topic));
        self.served = Arc::new(served.map(|view| (view.topic.clone(), Arc::clone(view))).collect());
    }

    fn tombstones_fault(&self, view: &View) -> Option<String> {
        if view.options.tombstones.is_some() {
            return None;
        }
        let need = self.policies.get(&view.source)?.need_for_tombstones(&view.source)?;
        Some(format!("{need} {TOMBSTONES_CHOICE}"))
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::records::{
        Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
    };
    use stream::allowance::Excess;

    use super::*;

    /// A module whose `allocate` and `select` return 0. The lines are its types, functions, memory, exports and code.
    const EMPTY_MODULE: &[u8] = b"\0asm\x01\0\0\0\
        \x01\x0c\x02\x60\x01\x7f\x01\x7f\x60\x02\x7f\x7f\x01\x7e\
        \x03\x03\x02\0\x01\
        \x05\x03\x01\0\x01\
        \x07\x1e\x03\x06memory\x02\0\x08allocate\0\0\x06select\0\x01\
        \x0a\x0b\x02\x04\0\x41\0\x0b\x04\0\x42\0\x0b";

    #[test]
    fn a_view_that_would_take_hours_gives_up_and_drops_nothing() {
        let record = Record {
            transactional: false,
            control: false,
            delete_horizon: false,
            partition_leader_epoch: 0,
            producer_id: -1,
            producer_epoch: -1,
            timestamp_type: TimestampType::Creation,
            offset: 0,
            sequence: 0,
            timestamp: 0,
            key: None,
            value: Some(format!("[{}1]", "1,".repeat(400_000)).into()),
            headers: kafka_protocol::indexmap::IndexMap::new(),
        };
        let mut data = bytes::BytesMut::new();
        let options = RecordEncodeOptions { version: 2, compression: Compression::None };
        RecordBatchEncoder::encode(&mut data, &[record], &options).unwrap();
        let rule = Rule::predicate("value.all(item, !(2 in value))").unwrap();
        let view = view(rule, Options::default());
        let (filtered, notes) = view.apply(&data.freeze(), 0, 0, None, Allowance::FULL).unwrap();
        assert_eq!((filtered.excess, filtered.consumed, notes.failures.records), (Some(Excess::Time), 0, 0));
    }

    fn view(rule: Rule, options: Options) -> View {
        View::new("view".into(), "source".into(), String::new(), rule, options)
    }

    #[test]
    fn a_view_without_the_key_tombstones_needs_a_source_that_is_not_compacted() {
        let views = Views::default();
        let [without, with] = [None, Some(false)].map(|tombstones| {
            view(Rule::predicate("true").unwrap(), Options { tombstones, ..Options::default() })
        });
        assert!(views.is_withheld(&without) && without.id == with.id);
        for (policy, fault) in [
            (Policy::Failed("no answer".into()), Some("no answer; set `tombstones`")),
            (Policy::Hidden, Some("`DescribeConfigs` on it, or set `tombstones`")),
            (Policy::Known("delete".into(), 1), None),
            (Policy::Failed("no answer".into()), None),
            (Policy::Known("compact,delete".into(), 1), Some("is compacted; set `tombstones`")),
        ] {
            views.note_policy("source", policy);
            assert_eq!(views.is_withheld(&without), fault.is_some());
            assert_eq!(views.failure(&without).is_some(), fault.is_some());
            assert!(views.failure(&without).unwrap_or_default().contains(fault.unwrap_or_default()));
            assert!(!views.is_withheld(&with) && views.failure(&with).is_none());
        }
    }

    #[test]
    fn a_damaged_batch_stops_a_view_with_a_module() {
        // The header of a batch with the offsets 0 to 2: its length, format, last offset and number of records. Its checksum is wrong.
        let mut batch = vec![0; 61];
        (batch[11], batch[16], batch[26], batch[60]) = (49, 2, 2, 3);
        for (on_error, expected) in [(OnError::default(), (Some(1..3), 0)), (OnError::Drop, (None, 3))] {
            let rule = Rule::Operator(Operator::load(EMPTY_MODULE).unwrap());
            let view = view(rule, Options { on_error, ..Options::default() });
            let (_, notes) = view.apply(&batch.clone().into(), 0, 1, None, Allowance::FULL).unwrap();
            assert_eq!((notes.stop.map(|stop| stop.offsets), notes.failures.records), expected);
        }
    }
}
