//! Reads and writes [records]. The first write raises the version of their shard, and nothing else does.

use std::collections::BTreeMap;

use naming::{NodeId, space};
use naming_directory::catalog::capacity::{MAX_RECORD_LEN, MUTABLE_RECORDS, REVOCATIONS};
use naming_directory::catalog::records::{self, SINCE_VERSION};
use naming_directory::catalog::{Change, Event};
use naming_directory::proto::command::Action;
use naming_directory::proto::refused::Reason;
use naming_directory::proto::{PutRecord, Record};
use naming_directory_transport::wire::{self, Freshness, request, response};

use super::{Client, Role, Target, bytes_of, error_of};
use crate::error::nodes;
use crate::{Error, ShardId};

/// The reason why a record was not read or written.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum RecordError {
    /// The record does not have the expected version, or it is a revocation that exists.
    #[error("somebody else has changed the record meanwhile; try again")]
    Conflict,
    /// These members of the directory could not read a record.
    #[error("some members of the directory have an earlier release ({}); upgrade or remove them", nodes(.0))]
    OldNodes(Vec<NodeId>),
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
        // A leader of an earlier release rejects the command. A newer one logs it, and all replicas refuse it alike.
        if let Err(Error::Rejected(_) | Error::Refused(Reason::Unsupported(_))) = outcome {
            let shard = self.check_record_support().await?;
            self.raise_version(shard, SINCE_VERSION).await?;
            tracing::info!(%shard, "the shard has records now, so its members cannot return to a release before 0.4.0");
            outcome = write().await;
        }
        match outcome {
            Ok(_) => Ok(()),
            Err(Error::Refused(Reason::Conflict(_))) => Err(RecordError::Conflict),
            Err(Error::Refused(Reason::Full(full))) if full.table != "sessions" => Err(RecordError::Full),
            Err(error) => Err(error.into()),
        }
    }

    /// Checks that the shard of the records can take one, and returns that shard. Changes nothing.
    ///
    /// # Errors
    /// If a member runs an earlier release, or last ran one and is down, or if the directory does not answer.
    pub async fn check_record_support(&self) -> Result<ShardId, RecordError> {
        // Reading the records updates the client's shard map, in case a split has moved them to another shard.
        self.records().await?;
        let members = self.members_of(records::name().as_name()).await?;
        let shard = members.status().await?;
        if shard.version >= SINCE_VERSION {
            return Ok(members.shard());
        }
        let answers = BTreeMap::from_iter(self.describe_all(shard.members().collect()).await);
        let mut old = Vec::new();
        for member in shard.members() {
            let version = match answers.get(&member) {
                Some(answer) => answer.known_version,
                None => self.registered_version(member).await?,
            };
            if version < SINCE_VERSION && !old.contains(&member) {
                old.push(member);
            }
        }
        if old.is_empty() { Ok(members.shard()) } else { Err(RecordError::OldNodes(old)) }
    }

    /// Returns the version that a node knew at its last registration, or 0.
    ///
    /// # Errors
    /// If the directory does not answer.
    pub async fn registered_version(&self, node: NodeId) -> Result<u32, Error> {
        let name = space::node(node);
        let resolve = wire::Resolve { names: vec![bytes_of(name.as_name())], ..Default::default() };
        let body = || request::Body::Resolve(resolve.clone());
        match self.ask(Target::Name(name.as_name()), Role::Any, body).await?.body {
            response::Body::Resolved(resolved) => {
                Ok(resolved.resolutions.first().map_or(0, |node| node.known_version))
            }
            other => Err(error_of(other)),
        }
    }
}
