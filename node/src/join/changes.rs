//! The files and folders that a command makes. They are removed again unless the command succeeds.

use std::fs;
use std::path::{Path, PathBuf};

use fabric_quic::pki::files::{self, Readers};
use nix::unistd::User;
use node_part::BoxError;

use crate::service;

pub(super) struct Changes {
    /// The user that makes them, if that is not this process's own.
    user: Option<User>,
    made: Vec<PathBuf>,
    /// Complete drafts, each with the file that it replaces at the commit.
    drafts: Vec<(PathBuf, PathBuf)>,
    /// The files that the commit removes.
    obsolete: Vec<PathBuf>,
}

impl Changes {
    pub(super) fn new(user: Option<User>) -> Self {
        Self { user, made: Vec::new(), drafts: Vec::new(), obsolete: Vec::new() }
    }

    /// Runs `work`, which may make the `paths`, in folders that exist.
    pub(super) fn make<T>(
        &mut self,
        paths: &[&Path],
        work: impl FnOnce() -> Result<T, BoxError>,
    ) -> Result<T, BoxError> {
        let missing = paths.iter().filter(|path| path.symlink_metadata().is_err());
        self.made.extend(missing.map(|path| path.to_path_buf()));
        service::as_user(self.user.as_ref(), work)?
    }

    /// Makes a folder and those above it, for their owner only.
    pub(super) fn folder(&mut self, path: &Path) -> Result<(), BoxError> {
        let mut folders: Vec<&Path> = path.ancestors().collect();
        folders.reverse();
        self.make(&folders, || Ok(files::directory(path)?))
    }

    /// Writes a file unless it exists. After a crash it is whole or missing.
    pub(super) fn file(&mut self, path: &Path, text: &str, readers: Readers) -> Result<(), BoxError> {
        self.make(&[path], || if path.exists() { Ok(()) } else { Ok(files::replace(path, text, readers)?) })
    }

    /// Writes a draft, which replaces the file at the commit. So a full disk fails the command before the file has changed.
    pub(super) fn replace_at_commit(
        &mut self,
        path: &Path,
        text: &str,
        readers: Readers,
    ) -> Result<(), BoxError> {
        let draft = path.with_extension("draft");
        self.make(&[&draft], || Ok(files::replace(&draft, text, readers)?))?;
        self.drafts.push((draft, path.to_owned()));
        Ok(())
    }

    /// Removes a file at the commit, if it exists.
    pub(super) fn remove_at_commit(&mut self, path: PathBuf) {
        self.obsolete.push(path);
    }

    /// Returns what was made so far.
    pub(super) fn made(&self) -> &[PathBuf] {
        &self.made
    }

    pub(super) fn commit(mut self) -> Result<(), BoxError> {
        service::as_user(self.user.as_ref(), || self.finish())??;
        self.made.clear();
        Ok(())
    }

    fn finish(&self) -> Result<(), BoxError> {
        for path in self.obsolete.iter().filter(|path| path.exists()) {
            fs::remove_file(path).map_err(|error| format!("cannot remove {}: {error}", path.display()))?;
        }
        for (draft, path) in &self.drafts {
            files::rename(draft, path)?;
        }
        Ok(())
    }
}

impl Drop for Changes {
    fn drop(&mut self) {
        let remove = |path: &PathBuf| _ = fs::remove_file(path).or_else(|_| fs::remove_dir(path));
        _ = service::as_user(self.user.as_ref(), || self.made.iter().rev().for_each(remove));
    }
}
