//! Marks the topic of a view with its source, and deletes it when that source is gone. [`stream::view_topics`] has the decisions.

use futures_util::future::join_all;
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{DeleteTopicsRequest, IncrementalAlterConfigsRequest};
use stream::view_topics::{Lifetime, MARK_SETTING};

use super::settings::{TOPIC, read_mark};
use super::{ADMIN_TIMEOUT, ask_controller, first_error, has_records, settle};
use crate::cluster::{Cluster, metadata_request};
use crate::codes::UNKNOWN_TOPIC_ID;
use crate::view::{View, Views};

/// The first version that deletes a topic by its id.
const DELETE_TOPICS: i16 = 6;
/// The version in which the node changes a setting.
const ALTER_CONFIGS: i16 = 1;

/// Deletes the topic of a view if it has outlived its source. The error is a fault with its remedy.
pub(super) async fn delete_if_outlived(cluster: &Cluster, view: &View, views: &Views) -> Result<(), String> {
    let View { topic, source, .. } = view;
    let metadata = cluster.metadata();
    match views.lifetime(view, &metadata) {
        Lifetime::Current(_) | Lifetime::Unknown => return Ok(()),
        Lifetime::Outlived => {}
        Lifetime::Foreign => {
            return Err(format!(
                "view `{topic}` is not served, because the offsets of its groups belong to another source than `{source}`; \
                 rename the view, or delete the topic `{topic}` once no node has the old view"
            ));
        }
    }
    let fault = |reason: &str| {
        format!(
            "view `{topic}` is not served, because `{source}` was created again, and the node cannot delete the view's topic: {reason}; \
             allow the node `Delete` on `{topic}`, or delete that topic yourself"
        )
    };
    let request = metadata_request([topic.as_str(), source]);
    let witness = async |broker: &str| {
        let own = cluster.ask_for_metadata(broker, &request).await?;
        Some((own, read_mark(cluster, broker, topic).await))
    };
    let witnesses = join_all(metadata.brokers.values().map(|broker| witness(&broker.address))).await;
    let witnesses: Vec<_> = witnesses.into_iter().flatten().collect();
    if !views.with_topics(|topics| topics.is_outlived_for_all(topic, source, &metadata, &witnesses)) {
        return Err(fault("its brokers do not confirm the change"));
    }
    if has_records(cluster, &[topic]).await.0 != [Some(false)] {
        return Err(fault("it may have records"));
    }
    // By its id, so that a second node does not delete the new topic.
    let Some(id) = metadata.topics.get(topic).map(|topic| topic.topic_id) else { return Ok(()) };
    let request = DeleteTopicsRequest::default()
        .with_topics(vec![DeleteTopicState::default().with_topic_id(id)])
        .with_timeout_ms(ADMIN_TIMEOUT.as_millis() as i32);
    let response = ask_controller(cluster, DELETE_TOPICS, &request).await.map_err(|error| fault(&error))?;
    let results = response.responses.into_iter().map(|result| (result.error_code, result.error_message));
    first_error(results, UNKNOWN_TOPIC_ID).map_err(|error| fault(&error))?;
    tracing::warn!(
        view = topic,
        source,
        "the source of a view was created again, so the view's groups lose their offsets too"
    );
    settle(cluster, view, |metadata| metadata.topic_id(topic) != Some(id.as_u128())).await;
    Ok(())
}

/// Writes the mark of a view's topic, if it has none. The error is a message with a remedy.
pub(super) async fn mark(cluster: &Cluster, view: &View, views: &Views) -> Result<(), String> {
    let View { topic, source, .. } = view;
    let metadata = cluster.metadata();
    let Some(mark) = views.with_topics(|topics| topics.missing_mark(topic, source, &metadata)) else {
        return Ok(());
    };
    let setting =
        AlterableConfig::default().with_name(MARK_SETTING.into()).with_value(Some(mark.to_string().into()));
    let resource = AlterConfigsResource::default()
        .with_resource_type(TOPIC)
        .with_resource_name(topic.clone().into())
        .with_configs(vec![setting]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let written = ask_controller(cluster, ALTER_CONFIGS, &request).await.and_then(|response| {
        first_error(response.responses.into_iter().map(|result| (result.error_code, result.error_message)), 0)
    });
    written.map_err(|error| {
        format!(
            "the node cannot store in the topic `{topic}` which source it belongs to, and would miss it if `{source}` is created again \
             while all nodes are down: {error}; allow its user `AlterConfigs` on `{topic}`"
        )
    })
}
