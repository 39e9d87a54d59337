//! A network within one process, for tests.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use naming::NodeId;
use parking_lot::{RwLock, RwLockReadGuard};
use prost::bytes::Bytes;

use super::{Broken, Channel, Opening, Receive, Stream, Transport};

/// A network in memory. [`Transport::send`] calls the receiver directly.
#[derive(Clone, Default)]
pub struct Network(Arc<RwLock<State>>);

#[derive(Default)]
struct State {
    nodes: HashMap<NodeId, Arc<dyn Receive>>,
    /// Pairs of sender and receiver that are cut off from each other, in this direction.
    cuts: HashSet<(NodeId, NodeId)>,
}

struct Port {
    id: NodeId,
    network: Network,
}

impl Network {
    /// The transport of node `id`. The node receives messages once it is [attached](Self::attach).
    pub fn transport(&self, id: NodeId) -> Arc<dyn Transport> {
        Arc::new(Port { id, network: self.clone() })
    }

    /// Delivers the messages for `id` to `receiver`, in place of an earlier receiver.
    pub fn attach(&self, id: NodeId, receiver: Arc<dyn Receive>) {
        self.write(|state| drop(state.nodes.insert(id, receiver)));
    }

    /// Drops all messages for `id` from now on.
    pub fn detach(&self, id: NodeId) {
        self.write(|state| drop(state.nodes.remove(&id)));
    }

    /// Drops all messages from `from` to `to`.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.write(|state| state.cuts.extend([(from, to)]));
    }

    /// Undoes all cuts.
    pub fn heal(&self) {
        self.write(|state| state.cuts.clear());
    }

    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.0.read()
    }

    fn write(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.0.write());
    }
}

impl Port {
    /// Returns the receiver of a node that can be reached. It may send messages itself, so the lock is free by then.
    fn receiver(&self, to: NodeId) -> Option<Arc<dyn Receive>> {
        let state = self.network.read();
        if state.cuts.contains(&(self.id, to)) { None } else { state.nodes.get(&to).cloned() }
    }
}

impl Transport for Port {
    fn send(&self, to: NodeId, channel: Channel, message: Bytes) -> bool {
        let Some(receiver) = self.receiver(to) else { return false };
        receiver.receive(self.id, channel, message);
        true
    }

    fn open(&self, to: NodeId, opening: Bytes) -> Opening {
        let (network, from) = (self.network.clone(), self.id);
        let opened = self.receiver(to).ok_or_else(Broken::gone).map(|receiver| {
            let (near, far) = Stream::pair(move || network.read().cuts.contains(&(from, to)));
            receiver.accept(from, opening, far);
            near
        });
        Box::pin(std::future::ready(opened))
    }
}
