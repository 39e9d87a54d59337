//! Finds out which topics a client may read: by checks at its broker, and by the node's rules for hosts.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use kafka_protocol::messages::FetchRequest;
use stream::fetch::{Rights, RightsCheck, TopicKey};
use stream::hosts::Operation;
use tokio::sync::oneshot;

use super::Requests;
use crate::connection::{NodeRequest, decode_response};
use crate::reads::PermittedTopics;
use crate::{BoxError, codes};

/// The rights of a connection, and the check that is under way.
#[derive(Default)]
pub(super) struct ClientRights {
    rights: Rights,
    in_flight: Option<(RightsCheck, oneshot::Receiver<Bytes>)>,
}

impl ClientRights {
    fn handle_response(&mut self, check: RightsCheck, message: Bytes) -> Result<(), BoxError> {
        let response = decode_response::<FetchRequest>(check.version(), message)?;
        self.rights.handle_response(check, &response);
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
        cluster.follow_keys(permitted.map(|(key, _)| key).collect()).await;
        let metadata = cluster.metadata();
        let rules = self.relay.rules.current()?;
        let name = |key: &TopicKey, verdict: Result<(), i16>| {
            let name = match (key, verdict) {
                (TopicKey::Name(_), Err(codes::UNKNOWN_TOPIC_ID)) => return Err(codes::UNKNOWN_TOPIC),
                (_, Err(code)) => return Err(code),
                (TopicKey::Id(id), Ok(())) => {
                    metadata.topic_name(id.as_u128()).ok_or(codes::UNKNOWN_TOPIC_ID)?
                }
                (TopicKey::Name(name), Ok(())) if metadata.knows(name) => name,
                (TopicKey::Name(_), Ok(())) => return Err(codes::UNKNOWN_TOPIC),
            };
            if rules.refuse(&self.identity, Operation::Read, name) {
                return Err(codes::TOPIC_REFUSED);
            }
            Ok(name.to_owned())
        };
        Ok(keys.iter().zip(verdicts).map(|(key, verdict)| (key.clone(), name(key, verdict))).collect())
    }

    /// Returns the broker's verdict on each topic.
    async fn check_rights(
        &mut self,
        keys: &[TopicKey],
        arrived: Instant,
    ) -> Result<Vec<Result<(), i16>>, BoxError> {
        let checked = self.keys_to_check(keys);
        self.rights.poll()?;
        while let Some(check) = self.rights.rights.missing_check(&checked, arrived, Instant::now()) {
            if self.rights.in_flight.is_none() {
                self.send_check(check).await?;
            }
            self.rights.wait().await?;
        }
        let verdict = |key| self.rights.rights.verdict(key, arrived).unwrap_or(Err(codes::TOPIC_REFUSED));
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
        match self.rights.rights.renewal(&self.keys_to_check(keys), Instant::now()) {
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
