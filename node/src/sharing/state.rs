//! The file with a node's [`State`]. The mirror of the directory's records is not enough, because it may hold a version that fails here.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use fabric_quic::pki::files::{self, Readers};
use node_part::BoxError;
use node_part::config::File;
use node_part::node::Node;
use node_sharing::State;

/// The name of the file in the node's data folder.
pub(crate) const FILE_NAME: &str = "shared-config.json";

/// Returns the path of the state of the node with this configuration. `None` if the node has no directory.
pub(crate) fn path(file: &File) -> Option<PathBuf> {
    let document = file.document();
    Node::read(&document).data().filter(|_| document.has("directory")).map(|data| data.join(FILE_NAME))
}

/// Reads the state of the node with this configuration. A node whose file is damaged starts with its local sections, and then
/// applies the record again.
pub(crate) fn load(file: &File) -> State {
    let Some(path) = path(file) else { return State::default() };
    read(&path).unwrap_or_else(|error| {
        if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) {
            tracing::warn!(path = %path.display(), %error, "cannot read the stored shared configuration");
        }
        State::default()
    })
}

fn read(path: &Path) -> io::Result<State> {
    Ok(serde_json::from_slice(&std::fs::read(path)?)?)
}

/// Replaces the file atomically.
pub(crate) fn save(path: &Path, state: &State) -> Result<(), BoxError> {
    Ok(files::replace(path, &serde_json::to_string(state)?, Readers::Owner)?)
}
