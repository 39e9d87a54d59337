//! The versions of requests that the node offers: those that both the broker and the node understand.

use kafka_protocol::messages::ApiKey;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use stream::request::{LAST_COMMIT, LAST_FETCH, LAST_TXN_COMMIT};

use crate::produce;

/// Keys of the requests of share groups. They would read past the node.
pub(crate) const SHARE_GROUPS: std::ops::RangeInclusive<i16> = 76..=79;

/// Narrows the versions that a broker offers for a request. Returns whether any is left.
pub(crate) fn narrow(offer: &mut ApiVersion) -> bool {
    let (least, most) = match ApiKey::try_from(offer.api_key) {
        Ok(key @ ApiKey::Fetch) => (key.valid_versions().min, LAST_FETCH),
        // Older releases of librdkafka compress only if version 0 is offered.
        Ok(ApiKey::Produce) => (0, produce::VERSION),
        Ok(ApiKey::OffsetCommit) => (0, LAST_COMMIT),
        Ok(ApiKey::TxnOffsetCommit) => (0, LAST_TXN_COMMIT),
        Ok(
            key @ (ApiKey::ListOffsets
            | ApiKey::OffsetForLeaderEpoch
            | ApiKey::OffsetFetch
            | ApiKey::ApiVersions
            | ApiKey::Metadata
            | ApiKey::FindCoordinator
            | ApiKey::DescribeCluster
            | ApiKey::SaslHandshake
            | ApiKey::SaslAuthenticate),
        ) => (key.valid_versions().min, key.valid_versions().max),
        _ => return !SHARE_GROUPS.contains(&offer.api_key),
    };
    offer.min_version = offer.min_version.max(least);
    offer.max_version = offer.max_version.min(most);
    offer.min_version <= offer.max_version
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_narrowed_at_both_ends() {
        let offered = |key: ApiKey, least, most| {
            let mut offer =
                ApiVersion::default().with_api_key(key as i16).with_min_version(least).with_max_version(most);
            narrow(&mut offer).then_some((offer.min_version, offer.max_version))
        };
        assert_eq!(offered(ApiKey::Fetch, 0, 99), Some((4, 16)));
        assert_eq!(offered(ApiKey::ListOffsets, 0, 7), Some((1, 7)));
        assert_eq!(offered(ApiKey::JoinGroup, 0, 99), Some((0, 99)));
        assert_eq!([offered(ApiKey::Fetch, 98, 99), offered(ApiKey::ShareFetch, 0, 1)], [None; 2]);
    }
}
