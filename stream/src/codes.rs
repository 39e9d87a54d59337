//! The error codes of Kafka that the decisions about fetching use.

/// `UNKNOWN_SERVER_ERROR`
pub const UNKNOWN: i16 = -1;
/// `OFFSET_OUT_OF_RANGE`
pub const OUT_OF_RANGE: i16 = 1;
/// `UNKNOWN_TOPIC_OR_PARTITION`
pub const UNKNOWN_TOPIC: i16 = 3;
/// `LEADER_NOT_AVAILABLE`
pub const LEADER_NOT_AVAILABLE: i16 = 5;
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
/// `UNKNOWN_LEADER_EPOCH`. The client knows of a later election than the server.
pub const NEW_EPOCH: i16 = 75;
/// `UNKNOWN_TOPIC_ID`
pub const UNKNOWN_TOPIC_ID: i16 = 100;
/// `REPLICA_NOT_AVAILABLE`
const REPLICA_NOT_AVAILABLE: i16 = 9;
/// `KAFKA_STORAGE_ERROR`. A disk has failed, and another replica takes over.
const STORAGE_ERROR: i16 = 56;
/// `INCONSISTENT_TOPIC_ID`
const INCONSISTENT_TOPIC_ID: i16 = 103;

/// Returns whether the error of a partition only says that the node or the broker has old metadata.
pub fn means_old_metadata(code: i16) -> bool {
    matches!(
        code,
        UNKNOWN_TOPIC
            | LEADER_NOT_AVAILABLE
            | NOT_LEADER
            | REPLICA_NOT_AVAILABLE
            | STORAGE_ERROR
            | OLD_EPOCH
            | NEW_EPOCH
            | UNKNOWN_TOPIC_ID
            | INCONSISTENT_TOPIC_ID
    )
}
