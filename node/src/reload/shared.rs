//! Gives a version of the shared configuration to the parts.
//!
//! A version is merged with the local files as the last reload has read them. Edits that were made since then stay out of it.

use std::path::Path;
use std::sync::Arc;

use naming::NodeId;
use naming_directory_part::Directory;
use node_part::config::{Document, File, Problem, Severity};
use node_part::node::Node;
use node_sharing::{Sections, State, Version};

use super::{ReloadError, Reloader};
use crate::sharing::follow::{Failure, Standing};
use crate::sharing::state;
use crate::{config, space};

/// The parts that read shared sections, with the lists that they read. The pools come last, so a change that moves keys to other
/// servers is never undone. `join` copies origins to new nodes.
const READERS: [(&str, &[&str]); 3] =
    [("content", &["origin"]), ("join", &["origin"]), ("memcached", &["pool", "route"])];

/// The free space that a node must have to store a version.
const STATE_BYTES: u64 = 1 << 20;

/// The shared configuration in a running node.
pub(super) struct Sharing {
    pub(super) state: State,
    /// Whether the state has changed since it was last written.
    is_unsaved: bool,
    /// The sections with `fleet = true` as `config apply` has read them, if no reload has followed.
    pub(super) marked: Option<Sections>,
}

impl Sharing {
    pub(super) fn new(state: State) -> Self {
        Self { state, is_unsaved: false, marked: None }
    }
}

impl Reloader {
    pub(crate) fn id(&self) -> NodeId {
        Node::read(&self.started.document()).id
    }

    pub(crate) fn directory(&self) -> Option<Arc<Directory>> {
        self.directory.borrow().clone()
    }

    /// Returns whether the node runs with a configuration file. A node without one takes no shared sections.
    pub(crate) fn has_file(&self) -> bool {
        self.path.is_some()
    }

    /// Reads the node's files as they are now, and applies nothing.
    pub(crate) fn read_local(&self) -> Result<File, ReloadError> {
        let mut file = File::open(self.path.as_ref().ok_or(ReloadError::NoFile)?)?;
        file.options.clone_from(&self.started.options);
        Ok(file)
    }

    /// Returns the errors that `version` would cause on this node. `source` has the files that it was made from, and their marked sections.
    pub(crate) fn check_shared(&self, version: &Version, source: Option<&(File, Sections)>) -> Vec<Problem> {
        let current = self.current();
        let state = current.sharing.state.with(version.clone(), &current.file);
        if let Some((file, _)) = source {
            let errors = new_errors(&current.file, &state.preview(file));
            if !errors.is_empty() {
                return errors;
            }
        }
        let marked = source.map(|(_, marked)| marked).or(current.sharing.marked.as_ref());
        new_errors(&current.file, &state.merge(&current.file, marked).file)
    }

    /// Notes the sections that `config apply` has shared. They are no overrides, even if the last reload saw them without `fleet = true`.
    pub(crate) fn set_marked(&self, marked: Sections) {
        self.current().sharing.marked = Some(marked);
        self.reloaded.send_replace(());
    }

    /// Applies `version` as a whole or not at all, and stores it for the next start.
    pub(crate) fn apply_shared(&self, version: Version) -> Result<(), Failure> {
        let current = &mut *self.current();
        if self.is_ending(current) {
            return Ok(());
        }
        let (number, sharing) = (version.number, &mut current.sharing);
        version.sections.check().map_err(|refusal| Failure::unapplied(number, refusal))?;
        let state = sharing.state.with(version, &current.file);
        let file = state.merge(&current.file, sharing.marked.as_ref()).file;
        self.switch(&current.file, &file, number)?;
        if state != sharing.state {
            sharing
                .state
                .applied
                .changes(&state.applied)
                .iter()
                .for_each(|change| tracing::info!("{change}"));
            tracing::info!(version = number, "the shared configuration is applied");
            sharing.is_unsaved = true;
        }
        (current.file, sharing.state) = (file, state);
        if let Some(path) = state::path(&self.started).filter(|_| sharing.is_unsaved) {
            state::save(&path, &sharing.state).map_err(|error| Failure::unsaved(number, error))?;
            sharing.is_unsaved = false;
        }
        Ok(())
    }

    /// Reloads the parts whose sections differ. If one fails, those before it get the old configuration back.
    fn switch(&self, old: &File, new: &File, number: u64) -> Result<(), Failure> {
        let documents = [old.document(), new.document()];
        let [before, after] = documents.each_ref().map(Document::values);
        if before == after {
            return Ok(());
        }
        if let Some(error) = new_errors(old, new).first() {
            return Err(Failure::unapplied(number, format_args!("{}; {}", error.message, error.remedy)));
        }
        let has_changed = |list: &&str| before.get(*list) != after.get(*list);
        let readers = READERS.iter().filter(|(_, lists)| lists.iter().any(has_changed));
        let parts: Vec<_> = readers.filter_map(|(name, _)| self.registry.part(name)).collect();
        let [old, new] = &documents;
        for (done, part) in parts.iter().enumerate() {
            let Err(error) = part.reload(new) else { continue };
            for error in parts[..done].iter().filter_map(|part| part.reload(old).err()) {
                tracing::error!(%error, "a part cannot return to its previous configuration");
            }
            return Err(Failure { may_retry: done == 0, ..Failure::unapplied(number, error) });
        }
        *self.registry.certificates() = crate::certificates::read(new);
        Ok(())
    }

    /// Returns the number of the version in force.
    pub(crate) fn shared_version(&self) -> u64 {
        self.current().sharing.state.applied.number
    }

    /// Checks that this node could store a version for its next start.
    pub(crate) fn check_state_folder(&self) -> Result<(), String> {
        let path = state::path(&self.started);
        path.as_deref().and_then(Path::parent).map_or(Ok(()), |folder| space::check(folder, STATE_BYTES))
    }

    /// Describes the version in force.
    pub(crate) fn standing(&self, failure: Option<Failure>) -> Standing {
        let current = self.current();
        let Sharing { state, marked, .. } = &current.sharing;
        let merged = state.merge(&current.file, marked.as_ref());
        Standing {
            version: state.applied.number,
            overrides: merged.overrides,
            unapplied: merged.unapplied,
            failure,
        }
    }
}

/// Returns the errors of `new` that `old` does not have. A local problem, such as a missing folder, must not hold up the fleet's changes.
fn new_errors(old: &File, new: &File) -> Vec<Problem> {
    let mut errors = config::check(new);
    errors.retain(|problem| problem.severity == Severity::Error);
    if !errors.is_empty() {
        let known = config::check(old);
        errors.retain(|error| known.iter().all(|known| known.message != error.message));
    }
    errors
}
