//! Tells the directory which objects this node has on its disk, and which are gone.
//!
//! An object costs the directory two names at most, however long it is. `OBJECT/seg=0` stands for its first chunk, and has that chunk's
//! digest. `OBJECT` stands for any other chunks.
//!
//! One task publishes and withdraws, so that a withdrawal never overtakes a publication. Copies survive a restart of the node and are not
//! published again: the store remembers which of its chunks are published. It forgets that when the directory has lost them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use fabric_chunk::{Stored, object_for};
use naming::Name;
use node_budget::limit;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::counters::{Counts, add};
use crate::outside::{Directory, Store};

/// Pause between two publications. All chunks that were stored meanwhile are one batch.
const PAUSE: Duration = Duration::from_secs(1);
/// Names in a batch.
const MAX_BATCH: usize = 4096;
/// How long the withdrawal of chunks may hold up their removal.
const MAX_DELAY: Duration = Duration::from_secs(5);
/// Names to withdraw that are remembered while the directory is away. More are withdrawn when they are asked for in vain.
const MAX_GONE: usize = 1 << 20;

/// Starts the task. It ends with the returned set. `is_clean` turns true once no copy of an earlier run is known that is gone.
pub(crate) fn start(
    store: &Arc<dyn Store>,
    directory: &Arc<dyn Directory>,
    counts: &Arc<Counts>,
    missing: mpsc::Receiver<Name>,
    is_clean: watch::Sender<bool>,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    let (store, directory, counts) = (Arc::clone(store), Arc::clone(directory), Arc::clone(counts));
    let gone = BTreeSet::new();
    tasks.spawn(Publisher { store, directory, counts, gone }.run(missing, is_clean));
    tasks
}

struct Publisher {
    store: Arc<dyn Store>,
    directory: Arc<dyn Directory>,
    counts: Arc<Counts>,
    /// Chunks and objects that are gone and not withdrawn yet.
    gone: BTreeSet<Name>,
}

impl Publisher {
    /// `missing` has names that other nodes asked for in vain.
    async fn run(mut self, mut missing: mpsc::Receiver<Name>, is_clean: watch::Sender<bool>) {
        self.retire().await;
        is_clean.send_replace(true);
        let (mut next, mut asked) = (Instant::now(), Vec::new());
        loop {
            let store = Arc::clone(&self.store);
            let stored = async {
                sleep_until(next).await;
                store.unpublished(MAX_BATCH).await
            };
            tokio::select! {
                biased;
                (names, _leaving) = store.leaving() => {
                    _ = timeout(PAUSE, self.forget(names)).await;
                    self.withdraw().await;
                }
                stored = stored => {
                    let is_full = stored.len() == MAX_BATCH;
                    if !(self.publish(stored).await && is_full) {
                        next = Instant::now() + PAUSE;
                    }
                }
                _ = missing.recv_many(&mut asked, MAX_BATCH) => {
                    let names = std::mem::take(&mut asked);
                    // A slow disk does not hold up publications for long. Names that are not checked now are asked for again.
                    _ = timeout(PAUSE, self.forget_missing(names)).await;
                    self.withdraw().await;
                }
                () = sleep(PAUSE), if !self.gone.is_empty() => self.withdraw().await,
            }
        }
    }

    /// Notes which of these chunks are gone. A chunk may have come meanwhile, or the disk was busy when it was asked for.
    async fn forget_missing(&mut self, names: Vec<Name>) {
        for name in names {
            if self.store.lacks(name.as_name()).await {
                self.forget(vec![name]).await;
            }
        }
    }

    /// Withdraws what earlier runs published, if the disk is empty.
    async fn retire(&self) {
        while self.store.is_new() {
            match self.directory.retire().await {
                Ok(()) => return,
                Err(error) => tracing::debug!(%error, "copies of earlier runs are not withdrawn yet"),
            }
            sleep(PAUSE).await;
        }
    }

    /// Returns whether the directory knows the chunks now.
    async fn publish(&mut self, stored: Vec<Stored>) -> bool {
        let copy = |chunk: &Stored| match object_for(chunk.name.as_name()) {
            Some(object) => Stored { name: object.to_name(), digest: None, length: 0 },
            None => chunk.clone(),
        };
        let copies: BTreeMap<Name, Stored> =
            stored.iter().map(copy).map(|copy| (copy.name.clone(), copy)).collect();
        let copies: Vec<Stored> = copies.into_values().collect();
        let refused = match self.directory.publish(&copies).await {
            Ok(refused) => refused,
            Err(error) => {
                tracing::debug!(%error, "copies are not published yet");
                return false;
            }
        };
        for name in &refused {
            tracing::warn!(%name, "the directory knows this chunk with another digest; the copy is dropped");
            add(&self.counts.totals.differing_chunks, 1);
            self.store.remove(name.as_name());
        }
        let names: Vec<Name> = stored.into_iter().map(|stored| stored.name).collect();
        for Stored { name, .. } in &copies {
            self.gone.remove(name);
        }
        add(&self.counts.totals.published_copies, names.len().saturating_sub(refused.len()));
        self.store.mark_published(&names).await;
        true
    }

    /// Notes that chunks are gone, or about to go. An object is gone with the last chunk that it stands for.
    async fn forget(&mut self, names: Vec<Name>) {
        let mut objects: BTreeMap<Name, BTreeSet<Name>> = BTreeMap::new();
        for name in names {
            match object_for(name.as_name()) {
                Some(object) => _ = objects.entry(object.to_name()).or_default().insert(name),
                None if self.gone.len() < limit::scaled_len(MAX_GONE) => _ = self.gone.insert(name),
                None => {}
            }
        }
        for (object, leaving) in objects {
            let Some(stored) = self.store.list(object.as_name(), leaving.len() + 2).await else { return };
            let stays =
                |chunk: &Stored| !leaving.contains(&chunk.name) && object_for(chunk.name.as_name()).is_some();
            if !stored.iter().any(stays) && self.gone.len() < limit::scaled_len(MAX_GONE) {
                self.gone.insert(object);
            }
        }
    }

    async fn withdraw(&mut self) {
        let names: Vec<Name> = self.gone.iter().take(MAX_BATCH).cloned().collect();
        if names.is_empty() {
            return;
        }
        match timeout(MAX_DELAY, self.directory.withdraw(&names)).await {
            Ok(Ok(())) => names.iter().for_each(|name| _ = self.gone.remove(name)),
            Ok(Err(error)) => tracing::debug!(%error, "copies are not withdrawn yet"),
            Err(_) => tracing::debug!("the directory did not withdraw copies in time"),
        }
    }
}
