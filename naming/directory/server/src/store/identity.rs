//! The identity of a store: its node, its id, its founders, its directory, and whether it ever had a shard. It is in a text
//! file beside RocksDB's files, so that it can be read first.
//!
//! ```text
//! smartswitch directory
//! format 1
//! node 0000000000000001
//! store 5d0c7a1e90b3f246
//! founder 0000000000000001 5d0c7a1e90b3f246
//! founder 0000000000000002 83e1c0aa5f1d7724
//! directory ded1bab4cfae8562-0
//! begun
//! ```
//! Unknown lines are ignored.

use std::fs;
use std::io::{ErrorKind, Write};
use std::path::Path;

use naming::NodeId;
use naming_directory::DirectoryId;
use node_budget::atomic_file;

use super::{Founders, StoreError, StoreId};
use crate::random::random;

/// The format of column families, keys and values. A release reads all formats up to its own.
pub(super) const FORMAT: u32 = 1;

const FILE: &str = "IDENTITY";
const BEGUN: &str = "begun";

/// The content of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    /// The node that owns the store.
    pub(crate) node: NodeId,
    /// The id of the store.
    pub(crate) store: StoreId,
    /// The agreed founders. Empty before the agreement.
    pub(crate) founders: Founders,
    /// Whether the store ever had a shard.
    pub(crate) begun: bool,
    /// The directory that the store belongs to. Releases before 0.4.0 wrote none.
    pub(crate) directory: Option<DirectoryId>,
    /// The directory that the node follows, if the store's replicas are superseded.
    pub(crate) successor: Option<DirectoryId>,
}

impl Identity {
    /// Returns the identity of an empty store.
    pub(crate) fn new(node: NodeId, store: StoreId) -> Self {
        Self { node, store, founders: Founders::new(), begun: false, directory: None, successor: None }
    }
}

/// Reads the identity and checks the node and the format. Creates it if the directory is empty.
pub(super) fn check(path: &Path, node: NodeId) -> Result<Identity, StoreError> {
    fs::create_dir_all(path).map_err(|problem| StoreError::Io { path: path.to_owned(), problem })?;
    if let Some(found) = find(path, node)? {
        return Ok(found);
    }
    let new = Identity::new(node, StoreId::from_random(random()));
    write(path, &new).map(|()| new)
}

/// Like [`check`], but returns `None` if the directory is missing or empty.
pub(super) fn find(path: &Path, node: NodeId) -> Result<Option<Identity>, StoreError> {
    let io = |problem| StoreError::Io { path: path.to_owned(), problem };
    match fs::read_to_string(path.join(FILE)) {
        Ok(text) => read(path, &text, node).map(Some),
        Err(problem) if problem.kind() != ErrorKind::NotFound => Err(io(problem)),
        Err(_) if !path.exists() => Ok(None),
        Err(_) => {
            let temporary = atomic_file::temporary_path(Path::new(FILE));
            let others = fs::read_dir(path).map_err(io)?.filter_map(Result::ok);
            match others
                .map(|entry| entry.file_name())
                .find(|name| *name != temporary && name != "lost+found")
            {
                Some(name) => Err(StoreError::NotEmpty { path: path.to_owned(), file: name.into() }),
                None => Ok(None),
            }
        }
    }
}

/// Returns the directories that the identity of any node names. A folder without a valid identity has none.
pub(super) fn directories(path: &Path) -> Vec<DirectoryId> {
    let text = fs::read_to_string(path.join(FILE)).unwrap_or_default();
    let values =
        text.lines().filter_map(|line| line.strip_prefix("directory ").or(line.strip_prefix("successor ")));
    values.filter_map(DirectoryId::parse).collect()
}

/// Returns whether a folder is a store.
pub(super) fn exists(path: &Path) -> bool {
    path.join(FILE).exists()
}

/// Removes the identity, if there is one.
pub(super) fn remove(path: &Path) -> std::io::Result<()> {
    for file in [atomic_file::temporary_path(&path.join(FILE)), path.join(FILE)] {
        if file.exists() {
            fs::remove_file(file)?;
        }
    }
    Ok(())
}

fn read(path: &Path, text: &str, node: NodeId) -> Result<Identity, StoreError> {
    let value =
        |key: &str| text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')).map(str::trim);
    let damaged = || StoreError::Identity { path: path.join(FILE) };
    let format: u32 = value("format").and_then(|text| text.parse().ok()).ok_or_else(damaged)?;
    if format > FORMAT {
        return Err(StoreError::NewerFormat { path: path.to_owned(), format });
    }
    let owner: NodeId = value("node").and_then(|text| text.parse().ok()).ok_or_else(damaged)?;
    if owner != node {
        return Err(StoreError::OtherNode { path: path.to_owned(), owner, node });
    }
    let store = value("store").map(|text| store_of(text).ok_or_else(damaged)).transpose()?;
    let founders = text.lines().filter_map(|line| line.strip_prefix("founder "));
    let founder = |line: &str| {
        let (node, store) = line.split_once(' ')?;
        Some((node.parse().ok()?, store_of(store)?))
    };
    let founders = founders.map(|line| founder(line).ok_or_else(damaged)).collect::<Result<_, _>>()?;
    let begun = text.lines().any(|line| line == BEGUN);
    let directory = |key| value(key).map(|text| DirectoryId::parse(text).ok_or_else(damaged)).transpose();
    let (directory, successor) = (directory("directory")?, directory("successor")?);
    if let Some(store) = store {
        return Ok(Identity { node, store, founders, begun, directory, successor });
    }
    // Earlier releases wrote no id.
    let drawn =
        Identity { node, store: StoreId::from_random(random()), founders, begun, directory, successor };
    write(path, &drawn).map(|()| drawn)
}

fn store_of(text: &str) -> Option<StoreId> {
    u64::from_str_radix(text.trim(), 16).ok().and_then(StoreId::new)
}

/// Writes to a temporary file and renames it, so that a crash leaves a complete file.
pub(super) fn write(path: &Path, identity: &Identity) -> Result<(), StoreError> {
    let mut text = format!("smartswitch directory\nformat {FORMAT}\nnode {}\n", identity.node);
    text += &format!("store {}\n", identity.store);
    text.extend(identity.founders.iter().map(|(node, store)| format!("founder {node} {store}\n")));
    text.extend(identity.directory.map(|directory| format!("directory {directory}\n")));
    text.extend(identity.successor.map(|successor| format!("successor {successor}\n")));
    if identity.begun {
        text += BEGUN;
        text.push('\n');
    }
    atomic_file::replace(&path.join(FILE), atomic_file::DEFAULT_MODE, |file| file.write_all(text.as_bytes()))
        .map_err(|problem| StoreError::Io { path: path.to_owned(), problem })
}
