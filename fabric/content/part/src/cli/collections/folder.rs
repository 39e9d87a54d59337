//! The files in and below a folder.

use std::iter;

use node_part::BoxError;

use super::{Collection, File, OriginClient, Page, encode, encode_part};
use crate::server::frontend::Listed;

/// Levels of folders, at most.
const MAX_DEPTH: usize = 32;

/// A folder that is still to be listed.
struct Folder {
    path: String,
    depth: usize,
}

/// Returns a collection with one page for each folder.
pub(super) fn expand(origin: OriginClient, path: &str) -> Collection {
    let top = format!("{}{}", origin.front, encode(path));
    let mut folders = vec![Folder { path: top.trim_end_matches('/').to_owned(), depth: 0 }];
    let credentials = origin.headers.clone();
    let pages = iter::from_fn(move || folders.pop().map(|folder| list(&origin, &folder, &mut folders)));
    Collection::paged(pages, credentials)
}

/// Returns the files in a folder, and adds the folders in it to `unlisted`.
fn list(origin: &OriginClient, folder: &Folder, unlisted: &mut Vec<Folder>) -> Result<Page, BoxError> {
    let Folder { path: parent, depth } = folder;
    if *depth > MAX_DEPTH {
        return Err(format!(
            "{parent} is more than {MAX_DEPTH} folders deep: check for a symbolic link loop"
        )
        .into());
    }
    let accept = vec![("accept".to_owned(), "application/json".to_owned())];
    let entries: Vec<Listed> = serde_json::from_slice(&origin.get(&format!("{parent}/"), &accept, "")?.body)?;
    let mut files = Vec::new();
    for Listed { name, size, .. } in entries {
        let path = format!("{parent}/{}", encode_part(name.trim_end_matches('/')));
        if name.ends_with('/') {
            unlisted.push(Folder { path, depth: depth + 1 });
        } else {
            files.push(File { path, length: size });
        }
    }
    Ok(files.into())
}
