//! The content of the directory's record: the newest versions of the shared configuration.

use std::collections::BTreeMap;

use node_part::config::Document;
use node_part::config::difference::{self, Change, TakesEffect};
use serde::{Deserialize, Serialize};

use crate::{Refusal, Sections};

/// Maximum number of stored versions. The oldest one is dropped first.
const MAX_VERSIONS: usize = 10;
/// Maximum number of removed sections that a version remembers. The oldest one is forgotten first.
const MAX_REMOVED: usize = 256;

/// One version of the shared configuration. The default is version 0, which shares nothing.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct Version {
    /// Rises with each change, also with a rollback.
    pub number: u64,
    /// The shared sections.
    pub sections: Sections,
    /// For the key of each section, the id of the node that changed it last.
    pub authors: BTreeMap<String, String>,
    /// The keys of removed sections. Their copies in the nodes' files must not come back into use.
    pub(crate) removed: Vec<String>,
}

impl Version {
    /// Maximum size of an encoded version. Two fit into a [`History`], so one rollback is always possible.
    pub const MAX_BYTES: usize = 120 << 10;

    /// Returns the version that follows if the node `author` applies its `marked` sections. A section that the node lacks is removed
    /// only if the node is its author, or if its key is in `remove`.
    ///
    /// # Errors
    /// If a section cannot be shared or removed.
    pub fn next(&self, author: &str, marked: &Sections, remove: &[String]) -> Result<Self, Refusal> {
        marked.check()?;
        if let Some(key) = remove.iter().find(|key| !self.sections.0.contains_key(*key)) {
            return Err(Refusal::NoSuchSection(key.clone()));
        }
        if let Some(key) = remove.iter().find(|key| marked.0.contains_key(*key)) {
            return Err(Refusal::StillMarked(key.clone()));
        }
        let mut next = Self { number: self.number.saturating_add(1), ..self.clone() };
        for key in self.sections.keys().filter(|key| !marked.0.contains_key(*key)) {
            if remove.contains(key) || self.authors.get(key).is_some_and(|last| last == author) {
                next.sections.0.remove(key);
                next.authors.remove(key);
            }
        }
        for (key, table) in marked.0.iter().filter(|(key, table)| self.sections.0.get(*key) != Some(table)) {
            next.sections.0.insert(key.clone(), table.clone());
            next.authors.insert(key.clone(), author.to_owned());
        }
        next.removed = self.removed_by(&next.sections);
        match encode(&next).len() {
            size if size > Self::MAX_BYTES => Err(Refusal::TooLarge(size)),
            _ => Ok(next),
        }
    }

    /// Returns the keys that count as removed in a following version with these `sections`.
    fn removed_by(&self, sections: &Sections) -> Vec<String> {
        let governed = self.removed.iter().chain(self.sections.keys());
        let mut removed: Vec<String> =
            governed.filter(|key| !sections.0.contains_key(*key)).cloned().collect();
        removed.drain(..removed.len().saturating_sub(MAX_REMOVED));
        removed
    }

    /// Returns the keys that `next` adds, changes and removes. A new order of a pool's servers is not among them.
    pub fn changes(&self, next: &Self) -> Vec<Change> {
        let (before, after) = (self.sections.text(), next.sections.text());
        let (before, after) = (Document::parse("", &before), Document::parse("", &after));
        // Both texts were written from valid values.
        difference::between(&before, &after, |_| TakesEffect::Reload).unwrap_or_default()
    }

    /// Returns whether the fleet has the section with this key, or has removed it.
    pub(crate) fn governs(&self, key: &String) -> bool {
        self.sections.0.contains_key(key) || self.removed.contains(key)
    }
}

/// The newest versions, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct History {
    versions: Vec<Version>,
}

impl History {
    /// Maximum size of an encoded history, which is that of a record's value.
    pub const MAX_BYTES: usize = 256 << 10;

    /// Reads the value of the record.
    ///
    /// # Errors
    /// [`Refusal::Malformed`]
    pub fn decode(bytes: &[u8]) -> Result<Self, Refusal> {
        serde_json::from_slice(bytes).map_err(|error| Refusal::Malformed(error.to_string()))
    }

    /// Returns the value of the record.
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Returns the version that all nodes should use.
    pub fn newest(&self) -> Version {
        self.versions.last().cloned().unwrap_or_default()
    }

    /// Returns the numbers of the stored versions.
    pub fn numbers(&self) -> Vec<u64> {
        self.versions.iter().map(|version| version.number).collect()
    }

    /// Returns a stored version, or version 0.
    ///
    /// # Errors
    /// [`Refusal::NoSuchVersion`]
    pub fn version(&self, number: u64) -> Result<Version, Refusal> {
        let stored = self.versions.iter().find(|version| version.number == number).cloned();
        stored.or_else(|| (number == 0).then(Version::default)).ok_or(Refusal::NoSuchVersion(number))
    }

    /// Returns a new version with the content of version `to`, by default that of the version before the newest.
    ///
    /// # Errors
    /// [`Refusal::NoSuchVersion`]
    pub fn rollback(&self, to: Option<u64>) -> Result<Version, Refusal> {
        let newest = self.newest();
        let earlier = self.version(to.unwrap_or(newest.number.saturating_sub(1)))?;
        let removed = newest.removed_by(&earlier.sections);
        Ok(Version { number: newest.number.saturating_add(1), removed, ..earlier })
    }

    /// Adds a version, and drops the oldest ones that no longer fit.
    pub fn push(&mut self, version: Version) {
        self.versions.push(version);
        while self.versions.len() > MAX_VERSIONS
            || self.versions.len() > 1 && self.encode().len() > Self::MAX_BYTES
        {
            self.versions.remove(0);
        }
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("JSON can hold numbers, strings, and maps with strings as keys")
}
