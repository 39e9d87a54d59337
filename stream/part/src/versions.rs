//! The versions of requests that the node offers: those that both the broker and the node understand.
//!
//! A client that is configured with a fixed version sends no `ApiVersions` request. So the node also accepts requests up to the versions
//! of Kafka 4.4, beyond those that it offers.

use std::collections::HashSet;

use kafka_protocol::messages::ApiKey;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use parking_lot::Mutex;

use crate::{BoxError, produce};

/// Maximum number of kinds of refused requests that are logged.
const MAX_LOGGED: usize = 256;
/// The last version of `ApiVersions` that the node accepts. In version 5, a broker refuses a client that expects another broker's id.
/// A client that comes through one of the node's peers expects the id that the node has invented for that peer.
pub(crate) const LAST_API_VERSIONS: i16 = 4;
/// The last version of `Fetch` that the node offers. Versions 17 and 18 only add fields for brokers that replicate.
const LAST_FETCH: i16 = 16;
/// The last version of `OffsetCommit` and `OffsetFetch` that the node offers. The next one has ids in place of the names of topics.
const LAST_COMMIT: i16 = 9;
/// The last version of `TxnOffsetCommit` that the node offers. The next one has ids in place of the names of topics.
const LAST_TXN_COMMIT: i16 = 5;

/// Returns whether the node can decode the messages of a request in this version.
pub(crate) fn is_readable(key: ApiKey, version: i16) -> bool {
    match key {
        // The node parses this request itself, as it passes.
        ApiKey::Produce => version <= produce::BY_ID,
        _ => version <= key.valid_versions().max,
    }
}

/// The keys and versions of the requests that the node has refused.
#[derive(Default)]
pub(crate) struct Unknown(Mutex<HashSet<(i16, i16)>>);

impl Unknown {
    /// Refuses a request to which the node could not apply views, rules for hosts and its own addresses. Logs each kind once.
    pub(crate) fn check(&self, key: i16, version: i16) -> Result<(), BoxError> {
        let request = match ApiKey::try_from(key) {
            Ok(
                known @ (ApiKey::Produce
                | ApiKey::Fetch
                | ApiKey::ListOffsets
                | ApiKey::OffsetForLeaderEpoch
                | ApiKey::OffsetFetch
                | ApiKey::Metadata
                | ApiKey::FindCoordinator
                | ApiKey::DescribeCluster
                | ApiKey::SaslHandshake
                | ApiKey::SaslAuthenticate
                | ApiKey::ShareGroupHeartbeat
                | ApiKey::ShareFetch
                | ApiKey::ShareAcknowledge),
            ) if !is_readable(known, version) => known,
            _ => return Ok(()),
        };
        let mut logged = self.0.lock();
        if logged.len() < MAX_LOGGED && logged.insert((key, version)) {
            tracing::warn!(
                ?request,
                version,
                "a Kafka client is disconnected: the node does not offer this request; let the client negotiate versions"
            );
        }
        Err(format!("the node does not offer {request:?} in version {version}").into())
    }
}

/// Narrows the versions that a broker offers for a request. Returns whether any is left.
pub(crate) fn narrow(offer: &mut ApiVersion) -> bool {
    let (least, most) = match ApiKey::try_from(offer.api_key) {
        Ok(key @ ApiKey::Fetch) => (key.valid_versions().min, LAST_FETCH),
        // Older releases of librdkafka compress only if version 0 is offered.
        Ok(ApiKey::Produce) => (0, produce::VERSION),
        Ok(ApiKey::OffsetCommit) => (0, LAST_COMMIT),
        Ok(key @ ApiKey::OffsetFetch) => (key.valid_versions().min, LAST_COMMIT),
        Ok(key @ (ApiKey::DeleteRecords | ApiKey::DescribeProducers | ApiKey::DescribeConfigs)) => {
            (0, key.valid_versions().max)
        }
        Ok(ApiKey::TxnOffsetCommit) => (0, LAST_TXN_COMMIT),
        Ok(ApiKey::ApiVersions) => (0, LAST_API_VERSIONS),
        Ok(
            key @ (ApiKey::ListOffsets
            | ApiKey::OffsetForLeaderEpoch
            | ApiKey::Metadata
            | ApiKey::FindCoordinator
            | ApiKey::DescribeCluster
            | ApiKey::SaslHandshake
            | ApiKey::SaslAuthenticate
            | ApiKey::ShareGroupHeartbeat
            | ApiKey::ShareFetch
            | ApiKey::ShareAcknowledge),
        ) => (key.valid_versions().min, key.valid_versions().max),
        _ => return true,
    };
    offer.min_version = offer.min_version.max(least);
    offer.max_version = offer.max_version.min(most);
    offer.min_version <= offer.max_version
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_versions_of_kafka_4_4_are_handled_and_later_ones_are_named() {
        let unknown = Unknown::default();
        for (key, last) in [
            (ApiKey::Produce, 13),
            (ApiKey::Fetch, 18),
            (ApiKey::ListOffsets, 11),
            (ApiKey::Metadata, 13),
            (ApiKey::OffsetFetch, 10),
            (ApiKey::FindCoordinator, 6),
            (ApiKey::ShareGroupHeartbeat, 1),
            (ApiKey::ShareFetch, 2),
            (ApiKey::ShareAcknowledge, 2),
        ] {
            assert!(unknown.check(key as i16, last).is_ok(), "{key:?}");
            let refusal = unknown.check(key as i16, last + 1).unwrap_err().to_string();
            assert!(refusal.ends_with(&format!("{key:?} in version {}", last + 1)), "{refusal}");
        }
    }

    #[test]
    fn versions_are_narrowed_at_both_ends() {
        let offered = |key: ApiKey, least, most| {
            let mut offer =
                ApiVersion::default().with_api_key(key as i16).with_min_version(least).with_max_version(most);
            narrow(&mut offer).then_some((offer.min_version, offer.max_version))
        };
        assert_eq!(offered(ApiKey::Fetch, 0, 99), Some((4, 16)));
        assert_eq!(offered(ApiKey::OffsetFetch, 1, 10), Some((1, 9)));
        assert_eq!(offered(ApiKey::ListOffsets, 0, 7), Some((1, 7)));
        assert_eq!(offered(ApiKey::ApiVersions, 0, 5), Some((0, 4)));
        assert_eq!(offered(ApiKey::TxnOffsetCommit, 0, 6), Some((0, 5)));
        assert_eq!(offered(ApiKey::JoinGroup, 0, 99), Some((0, 99)));
        assert_eq!(offered(ApiKey::ShareFetch, 0, 99), Some((1, 2)));
        assert_eq!([offered(ApiKey::Fetch, 98, 99), offered(ApiKey::ShareFetch, 0, 0)], [None; 2]);
    }
}
