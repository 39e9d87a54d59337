//! A directory for configuration and logs.

use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use crate::RackError;

/// The beginning of the names of folders that failed tests have left.
const FAILED: &str = "smartswitch-failed-";
/// The number of such folders that stay. They may hold large stores.
const KEPT: usize = 10;

/// A directory that is removed when this is dropped, unless the test fails.
#[derive(Debug)]
pub struct Scratch(PathBuf);

impl Scratch {
    /// A directory of this process, empty; `name` tells it from others of the same process.
    ///
    /// # Errors
    /// [`RackError::Io`] if it cannot be made.
    pub fn new(name: &str) -> Result<Self, RackError> {
        Self::within(&std::env::temp_dir(), name)
    }

    /// The same in a directory of one's choice.
    ///
    /// # Errors
    /// As [`new`](Scratch::new).
    pub fn within(parent: &Path, name: &str) -> Result<Self, RackError> {
        let path = parent.join(format!("{name}-{}", std::process::id()));
        let what = format!("make the directory {}", path.display());
        std::fs::create_dir_all(&path).map_err(RackError::io(what))?;
        Ok(Self(path))
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if std::thread::panicking() {
            keep(&self.0);
        } else {
            let _ = std::fs::remove_dir_all(&self.0);
        }
    }
}

/// Gives the folder of a failed test a name that no later test uses, and prints it. Removes the oldest such folders.
pub(crate) fn keep(folder: &Path) {
    let (Some(parent), Some(name)) = (folder.parent(), folder.file_name()) else { return };
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
    let kept = parent.join(format!("{FAILED}{now}-{}", name.display()));
    if std::fs::rename(folder, &kept).is_err() {
        return;
    }
    eprintln!("the logs, configuration and data of {} are kept in {}", name.display(), kept.display());
    let names = std::fs::read_dir(parent).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let mut failed: Vec<_> = names.filter(|name| name.to_string_lossy().starts_with(FAILED)).collect();
    failed.sort();
    for old in failed.iter().rev().skip(KEPT) {
        let _ = std::fs::remove_dir_all(parent.join(old));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_folders_of_the_latest_failures_stay() {
        let parent = Scratch::new("failures").unwrap();
        for number in 0..=KEPT {
            let failing = || {
                let scratch = Scratch::within(parent.path(), &format!("{number:02}")).unwrap();
                std::fs::write(scratch.path().join("log"), number.to_string()).unwrap();
                panic!("a test fails");
            };
            assert!(std::panic::catch_unwind(failing).is_err());
        }
        drop(Scratch::within(parent.path(), "passes").unwrap());
        let folders = std::fs::read_dir(parent.path()).unwrap().map(|entry| entry.unwrap().path());
        let logs = folders.map(|folder| std::fs::read_to_string(folder.join("log")).unwrap());
        let mut kept: Vec<usize> = logs.map(|log| log.parse().unwrap()).collect();
        kept.sort_unstable();
        assert_eq!(kept, Vec::from_iter(1..=KEPT));
    }
}
