//! Removes a file, a folder or an origin from this node.

use std::collections::VecDeque;

use fabric_content::job_log::MAX_PURGES;
use fabric_web::purge::PurgeTiming;
use naming::Name;
use node_part::BoxError;
use tokio::sync::Mutex;

use super::{Jobs, Outside};
use crate::folder::origin;

/// The ids of the last [`MAX_PURGES`] purges that this node has executed, each with its number of chunks.
#[derive(Default)]
pub(super) struct RecentPurges(Mutex<VecDeque<(u64, u64)>>);

/// Returns the name of a path that may be purged.
pub(super) fn name_of(path: &str) -> Result<Name, BoxError> {
    let file = origin::name(path)?;
    if file.as_name().len() < 2 {
        return Err("give an origin, and optionally a path: models/llama/weights.bin".into());
    }
    Ok(file)
}

impl Jobs {
    /// Executes the purge of an order. Returns the number of chunks that it has removed.
    pub(super) async fn purge(&self, id: u64, path: &str) -> Result<u64, BoxError> {
        self.await_drives().await;
        self.purge_once(id, path, PurgeTiming::Live).await
    }

    /// Waits until the drives have loaded their indexes, because a purge needs all of them.
    pub(super) async fn await_drives(&self) {
        if self.outside.store.is_loading() {
            tracing::info!("a purge waits until the index of each disk is loaded");
            self.outside.store.loaded().await;
            self.web.forget_misses();
        }
    }

    /// Executes a purge unless that is done already, because it comes both as an order and from the log. The id 0 is always executed.
    pub(super) async fn purge_once(&self, id: u64, path: &str, timing: PurgeTiming) -> Result<u64, BoxError> {
        if id == 0 {
            return self.remove_files(path, timing).await;
        }
        let mut recent = self.recent_purges.0.lock().await;
        if let Some((_, chunks)) = recent.iter().find(|(known, _)| *known == id) {
            return Ok(*chunks);
        }
        let chunks = self.remove_files(path, timing).await?;
        recent.push_front((id, chunks));
        recent.truncate(MAX_PURGES);
        Ok(chunks)
    }

    /// Empties the cache. Returns `false` if a drive does not answer.
    pub(super) async fn purge_everything(&self, timing: PurgeTiming) -> bool {
        self.outside.origins.forget_descriptions(Name::root().as_name());
        self.web.forget_everything(timing).await.is_some()
    }

    /// Removes all versions of the files at or below `path`, and their pins. Returns the number of chunks.
    async fn remove_files(&self, path: &str, timing: PurgeTiming) -> Result<u64, BoxError> {
        let Outside { store, origins, .. } = &self.outside;
        let file = name_of(path)?;
        origins.forget_descriptions(file.as_name());
        let request = origins.request_for(path).await;
        let of_web = match request {
            Some(request) => self.web.forget(&**store, &request, timing).await,
            None => Some(0),
        };
        let chunks = of_web.zip(store.remove_below(file.as_name()).await);
        Ok(chunks.map(|(of_web, of_files)| of_web + of_files).ok_or("its disk does not answer; try again")?)
    }
}
