//! Finds out which brokers answer the node.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use kafka_protocol::messages::ApiVersionsRequest;
use node_part::retries::Retries;

use crate::cluster::Cluster;

/// The brokers by their addresses, each with the reason if it does not answer.
pub(crate) type Health = BTreeMap<String, Option<String>>;

impl Cluster {
    /// Asks all brokers for a sign of life.
    pub(crate) async fn probe(&self) {
        let expected = self.expected();
        self.health.lock().retain(|broker, _| expected.contains(broker));
        let probe = |broker: String| async move {
            let answer = self.ask(&broker, 0, &ApiVersionsRequest::default(), Duration::ZERO).await;
            let before = self.health.lock().insert(broker, answer.as_ref().err().map(ToString::to_string));
            if answer.is_err() && before == Some(None) {
                self.restarted.notify_one();
            }
        };
        join_all(expected.into_iter().map(probe)).await;
    }

    /// Records the last probe of each broker that the cluster lists as alive. A broker that has stopped is no fault of the node.
    pub(crate) fn note_silent_brokers(&self, retries: &Retries) {
        let listed: Vec<String> = self.brokers().into_iter().filter_map(|id| self.broker(id)).collect();
        for (broker, failure) in self.health.lock().iter() {
            let task = format!("broker {broker}");
            match failure {
                Some(reason) if listed.contains(broker) => {
                    let remedy = "check the network to it, and its `advertised.listeners`";
                    retries.fail(&task, format!("broker {broker} does not answer: {reason}; {remedy}"));
                }
                _ => retries.succeed(&task),
            }
        }
    }
}
