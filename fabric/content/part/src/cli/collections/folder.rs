//! The files in and below a folder.

use node_part::BoxError;

use super::{Collection, File, OriginClient, check_count, encode, encode_part};
use crate::server::frontend::Listed;

/// Levels of folders, at most.
const MAX_DEPTH: usize = 32;

pub(super) fn expand(origin: &OriginClient, path: &str) -> Result<Collection, BoxError> {
    let accept = vec![("accept".to_owned(), "application/json".to_owned())];
    let top = format!("{}{}", origin.front, encode(path));
    let (mut files, mut folders, mut count) =
        (Vec::new(), vec![(top.trim_end_matches('/').to_owned(), 0)], 0);
    while let Some((folder, depth)) = folders.pop() {
        if depth > MAX_DEPTH {
            return Err(format!(
                "{folder} is more than {MAX_DEPTH} folders deep: does a symbolic link lead back?"
            )
            .into());
        }
        let entries: Vec<Listed> =
            serde_json::from_slice(&origin.get(&format!("{folder}/"), &accept, "")?.body)?;
        count += entries.len();
        check_count(count)?;
        for Listed { name, size, .. } in entries {
            let path = format!("{folder}/{}", encode_part(name.trim_end_matches('/')));
            if name.ends_with('/') {
                folders.push((path, depth + 1));
            } else {
                files.push(File { path, length: size });
            }
        }
    }
    Ok(Collection::new(files, origin.headers.clone()))
}
