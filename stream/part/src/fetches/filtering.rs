//! Makes the ranges of views from those of their sources.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use stream::batch::{Filtered, batches, before, gap_before};
use stream::fetch::{FilterJob, Read};
use stream::predicate::{Notes, Stop};
use stream::ranges::{Amount, Chunk};
use tokio::time::sleep;

use super::Fetches;
use crate::offsets::End;
use crate::registry::Scope;
use crate::view::View;
use crate::{BoxError, codes};

/// A view reports a failure after this time, because its consumers try again at once.
const FAILURE_DELAY: Duration = Duration::from_millis(500);

/// A range of a view, or an error code of Kafka.
type Outcome = Result<Chunk, i16>;

impl Fetches {
    /// Runs a job, and passes its outcome to the fetcher. `view` is `None` if a reload has removed it.
    ///
    /// `permit` counts the source in the node's buffers.
    pub(super) async fn run_filter(
        self: Arc<Self>,
        job: FilterJob,
        view: Option<Arc<View>>,
        permit: impl Send,
    ) {
        let outcome = match (job.source, view) {
            (Some(source), Some(view)) => self.matching(source, &view, &job.read).await,
            (None, _) => self.skip_to_start(&job.read).await,
            (_, None) => Err(codes::NOT_LEADER),
        };
        drop(permit);
        if outcome == Err(codes::UNKNOWN) {
            sleep(FAILURE_DELAY).await;
        }
        self.with_fetcher(|fetcher, now| fetcher.handle_filtered(job.id, outcome, now));
    }

    /// Leads a consumer whose offset is before the log to its start. Retention passes the last match of a rare view, at which some
    /// clients commit. An error would make them jump to the end, and miss the matches in between.
    async fn skip_to_start(&self, read: &Read) -> Outcome {
        let start = self.cluster.offset(&read.topic, read.log.partition, End::Earliest).await;
        let (next, epoch) = start.ok_or(codes::NOT_LEADER)?;
        if !(0..next).contains(&read.offset) {
            return Err(codes::OUT_OF_RANGE);
        }
        let batches = gap_before((next, epoch));
        Ok(Chunk {
            kept: Amount { records: 0, bytes: batches.len() as u64 },
            batches,
            next,
            ..Chunk::default()
        })
    }

    async fn matching(&self, chunk: Chunk, view: &Arc<View>, read: &Read) -> Outcome {
        let filtered = self.apply(view, &chunk.batches, read).await;
        self.counts.note_failure(&view.topic, filtered.as_ref().err().map(ToString::to_string));
        let Ok((filtered, notes)) = filtered else { return Err(codes::UNKNOWN) };
        let chunk = chunk.up_to(filtered.consumed as u64);
        if filtered.unreadable > 0 && !view.options.on_error.can_stop() {
            self.counts.unreadable_batches.add(filtered.unreadable as u64);
            tracing::error!(
                topic = view.topic,
                before = chunk.next,
                "a view skips batches that cannot be read"
            );
        }
        let kept = Amount { records: filtered.kept as u64, bytes: filtered.batches.len() as u64 };
        let chunk =
            Chunk { batches: filtered.batches, source: chunk.kept, kept, failures: notes.failures, ..chunk };
        let Some(Stop { offsets, reason }) = notes.stop else { return Ok(chunk) };
        if let Some(chunk) = end_before(chunk, read.offset, offsets.start) {
            return Ok(chunk);
        }
        let partition = read.log.partition;
        let error = format!(
            "the view stops at offset {} of partition {partition}: {reason}; change the view, \
             set `on_error = \"drop\"` to skip all such records, or move the consumers to offset {}",
            offsets.start, offsets.end
        );
        self.counts.note_stop(&view.topic, partition, error);
        Err(codes::UNKNOWN)
    }

    /// Applies the rule of a view, and again after loading the schemas that it has missed.
    async fn apply(
        &self,
        view: &Arc<View>,
        data: &Bytes,
        read: &Read,
    ) -> Result<(Filtered, Notes), BoxError> {
        let scope = Scope { topic: read.topic.to_string(), context: view.options.schema_context.clone() };
        let mut schemas = self.registry.as_ref().map(|registry| registry.schemas(&scope));
        let partition = read.log.partition;
        let offset = read.offset;
        loop {
            let (view, data) = (Arc::clone(view), data.clone());
            let work = move |allowance| view.apply(&data, partition, offset, schemas.as_deref(), allowance);
            let (filtered, notes) = self
                .filter_threads
                .run_with_allowance(work, |result| result.as_ref().ok()?.0.excess)
                .await??;
            // The consumer gets the batches in front of the one that was given up, and the failure with its next fetch.
            if let Some(excess) = filtered.excess
                && filtered.consumed == 0
            {
                return Err(
                    format!("the view stops at offset {offset} of partition {partition}: {excess}").into()
                );
            }
            let Some(registry) = self.registry.as_ref().filter(|_| !notes.missing.is_empty()) else {
                return Ok((filtered, notes));
            };
            schemas = Some(registry.load(&scope, notes.missing).await?);
        }
    }
}

/// Returns the part of a filtered chunk between the offsets `from` and `stop`. `None` if there is none.
fn end_before(chunk: Chunk, from: i64, stop: i64) -> Option<Chunk> {
    let cut = before(&chunk.batches, stop);
    let next = batches(&cut).last()?.next_offset();
    let kept =
        Amount { records: batches(&cut).map(|batch| batch.records() as u64).sum(), bytes: cut.len() as u64 };
    let records = chunk.source.records.min(next.abs_diff(from));
    let source = Amount { records, bytes: chunk.source.bytes * records / chunk.source.records.max(1) };
    (next > from).then_some(Chunk { batches: cut, next, source, kept, ..chunk })
}
