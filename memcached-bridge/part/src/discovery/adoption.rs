//! Takes changed lists of servers to the pools, as a reload of the configuration does.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use node_part::Draining;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::{Discovery, Found};
use crate::Memcached;
use crate::config::Pool;
use crate::proxy::StartError;

/// The shortest time between two changes. For a while, each costs memory for the pools before it.
const PAUSE: Duration = Duration::from_millis(200);
/// Time until a list is tried again that could not be used, for example because a file of the pool could not be read.
const RETRY: Duration = Duration::from_secs(10);

impl Discovery {
    /// Takes the lists that are found to the pools of `memcached`, until the node is told to stop.
    pub(crate) async fn run(memcached: Arc<Memcached>, mut draining: Draining) {
        let arrivals = memcached.discovery.arrivals.lock().take();
        let Some(mut arrivals) = arrivals else { return };
        let mut waiting: Vec<Found> = Vec::new();
        loop {
            tokio::select! {
                _ = draining.wait_for(|draining| *draining) => return,
                Some(found) = arrivals.recv() => add(&mut waiting, found, &mut arrivals),
                () = sleep(RETRY), if !waiting.is_empty() => {}
            }
            let memcached = Arc::clone(&memcached);
            // A reload may read files.
            let adopted = spawn_blocking(move || memcached.adopt_lists(waiting)).await;
            waiting = adopted.unwrap_or_default();
            if timeout(PAUSE, draining.wait_for(|draining| *draining)).await.is_ok() {
                return;
            }
        }
    }

    /// Notes whether the list of a pool can be used.
    fn note_adoption(&self, pool: &str, problem: Option<String>) {
        let followed = self.followed.lock();
        if let Some(followed) = followed.get(pool) {
            followed.problems.lock().adoption = problem;
        }
    }
}

/// Adds a list, and those that have come with it. A newer list of a pool replaces the older one.
fn add(waiting: &mut Vec<Found>, found: Found, arrivals: &mut UnboundedReceiver<Found>) {
    let mut next = Some(found);
    while let Some(found) = next {
        waiting.retain(|older| older.pool != found.pool);
        waiting.push(found);
        next = arrivals.try_recv().ok();
    }
}

impl Memcached {
    /// Gives pools the servers that were found for them. Returns the lists that cannot be used now.
    fn adopt_lists(&self, lists: Vec<Found>) -> Vec<Found> {
        // Mostly all can be used, and one change of the pools is cheaper than several.
        if self.adopt(&lists).is_ok() {
            return Vec::new();
        }
        let refused = |found: &Found| match self.adopt(std::slice::from_ref(found)) {
            Ok(()) => false,
            Err(error) => {
                tracing::error!(
                    pool = found.pool,
                    %error,
                    "a new list of servers cannot be used: the pool keeps its current servers"
                );
                self.discovery.note_adoption(&found.pool, Some(error.to_string()));
                true
            }
        };
        lists.into_iter().filter(refused).collect()
    }

    fn adopt(&self, lists: &[Found]) -> Result<(), StartError> {
        let Some(proxies) = self.proxies.get() else { return Ok(()) };
        let mut config = self.config.lock();
        let (mut next, mut changed) = (config.clone(), Vec::new());
        for found in lists {
            let is_meant =
                |pool: &&mut Pool| pool.name == found.pool && pool.source.as_ref() == Some(&found.source);
            // A reload may have changed the pool meanwhile.
            let Some(pool) = next.pools.iter_mut().find(is_meant) else { continue };
            if pool.servers != found.servers {
                changed.push((pool.clone(), found));
                pool.servers.clone_from(&found.servers);
            }
        }
        if !changed.is_empty() {
            proxies.reload(&next)?;
            self.neighbours.add(proxies.tracking(), &next);
            self.digests.send_replace(next.placement_digests());
            *config = next;
        }
        changed.iter().for_each(|(before, found)| log(before, found));
        lists.iter().for_each(|found| self.discovery.note_adoption(&found.pool, None));
        Ok(())
    }
}

/// Says which servers have come and gone.
fn log(before: &Pool, found: &Found) {
    let names = |servers: &[crate::config::Server]| -> BTreeSet<String> {
        servers.iter().filter(|server| !server.is_awaited()).map(|server| server.name.clone()).collect()
    };
    let (old, new) = (names(&before.servers), names(&found.servers));
    let list = |names: Vec<&String>| names.into_iter().map(String::as_str).collect::<Vec<_>>().join(", ");
    let (joined, left) = (list(new.difference(&old).collect()), list(old.difference(&new).collect()));
    tracing::info!(
        pool = found.pool,
        servers = new.len(),
        joined,
        left,
        "the servers of a pool have changed"
    );
}
