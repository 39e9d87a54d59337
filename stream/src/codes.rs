//! The error codes of Kafka that the decisions about fetching use.

/// `UNKNOWN_SERVER_ERROR`
pub const UNKNOWN: i16 = -1;
/// `OFFSET_OUT_OF_RANGE`
pub const OUT_OF_RANGE: i16 = 1;
/// `UNKNOWN_TOPIC_OR_PARTITION`
pub const UNKNOWN_TOPIC: i16 = 3;
/// `NOT_LEADER_OR_FOLLOWER`. Clients ask for the leader, and try again.
pub const NOT_LEADER: i16 = 6;
/// `TOPIC_AUTHORIZATION_FAILED`
pub const TOPIC_REFUSED: i16 = 29;
/// `FETCH_SESSION_ID_NOT_FOUND`
pub const SESSION_NOT_FOUND: i16 = 70;
/// `INVALID_FETCH_SESSION_EPOCH`
pub const INVALID_SESSION_EPOCH: i16 = 71;
/// `FENCED_LEADER_EPOCH`. The client has missed a change of the leader. It then checks whether the log was truncated.
pub const OLD_EPOCH: i16 = 74;
/// `UNKNOWN_TOPIC_ID`
pub const UNKNOWN_TOPIC_ID: i16 = 100;
