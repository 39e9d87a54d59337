//! Records: small, versioned values that hold an operator's decisions, and outlast the node that wrote them.
//!
//! All records belong to the single name [`/record`](name), so a split never divides them. A write is a compare-and-set.
//! Records are never deleted, because nodes would write them back from their [mirrors](crate::mirror).

use std::ops::Bound;

use naming::{Component, Name};
use prost::Message;
use prost::bytes::Bytes;

use super::Catalog;
use super::capacity::{MAX_KEY_LEN, MAX_RECORD_LEN, MAX_REVOCATION_LEN, MUTABLE_RECORDS, REVOCATIONS};
use super::event::{Change, Event};
use super::refusal::{self, Reason};
use super::table::Value;
use crate::proto::{self, Record};

/// The version of the state machine that added records.
pub const SINCE_VERSION: u32 = 2;
/// The key of a revocation is this prefix, followed by the id of the revoked node.
pub const REVOCATION_PREFIX: &str = "revoked/";

/// Returns the name that all records belong to. Only a listing or a watch of exactly this name has them.
pub fn name() -> Name {
    // The name is never too long.
    Name::of([Component::generic(b"record")]).unwrap_or_default()
}

impl Record {
    /// Returns whether the record revokes a node. Such a record never changes, so the node cannot undo it.
    pub fn is_revocation(&self) -> bool {
        self.key.starts_with(REVOCATION_PREFIX)
    }

    /// Returns whether the key, the version and the value are within their limits.
    pub fn is_valid(&self) -> bool {
        let max_len = if self.is_revocation() { MAX_REVOCATION_LEN } else { MAX_RECORD_LEN };
        (1..=MAX_KEY_LEN).contains(&self.key.len()) && self.version > 0 && self.value.len() <= max_len
    }

    /// Returns a copy that does not keep the buffer of a whole message or snapshot chunk alive.
    pub(crate) fn detached(&self) -> Self {
        Self { value: Bytes::copy_from_slice(&self.value), ..self.clone() }
    }

    /// Returns the key in the table. It is a name, so that it can be the cursor of a listing.
    pub(super) fn table_key(&self) -> Name {
        // A valid key is never too long.
        Name::of([Component::generic(self.key.as_bytes())]).unwrap_or_default()
    }

    fn event(&self) -> Event {
        Event { name: name(), change: Change::Record(Box::new(self.clone())) }
    }
}

impl Value for Record {
    fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    fn from_bytes(bytes: Bytes) -> Option<Self> {
        Self::decode(bytes).ok().filter(Self::is_valid).map(|record| record.detached())
    }
}

/// Checks a write, and returns its record.
pub(super) fn parse(put: &proto::PutRecord) -> Result<&Record, Reason> {
    match &put.record {
        Some(record) if record.is_valid() && record.version > put.expected_version => Ok(record),
        _ => Err(refusal::malformed(
            "a record needs a key and a value within the limits, and a higher version",
        )),
    }
}

impl Catalog {
    /// Returns the records behind the cursor `after` as events, each with its own cursor.
    pub fn records(&self, after: Option<&Name>) -> impl Iterator<Item = (Name, Event)> + use<'_> {
        let records = self.records.from(after.map_or(Bound::Unbounded, Bound::Excluded));
        records.map(|(cursor, record)| (cursor.clone(), record.event()))
    }

    pub(super) fn put_record(&mut self, expected_version: u64, record: &Record) -> Result<Event, Reason> {
        let key = record.table_key();
        let version = self.records.get(&key).map_or(0, |old| old.version);
        if version != expected_version || (version > 0 && record.is_revocation()) {
            return Err(Reason::Conflict(proto::Conflict { version }));
        }
        if version == 0 {
            self.admit_record(record.is_revocation())?;
        }
        let record = record.detached();
        let event = record.event();
        self.records.put(key, record);
        Ok(event)
    }

    /// Checks the capacity for a new key. Revocations have their own, so that other records cannot prevent one.
    fn admit_record(&self, is_revocation: bool) -> Result<(), Reason> {
        let (table, capacity) =
            if is_revocation { ("revocations", REVOCATIONS) } else { ("records", MUTABLE_RECORDS) };
        if self.records.iter().filter(|(_, record)| record.is_revocation() == is_revocation).count()
            >= capacity
        {
            return Err(Reason::Full(proto::Full { table: table.to_owned(), capacity: capacity as u64 }));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::catalog::snapshot::{Restore, SnapshotWriter};
    use crate::catalog::tests::{Shard, bytes};
    use crate::proto::command::Action;
    use crate::proto::reply::Outcome;

    const DONE: Outcome = Outcome::Done(proto::Done {});

    fn put(key: &str, expected_version: u64, len: usize) -> Action {
        let record = Record {
            key: key.to_owned(),
            version: expected_version + 1,
            value: vec![7; len].into(),
            directory: 0,
        };
        Action::PutRecord(proto::PutRecord { expected_version, record: Some(record) })
    }

    fn raised() -> Shard {
        let mut shard = Shard::new();
        shard.run(Action::RaiseVersion(proto::RaiseVersion { version: SINCE_VERSION }));
        shard
    }

    #[test]
    fn version_1_treats_a_write_like_an_unknown_action() {
        let [new, old] = [Some(put("a", 0, 1)), None].map(|action| {
            let mut shard = Shard::new();
            shard.run(Action::OpenSession(proto::OpenSession {}));
            let session = Some(proto::Session { client: 1, sequence: 1 });
            let reply = shard.apply(&proto::Command { session, time_ms: 5, action }).reply;
            (reply, Vec::from_iter(SnapshotWriter::new(&shard.state)))
        });
        assert_eq!(new, old);
    }

    #[test]
    fn a_write_needs_the_current_version_and_a_revocation_is_final() {
        let mut shard = raised();
        for action in [put("a", 0, 1), put("a", 1, 2), put("revoked/1", 0, 0)] {
            assert_eq!(shard.run(action), DONE);
        }
        for (key, expected, version) in
            [("a", 0, 2), ("a", 1, 2), ("a", 3, 2), ("b", 1, 0), ("revoked/1", 1, 1)]
        {
            assert_eq!(shard.refused(put(key, expected, 1)), Reason::Conflict(proto::Conflict { version }));
        }
        assert_eq!(shard.events.len(), 3);
        assert!(
            shard.events[0].concerns(name().as_name()) && !shard.events[0].concerns(Name::root().as_name())
        );
    }

    #[test]
    fn records_are_bounded() {
        let mut shard = raised();
        let long = "k".repeat(MAX_KEY_LEN + 1);
        for (key, len) in
            [("", 0), (&long, 0), ("a", MAX_RECORD_LEN + 1), ("revoked/1", MAX_REVOCATION_LEN + 1)]
        {
            assert_matches!(shard.refused(put(key, 0, len)), Reason::Malformed(_), "{key}");
        }
        for key in 0..MUTABLE_RECORDS {
            assert_eq!(shard.run(put(&key.to_string(), 0, 1)), DONE);
        }
        assert_matches!(shard.refused(put("a", 0, 1)), Reason::Full(_));
        assert_eq!([shard.run(put("0", 1, 1)), shard.run(put("revoked/1", 0, 1))], [DONE, DONE]);
    }

    #[test]
    fn snapshots_and_checksums_include_records() {
        let [state, other] = [MAX_RECORD_LEN, 1].map(|len| {
            let mut shard = raised();
            for key in ["b", "aa", &"k".repeat(MAX_KEY_LEN)] {
                assert_eq!(shard.run(put(key, 0, len)), DONE);
            }
            shard.state
        });
        assert_ne!(state.checksum(), other.checksum());
        let mut restore = Restore::new(0);
        SnapshotWriter::new(&state).for_each(|chunk| restore.push(&chunk).unwrap());
        assert!(restore.finish().unwrap().records(None).eq(state.records(None)));
    }

    #[test]
    fn a_split_keeps_the_records_together() {
        for (at, counts) in [("/a", [0, 2]), ("/record", [0, 2]), ("/record/m", [2, 0])] {
            let mut left = raised();
            left.run(put("a", 0, 1));
            left.run(put("z", 0, 1));
            let action = Some(Action::Split(proto::Split { at: bytes(at) }));
            let right =
                Shard::of(*left.apply(&proto::Command { action, ..Default::default() }).split.unwrap());
            for (mut shard, count) in [left, right].into_iter().zip(counts) {
                assert_eq!(shard.state.records(None).count(), count, "{at}");
                assert_eq!(shard.run(put("n", 0, 1)) == DONE, count > 0, "{at}");
            }
        }
    }
}
