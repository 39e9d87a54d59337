//! The I/O of the HTTP cache (disk, network and clock), in a form that the simulation tests can replace.
//! The implementations do only I/O. Waiting, retrying and request collapsing belong in their callers, so that the simulation covers that logic.

use std::sync::Arc;

use fabric_content::Store;
use node_budget::Budget;

use super::clock::WallClock;
use super::members::Members;
use super::origin_client::client::Dialer;
use super::origin_client::connector::Connector;
use super::upstream::streams::FabricStreams;
use super::upstream::tunnel::Tunnel;
use crate::peer::neighbours::Neighbours;
use crate::peer::purge_barrier::PurgeBarrier;

pub(crate) struct Outside {
    pub(super) store: Arc<dyn Store>,
    pub(super) members: Arc<dyn Members>,
    pub(super) tunnel: Box<dyn Tunnel>,
    pub(super) dialer: Box<dyn Dialer>,
    pub(super) purges: Arc<PurgeBarrier>,
    pub(super) clock: WallClock,
}

impl Outside {
    /// Returns the I/O of a real node. Fails if the machine's CA certificates cannot be read.
    pub(crate) fn of_node(
        store: fabric_store::Store,
        neighbours: &Arc<Neighbours>,
        budget: &Budget,
    ) -> Result<Self, rustls::Error> {
        Ok(Self {
            store: Arc::new(store),
            members: Arc::clone(neighbours) as _,
            tunnel: Box::new(FabricStreams::new(Arc::clone(neighbours), budget)),
            dialer: Box::new(Connector::new()?),
            purges: Arc::default(),
            clock: WallClock::SYSTEM,
        })
    }
}
