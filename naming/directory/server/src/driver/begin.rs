//! The beginning of a new store. [`beginning`](crate::beginning) has the rules.

use std::collections::BTreeSet;

use naming::NodeId;
use naming_directory::catalog::{Catalog, NameRange};
use naming_directory::group::Incoming;
use naming_directory::log::{Base, Log, Members, Record};
use naming_directory::{DirectoryId, Position, ShardId};
use naming_directory_transport::wire;

use super::{Driver, End, Shared};
use crate::beginning::{self, Beginning, Step, Waiting};
use crate::settings::{Begin, Settings};
use crate::store::{Founders, Identity, Store, StoreError};

/// Begins a new store, if the settings allow it at once. Returns a `Beginning` if other nodes must be asked
/// first.
pub(super) fn begin(store: &Store, shared: &Shared, is_empty: bool) -> Result<Option<Beginning>, StoreError> {
    let settings = &shared.settings;
    if store.has_begun() {
        return Ok(None);
    }
    // A store that follows a restored directory founds no other one. It may replace a store that has voted, so it always asks.
    if store.identity().directory.is_some_and(DirectoryId::is_restored) && settings.begin != Begin::Join {
        let mut peers = BTreeSet::from_iter(shared.fence.introducer());
        if let Begin::Ask { founders, peers: configured } = &settings.begin {
            peers.extend(founders.union(configured));
        }
        let mut beginning = new_beginning(store, &BTreeSet::new(), &peers);
        beginning.give_up_founding();
        return Ok(Some(beginning));
    }
    match &settings.begin {
        Begin::Join => Ok(None),
        Begin::Found(_) if !is_empty => Ok(None),
        Begin::Found(voters) => {
            // Founders that do not ask each other cannot agree on an id.
            let own = DirectoryId::founded(store.identity().store.get());
            store.record_directory(if voters.len() == 1 { own } else { DirectoryId::LEGACY })?;
            found(store, voters.iter().copied(), settings).map(|_| None)
        }
        Begin::Ask { founders, peers } => Ok(Some(new_beginning(store, founders, peers))),
    }
}

fn new_beginning(store: &Store, founders: &BTreeSet<NodeId>, peers: &BTreeSet<NodeId>) -> Beginning {
    let identity = store.identity();
    Beginning::new(identity.node, identity.store, identity.founders, founders, peers)
}

/// The first log and state of a directory. They are the same on all founders.
fn found(
    store: &Store,
    voters: impl IntoIterator<Item = NodeId>,
    settings: &Settings,
) -> Result<(Log, Catalog), StoreError> {
    let state = Catalog::new(NameRange::all(), Position::FIRST, settings.history_bytes);
    let members = Members::of_voters(voters);
    let log = Log::begin(Base { position: Position::FIRST, members });
    store.create(ShardId::FIRST, &log, &state)?;
    store.begin()?;
    Ok((log, state))
}

impl Store {
    /// Writes a new shard whose only member is this node.
    pub(crate) fn create_alone(&self, shard: ShardId, state: &Catalog) -> Result<(), StoreError> {
        let members = Members::of_voters([self.identity().node]);
        self.create(shard, &Log::begin(Base { position: state.position(), members }), state)
    }

    /// Writes a new shard. The state comes first, because a log without a state counts as damaged.
    pub(crate) fn create(&self, shard: ShardId, log: &Log, state: &Catalog) -> Result<(), StoreError> {
        self.keep_snapshot(shard, state)?;
        let records: Vec<Record> = log.records().collect();
        self.write([(shard, &records[..])], true).map(drop)
    }
}

impl Driver {
    /// Handles the answers of other nodes. Returns what the node still waits for, or `None` if it takes part.
    pub(super) fn take_answers(
        &mut self,
        answers: Vec<(NodeId, wire::Description)>,
    ) -> Result<Option<Waiting>, End> {
        let Some(beginning) = &mut self.beginning else { return Ok(None) };
        // A restore replaces the founders' directory, also if it ran on a node that is not a founder.
        if self.shared.fence.followed().is_some_and(DirectoryId::is_restored) {
            beginning.give_up_founding();
        }
        let mut step = beginning.round(&answers);
        if let Step::Record(founders) = step {
            self.store.record_founders(&founders).map_err(End::Failed)?;
            step = beginning.recorded(founders);
        }
        match step {
            Step::Wait | Step::Record(_) => {}
            Step::Found(founders) => {
                tracing::info!(founders = ?founders.keys(), "a new directory begins");
                self.found(&founders).map_err(End::Failed)?;
            }
            Step::Refuse(refused) => return Err(End::Refused(refused)),
        }
        Ok(self.beginning.as_ref().map(Beginning::waiting))
    }

    fn found(&mut self, founders: &Founders) -> Result<(), StoreError> {
        let settings = &self.shared.settings;
        // A single founder has not written this yet.
        self.store.record_founders(founders)?;
        // All founders compute the same id, unless one runs a release that knows no ids.
        let directory = match self.shared.fence.followed() {
            Some(DirectoryId::LEGACY) if founders.len() > 1 => DirectoryId::LEGACY,
            _ => DirectoryId::founded(founders.values().fold(0, |id, store| id ^ store.get())),
        };
        self.store.record_directory(directory)?;
        let (log, state) = found(&self.store, founders.keys().copied(), settings)?;
        self.shared.fence.found(directory);
        self.beginning = None;
        self.start(ShardId::FIRST, log, Some(state))
    }

    /// Notes that the store has a shard. Only the first time is written and blocks.
    pub(super) fn joined(&mut self) -> Result<(), StoreError> {
        self.beginning = None;
        self.store.join()
    }

    /// Whether to accept a snapshot from a node. A node that may rely on lost promises of this one is
    /// refused.
    pub(super) fn accepts_from(&mut self, from: NodeId) -> bool {
        !self.membership.is_superseded()
            && self.beginning.as_mut().is_none_or(|beginning| beginning.accepts_from(from))
    }

    /// Like [`Self::accepts_from`], but for a Raft message.
    pub(super) fn admits(&mut self, message: &Incoming) -> bool {
        !self.membership.is_superseded()
            && self.beginning.as_mut().is_none_or(|beginning| beginning.admits(message))
    }

    /// The beginning of this store, for other nodes that are about to begin.
    pub(super) fn describe_beginning(&self) -> wire::Beginning {
        let Identity { store, mut founders, begun, .. } = self.store.identity();
        // The founders of a superseded directory may join its successor with new stores.
        if self.membership.is_superseded() {
            founders.clear();
        }
        beginning::describe(store, begun, &founders)
    }
}
