//! Tells new arbiters about the objects in the memory of a node without a disk. The directory does not list those.
//!
//! An object gets another arbiter when a node joins, leaves or restarts. Its holders then repeat their last claim there.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use naming::{Name, NodeId};
use node_budget::limit;
use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::unsync::Cache;
use tokio::task::coop::consume_budget;
use tokio::time::sleep;

use super::Routes;
use crate::arbiter::arbiter_of;
use crate::claim::{Claim, Demand};
use crate::outside::PeerError;

/// Maximum memory of the remembered objects: about 10,000. The least used ones are evicted.
const MAX_BYTES: u64 = 4 << 20;
/// The pause between two looks at the list of nodes.
const PAUSE: Duration = Duration::from_millis(200);
/// Maximum number of claims at once.
const MAX_CLAIMS: usize = 32;

/// The objects that this node has read, by the names of their trees.
pub(super) type Holdings = Mutex<Cache<Name, Holding, ByMemory>>;

#[derive(Clone)]
pub(super) struct Holding {
    demand: Arc<Demand>,
    /// The node that knows of it, and the number of that node's run.
    arbiter: Option<(NodeId, u64)>,
}

pub(super) struct ByMemory;

impl Weighter<Name, Holding> for ByMemory {
    fn weight(&self, key: &Name, holding: &Holding) -> u64 {
        let names =
            holding.demand.names.iter().chain([key]).map(|name| size_of::<Name>() + name.as_bytes().len());
        (size_of::<(Holding, Demand)>() + names.sum::<usize>()) as u64
    }
}

impl Routes {
    /// Notes the last claim of a read, and the arbiter that has answered it.
    pub(super) fn note_done(&self, claim: &Claim, arbiter: Option<(NodeId, u64)>) {
        if let Some((holdings, key)) = self.holdings.get().zip(claim.demand.names.first())
            && claim.has_bytes
        {
            holdings.lock().insert(key.clone(), Holding { demand: Arc::new(claim.demand.clone()), arbiter });
        }
    }

    /// Keeps the arbiters informed of all objects that are read from now on. Never returns.
    pub async fn hand_over(self: Arc<Self>) {
        let holdings = self
            .holdings
            .get_or_init(|| Mutex::new(Cache::with_weighter(limit::capped(MAX_BYTES, 256), ByMemory)));
        let mut informed = Vec::new();
        loop {
            let mut nodes = self.fabric.peers.epochs();
            nodes.push((self.fabric.this, 0));
            if nodes != informed {
                let all: Vec<Holding> = holdings.lock().iter().map(|(_, holding)| holding.clone()).collect();
                let claims = stream::iter(all)
                    .map(|holding| self.inform(holding, &nodes))
                    .buffer_unordered(MAX_CLAIMS);
                if claims.all(async |result| result.is_ok()).await {
                    informed = nodes;
                }
            }
            sleep(PAUSE).await;
        }
    }

    /// Repeats the last claim for an object, if its arbiter among `nodes` has not had it.
    async fn inform(&self, holding: Holding, nodes: &[(NodeId, u64)]) -> Result<(), PeerError> {
        consume_budget().await;
        let chosen =
            holding.demand.names.first().and_then(|key| arbiter_of(key, nodes.iter().map(|(node, _)| *node)));
        let arbiter = nodes.iter().copied().find(|(node, _)| Some(*node) == chosen);
        let Some((node, _)) = arbiter.filter(|_| arbiter != holding.arbiter) else { return Ok(()) };
        let claim = Claim {
            demand: Arc::unwrap_or_clone(holding.demand),
            has_bytes: true,
            is_done: true,
            ..Claim::default()
        };
        if let Err(error @ PeerError::Unreachable(_)) = self.send_to(node, &claim).await {
            return Err(error);
        }
        self.note_done(&claim, arbiter);
        Ok(())
    }
}
