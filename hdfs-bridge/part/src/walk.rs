//! A breadth-first walk over the cacheable files below a path.

use std::collections::VecDeque;
use std::io;

use crate::config::Paths;
use crate::namenode::NameNodeClient;

/// A folder in a listing.
const FOLDER: u32 = 1;
/// Folders that are still to be listed, at most.
const MAX_FOLDERS: usize = 100_000;

pub(crate) struct Walk {
    /// The folders that are not listed yet.
    pub(crate) folders: VecDeque<String>,
    /// The files that are listed and not visited yet, with their lengths.
    pub(crate) files: VecDeque<(String, u64)>,
    /// The total length of all files that were listed.
    pub(crate) listed_bytes: u64,
}

impl Walk {
    pub(crate) fn new(path: &str) -> Self {
        Self { folders: [path.to_owned()].into(), files: VecDeque::new(), listed_bytes: 0 }
    }

    /// Queues the subfolders of `folder`, and its files that are in `paths` and not empty. A file lists itself.
    pub(crate) async fn list(
        &mut self,
        namenode: &mut NameNodeClient,
        folder: &str,
        paths: &Paths,
    ) -> io::Result<()> {
        let mut after = Vec::new();
        loop {
            let (entries, remaining) = namenode.list(folder, &after).await?;
            for entry in &entries {
                let name = String::from_utf8_lossy(&entry.name);
                let path = if name.is_empty() {
                    folder.to_owned()
                } else {
                    format!("{}/{name}", folder.trim_end_matches('/'))
                };
                if entry.kind == FOLDER {
                    self.folders.push_back(path);
                } else if entry.length > 0 && paths.has(Some(&path)) {
                    self.listed_bytes = self.listed_bytes.saturating_add(entry.length);
                    self.files.push_back((path, entry.length));
                }
            }
            if self.folders.len() > MAX_FOLDERS {
                return Err(io::Error::other("there are too many folders: give some of them at a time"));
            }
            match entries.last() {
                Some(last) if remaining > 0 => after = last.name.to_vec(),
                _ => return Ok(()),
            }
        }
    }
}
