//! Error codes of Kafka.

use kafka_protocol::ResponseError;
pub(crate) use stream::codes::*;

use crate::BoxError;

pub(crate) const TOO_LARGE: i16 = 10;
/// Producers do not try again.
pub(crate) const INVALID_TOPIC: i16 = 17;
pub(crate) const UNKNOWN_MEMBER: i16 = 25;
pub(crate) const REBALANCE: i16 = 27;
pub(crate) const CLUSTER_REFUSED: i16 = 31;
pub(crate) const UNSUPPORTED_MECHANISM: i16 = 33;
pub(crate) const UNSUPPORTED_VERSION: i16 = 35;
pub(crate) const TOPIC_EXISTS: i16 = 36;
pub(crate) const INVALID_REQUEST: i16 = 42;
pub(crate) const SECURITY_DISABLED: i16 = 54;
pub(crate) const MEMBER_ID_REQUIRED: i16 = 79;
/// `UNSTABLE_OFFSET_COMMIT`. The client asks for its committed offset again.
pub(crate) const UNSTABLE_OFFSET: i16 = 88;
/// The client opens a new share session, and lists all its partitions.
pub(crate) const SHARE_SESSION_NOT_FOUND: i16 = 122;

/// Turns a code other than 0 into an error with its name.
pub(crate) fn check(code: i16) -> Result<(), BoxError> {
    ResponseError::try_from_code(code).map_or(Ok(()), |error| Err(format!("Kafka answers {error}").into()))
}
