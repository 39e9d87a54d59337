//! Starts filter jobs. The source of each counts in the node's budget until the job ends.

use std::sync::Arc;

use stream::fetch::FilterJob;

use super::Fetches;
use crate::buffers::{Credit, Work};
use crate::view::View;

impl Fetches {
    /// Runs a job in a task of its own. `credit` is that of the response which has started it.
    pub(super) fn start_filter(
        self: &Arc<Self>,
        mut job: FilterJob,
        view: Option<Arc<View>>,
        credit: Option<&mut Credit>,
    ) {
        let bytes = job.source.as_ref().map_or(0, |source| source.batches.len());
        let this = Arc::clone(self);
        if let Some(buffer) = credit.and_then(|credit| credit.take(bytes)) {
            tokio::spawn(this.run_filter(job, view, buffer));
            return;
        }
        let lane = self.buffers.lane(Work::Filter(job.read.log.view));
        let permit = lane.try_acquire(bytes as u64);
        // A job that waits leaves its source to the cache, which may evict it.
        let has_dropped_source = permit.is_none() && job.source.take().is_some();
        tokio::spawn(async move {
            let permit = match permit {
                Some(permit) => permit,
                None => lane.acquire(bytes as u64).await,
            };
            if has_dropped_source {
                let source = this.with_fetcher(|fetcher, now| fetcher.resume_filter(job.id, now));
                let Some(source) = source else { return };
                job.source = Some(source.up_to(bytes as u64));
            }
            this.run_filter(job, view, permit).await;
        });
    }
}
