//! The topics behind views. They are real and empty, so that the brokers keep the committed offsets and access rules of views.
//!
//! `lifetime` ties each to its source, and `settings` reads the settings of topics.

mod lifetime;
pub(crate) mod settings;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::{CreatePartitionsRequest, CreateTopicsRequest};
use kafka_protocol::protocol::{Request, StrBytes};
use stream::metadata::Metadata;
use stream::view_topics::Lifetime;
use tokio::time::{Instant, sleep};

use crate::cluster::{Cluster, topic_name};
use crate::codes::TOPIC_EXISTS;
use crate::offsets::{End, Partition};
use crate::view::{View, Views};

/// The versions in which the node makes topics and partitions.
const CREATE_TOPICS: i16 = 5;
const CREATE_PARTITIONS: i16 = 2;
/// Pause between two looks for a new topic.
const SETTLE: Duration = Duration::from_millis(100);
/// How long the brokers may take to create, change or delete a topic.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Finds out which topics with the names of `candidates` have records, to which sources they belong, and which sources are compacted.
/// If a broker does not answer, the last result stays.
pub(crate) async fn inspect(cluster: &Cluster, candidates: &[Arc<View>], views: &Views) {
    cluster.follow(candidates.iter().flat_map(|view| [view.topic.as_str(), &view.source])).await;
    let names: Vec<&str> = candidates.iter().map(|view| view.topic.as_str()).collect();
    let (results, ends) = has_records(cluster, &names).await;
    for (name, result) in names.into_iter().zip(results) {
        if let Some(is_occupied) = result {
            views.note_occupied(name, is_occupied);
        }
    }
    views.note_ends(ends);
    settings::read_for_views(cluster, candidates, views).await;
}

/// Returns for each topic whether it has records, or `None` if a leader does not say. Also returns the ends of the partitions.
async fn has_records(cluster: &Cluster, names: &[&str]) -> (Vec<Option<bool>>, HashMap<Partition, i64>) {
    let mut partitions = Vec::new();
    for name in names {
        let count = partition_count(&cluster.metadata(), name).unwrap_or(0);
        partitions.extend((0..count).map(|index| ((*name).to_owned(), index)));
    }
    let ends = cluster.offsets(&partitions, End::Latest).await;
    let starts = cluster.offsets(&partitions, End::Earliest).await;
    let of_topic = |name: &&str| {
        let own = partitions.iter().filter(|(topic, _)| topic == name);
        let results: Vec<_> =
            own.map(|partition| Some(starts.get(partition)?.0 < ends.get(partition)?.0)).collect();
        [Some(true), None].into_iter().find(|result| results.contains(result)).unwrap_or(Some(false))
    };
    let results = names.iter().map(of_topic).collect();
    (results, ends.into_iter().map(|(partition, (offset, _))| (partition, offset)).collect())
}

fn partition_count(metadata: &Metadata, topic: &str) -> Option<i32> {
    Some(metadata.topics.get(topic)?.partitions.len() as i32)
}

/// Gives a view a topic that belongs to its present source, and has as many partitions. The error is a fault with its remedy.
pub(crate) async fn maintain(cluster: &Cluster, view: &Arc<View>, views: &Views) -> Result<(), String> {
    let old_id = cluster.metadata().topic_id(&view.topic);
    lifetime::delete_if_outlived(cluster, view, views).await?;
    create_or_grow(cluster, view).await?;
    if cluster.metadata().topic_id(&view.topic) != old_id {
        inspect(cluster, std::slice::from_ref(view), views).await;
    }
    if views.lifetime(view, &cluster.metadata()) == Lifetime::Unknown {
        return Err(format!(
            "view `{}` is not served, because the node cannot read the settings of its topic; check the brokers' logs",
            view.topic
        ));
    }
    views.note_problem(&view.topic, lifetime::mark(cluster, view, views).await.err());
    Ok(())
}

async fn create_or_grow(cluster: &Cluster, view: &View) -> Result<(), String> {
    let metadata = cluster.metadata();
    let Some(count) = partition_count(&metadata, &view.source) else {
        return Err(format!(
            "`{}`, the source of view `{}`, does not exist yet, or the node may not read it; \
             create it, or allow the node `Describe` and `Read` on it",
            view.source, view.topic
        ));
    };
    let name = topic_name(&view.topic);
    let timeout_ms = ADMIN_TIMEOUT.as_millis() as i32;
    let made = match partition_count(&metadata, &view.topic) {
        Some(own) if own >= count => return Ok(()),
        Some(_) => {
            let topic = CreatePartitionsTopic::default().with_name(name).with_count(count);
            let request = CreatePartitionsRequest::default().with_topics(vec![topic.with_assignments(None)]);
            let answer =
                ask_controller(cluster, CREATE_PARTITIONS, &request.with_timeout_ms(timeout_ms)).await;
            answer.and_then(|answer| {
                first_error(
                    answer.results.into_iter().map(|topic| (topic.error_code, topic.error_message)),
                    0,
                )
            })
        }
        None => {
            let topic = CreatableTopic::default().with_name(name).with_num_partitions(count);
            let request = CreateTopicsRequest::default().with_topics(vec![topic.with_replication_factor(-1)]);
            let answer = ask_controller(cluster, CREATE_TOPICS, &request.with_timeout_ms(timeout_ms)).await;
            answer.and_then(|answer| {
                let results = answer.topics.into_iter().map(|topic| (topic.error_code, topic.error_message));
                first_error(results, TOPIC_EXISTS)
            })
        }
    };
    if let Err(error) = made {
        return Err(format!(
            "cannot create the topic of view `{}`: {error}; allow the node `Create` and `Alter` on it, or \
             create it yourself: empty, with {count} partitions",
            view.topic
        ));
    }
    settle(cluster, view, |metadata| partition_count(metadata, &view.topic) >= Some(count)).await;
    Ok(())
}

/// Refreshes the metadata until it shows a change of a view's topic. The brokers learn of that a moment after the controller.
async fn settle(cluster: &Cluster, view: &View, has_changed: impl Fn(&Metadata) -> bool) {
    let until = Instant::now() + ADMIN_TIMEOUT;
    while !has_changed(&cluster.metadata()) && Instant::now() < until {
        sleep(SETTLE).await;
        cluster.note_use([view.topic.as_str()]);
        _ = cluster.refresh().await;
    }
}

/// Returns the first error among the codes and messages of a response. The code `tolerated` says that another node was faster.
fn first_error(
    mut results: impl Iterator<Item = (i16, Option<StrBytes>)>,
    tolerated: i16,
) -> Result<(), String> {
    match results.find(|(code, _)| ![0, tolerated].contains(code)) {
        Some((code, text)) => Err(text.map_or_else(|| format!("error {code}"), |text| text.to_string())),
        None => Ok(()),
    }
}

async fn ask_controller<R: Request>(
    cluster: &Cluster,
    version: i16,
    request: &R,
) -> Result<R::Response, String> {
    let controller = cluster.controller().ok_or("the cluster has no controller now")?;
    cluster.ask(&controller, version, request, ADMIN_TIMEOUT).await.map_err(|error| error.to_string())
}
