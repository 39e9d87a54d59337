//! Answers requests for offsets that name a view. The node sends them for the view's source.

use std::time::Duration;

use kafka_protocol::messages::TopicName;
use kafka_protocol::protocol::Request;
use stream::fetch::TopicKey;

use super::Requests;
use crate::BoxError;
use crate::cluster::topic_name;

/// Returns the topics in a request or a response.
type List<M, T> = fn(&mut M) -> &mut Vec<T>;
/// Returns the name of a topic in a request or a response.
type Name<T> = fn(&mut T) -> &mut TopicName;

impl Requests {
    pub(super) fn has_views<'n>(&self, mut names: impl Iterator<Item = &'n TopicName>) -> bool {
        let views = self.relay.reads.views.served();
        names.any(|name| views.contains_key(name.as_str()))
    }

    /// Sends a request for the source of each view in the node's name, and one for all other topics in the client's name.
    ///
    /// The functions return the topics of the request and of the response, and their names.
    pub(super) async fn ask_by_topic<R: Request + Clone, T, A>(
        &mut self,
        mut request: R,
        version: i16,
        (request_topics, request_name): (List<R, T>, Name<T>),
        (response_topics, response_name): (List<R::Response, A>, Name<A>),
    ) -> Result<R::Response, BoxError> {
        let mut all = std::mem::take(request_topics(&mut request));
        let keys: Vec<_> =
            all.iter_mut().map(|topic| TopicKey::Name(request_name(topic).as_str().into())).collect();
        let permitted = self.permitted_topics(&keys).await?;
        let views = self.relay.reads.views.served();
        let mut of_views = Vec::new();
        let mut others = Vec::new();
        for (mut topic, key) in all.into_iter().zip(&keys) {
            let Some(view) = permitted.get(key).and_then(|name| views.get(name.as_ref().ok()?)) else {
                others.push(topic);
                continue;
            };
            // Several views may have the same source, which a request must not name twice.
            *request_name(&mut topic) = topic_name(&view.source);
            let mut for_source = request.clone();
            *request_topics(&mut for_source) = vec![topic];
            let response = self.relay.cluster.ask(&self.address, version, &for_source, Duration::ZERO).await;
            let mut response = response.inspect_err(|_| self.in_flight.fail_newest())?;
            for mut topic in response_topics(&mut response).drain(..) {
                *response_name(&mut topic) = topic_name(&view.topic);
                of_views.push(topic);
            }
        }
        *request_topics(&mut request) = others;
        let mut response = self.ask(version, &request).await?;
        response_topics(&mut response).extend(of_views);
        Ok(response)
    }
}
