//! Finds out which brokers answer the node, and which of them are cut off from their cluster.

use std::collections::{BTreeMap, HashSet};
use std::pin::pin;
use std::sync::Arc;

use kafka_protocol::messages::MetadataRequest;
use node_part::retries::Retries;
use stream::metadata::{HEDGE_DELAY, Standing};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::REFRESH;
use crate::cluster::Cluster;

/// The brokers by their addresses, each with the reason if it does not answer.
pub(crate) type Health = BTreeMap<String, Option<String>>;

impl Cluster {
    /// Probes each address in every [`REFRESH`], and records the faults. A silent broker delays no probe of another. Never ends.
    pub(crate) async fn probe_forever(self: Arc<Self>, retries: Arc<Retries>) {
        let mut probes = JoinSet::new();
        let mut under_way = HashSet::new();
        loop {
            while let Some(Ok(address)) = probes.try_join_next() {
                under_way.remove(&address);
            }
            let addresses = self.roster().ranked();
            for address in addresses {
                if under_way.insert(address.clone()) {
                    probes.spawn(Arc::clone(&self).probe(address));
                }
            }
            sleep(HEDGE_DELAY).await;
            self.note_faults(&retries);
            self.access().close_idle();
            sleep(REFRESH - HEDGE_DELAY).await;
        }
    }

    /// Asks an address for its list of brokers. Returns the address.
    async fn probe(self: Arc<Self>, address: String) -> String {
        let request = MetadataRequest::default().with_topics(Some(Vec::new()));
        let mut response = pin!(self.ask_for_metadata(&address, &request));
        if timeout(HEDGE_DELAY, &mut response).await.is_err() {
            self.roster().note_late(&address);
            response.await;
        }
        address.clone()
    }

    /// Returns the state of the brokers that should answer.
    pub(crate) fn health(&self) -> Health {
        let has_brokers = !self.brokers().is_empty();
        let expected = self.expected();
        let roster = self.roster();
        let state = |address: String| {
            let failure = match roster.standing(&address) {
                Standing::Unknown if has_brokers => return None,
                Standing::Unknown => Some("the node has just started"),
                _ => roster.failure(&address),
            };
            Some((address, failure.map(str::to_owned)))
        };
        expected.into_iter().filter_map(state).collect()
    }

    /// Returns a message with a remedy for each broker that contradicts the others.
    pub(crate) fn disagreements(&self) -> Vec<String> {
        let roster = self.roster();
        roster.ranked().iter().filter_map(|address| disagreement(address, roster.standing(address))).collect()
    }

    /// Records the state of each address. A broker that has stopped, and that the cluster does not list, is no fault of the node.
    fn note_faults(&self, retries: &Retries) {
        let listed: Vec<String> = self.brokers().into_iter().filter_map(|id| self.broker(id)).collect();
        let roster = self.roster();
        for address in roster.ranked() {
            let fault = match roster.failure(&address) {
                Some(reason) if listed.contains(&address) => {
                    let remedy = "check the network to it, and its `advertised.listeners`";
                    Some(format!("broker {address} does not answer: {reason}; {remedy}"))
                }
                _ => disagreement(&address, roster.standing(&address)),
            };
            let task = format!("broker {address}");
            match fault {
                Some(fault) => retries.fail(&task, fault),
                None => retries.succeed(&task),
            }
        }
    }
}

fn disagreement(address: &str, standing: Standing) -> Option<String> {
    let problem = match standing {
        Standing::CutOff => {
            "is cut off from its cluster: other brokers do not list it, so the node avoids it"
        }
        Standing::Behind => "has outdated metadata, so the node avoids it",
        Standing::Disputed => "and another broker do not list each other, so one of them is cut off",
        Standing::Current | Standing::Unknown | Standing::Alias | Standing::Silent => return None,
    };
    Some(format!("broker {address} {problem}; check its log and its network to the controllers, or stop it"))
}
