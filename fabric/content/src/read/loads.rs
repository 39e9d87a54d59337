//! Reads entries from the disk. Concurrent readers of an entry share one read.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use fabric_chunk::{Chunk, Store, Tier};
use futures_util::future::{BoxFuture, FutureExt as _, Shared};
use naming::Name;
use node_budget::{Budget, Lane, Permit, Priority};
use tokio::task::JoinHandle;

use crate::chunk::CHUNK_LEN;
use crate::content::LANE_SLOTS;
use crate::{FetchedFrom, lock};

type Load = Shared<BoxFuture<'static, Option<(Chunk, FetchedFrom)>>>;

pub(super) struct Loads {
    store: Arc<dyn Store>,
    lane: Lane,
    running: Mutex<HashMap<Name, Load>>,
}

impl Loads {
    pub(super) fn new(store: Arc<dyn Store>, budget: &Budget) -> Arc<Self> {
        Arc::new(Self { store, lane: Lane::new(budget, LANE_SLOTS), running: Mutex::default() })
    }

    /// Returns an entry from memory or disk.
    pub(super) async fn get(self: &Arc<Self>, name: Name) -> Option<(Chunk, FetchedFrom)> {
        if let Some(entry) = self.store.in_memory(name.as_name()) {
            return Some((entry, FetchedFrom::Memory));
        }
        // Both the load and this reader hold the permit, because either may end first.
        let permit = Arc::new(Box::pin(self.lane.acquire(CHUNK_LEN)).await);
        self.begin(name, Arc::clone(&permit)).await
    }

    /// Begins to bring an entry into memory. The task tells whether it was on disk. `None` if it is in memory, or the budget is short.
    pub(super) fn prefetch(self: &Arc<Self>, name: Name) -> Option<JoinHandle<bool>> {
        if self.store.is_in_memory(name.as_name()) {
            return None;
        }
        let permit = self.lane.try_reserve(CHUNK_LEN, Priority::Speed)?;
        Some(tokio::spawn(self.begin(name, Arc::new(permit)).map(|loaded| loaded.is_some())))
    }

    fn begin(self: &Arc<Self>, name: Name, permit: Arc<Permit>) -> Load {
        let (loads, mut running) = (Arc::clone(self), lock(&self.running));
        let load = running.entry(name.clone()).or_insert_with(|| {
            let task = tokio::spawn(async move {
                let found = loads.store.get(name.as_name()).await;
                lock(&loads.running).remove(&name);
                drop(permit);
                found.map(|(entry, tier)| {
                    (entry, if tier == Tier::Disk { FetchedFrom::Disk } else { FetchedFrom::Memory })
                })
            });
            task.map(|found| found.ok().flatten()).boxed().shared()
        });
        load.clone()
    }
}
