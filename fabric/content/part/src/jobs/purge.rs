//! Removes a file, a folder or an origin from this node.

use std::collections::VecDeque;

use fabric_content::job_log::MAX_PURGES;
use naming::Name;
use node_part::BoxError;
use tokio::sync::Mutex;

use crate::ContentPart;
use crate::folder::origin;

/// The ids of the last [`MAX_PURGES`] purges that this node has executed, each with its number of chunks.
#[derive(Default)]
pub(crate) struct RecentPurges(Mutex<VecDeque<(u64, u64)>>);

/// Returns the name of a path that may be purged.
pub(super) fn name_of(path: &str) -> Result<Name, BoxError> {
    let file = origin::name(path)?;
    if file.as_name().len() < 2 {
        return Err("give an origin, and perhaps a path: models/llama/weights.bin".into());
    }
    Ok(file)
}

impl ContentPart {
    /// Returns an error message if a path has an unknown origin, or looks like a pattern. Such a purge must find a cached file to succeed:
    /// an origin may have been removed, and a name may contain `*`.
    pub(super) fn likely_mistake(&self, path: &str) -> Option<String> {
        let name = origin::name(path).ok()?;
        let name = name.as_name();
        let origin = name.components().nth(1)?.value();
        if self.frontend.web_request(path).is_none() && !self.files.origins().contains(origin) {
            let origin = String::from_utf8_lossy(origin);
            if self.neighbours.is_waiting() {
                return Some(format!(
                    "this node has no origin `{origin}`, and has not reached the directory"
                ));
            }
            return Some(format!("no node has an origin `{origin}`; `smartswitch ls` lists the origins"));
        }
        if name.components().any(|part| part.value().contains(&b'*')) {
            return Some(
                "no cached file has this path, and `*` is no wildcard: give a file or a folder".to_owned(),
            );
        }
        None
    }

    /// Waits until the drives have loaded their indexes, because a purge needs all of them.
    pub(super) async fn await_drives(&self) {
        if self.store.is_loading() {
            tracing::info!("a purge waits until the index of each disk is loaded");
            self.store.loaded().await;
            self.web.forget_misses();
        }
    }

    /// Executes a purge unless that is done already, because it comes both as an order and from the log. The id 0 is always executed.
    pub(super) async fn purge_once(&self, id: u64, path: &str) -> Result<u64, BoxError> {
        if id == 0 {
            return self.purge(path).await;
        }
        let mut recent = self.recent_purges.0.lock().await;
        if let Some((_, chunks)) = recent.iter().find(|(known, _)| *known == id) {
            return Ok(*chunks);
        }
        let chunks = self.purge(path).await?;
        recent.push_front((id, chunks));
        recent.truncate(MAX_PURGES);
        Ok(chunks)
    }

    /// Empties the cache. Returns `false` if a drive does not answer.
    pub(super) async fn purge_everything(&self) -> bool {
        self.files.forget(Name::root().as_name());
        self.web.forget_everything().await.is_some()
    }

    /// Removes all versions of the files at or below `path`, and their pins. Returns the number of chunks.
    async fn purge(&self, path: &str) -> Result<u64, BoxError> {
        let file = name_of(path)?;
        self.files.forget(file.as_name());
        let request = match self.frontend.web_request(path) {
            Some(request) => Some(request),
            None => self.frontend.noted_web_request(path).await,
        };
        let of_web = match request {
            Some(request) => self.web.forget(&self.store, &request).await,
            None => Some(0),
        };
        let chunks = of_web.zip(self.store.remove_below(file.as_name()).await);
        Ok(chunks.map(|(of_web, of_files)| of_web + of_files).ok_or("its disk does not answer; try again")?)
    }
}
