//! Makes the ranges of views from those of their sources.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt as _;
use stream::batch::{Filtered, gap_before};
use stream::ranges::{Amount, Chunk, Log};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::{Asked, Fetch, Fetches, Outcome, PATIENCE, Wanted};
use crate::offsets::End;
use crate::registry::Registry;
use crate::view::View;
use crate::{BoxError, codes};

impl Fetches {
    /// Reads the sources of views, and keeps the matching records.
    pub(super) fn filter_all(self: &Arc<Self>, asked: Vec<Asked>) {
        let source = |asked: &Asked| {
            let log = Log { view: 0, ..asked.wanted.log };
            Wanted { view: None, log, ..asked.wanted.clone() }
        };
        let (mut known, mut unknown) = (Vec::new(), Vec::new());
        for asked in asked {
            match self.known(&source(&asked)) {
                Some(chunk) => known.push((asked, futures_util::future::ready(Ok(chunk)).boxed().shared())),
                None => unknown.push(asked),
            }
        }
        let fetches = self.begin(unknown.iter().map(source).collect());
        for (asked, fetch) in known.into_iter().chain(unknown.into_iter().zip(fetches)) {
            tokio::spawn(Arc::clone(self).filter(asked, fetch));
        }
    }

    async fn filter(self: Arc<Self>, asked: Asked, source: Fetch) {
        let wanted = &asked.wanted;
        let outcome = match (source.await, &wanted.view) {
            (Ok(chunk), Some(view)) if !chunk.batches.is_empty() => {
                self.matching(chunk, view, wanted.log.partition).await.map(|chunk| self.store(wanted, chunk))
            }
            (Err(codes::OUT_OF_RANGE), _) => self.skip_to_start(wanted).await,
            (other, _) => other,
        };
        asked.finish(outcome);
    }

    /// Leads a consumer whose offset is before the log to its start. Retention passes the last match of a rare view, at which some
    /// clients commit. An error would make them jump to the end, and miss the matches in between.
    async fn skip_to_start(&self, wanted: &Wanted) -> Outcome {
        let start = self.cluster.offset(&wanted.topic, wanted.log.partition, End::Earliest).await;
        let next = start.ok_or(codes::NOT_LEADER)?;
        if !(0..next).contains(&wanted.offset) {
            return Err(codes::OUT_OF_RANGE);
        }
        let batches = gap_before(next);
        Ok(Chunk {
            kept: Amount { records: 0, bytes: batches.len() as u64 },
            batches,
            next,
            ..Chunk::default()
        })
    }

    async fn matching(&self, chunk: Chunk, view: &Arc<View>, partition: i32) -> Outcome {
        let filtered = self.apply(view, &chunk.batches, partition).await;
        self.counts.note_failure(&view.topic, filtered.as_ref().err().map(ToString::to_string));
        let Ok(filtered) = filtered else {
            // Consumers try again at once.
            sleep(PATIENCE).await;
            return Err(codes::UNKNOWN);
        };
        let chunk = chunk.up_to(filtered.consumed as u64);
        if filtered.unreadable > 0 {
            self.counts.unreadable_batches.add(filtered.unreadable as u64);
            tracing::error!(
                topic = view.topic,
                before = chunk.next,
                "a view lacks batches that cannot be read"
            );
        }
        let kept = Amount { records: filtered.kept as u64, bytes: filtered.batches.len() as u64 };
        Ok(Chunk { batches: filtered.batches, source: chunk.kept, kept, ..chunk })
    }

    /// Applies the rule of a view, and again after loading the schemas that it has missed.
    async fn apply(&self, view: &Arc<View>, data: &Bytes, partition: i32) -> Result<Filtered, BoxError> {
        let mut schemas = self.registry.as_ref().map(Registry::schemas);
        loop {
            let processor = self.processors.acquire().await;
            let (shared, data) = (Arc::clone(view), data.clone());
            let (filtered, notes) =
                spawn_blocking(move || shared.rule.apply(&data, partition, schemas.as_deref())).await??;
            drop(processor);
            let Some(registry) = self.registry.as_ref().filter(|_| !notes.missing.is_empty()) else {
                if let Some(reason) = notes.undecodable {
                    self.counts.note_undecodable(&view.topic, reason);
                }
                return Ok(filtered);
            };
            schemas = Some(registry.load(notes.missing).await?);
        }
    }
}
