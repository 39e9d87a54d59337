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
use stream::predicate::{NoPredicate, Notes, OnError};
use stream::schema::Schemas;
use stream_operator::Operator;

use crate::BoxError;
use crate::offsets::Partition;

/// Begins the text of a view that has a module.
pub(crate) const MODULE: &str = "wasm:";
/// Failed requests for a source's policy after which its views are served without it. Some services do not offer `DescribeConfigs`.
const POLICY_TRIES: u32 = 6;
/// Maximum time for which one run of a view evaluates its predicate. All views share the CPUs.
const MAX_RUN_TIME: Duration = Duration::from_secs(10);
const OCCUPIED: &str = "a topic with the name of the view has records, and consumers get those; rename the view, or delete the records";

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
    /// Whether tombstones pass. `None` until the `cleanup.policy` of the source decides it; the view cannot be read before.
    pub(crate) tombstones: Option<bool>,
    /// The context of the schemas in the registry, such as `.team`.
    pub(crate) schema_context: Option<String>,
}

impl View {
    pub(crate) fn new(topic: String, source: String, text: String, rule: Rule, options: Options) -> Self {
        Self { topic, source, id: id(&text, &options), text, rule: Arc::new(rule), options }
    }

    /// Returns the view for a source with this policy, unless its configuration decides about tombstones.
    fn following(&self, policy: Option<&Policy>) -> Self {
        let tombstones = self.options.tombstones.or(policy.and_then(Policy::is_compacted));
        let options = Options { tombstones, ..self.options.clone() };
        Self { id: id(&self.text, &options), options, ..self.clone() }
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
                    .passing_tombstones(self.options.tombstones == Some(true));
                Ok((filter(data, &matcher), matcher.into_notes()))
            }
            Rule::Operator(operator) => {
                let mut run = operator.start();
                Ok((transform(data, allowance, |records| run.select(records))?, Notes::default()))
            }
            Rule::Broken(mistake) => Err(mistake.as_str().into()),
        }
    }
}

fn id(text: &str, options: &Options) -> u64 {
    let mut hasher = DefaultHasher::new();
    (text, options).hash(&mut hasher);
    hasher.finish().max(1)
}

/// The `cleanup.policy` of a source.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Policy {
    /// Its value, and Kafka's code for where it is set.
    Known(String, i8),
    /// The node may not read it.
    Hidden,
    /// It has never been read: the last reason, and the number of tries.
    Failed(String, u32),
}

impl Policy {
    fn is_compacted(&self) -> Option<bool> {
        match self {
            Self::Known(value, _) => Some(value.contains("compact")),
            Self::Failed(_, ..POLICY_TRIES) => None,
            Self::Hidden | Self::Failed(..) => Some(false),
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
        let policy = match (table.policies.get(source), policy) {
            (Some(Policy::Failed(_, earlier @ ..POLICY_TRIES)), Policy::Failed(reason, tries)) => {
                Policy::Failed(reason, earlier + tries)
            }
            (Some(_), Policy::Failed(..)) => return,
            (_, policy) => policy,
        };
        if table.policies.insert(source.to_owned(), policy.clone()).as_ref() != Some(&policy) {
            table.choose();
            let views = table.configured.iter().filter(|view| view.source == source);
            views.filter_map(|view| table.warning(view)).for_each(|warning| tracing::warn!("{warning}"));
        }
    }

    /// Returns the policy of a view's source. `None` if the topic is no view.
    pub(crate) fn policy(&self, topic: &str) -> Option<Policy> {
        let table = self.0.lock();
        table.policies.get(&table.served.get(topic)?.source).cloned()
    }

    /// Returns a sentence for each view that needs the policy of its source, and lacks it.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let table = self.0.lock();
        table.configured.iter().filter_map(|view| table.warning(view)).collect()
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
        match &*view.rule {
            Rule::Broken(mistake) => Some(mistake.clone()),
            _ => self.0.lock().occupied.contains(&view.topic).then(|| OCCUPIED.to_owned()),
        }
    }
}

impl Table {
    fn choose(&mut self) {
        let served = self.configured.iter().filter(|view| !self.occupied.contains(&view.topic));
        let served = served.map(|view| view.following(self.policies.get(&view.source)));
        self.served = Arc::new(served.map(|view| (view.topic.clone(), Arc::new(view))).collect());
    }

    fn warning(&self, View { topic, source, options, .. }: &View) -> Option<String> {
        let (effect, remedy) = match self.policies.get(source).filter(|_| options.tombstones.is_none())? {
            Policy::Known(..) => return None,
            Policy::Hidden => ("drops tombstones", "; allow its user `DescribeConfigs` on it, or".to_owned()),
            Policy::Failed(error, ..POLICY_TRIES) => ("cannot be read yet", format!(": {error};")),
            Policy::Failed(error, _) => ("drops tombstones", format!(": {error};")),
        };
        Some(format!(
            "view `{topic}` {effect}, because the node cannot tell whether `{source}` is compacted{remedy} set `tombstones` in the view"
        ))
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::records::{
        Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType,
    };
    use stream::allowance::Excess;

    use super::*;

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
        let view = View::new("view".into(), "source".into(), String::new(), rule, Options::default());
        let (filtered, notes) = view.apply(&data.freeze(), 0, 0, None, Allowance::FULL).unwrap();
        assert_eq!((filtered.excess, filtered.consumed, notes.failures.records), (Some(Excess::Time), 0, 0));
    }

    #[test]
    fn tombstones_follow_the_last_policy_that_was_read() {
        let (views, rule) = (Views::default(), Rule::predicate("true").unwrap());
        let view = View::new("view".into(), "source".into(), "true".into(), rule, Options::default());
        views.configure(vec![view.into()]);
        for (policy, tombstones, warnings) in [
            (Policy::Failed("no answer".into(), POLICY_TRIES - 1), None, 1),
            (Policy::Failed("no answer".into(), 1), Some(false), 1),
            (Policy::Hidden, Some(false), 1),
            (Policy::Known("compact,delete".into(), 1), Some(true), 0),
            (Policy::Failed("no answer".into(), 1), Some(true), 0),
            (Policy::Known("delete".into(), 1), Some(false), 0),
        ] {
            views.note_policy("source", policy);
            assert_eq!(
                (views.served()["view"].options.tombstones, views.warnings().len()),
                (tombstones, warnings)
            );
        }
    }
}
