//! Asks all nodes for the status of their replicas.

use std::collections::BTreeMap;

use naming::{NodeId, Rack};
use naming_directory::catalog::Change;
use naming_directory_transport::wire;

use crate::{Client, Error};

/// The answers of all nodes.
#[derive(Debug, Default)]
pub struct Survey {
    /// The nodes with a valid lease.
    pub registered: BTreeMap<NodeId, Rack>,
    /// The answers of these and other nodes.
    pub answers: BTreeMap<NodeId, wire::Description>,
}

/// Asks all registered nodes and all members of shards.
pub(super) async fn survey(client: &Client) -> Result<Survey, Error> {
    let mut survey = Survey::default();
    for event in client.nodes().await? {
        if let Change::NodeUp { location, .. } = event.change {
            survey.registered.insert(location.node, location.rack);
        }
    }
    let nodes = survey.registered.keys().copied().chain(client.shards().contacts()).collect();
    (survey.answers, _) = client.describe_with_members(nodes).await;
    survey.answers.values().flat_map(|answer| &answer.shards).for_each(|shard| client.shards().learn(shard));
    Ok(survey)
}
