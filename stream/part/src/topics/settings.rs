//! Reads the settings of topics: whether they are compacted, and the marks of the topics behind views.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use parking_lot::Mutex;
use stream::view_topics::{MARK_SETTING, Mark, Reading};
use tokio::time::timeout;

use crate::cluster::Cluster;
use crate::codes::{TOPIC_REFUSED, UNKNOWN_TOPIC};
use crate::fetches::Fetches;
use crate::view::{Policy, View, Views};
use crate::{BoxError, REFRESH};

/// The version in which the node reads the settings of topics.
const DESCRIBE_CONFIGS: i16 = 2;
/// The code for a topic in requests about settings.
pub(crate) const TOPIC: i8 = 2;
pub(crate) const POLICY: &str = "cleanup.policy";
const TOMBSTONE_RETENTION: &str = "delete.retention.ms";

fn request<'t>(topics: impl IntoIterator<Item = &'t str>, keys: &[&'static str]) -> DescribeConfigsRequest {
    let resource = |topic: &str| {
        DescribeConfigsResource::default()
            .with_resource_type(TOPIC)
            .with_resource_name(topic.to_owned().into())
            .with_configuration_keys(Some(keys.iter().map(|key| (*key).into()).collect()))
    };
    DescribeConfigsRequest::default().with_resources(topics.into_iter().map(resource).collect())
}

/// Returns the result for each topic.
async fn describe<'t>(
    cluster: &Cluster,
    topics: impl IntoIterator<Item = &'t str>,
    keys: &[&'static str],
) -> Result<HashMap<String, DescribeConfigsResult>, BoxError> {
    let request = request(topics, keys);
    if request.resources.is_empty() {
        return Ok(HashMap::new());
    }
    let results = cluster.ask_any(DESCRIBE_CONFIGS, &request).await?.results;
    Ok(results.into_iter().map(|result| (result.resource_name.to_string(), result)).collect())
}

fn setting<'r>(result: &'r DescribeConfigsResult, key: &str) -> Option<&'r DescribeConfigsResourceResult> {
    result.configs.iter().find(|setting| &*setting.name == key)
}

fn value<'r>(result: &'r DescribeConfigsResult, key: &str) -> Option<&'r str> {
    setting(result, key)?.value.as_deref()
}

/// Reads the policy of each view's source, and the mark of each view's own topic.
pub(super) async fn read_for_views(cluster: &Cluster, candidates: &[Arc<View>], views: &Views) {
    let metadata = cluster.metadata();
    let topics: BTreeSet<&str> = candidates.iter().flat_map(|view| [&*view.topic, &*view.source]).collect();
    let results = describe(cluster, topics, &[POLICY, MARK_SETTING]).await;
    for view in candidates {
        let (policy, reading) = match &results {
            Ok(results) => (results.get(&view.source).and_then(policy), reading(results.get(&view.topic))),
            Err(error) => (Some(Policy::Failed(error.to_string())), Reading::Failed),
        };
        if let Some(policy) = policy {
            views.note_policy(&view.source, policy);
        }
        views.with_topics(|topics| topics.note(&view.topic, &view.source, &metadata, reading));
    }
}

/// Returns `None` if the topic does not exist.
fn policy(result: &DescribeConfigsResult) -> Option<Policy> {
    Some(match (result.error_code, setting(result, POLICY)) {
        (0, Some(setting)) => {
            Policy::Known(setting.value.as_deref().unwrap_or_default().to_owned(), setting.config_source)
        }
        (0 | TOPIC_REFUSED, _) => Policy::Hidden,
        (UNKNOWN_TOPIC, _) => return None,
        (error, _) => Policy::Failed(format!("Kafka error {error}")),
    })
}

fn reading(result: Option<&DescribeConfigsResult>) -> Reading {
    match result {
        Some(result) if result.error_code == 0 => {
            value(result, MARK_SETTING).and_then(Mark::parse).map_or(Reading::Unmarked, Reading::Marked)
        }
        Some(result) if result.error_code == TOPIC_REFUSED => Reading::Hidden,
        _ => Reading::Failed,
    }
}

/// Asks one broker for the mark of a topic.
pub(super) async fn read_mark(cluster: &Cluster, broker: &str, topic: &str) -> Reading {
    let request = request([topic], &[MARK_SETTING]);
    let response = cluster.ask(broker, DESCRIBE_CONFIGS, &request, Duration::ZERO).await;
    reading(response.iter().flat_map(|response| &response.results).next())
}

/// Tells the fetcher which of the topics that consumers read are compacted.
#[derive(Default)]
pub(crate) struct Compaction {
    /// The topics whose settings the node may not read.
    hidden: Mutex<BTreeSet<String>>,
}

impl Compaction {
    /// Reads the settings when a topic is new, and else as often as the metadata. Never ends.
    pub(crate) async fn follow(&self, fetches: &Arc<Fetches>) {
        let mut changes = fetches.cluster.topic_changes();
        loop {
            let interval = match self.read(fetches).await {
                Ok(()) => fetches.cluster.refresh_interval().max(REFRESH),
                Err(error) => {
                    tracing::debug!(%error, "reading the settings of topics failed");
                    REFRESH
                }
            };
            _ = timeout(interval, changes.changed()).await;
        }
    }

    async fn read(&self, fetches: &Arc<Fetches>) -> Result<(), BoxError> {
        let metadata = fetches.cluster.metadata();
        let topics = metadata.topics.keys().map(String::as_str);
        let results = describe(&fetches.cluster, topics, &[POLICY, TOMBSTONE_RETENTION]).await?;
        let retention =
            |(name, result): (&String, _)| Some((metadata.topic_id(name)?, tombstone_retention(result)?));
        let retentions = results.iter().filter_map(retention).collect();
        fetches.with_fetcher(|fetcher, _| fetcher.set_tombstone_retentions(retentions));
        let hidden = results.into_iter().filter(|(_, result)| result.error_code == TOPIC_REFUSED);
        *self.hidden.lock() = hidden.map(|(name, _)| name).collect();
        Ok(())
    }

    /// Returns a message with a remedy if the settings of a topic are hidden.
    pub(crate) fn problem(&self) -> Option<String> {
        let topic = self.hidden.lock().first()?.clone();
        Some(format!(
            "the node cannot tell whether topics such as `{topic}` are compacted, so it caches their records for only a second; \
             allow its user `DescribeConfigs` on them"
        ))
    }
}

/// Returns `delete.retention.ms` for a compacted topic. Any other topic never loses a tombstone. Returns `None` if the broker does not say.
fn tombstone_retention(result: &DescribeConfigsResult) -> Option<Duration> {
    if !value(result, POLICY)?.contains("compact") {
        return Some(Duration::MAX);
    }
    Some(Duration::from_millis(value(result, TOMBSTONE_RETENTION)?.parse().ok()?))
}
