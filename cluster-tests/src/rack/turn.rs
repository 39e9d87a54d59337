//! One rack at a time on this machine: most racks take every core. Those in nextest's group `pairs` may stand beside each other.

use crate::{RackError, wait};
use std::fs::File;
use std::time::Duration;

/// How long a rack waits for its turn.
const TURN_DEADLINE: Duration = Duration::from_secs(900);

/// Held while a rack stands. Given back when dropped, or by the kernel when the process ends.
#[derive(Debug)]
pub(super) struct Turn {
    _lock: File,
}

impl Turn {
    /// Waits until no other rack stands, in this process or another.
    pub(super) fn take() -> Result<Self, RackError> {
        let path = std::env::temp_dir().join("cluster-tests.lock");
        let what = format!("lock {}", path.display());
        let lock = File::options().create(true).append(true).open(&path).map_err(RackError::io(what))?;
        let is_paired = std::env::var_os("NEXTEST_TEST_GROUP").is_some_and(|group| group == "pairs");
        let try_lock = if is_paired { File::try_lock_shared } else { File::try_lock };
        wait::until_true("another rack to be taken down", TURN_DEADLINE, || try_lock(&lock).is_ok())?;
        Ok(Self { _lock: lock })
    }
}
