//! Status, metrics, and the route `/api/kafka/try` of the admin server.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Json, Response};
use axum::routing::get;
use node_part::metrics::Metrics;
use node_part::report::{Traffic, Upstream};
use node_part::right::private;
use serde::{Deserialize, Serialize};

use crate::counts::TopicStatus;
use crate::{KafkaPart, trial};

/// The beginnings of the troubles and faults whose cause is the cluster.
const OUTAGES: [&str; 3] = ["no broker answers", "no Kafka broker answers", "broker "];

/// Kafka in `/api/status`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct KafkaStatus {
    /// Address for clients.
    pub(crate) listen: String,
    pub(crate) brokers: usize,
    /// Brokers that do not answer, are cut off or refuse fetch sessions, and rights that the node lacks.
    #[serde(default)]
    pub(crate) problems: Vec<String>,
    /// Nodes to which clients can go if this one dies.
    #[serde(default)]
    pub(crate) peers: Vec<String>,
    pub(crate) connections: usize,
    /// Bytes of records that are in memory.
    pub(crate) memory_bytes: u64,
    /// Bytes of records from brokers, from other nodes, and to other nodes.
    pub(crate) broker_bytes: u64,
    pub(crate) node_bytes: u64,
    pub(crate) given_bytes: u64,
    pub(crate) unreadable_batches: u64,
    /// Topics and views that are read.
    pub(crate) topics: Vec<TopicStatus>,
}

#[derive(Deserialize)]
struct Asked {
    source: String,
    r#where: String,
    last: u64,
}

pub(crate) fn router(part: Arc<KafkaPart>) -> Router {
    Router::new().route("/api/kafka/try", get(try_predicate)).with_state(part)
}

async fn try_predicate(State(part): State<Arc<KafkaPart>>, Query(asked): Query<Asked>) -> Response {
    match trial::run(&part.relay.reads, &asked.source, &asked.r#where, asked.last).await {
        Ok(trial) => Json(trial).into_response(),
        Err(error) => (StatusCode::BAD_REQUEST, format!("{error}\n")).into_response(),
    }
}

fn names_outage(problem: &str) -> bool {
    OUTAGES.iter().any(|start| problem.starts_with(start))
}

impl KafkaPart {
    pub(crate) fn describe(&self) -> KafkaStatus {
        let reads = &self.relay.reads;
        let (views, counts) = (reads.views.configured(), &reads.fetches.counts);
        for view in &views {
            // A view that nobody reads is shown, too.
            counts.topic(&view.topic);
        }
        let source = |topic: TopicStatus| {
            let view = views.iter().find(|view| view.topic == topic.topic);
            let failure = view.and_then(|view| reads.views.failure(view)).or(topic.failure);
            TopicStatus { source: view.map(|view| view.source.clone()), failure, ..topic }
        };
        KafkaStatus {
            listen: self.config.listen.to_string(),
            brokers: self.relay.cluster.brokers().len(),
            problems: self.problems(),
            peers: self.relay.peers.addresses().iter().map(ToString::to_string).collect(),
            connections: self.admission.open(),
            memory_bytes: reads.fetches.cached_bytes(),
            broker_bytes: counts.broker_bytes.get(),
            node_bytes: counts.node_bytes.get(),
            given_bytes: counts.given_bytes.get(),
            unreadable_batches: counts.unreadable_batches.get(),
            topics: counts.topics().into_iter().map(source).collect(),
        }
    }

    /// Returns the cluster for the view of the fleet. Its name is the list of `brokers`, which a node knows even if none answers.
    pub(crate) fn upstream(&self) -> Upstream {
        let counts = &self.relay.reads.fetches.counts;
        let traffic = Traffic {
            served_bytes: counts.served_bytes(),
            peer_bytes: counts.node_bytes.get(),
            origin_bytes: counts.broker_bytes.get(),
            fetched_bytes: counts.broker_bytes.get(),
            ..self.relay.responses.traffic()
        };
        let mut brokers = self.config.brokers.clone();
        brokers.sort();
        let of_brokers = self.retries.faults().into_iter().find(|fault| names_outage(fault));
        Upstream {
            kind: "kafka".to_owned(),
            name: brokers.join(", "),
            traffic,
            problem: self.no_broker().or(of_brokers),
        }
    }

    /// Returns a trouble if all brokers are silent. Clients can work while any broker answers.
    pub(crate) fn no_broker(&self) -> Option<String> {
        let health = self.relay.cluster.health();
        let silent: Option<Vec<_>> =
            health.iter().map(|(broker, why)| Some(format!("{broker}: {}", why.as_ref()?))).collect();
        let first = silent?.into_iter().next()?;
        Some(format!("no broker answers: {first}; check `brokers` in [kafka], and that they run"))
    }

    /// Returns whether the cluster is the cause of a trouble or a fault. While no broker answers, all background tasks fail.
    pub(crate) fn is_caused_by_cluster(&self, problem: &str) -> bool {
        names_outage(problem)
            || self.no_broker().is_some() && self.retries.faults().iter().any(|fault| fault == problem)
    }

    /// Returns a fault for each view that is off, and for each topic or view at which consumers are stuck.
    pub(crate) fn topic_faults(&self) -> Vec<String> {
        let reads = &self.relay.reads;
        let mut reasons = reads.fetches.counts.obstacles();
        for view in reads.views.configured() {
            reasons.extend(reads.views.failure(&view).map(|reason| (view.topic.clone(), reason)));
        }
        reasons
            .iter()
            .map(|(topic, reason)| format!("`{topic}` is not served: {}", private(reason)))
            .collect()
    }

    fn problems(&self) -> Vec<String> {
        let refusing = self.relay.reads.fetches.brokers_without_sessions().into_iter().map(|broker| {
            format!(
                "broker {broker} refuses fetch sessions, so each fetch lists all partitions; \
                 raise its `max.incremental.fetch.session.cache.slots`"
            )
        });
        let health = self.relay.cluster.health();
        let away = health.iter().filter_map(|(broker, reason)| {
            Some(format!("broker {broker} does not answer: {}", reason.as_ref()?))
        });
        let brokers = away.chain(self.relay.cluster.disagreements()).chain(refusing);
        brokers
            .chain(self.relay.rules.fault())
            .chain(self.compaction.problem())
            .chain(self.relay.reads.views.problems())
            .collect()
    }

    pub(crate) fn collect(&self, metrics: &mut Metrics) {
        let status = self.describe();
        for (broker, failure) in self.relay.cluster.health() {
            let (help, labels) = ("1 if the broker answers the node.", [("broker", broker.as_str())]);
            metrics.gauge("smartswitch_kafka_broker_alive", help, &labels, failure.is_none().into());
        }
        let throttled = self.relay.reads.fetches.counts.throttled_reads.get();
        for (name, help, value) in [
            ("throttled_reads", "Reads that brokers delayed because of a quota.", throttled),
            ("broker_bytes", "Bytes of records that brokers sent.", status.broker_bytes),
            ("node_bytes", "Bytes of records that other nodes sent.", status.node_bytes),
            ("given_bytes", "Bytes of records sent to peers.", status.given_bytes),
            ("unreadable_batches", "Damaged batches that views skipped.", status.unreadable_batches),
        ] {
            metrics.counter(&format!("smartswitch_kafka_{name}_total"), help, &[], value);
        }
        let help = "Bytes of records in memory.";
        metrics.gauge("smartswitch_kafka_memory_bytes", help, &[], status.memory_bytes as f64);
        for topic in &status.topics {
            let labels = [("topic", topic.topic.as_str())];
            for (name, help, value) in [
                ("records_in", "Records that consumers would have read without the node.", topic.records_in),
                ("bytes_in", "Bytes that consumers would have read without the node.", topic.bytes_in),
                ("records_failed", "Records that a view could not evaluate.", topic.records_failed),
                ("records_out", "Records that consumers got.", topic.records_out),
                ("bytes_out", "Bytes that consumers got.", topic.bytes_out),
            ] {
                metrics.counter(&format!("smartswitch_kafka_topic_{name}_total"), help, &labels, value);
            }
            let help = "Records between the slowest reader and the end.";
            metrics.gauge("smartswitch_kafka_topic_lag", help, &labels, topic.lag as f64);
            let help = "1 if consumers get no records because of an error.";
            metrics.gauge("smartswitch_kafka_topic_stopped", help, &labels, topic.failure.is_some().into());
        }
        self.relay.responses.collect(metrics);
        self.admission.metrics(metrics, "smartswitch_kafka", &[]);
    }
}
