//! The identity of a directory.

use std::fmt;
use std::time::Duration;

/// Tells a directory from all others. Terms, log positions, sessions and epochs are comparable only within one identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct DirectoryId {
    /// A random number from the founding. A restore keeps it.
    pub id: u64,
    /// 0 at the founding. It rises with each restore.
    pub generation: u64,
}

impl DirectoryId {
    /// The identity of each directory that a release before 0.4.0 has founded.
    pub const LEGACY: Self = Self::founded(0);

    /// Returns the identity of a new directory.
    pub const fn founded(id: u64) -> Self {
        Self { id, generation: 0 }
    }

    /// Returns the identity of a directory that is restored from this one. The generation is at least the Unix time in milliseconds,
    /// because a backup cannot know how often it has been restored before.
    #[must_use]
    pub fn restored(self, unix_time: Duration) -> Self {
        let now = u64::try_from(unix_time.as_millis()).unwrap_or(u64::MAX);
        Self { generation: self.generation.saturating_add(1).max(now), ..self }
    }

    /// Whether the directory comes from a restore.
    pub fn is_restored(self) -> bool {
        self.generation > 0
    }

    /// Whether this is a later generation of `other`.
    pub fn supersedes(self, other: Self) -> bool {
        self.id == other.id && self.generation > other.generation
    }

    /// Encodes the id and then the generation, both big-endian.
    pub fn to_bytes(self) -> [u8; 16] {
        ((u128::from(self.id) << 64) | u128::from(self.generation)).to_be_bytes()
    }

    /// Decodes the result of [`Self::to_bytes`].
    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        let both = u128::from_be_bytes(bytes);
        Self { id: (both >> 64) as u64, generation: both as u64 }
    }

    /// Parses the displayed form, such as `5d0c7a1e90b3f246-0`.
    pub fn parse(text: &str) -> Option<Self> {
        let (id, generation) = text.split_once('-')?;
        Some(Self { id: u64::from_str_radix(id, 16).ok()?, generation: generation.parse().ok()? })
    }
}

impl fmt::Display for DirectoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}", self.id, self.generation)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_later_restore_wins() {
        let founded = DirectoryId::founded(7);
        let [first, second] = [100, 200].map(|time| founded.restored(Duration::from_secs(time)));
        assert!(first.supersedes(founded) && second.supersedes(first));
        assert!(second.restored(Duration::ZERO).supersedes(second), "the clock was reset");
        assert!(!second.supersedes(DirectoryId::founded(8)));
    }

    proptest! {
        #[test]
        fn an_identity_is_read_as_it_was_written(id: u64, generation: u64) {
            let directory = DirectoryId { id, generation };
            prop_assert_eq!(DirectoryId::from_bytes(directory.to_bytes()), directory);
            prop_assert_eq!(DirectoryId::parse(&directory.to_string()), Some(directory));
        }
    }
}
