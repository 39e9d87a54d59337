//! How a client is told that a view has no record in a range.
//!
//! librdkafka takes an empty batch for a record that did not fit. It doubles its limit each time, and from 1 GiB on reports
//! `MSG_SIZE_TOO_LARGE`. It accepts an empty control batch, but aiokafka expects a record in such a batch.
//!
//! kafka-go fetches one partition at a time. It rewinds to offset 1 if it gets only an empty batch before its wait is over
//! (`Batch.readMessage`). It cannot be recognized, so such a response is late for all clients.

use std::time::Duration;

/// How long after the client's wait a response with only an empty batch is sent. Clients round their wait down to milliseconds.
pub const GAP_DELAY: Duration = Duration::from_millis(5);
/// The limit of a partition's bytes at which librdkafka reports errors.
const LAST_LIMIT: u64 = 1 << 30;

/// The kind of empty batches that a client gets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Gaps {
    /// Ordinary batches without records.
    #[default]
    Plain,
    /// Control batches without records.
    Control,
    /// Control batches once the limit has grown. A program may give librdkafka any name.
    ControlAtLimit,
}

impl Gaps {
    /// Chooses by the name and version of the software in `ApiVersions`. aiokafka sends none. Old releases of librdkafka do not either, but
    /// their default client id tells.
    pub fn of(name: &str, version: &str, client_id: &str) -> Self {
        if [name, version].iter().any(|text| text.contains("rdkafka"))
            || client_id == "rdkafka"
            || name.starts_with("confluent-kafka")
        {
            Self::Control
        } else if name.is_empty() {
            Self::Plain
        } else {
            Self::ControlAtLimit
        }
    }

    /// Returns whether a partition with this limit of bytes gets control batches.
    pub(super) fn are_control(self, limit: u64) -> bool {
        self == Self::Control || self == Self::ControlAtLimit && limit >= LAST_LIMIT
    }
}
