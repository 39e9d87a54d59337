//! The mirror's file. It lies beside the store of the replicas, so it outlasts a restore.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use fabric_quic::pki::files::{self, Readers};
use naming_directory::mirror::Mirror;
use node_part::BoxError;

use super::{Record, by_key};

/// Returns the path of the mirror in a node's `data`.
pub fn mirror_path(data: &Path) -> PathBuf {
    data.join("records")
}

/// Reads the records that a node has saved in its `data`. Without a file there are none.
///
/// # Errors
/// If the file is unreadable or damaged.
pub fn read_mirror(data: &Path) -> io::Result<BTreeMap<String, Record>> {
    Ok(by_key(&read(&mirror_path(data))?))
}

pub(super) fn read(path: &Path) -> io::Result<Mirror> {
    let failure = |kind, why: &str| io::Error::new(kind, format!("cannot read {}: {why}", path.display()));
    match std::fs::read(path) {
        Ok(bytes) => Mirror::decode(&bytes).ok_or_else(|| failure(ErrorKind::InvalidData, "it is damaged")),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(Mirror::default())
        }
        Err(error) => Err(failure(error.kind(), &error.to_string())),
    }
}

/// Replaces the file atomically.
pub(super) async fn write(path: &Path, mirror: &Mirror) -> Result<(), BoxError> {
    let (path, mirror) = (path.to_owned(), mirror.clone());
    Ok(tokio::task::spawn_blocking(move || files::replace(&path, &mirror.encode(), Readers::Owner)).await??)
}
