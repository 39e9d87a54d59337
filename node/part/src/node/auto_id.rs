//! `id = "auto"`: a random id that the node stores in its data folder at its first start.

use std::fs;
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Write as _};
use std::path::Path;
use std::str::FromStr;

use naming::NodeId;
use naming::node::NoNodeId;
use node_budget::atomic_file;

/// The file in the data folder that has the id of a node with `id = "auto"`.
pub const ID_FILE: &str = "node-id";

/// The value of `id` in `[node]`.
pub(super) enum IdSetting {
    Fixed(NodeId),
    Auto,
}

impl FromStr for IdSetting {
    type Err = NoNodeId;

    fn from_str(text: &str) -> Result<Self, NoNodeId> {
        if text == "auto" { Ok(Self::Auto) } else { text.parse().map(Self::Fixed) }
    }
}

/// Returns the stored id, or `None` before the first start.
pub(super) fn load(data: &Path) -> Result<Option<NodeId>, String> {
    let path = data.join(ID_FILE);
    let name = path.display();
    match fs::read_to_string(&path) {
        Ok(text) => text.trim().parse().map(Some).map_err(|_| {
            format!(
                "{name} does not contain a node id; restore it, or empty its folder to start as a new node"
            )
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(format!("cannot read {name}: {error}; give the file to the node's user")),
    }
}

/// Stores a random id, unless the folder has one.
pub(super) fn create(data: &Path) -> Result<(), String> {
    if load(data)?.is_some() {
        return Ok(());
    }
    store(data, random()).map_err(|error| {
        format!(
            "cannot store the node's id in {}: {error}; check the folder's owner and its disk",
            data.display()
        )
    })
}

pub(super) fn random() -> NodeId {
    loop {
        if let Some(id) = NodeId::new(RandomState::new().hash_one(())) {
            return id;
        }
    }
}

/// A crash leaves either the whole file or none.
fn store(data: &Path, id: NodeId) -> io::Result<()> {
    fs::create_dir_all(data)?;
    atomic_file::replace(&data.join(ID_FILE), atomic_file::DEFAULT_MODE, |file| writeln!(file, "{id}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_to_store_the_id_leaves_no_temporary_file() {
        let data = std::env::temp_dir().join(format!("smartswitch-auto-id-{}", random()));
        // A file cannot replace a folder, so the rename fails.
        fs::create_dir_all(data.join(ID_FILE)).unwrap();
        let stored = store(&data, NodeId::FIRST);
        let entries = fs::read_dir(&data).unwrap().count();
        fs::remove_dir_all(&data).unwrap();
        assert!(stored.is_err());
        assert_eq!(entries, 1);
    }
}
