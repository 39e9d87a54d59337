//! Views, and the rules that choose their records.

use std::collections::{HashMap, HashSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use stream::Predicate;
use stream::batch::{Filtered, filter, transform};
use stream::predicate::{NoPredicate, Notes};
use stream::schema::Schemas;
use stream_operator::Operator;

use crate::BoxError;
use crate::cluster::lock;
use crate::offsets::Partition;

/// Begins the text of a view that has a module.
pub(crate) const MODULE: &str = "wasm:";
const OCCUPIED: &str = "a topic with the name of the view has records, and consumers get those; rename the view, or delete the records";

/// A view that consumers can read.
pub(crate) struct View {
    /// The topic that consumers subscribe to.
    pub(crate) topic: String,
    /// The topic with the records.
    pub(crate) source: String,
    /// What other nodes know the rule by: a predicate, or the digest of a module.
    pub(crate) text: String,
    pub(crate) rule: Rule,
    /// Differs from that of views with another text, and is not 0.
    pub(crate) id: u64,
}

impl View {
    pub(crate) fn new(topic: String, source: String, text: String, rule: Rule) -> Self {
        let mut hasher = DefaultHasher::new();
        text.hash(&mut hasher);
        Self { topic, source, rule, id: hasher.finish().max(1), text }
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

    /// Returns the batches of a partition with only the records that the view shows.
    ///
    /// # Errors
    /// If the module fails, or the rule is broken.
    pub(crate) fn apply(
        &self,
        data: &Bytes,
        partition: i32,
        schemas: Option<&Schemas>,
    ) -> Result<(Filtered, Notes), BoxError> {
        match self {
            Self::Predicate(predicate) => {
                let matcher = predicate.matcher().in_partition(partition).with_schemas(schemas);
                Ok((filter(data, &matcher), matcher.into_notes()))
            }
            Self::Operator(operator) => {
                let mut run = operator.start();
                Ok((transform(data, |records| run.select(records))?, Notes::default()))
            }
            Self::Broken(mistake) => Err(mistake.as_str().into()),
        }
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
    served: Arc<ByTopic>,
}

impl Views {
    /// Returns all views, also those that are off.
    pub(crate) fn configured(&self) -> Vec<Arc<View>> {
        lock(&self.0).configured.clone()
    }

    /// Returns the views that consumers get.
    pub(crate) fn served(&self) -> Arc<ByTopic> {
        Arc::clone(&lock(&self.0).served)
    }

    /// Takes on other views. Consumers of views that stay notice nothing.
    pub(crate) fn configure(&self, views: Vec<Arc<View>>) {
        let mut table = lock(&self.0);
        table.configured = views;
        table.choose();
    }

    /// Notes whether the topic with the name of a view has records.
    pub(crate) fn note_occupied(&self, topic: &str, is_occupied: bool) {
        let mut table = lock(&self.0);
        if is_occupied && table.occupied.insert(topic.to_owned()) {
            tracing::error!(view = topic, "{OCCUPIED}");
            table.choose();
        } else if !is_occupied && table.occupied.remove(topic) {
            table.choose();
        }
    }

    /// Notes where the topics with the names of views end.
    pub(crate) fn note_ends(&self, ends: HashMap<Partition, i64>) {
        lock(&self.0).ends.extend(ends);
    }

    /// Returns the end of a partition of a view, as brokers see it. `None` if the topic is no view.
    pub(crate) fn end_at_brokers(&self, topic: &str, partition: i32) -> Option<i64> {
        let table = lock(&self.0);
        let end = || table.ends.get(&(topic.to_owned(), partition)).copied().unwrap_or(0);
        table.served.contains_key(topic).then(end)
    }

    /// Returns why a view cannot be read at all.
    pub(crate) fn failure(&self, view: &View) -> Option<String> {
        match &view.rule {
            Rule::Broken(mistake) => Some(mistake.clone()),
            _ => lock(&self.0).occupied.contains(&view.topic).then(|| OCCUPIED.to_owned()),
        }
    }
}

impl Table {
    fn choose(&mut self) {
        let served = self.configured.iter().filter(|view| !self.occupied.contains(&view.topic));
        self.served = Arc::new(served.map(|view| (view.topic.clone(), Arc::clone(view))).collect());
    }
}
