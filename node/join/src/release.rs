//! The keys and values of origins, pools and routes that older releases reject.
//!
//! Nodes pass these sections to each other in the shared configuration and in a join. An older node cannot tell what it lacks, so the
//! sender compares [`ADDITIONS`] with the receiver's release.

use std::fmt;
use std::str::FromStr;

use toml::{Table, Value};

/// The number of a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release([u32; 3]);

const V0_9: Release = Release([0, 9, 0]);

/// The keys and values that are newer than [`Release::OLDEST_PEER`]. A test compares them with the released interfaces.
pub const ADDITIONS: &[Addition] = &[Addition::key("origin.stale_if_error", V0_9)];

/// A key of a section, or one value of a key, and the release that has added it.
#[derive(Debug, PartialEq, Eq)]
pub struct Addition {
    /// The list of the section, and the key in it, such as `origin.kind` or `pool.server.weight`.
    pub path: &'static str,
    /// The value, if older releases know the key.
    pub word: Option<&'static str>,
    /// The first release that accepts it.
    pub release: Release,
}

impl Addition {
    /// Describes a new key.
    pub const fn key(path: &'static str, release: Release) -> Self {
        Self { path, word: None, release }
    }

    /// Describes a new value of an existing key.
    pub const fn word(path: &'static str, word: &'static str, release: Release) -> Self {
        Self { path, word: Some(word), release }
    }

    /// Returns the additions that a section of `list`, such as `origin`, uses.
    pub fn used_by(list: &str, section: &Table) -> Vec<&'static Self> {
        ADDITIONS.iter().filter(|addition| addition.is_used_by(list, section)).collect()
    }

    pub(crate) fn is_used_by(&self, list: &str, section: &Table) -> bool {
        self.path.split_once('.').is_some_and(|(own, path)| own == list && self.is_at(path, section))
    }

    fn is_at(&self, path: &str, table: &Table) -> bool {
        let Some((key, rest)) = path.split_once('.') else {
            let is_word = |value: &Value| self.word.is_none_or(|word| value.as_str() == Some(word));
            return table.get(path).is_some_and(is_word);
        };
        let items = table.get(key).into_iter().flat_map(crate::origins::items);
        items.filter_map(Value::as_table).any(|inner| self.is_at(rest, inner))
    }
}

impl fmt::Display for Addition {
    /// Writes it as it stands in its section, in backticks.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = self.path.split_once('.').map_or(self.path, |(_, key)| key);
        match self.word {
            Some(word) => write!(f, "`{key} = \"{word}\"`"),
            None => write!(f, "`{key}`"),
        }
    }
}

impl Release {
    /// The oldest release that works in one fleet with this one.
    pub const OLDEST_PEER: Self = Self([0, 8, 0]);

    /// Returns the release of a joining node from the version in its request.
    ///
    /// # Errors
    /// A message for a node that is older than [`Self::OLDEST_PEER`], or names no version.
    pub fn of_joining_node(version: Option<&str>) -> Result<Self, String> {
        match version.and_then(|version| version.parse().ok()) {
            Some(release) if release >= Self::OLDEST_PEER => Ok(release),
            _ => Err(format!("install release {} or later on this machine first", Self::OLDEST_PEER)),
        }
    }
}

/// A text that does not begin with the number of a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is not a version such as 0.8.0")]
pub struct BadRelease;

impl FromStr for Release {
    type Err = BadRelease;

    /// Reads `0.8.0`, or a version with its commit, such as `0.8.0+1a2b3c4d`.
    fn from_str(version: &str) -> Result<Self, BadRelease> {
        let release = version.split(['+', '-']).next().unwrap_or_default();
        let numbers: Option<Vec<u32>> = release.split('.').map(|number| number.parse().ok()).collect();
        numbers.and_then(|numbers| numbers.try_into().ok()).map(Self).ok_or(BadRelease)
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "{major}.{minor}.{patch}")
    }
}
