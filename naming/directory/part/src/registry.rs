//! All registered nodes, alive or dead, with the facts by which an operator finds their machines.

use std::collections::BTreeMap;
use std::time::Duration;

use naming::NodeId;
use naming_directory::catalog::{Change, Event};
use naming_directory_client::Client;
use naming_directory_transport::wire::Freshness;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::{node_names, view};

/// The time limit of a lookup. The views that need it must also work without a directory.
const TIMEOUT: Duration = Duration::from_secs(1);

/// A registered node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Registered {
    /// Its last registration.
    #[serde(flatten)]
    pub node: view::Node,
    /// Its name, if it has published one.
    pub name: Option<String>,
    /// Seconds since its lease expired, without the time in which the directory had no leader. `None` while it lives.
    pub down_for_s: Option<u64>,
}

/// Returns the registered nodes as some replica has them, or none if no replica answers in time.
pub async fn lookup(client: &Client) -> BTreeMap<NodeId, Registered> {
    let (events, names) = tokio::join!(
        timeout(TIMEOUT, client.registrations(Freshness::Local)),
        timeout(TIMEOUT, node_names::list(client))
    );
    let mut nodes = from_events(&events.ok().and_then(Result::ok).unwrap_or_default());
    let mut names = names.ok().and_then(Result::ok).unwrap_or_default();
    nodes.iter_mut().for_each(|(node, registered)| registered.name = names.remove(node));
    nodes
}

/// Returns the nodes in the result of [`Client::registrations`], without their names.
pub(super) fn from_events(events: &[Event]) -> BTreeMap<NodeId, Registered> {
    let mut nodes = BTreeMap::<NodeId, Registered>::new();
    for event in events {
        match &event.change {
            Change::NodeUp { location, epoch } => {
                nodes.entry(location.node).or_default().node = view::Node::new(location, *epoch);
            }
            Change::NodeDown { node, down_ms, .. } => {
                nodes.entry(*node).and_modify(|registered| registered.down_for_s = Some(down_ms / 1000));
            }
            _ => {}
        }
    }
    nodes
}

/// Formats a number of seconds for people, as in `3 h 20 min`.
pub fn age(seconds: u64) -> String {
    match seconds {
        ..60 => format!("{seconds} s"),
        60..3600 => format!("{} min", seconds / 60),
        3600..86_400 => format!("{} h {} min", seconds / 3600, seconds % 3600 / 60),
        _ => format!("{} d {} h", seconds / 86_400, seconds % 86_400 / 3600),
    }
}
