//! Reads and writes [records]. The first write raises the version of their shard, and nothing else does.

use naming_directory::catalog::capacity::{MAX_RECORD_LEN, MUTABLE_RECORDS, REVOCATIONS};
use naming_directory::catalog::records::{self, SINCE_VERSION};
use naming_directory::catalog::{Change, Event};
use naming_directory::proto::command::Action;
use naming_directory::proto::refused::Reason;
use naming_directory::proto::{PutRecord, Record};
use naming_directory_transport::wire::Freshness;

use super::{Client, Target};
use crate::Error;

/// The reason why a record was not read or written.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum RecordError {
    /// The record does not have the expected version, or it is a revocation that exists.
    #[error("somebody else has changed the record meanwhile; try again")]
    Conflict,
    /// The directory did not answer. A write may still have happened.
    #[error(transparent)]
    Unavailable(#[from] Error),
    /// The key or the value exceeds its limit.
    #[error("the record is too large; the directory takes at most {} KiB", MAX_RECORD_LEN >> 10)]
    TooLarge,
    /// There is no capacity for another key.
    #[error("the directory takes at most {REVOCATIONS} revocations and {MUTABLE_RECORDS} other records")]
    Full,
}

/// Returns the records among the events of a listing or a watch.
pub fn records_in(events: Vec<Event>) -> Vec<Record> {
    let record = |event: Event| match event.change {
        Change::Record(record) => Some(*record),
        _ => None,
    };
    events.into_iter().filter_map(record).collect()
}

impl Client {
    /// Returns all records. The read is linearizable.
    ///
    /// # Errors
    /// If the directory does not answer.
    pub async fn records(&self) -> Result<Vec<Record>, Error> {
        Ok(records_in(self.list(records::name().as_name(), Freshness::Linearizable).await?.0))
    }

    /// Writes a record if it has the expected version.
    ///
    /// # Errors
    /// See [`RecordError`].
    pub async fn put_record(&self, put: PutRecord) -> Result<(), RecordError> {
        if !put.record.as_ref().is_some_and(Record::is_valid) {
            return Err(RecordError::TooLarge);
        }
        let name = records::name();
        let write = || self.execute(Target::Name(name.as_name()), Action::PutRecord(put.clone()));
        let mut outcome = write().await;
        // A shard refuses records until its version is raised.
        if let Err(Error::Refused(Reason::Unsupported(_))) = outcome {
            // Reading the records updates the client's shard map, in case a split has moved them to another shard.
            self.records().await?;
            let shard = self.members_of(name.as_name()).await?.shard();
            self.raise_version(shard, SINCE_VERSION).await?;
            outcome = write().await;
        }
        match outcome {
            Ok(_) => Ok(()),
            Err(Error::Refused(Reason::Conflict(_))) => Err(RecordError::Conflict),
            Err(Error::Refused(Reason::Full(full))) if full.table != "sessions" => Err(RecordError::Full),
            Err(error) => Err(error.into()),
        }
    }
}
