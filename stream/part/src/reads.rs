//! Tells the fetcher which records are behind the topics that clients and peers name, and counts what clients get.

mod unsent;

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;

use kafka_protocol::messages::{FetchRequest, FetchResponse};
use kafka_protocol::protocol::Encodable as _;
use node_budget::{Budget, Permit};
use parking_lot::Mutex;
use stream::fetch::{ClientInfo, PartitionUsage, Subject, TopicKey};
use stream::view_topics::Lifetime;

use self::unsent::Unsent;
use crate::fetches::Fetches;
use crate::view::{ByTopic, MODULE, Options, Rule, View, Views};
use crate::{BoxError, codes};

/// Maximum number of compiled predicates of peers.
const MAX_PEER_VIEWS: usize = 256;

pub(crate) struct Reads {
    pub(crate) fetches: Arc<Fetches>,
    pub(crate) views: Views,
    /// The views that peers read, by their predicate and options.
    peer_views: Mutex<HashMap<(String, Options), Arc<View>>>,
    /// The responses that clients have not taken yet.
    pub(crate) unsent: Unsent,
    /// The responses that peers have not taken yet. The fabric ends the call of a slow peer.
    unsent_to_peers: Unsent,
}

/// The name of each topic in a client's request, or an error code if the client may not read it.
pub(crate) type PermittedTopics = HashMap<TopicKey, Result<String, i16>>;

/// The topics of a client's request.
pub(crate) struct ClientTopics {
    names: PermittedTopics,
    pub(crate) subjects: HashMap<TopicKey, Result<Subject, i16>>,
    /// Keeps the views of the subjects, even if a reload replaces them.
    views: Arc<ByTopic>,
}

impl Reads {
    pub(crate) fn new(fetches: Arc<Fetches>, budget: &Budget) -> Arc<Self> {
        Arc::new(Self {
            fetches,
            views: Views::default(),
            peer_views: Mutex::default(),
            unsent: Unsent::new(budget),
            unsent_to_peers: Unsent::new(budget),
        })
    }

    /// Finds the topic or the view behind each name.
    pub(crate) fn client_topics(&self, names: PermittedTopics) -> ClientTopics {
        let views = self.views.served();
        let metadata = self.fetches.cluster.metadata();
        let subject = |name: &Result<String, i16>| {
            let name = name.as_ref().map_err(|code| *code)?;
            let Some(view) = views.get(name) else {
                return Ok(Subject { topic: name.as_str().into(), view: None });
            };
            match self.views.lifetime(view, &metadata) {
                Lifetime::Current(source_id) if !self.views.is_withheld(view) => {
                    Ok(self.fetches.subject_of_view(view, &view.source, source_id))
                }
                // If the source exists, this is an error after which consumers keep their offsets, and try again.
                _ => Err(metadata.why_no_leader(&view.source, 0)),
            }
        };
        let subjects = names.iter().map(|(key, name)| (key.clone(), subject(name))).collect();
        ClientTopics { names, subjects, views }
    }

    /// Counts the partitions of a response to a client.
    pub(crate) fn count(&self, topics: &ClientTopics, usages: &[PartitionUsage]) {
        let counts = &self.fetches.counts;
        for of_topic in usages.chunk_by(|left, right| left.topic == right.topic) {
            let Some(Ok(name)) = topics.names.get(&of_topic[0].topic) else { continue };
            let flow = counts.topic(name);
            for usage in of_topic {
                flow.add(usage.source, usage.sent);
                flow.add_failures(name, &usage.failures);
                if let Some(lag) = usage.lag {
                    flow.note_lag(usage.partition, lag);
                }
            }
            if of_topic.iter().any(|usage| usage.error_code == codes::TOPIC_REFUSED) {
                let source = topics.views.get(name).map_or(name, |view| &view.source);
                counts.note_failure(
                    name,
                    Some(format!("the node may not read `{source}`; allow its user `Read` on it")),
                );
            }
            if let Some(usage) = of_topic.iter().find(|usage| is_broker_failure(usage.error_code))
                && let Err(error) = codes::check(usage.error_code)
            {
                let partition = usage.partition;
                counts.note_stop(
                    name,
                    partition,
                    format!("partition {partition} cannot be read: {error}; see the log of its leader"),
                );
            }
        }
    }

    /// Answers a peer's request for the records that a view shows of the request's topics.
    /// The permit counts the response, as `version` encodes it.
    ///
    /// # Errors
    /// If another request has taken over the peer's fetch session.
    pub(crate) async fn respond_to_peer(
        &self,
        request: &FetchRequest,
        version: i16,
        view: &Arc<View>,
        client: ClientInfo,
    ) -> Result<(FetchResponse, Vec<PartitionUsage>, Option<Permit>), BoxError> {
        let fetches = &self.fetches;
        let accepted = fetches.with_fetcher(|fetcher, now| {
            let consumer = fetcher.consumer_of_peer(request)?;
            Ok((consumer, fetcher.handle_request(consumer, request, client, now)?))
        });
        let (consumer, topics) = match accepted {
            Ok(accepted) => accepted,
            Err(code) => return Ok((FetchResponse::default().with_error_code(code), Vec::new(), None)),
        };
        let mut subjects = HashMap::new();
        for key in topics {
            let TopicKey::Id(id) = key else { return Err("it names a topic without its id".into()) };
            let source = fetches.cluster.find_name(id.as_u128()).await;
            subjects.insert(key, source.map(|source| fetches.subject_of_view(view, &source, id.as_u128())));
        }
        let mut attempts = self.unsent_to_peers.attempts();
        loop {
            let response = pin!(fetches.response(consumer, &subjects, attempts.limits));
            let response = attempts.run(response).await.ok_or("its fetch session has ended")?;
            let (message, usages) = response.into_message();
            let len = message.compute_size(version)?;
            if attempts.try_count(len) {
                fetches.with_fetcher(|fetcher, _| fetcher.end_request(consumer));
                return Ok((message, usages, attempts.permit));
            }
            drop(message);
            attempts.wait_for_room(len).await;
        }
    }

    /// Returns the view with a peer's rule.
    ///
    /// # Errors
    /// If this node does not understand the predicate, or has no view with this module.
    pub(crate) fn view_for_peer(&self, rule: &str, options: Options) -> Result<Arc<View>, BoxError> {
        if rule.starts_with(MODULE) {
            let view = self.views.served().values().find(|view| view.has_rule(rule, &options)).cloned();
            return Ok(
                view.ok_or("this node has no view with the module and the options that the peer asks for")?
            );
        }
        let key = (rule.to_owned(), options.clone());
        if let Some(view) = self.peer_views.lock().get(&key) {
            return Ok(Arc::clone(view));
        }
        let view = Arc::new(View::new(
            String::new(),
            String::new(),
            rule.to_owned(),
            Rule::predicate(rule)?,
            options,
        ));
        let mut peer_views = self.peer_views.lock();
        if peer_views.len() >= MAX_PEER_VIEWS {
            peer_views.clear();
        }
        peer_views.insert(key, Arc::clone(&view));
        Ok(view)
    }
}

/// Returns whether the error of a partition says that a broker cannot read its log. A view that stops reports its own error.
fn is_broker_failure(code: i16) -> bool {
    ![0, codes::OUT_OF_RANGE, codes::TOPIC_REFUSED, codes::UNKNOWN].contains(&code)
        && !codes::means_old_metadata(code)
}
