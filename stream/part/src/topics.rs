//! The topics behind views. They are real and empty, so that the brokers keep the committed offsets and access rules of views.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{CreatePartitionsRequest, CreateTopicsRequest, DescribeConfigsRequest};
use kafka_protocol::protocol::{Request, StrBytes};
use tokio::time::{Instant, sleep};

use crate::BoxError;
use crate::cluster::{Cluster, topic_name};
use crate::codes::{TOPIC_EXISTS, TOPIC_REFUSED, UNKNOWN_TOPIC};
use crate::offsets::End;
use crate::view::{Policy, View, Views};

/// The versions in which the node makes topics and partitions.
const CREATE_TOPICS: i16 = 5;
const CREATE_PARTITIONS: i16 = 2;
/// The version in which the node reads the settings of topics, and the code for a topic in such a request.
const DESCRIBE_CONFIGS: i16 = 2;
pub(crate) const TOPIC: i8 = 2;
pub(crate) const POLICY: &str = "cleanup.policy";
/// Pause between two looks for a new topic.
const SETTLE: Duration = Duration::from_millis(100);
/// How long the brokers may take to make a topic.
const CREATE: Duration = Duration::from_secs(10);

/// Finds out which topics with the names of `candidates` have records, and which sources are compacted. If a broker does not answer, the
/// last result stays.
pub(crate) async fn inspect(cluster: &Cluster, candidates: &[Arc<View>], views: &Views) {
    let names: Vec<&str> = candidates.iter().map(|view| view.topic.as_str()).collect();
    cluster.follow(names.clone()).await;
    let mut partitions = Vec::new();
    for name in &names {
        let count = cluster.topic(name).map_or(0, |topic| topic.partitions.len() as i32);
        partitions.extend((0..count).map(|index| ((*name).to_owned(), index)));
    }
    let ends = cluster.offsets(&partitions, End::Latest).await;
    let starts = cluster.offsets(&partitions, End::Earliest).await;
    for name in names {
        let own = partitions.iter().filter(|(topic, _)| topic == name);
        let has_records: Vec<_> =
            own.map(|partition| Some(starts.get(partition)? < ends.get(partition)?)).collect();
        let is_occupied = has_records.contains(&Some(true));
        if is_occupied || !has_records.contains(&None) {
            views.note_occupied(name, is_occupied);
        }
    }
    views.note_ends(ends);
    read_policies(cluster, candidates.iter().map(|view| view.source.clone()).collect(), views).await;
}

async fn read_policies(cluster: &Cluster, sources: BTreeSet<String>, views: &Views) {
    if sources.is_empty() {
        return;
    }
    let resource = |source: String| {
        DescribeConfigsResource::default()
            .with_resource_type(TOPIC)
            .with_resource_name(source.into())
            .with_configuration_keys(Some(vec![POLICY.into()]))
    };
    let request =
        DescribeConfigsRequest::default().with_resources(sources.iter().cloned().map(resource).collect());
    let response = match cluster.ask_any(DESCRIBE_CONFIGS, &request).await {
        Ok(response) => response,
        Err(error) => {
            return sources
                .iter()
                .for_each(|source| views.note_policy(source, Policy::Failed(error.to_string())));
        }
    };
    for result in response.results {
        let setting = result.configs.iter().find(|setting| &*setting.name == POLICY);
        let policy = match (result.error_code, setting) {
            (0, Some(setting)) => {
                Policy::Known(setting.value.as_deref().unwrap_or_default().to_owned(), setting.config_source)
            }
            (0 | TOPIC_REFUSED, _) => Policy::Hidden,
            (UNKNOWN_TOPIC, _) => continue,
            (error, _) => Policy::Failed(format!("Kafka error {error}")),
        };
        views.note_policy(&result.resource_name, policy);
    }
}

/// Makes the topic of a view, with as many partitions as its source. The error is a fault with its remedy.
pub(crate) async fn make(cluster: &Cluster, view: &View) -> Result<(), String> {
    cluster.follow([view.source.as_str(), &view.topic]).await;
    let Some(source) = cluster.topic(&view.source) else {
        return Err(format!(
            "`{}`, the source of view `{}`, does not exist yet, or the node may not read it; \
             create it, or allow the node `Describe` and `Read` on it",
            view.source, view.topic
        ));
    };
    let (name, count) = (topic_name(&view.topic), source.partitions.len());
    let made = match cluster.topic(&view.topic) {
        Some(topic) if topic.partitions.len() >= count => return Ok(()),
        Some(_) => {
            let topic = CreatePartitionsTopic::default().with_name(name).with_count(count as i32);
            let request = CreatePartitionsRequest::default().with_topics(vec![topic.with_assignments(None)]);
            let request = request.with_timeout_ms(CREATE.as_millis() as i32);
            let answer = ask(cluster, CREATE_PARTITIONS, &request).await;
            answer.map(|answer| {
                answer.results.into_iter().map(|topic| (topic.error_code, topic.error_message)).collect()
            })
        }
        None => {
            let topic = CreatableTopic::default().with_name(name).with_num_partitions(count as i32);
            let request = CreateTopicsRequest::default().with_topics(vec![topic.with_replication_factor(-1)]);
            let request = request.with_timeout_ms(CREATE.as_millis() as i32);
            let answer = ask(cluster, CREATE_TOPICS, &request).await;
            answer.map(|answer| {
                answer.topics.into_iter().map(|topic| (topic.error_code, topic.error_message)).collect()
            })
        }
    };
    let refused = made.and_then(|results: Vec<(i16, Option<StrBytes>)>| {
        match results.into_iter().find(|(error, _)| ![0, TOPIC_EXISTS].contains(error)) {
            Some((error, text)) => {
                Err(text.map_or_else(|| format!("error {error}"), |text| text.to_string()).into())
            }
            None => Ok(()),
        }
    });
    if let Err(error) = refused {
        return Err(format!(
            "cannot create the topic of view `{}`: {error}; allow the node `Create` and `Alter` on it, or \
             create it yourself: empty, with {count} partitions",
            view.topic
        ));
    }
    // The brokers know the topic a moment later.
    let until = Instant::now() + CREATE;
    while cluster.topic(&view.topic).is_none_or(|topic| topic.partitions.len() < count)
        && Instant::now() < until
    {
        sleep(SETTLE).await;
        cluster.follow([view.topic.as_str()]).await;
        _ = cluster.refresh().await;
    }
    Ok(())
}

/// Asks the controller.
async fn ask<R: Request>(cluster: &Cluster, version: i16, request: &R) -> Result<R::Response, BoxError> {
    let controller = cluster.controller().ok_or("the cluster has no controller now")?;
    cluster.ask(&controller, version, request, CREATE).await
}
