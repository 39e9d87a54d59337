//! A node's copy of the directory's [records](crate::catalog::records), and its format on disk.
//!
//! A directory that was restored from a backup, or founded again, lacks recent records. A mirror keeps them, and names the writes
//! that give them back. Of two records with the same key, one that was written in the current directory is the later decision.
//! Otherwise the higher version is.

use std::collections::BTreeMap;

use prost::Message;

use crate::catalog::capacity::{MUTABLE_RECORDS, REVOCATIONS};
use crate::frame;
use crate::proto::{PutRecord, Record, Records};

/// The kind of the file's only frame. Another format needs another number.
const FORMAT: u8 = 1;

/// The latest known record for each key. It has the capacities of the directory, and ignores further keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mirror {
    records: BTreeMap<String, Record>,
    revocations: usize,
}

impl Mirror {
    /// Returns the records, ordered by key.
    pub fn iter(&self) -> impl Iterator<Item = &Record> {
        self.records.values()
    }

    /// Returns the record with a key.
    pub fn get(&self, key: &str) -> Option<&Record> {
        self.records.get(key)
    }

    /// Takes a record from the directory with the tag `directory`, unless the mirror has a later one. Returns whether it changed.
    pub fn merge(&mut self, record: &Record, directory: u64) -> bool {
        match self.get(&record.key) {
            Some(own) if own == record || is_later(own, record, directory) => return false,
            Some(_) => {}
            None if record.is_revocation() && self.revocations < REVOCATIONS => self.revocations += 1,
            None if !record.is_revocation() && self.records.len() - self.revocations < MUTABLE_RECORDS => {}
            None => return false,
        }
        self.records.insert(record.key.clone(), record.detached());
        true
    }

    /// Returns the writes that a directory with the records `listed` lacks, revocations first.
    pub fn missing_from(&self, listed: &[Record], directory: u64) -> Vec<PutRecord> {
        let listed: BTreeMap<_, _> = listed.iter().map(|record| (&record.key, record)).collect();
        let write = |own: &Record| {
            let expected_version = match listed.get(&own.key) {
                Some(theirs) if !is_later(own, theirs, directory) => return None,
                Some(theirs) => theirs.version,
                None => 0,
            };
            let version = own.version.max(expected_version.saturating_add(1));
            Some(PutRecord { expected_version, record: Some(Record { version, ..own.clone() }) })
        };
        let (revocations, others): (Vec<_>, Vec<_>) = self.iter().partition(|record| record.is_revocation());
        revocations.into_iter().chain(others).filter_map(write).collect()
    }

    /// Returns the content of the file.
    pub fn encode(&self) -> Vec<u8> {
        let mut file = Vec::new();
        frame::write(&mut file, FORMAT, &Records { records: self.iter().cloned().collect() }.encode_to_vec());
        file
    }

    /// Decodes the bytes of a mirror file. Returns `None` if the file is damaged, or has the format of a later release.
    pub fn decode(file: &[u8]) -> Option<Self> {
        let (frame::Frame { kind: FORMAT, payload }, []) = frame::read(file).ok()? else { return None };
        let (Records { records }, mut mirror) = (Records::decode(payload).ok()?, Self::default());
        let is_valid = records.iter().all(|record| record.is_valid() && mirror.merge(record, 0));
        is_valid.then_some(mirror)
    }
}

fn is_later(one: &Record, other: &Record, directory: u64) -> bool {
    let rank = |record: &Record| (record.directory == directory, record.version);
    !one.is_revocation() && rank(one) > rank(other)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const OLD: u64 = 10;
    const NEW: u64 = 5;

    fn record(key: &str, version: u64, directory: u64) -> Record {
        Record { key: key.to_owned(), version, value: version.to_string().into(), directory }
    }

    fn mirror() -> Mirror {
        let mut mirror = Mirror::default();
        assert!(
            mirror.merge(&record("config", 7, OLD), OLD) && mirror.merge(&record("revoked/1", 1, OLD), OLD)
        );
        mirror
    }

    #[test]
    fn an_old_backup_undoes_nothing() {
        let (mut mirror, restored) = (mirror(), record("config", 3, OLD));
        assert!(!mirror.merge(&restored, NEW));
        let put = |expected_version, record| PutRecord { expected_version, record: Some(record) };
        let expected = [put(0, record("revoked/1", 1, OLD)), put(3, record("config", 7, OLD))];
        assert_eq!(mirror.missing_from(&[restored], NEW), expected);
        assert_eq!(mirror.missing_from(&Vec::from_iter(mirror.iter().cloned()), NEW), []);
    }

    #[test]
    fn a_returning_node_does_not_undo_a_write_in_the_new_directory() {
        let (mut mirror, listed) = (mirror(), [record("config", 4, NEW), record("revoked/1", 1, NEW)]);
        assert_eq!(mirror.missing_from(&listed, NEW), []);
        assert!(mirror.merge(&listed[0], NEW));
        assert!(!mirror.merge(&record("config", 8, OLD), NEW), "a late event of the old directory");
    }

    proptest! {
        #[test]
        fn a_damaged_file_is_refused(at: prop::sample::Index, flip in 1..=255_u8) {
            let mut file = mirror().encode();
            prop_assert_eq!(Mirror::decode(&file), Some(mirror()));
            let at = at.index(file.len());
            file[at] ^= flip;
            prop_assert_eq!((Mirror::decode(&file), Mirror::decode(&file[..at])), (None, None));
        }

        #[test]
        fn any_payload_is_a_mirror_or_not(payload: Vec<u8>) {
            let mut file = Vec::new();
            frame::write(&mut file, FORMAT, &payload);
            if let Some(mirror) = Mirror::decode(&file) {
                prop_assert_eq!(Mirror::decode(&mirror.encode()), Some(mirror));
            }
        }
    }
}
