//! Finds out which topics a client may read: by checks at its broker, and by the node's rules for hosts.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{FetchRequest, MetadataRequest};
use stream::fetch::{Rights, RightsCheck, TopicKey};
use stream::hosts::Operation;
use tokio::sync::oneshot;

use super::Requests;
use crate::cluster::{METADATA, topic_id, topic_name};
use crate::connection::{NodeRequest, decode_response};
use crate::reads::PermittedTopics;
use crate::{BoxError, codes};

/// The rights of a connection, and the check that is under way.
#[derive(Default)]
pub(super) struct ClientRights {
    known: Rights,
    in_flight: Option<(RightsCheck, oneshot::Receiver<Bytes>)>,
}

impl ClientRights {
    fn handle_response(&mut self, check: RightsCheck, message: Bytes) -> Result<(), BoxError> {
        let response = decode_response::<FetchRequest>(check.version(), message)?;
        self.known.handle_response(check, &response);
        Ok(())
    }

    /// Takes the result of the check in flight, if it has arrived.
    fn poll(&mut self) -> Result<(), BoxError> {
        let Some(Ok(message)) = self.in_flight.as_mut().map(|(_, response)| response.try_recv()) else {
            return Ok(());
        };
        self.in_flight.take().map_or(Ok(()), |(check, _)| self.handle_response(check, message))
    }

    /// Waits for the result of the check in flight, if there is one.
    async fn wait(&mut self) -> Result<(), BoxError> {
        let Some((check, response)) = self.in_flight.take() else { return Ok(()) };
        self.handle_response(check, response.await?)
    }
}

impl Requests {
    /// Returns the name of each topic, or an error code if the client may not read it. It waits only for rights that it does not know.
    pub(super) async fn permitted_topics(&mut self, keys: &[TopicKey]) -> Result<PermittedTopics, BoxError> {
        let cluster = Arc::clone(&self.relay.cluster);
        let arrived = Instant::now();
        let mut verdicts = self.check_rights(keys, arrived).await?;
        let has_lost_its_id = |(key, verdict): (&TopicKey, &Result<(), i16>)| {
            key.as_name().is_some() && *verdict == Err(codes::UNKNOWN_TOPIC_ID)
        };
        if keys.iter().zip(&verdicts).any(has_lost_its_id) {
            // The topic was deleted, and may have been made again.
            _ = cluster.refresh().await;
            verdicts = self.check_rights(keys, arrived).await?;
        }
        let permitted = keys.iter().zip(&verdicts).filter(|(_, verdict)| verdict.is_ok());
        let names = self.follow_topics(permitted.map(|(key, _)| key).collect()).await?;
        let rules = self.relay.rules.current()?;
        let name = |key: &TopicKey, verdict: Result<(), i16>| {
            let unknown =
                if key.as_name().is_some() { codes::UNKNOWN_TOPIC } else { codes::UNKNOWN_TOPIC_ID };
            verdict.map_err(|code| if code == codes::UNKNOWN_TOPIC_ID { unknown } else { code })?;
            let name = names.get(key).ok_or(unknown)?;
            if rules.refuse(&self.identity, Operation::Read, name) {
                return Err(codes::TOPIC_REFUSED);
            }
            Ok(name.to_owned())
        };
        Ok(keys.iter().zip(verdicts).map(|(key, verdict)| (key.clone(), name(key, verdict))).collect())
    }

    /// Has the node follow topics that the client may read. Returns the names of those that exist.
    async fn follow_topics(&mut self, keys: Vec<&TopicKey>) -> Result<HashMap<TopicKey, String>, BoxError> {
        let cluster = Arc::clone(&self.relay.cluster);
        let known = cluster.metadata();
        let mut names = HashMap::new();
        let mut unknown = Vec::new();
        for key in keys {
            match key {
                TopicKey::Name(name) if known.topics.contains_key(&**name) => {
                    _ = names.insert(key.clone(), name.to_string())
                }
                TopicKey::Name(name) => {
                    unknown.push(MetadataRequestTopic::default().with_name(Some(topic_name(name))))
                }
                TopicKey::Id(id) => match known.topic_name(id.as_u128()) {
                    Some(name) => _ = names.insert(key.clone(), name.to_owned()),
                    None => unknown.push(topic_id(id.as_u128())),
                },
            }
        }
        let known_count = names.len();
        if !unknown.is_empty() {
            // The client asks, because the node may lack the right to see a name. A topic that does not exist then costs the node no lookup.
            let request =
                MetadataRequest::default().with_topics(Some(unknown)).with_allow_auto_topic_creation(false);
            for topic in self.ask(METADATA, &request).await?.topics {
                let (Some(name), 0) = (topic.name, topic.error_code) else { continue };
                names.insert(TopicKey::Id(topic.topic_id), name.to_string());
                names.insert(TopicKey::Name(name.as_str().into()), name.to_string());
            }
        }
        cluster.note_use(names.values().map(String::as_str));
        // The node may know the name of a new topic from an earlier one with another id.
        if names.len() > known_count {
            _ = cluster.refresh().await;
        }
        Ok(names)
    }

    /// Returns the broker's verdict on each topic.
    async fn check_rights(
        &mut self,
        keys: &[TopicKey],
        arrived: Instant,
    ) -> Result<Vec<Result<(), i16>>, BoxError> {
        let checked = self.keys_to_check(keys);
        self.rights.poll()?;
        while let Some(check) = self.rights.known.missing_check(&checked, arrived, Instant::now()) {
            if self.rights.in_flight.is_none() {
                self.send_check(check).await?;
            }
            self.rights.wait().await?;
        }
        let verdict = |key| self.rights.known.verdict(key, arrived).unwrap_or(Err(codes::TOPIC_REFUSED));
        let verdicts = checked.iter().map(verdict).collect();
        self.renew_rights(keys).await?;
        Ok(verdicts)
    }

    /// Begins to check the rights again if they expire soon. These checks also keep the broker from closing the idle connection.
    pub(super) async fn renew_rights(&mut self, keys: &[TopicKey]) -> Result<(), BoxError> {
        self.rights.poll()?;
        if self.rights.in_flight.is_some() {
            return Ok(());
        }
        match self.rights.known.renewal(&self.keys_to_check(keys), Instant::now()) {
            Some(check) => self.send_check(check).await,
            None => Ok(()),
        }
    }

    /// Replaces names with the ids that the node knows. A check then also reveals that a topic was deleted and made again.
    fn keys_to_check(&self, keys: &[TopicKey]) -> Vec<TopicKey> {
        let metadata = self.relay.cluster.metadata();
        let by_id = |key: &TopicKey| Some(TopicKey::Id(metadata.topics.get(key.as_name()?)?.topic_id));
        keys.iter().map(|key| by_id(key).unwrap_or_else(|| key.clone())).collect()
    }

    async fn send_check(&mut self, check: RightsCheck) -> Result<(), BoxError> {
        let (request, response) =
            NodeRequest::new(check.version(), &check.message(), self.client_info.client_id.clone())?;
        self.rights.in_flight = Some((check, response.message));
        self.send_for_node(request).await
    }
}
