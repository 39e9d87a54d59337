//! Carries packets to the functions of other nodes and back.
//!
//! They travel on the nodes' own connections. So no station can forge or replay a visit, and a frame of any length fits.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use std::{iter, thread};

use bytes::Bytes;
use fabric_dataplane::io::{BURST, PacketBuf as _};
use fabric_dataplane::visit::{PROBE_INTERVAL, Parcel, issuer};
use fabric_quic::{Endpoint, Messages};
use naming::NodeId;
use naming_directory_part::Directory;
use node_part::Draining;
use prost::Message as _;

use super::ExternalFunctions;

/// The queue is short: a late packet is worth less than a lost one.
pub(super) const VISITS: Messages = Messages::new(32, "function-visits").queue(1024, 2 << 20);

/// Frames with their tickets.
#[derive(prost::Message)]
struct Batch {
    #[prost(string, tag = "1")]
    function: String,
    /// Whether the frames have been at the function.
    #[prost(bool, tag = "2")]
    is_back: bool,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    frames: Vec<Bytes>,
}

impl ExternalFunctions {
    /// Sends the workers' packets and the probes until the node stops. Blocks.
    pub(super) fn relay(&self, directory: Option<&Directory>, draining: &Draining) {
        let (chain, this) = (&self.workers.chain, thread::current());
        _ = chain.on_parcels.set(Box::new(move || this.unpark()));
        let mut next_probe = Instant::now();
        while !*draining.borrow() && draining.has_changed().is_ok() {
            let endpoint = directory.and_then(Directory::endpoint);
            if Instant::now() >= next_probe {
                next_probe = Instant::now() + PROBE_INTERVAL;
                endpoint.inspect(|endpoint| self.probe(endpoint));
            }
            self.send_burst(endpoint);
            if chain.outbox.is_empty() {
                thread::park_timeout(next_probe.saturating_duration_since(Instant::now()));
            }
        }
    }

    fn probe(&self, endpoint: &Endpoint) {
        let chain = &self.workers.chain;
        chain.fabric_port.store(endpoint.local_address().port(), Relaxed);
        let distance = |node| endpoint.round_trip(node).unwrap_or(Duration::MAX);
        for (index, function) in chain.functions.iter().enumerate() {
            let mut others = self.others();
            let in_rack = others
                .places
                .iter()
                .filter(|place| place.function == function.name && place.rack == self.rack);
            let listed: Vec<NodeId> =
                in_rack.map(|place| place.node).filter(|node| *node != self.node).collect();
            let probed = others.placements[index].tick(&listed, distance);
            function.runs_elsewhere.store(others.placements[index].chosen.is_some(), Relaxed);
            drop(others);
            let frames = vec![Bytes::copy_from_slice(&chain.probe())];
            let probe = Batch { function: function.name.clone(), is_back: false, frames }.encode_to_vec();
            // A probe that is not sent counts as missed.
            probed.into_iter().for_each(|node| _ = endpoint.send(node, &VISITS, probe.clone().into()));
        }
    }

    fn send_burst(&self, endpoint: Option<&Endpoint>) {
        let (chain, others) = (&self.workers.chain, self.others());
        let mut batches: BTreeMap<_, Vec<Bytes>> = BTreeMap::new();
        for Parcel { function, is_back, packet } in iter::from_fn(|| chain.outbox.pop()).take(BURST) {
            let sender =
                || others.issuers.iter().find(|(_, number)| Some(**number) == issuer(packet.bytes()));
            let node =
                if is_back { sender().map(|(node, _)| *node) } else { others.placements[function].chosen };
            batches
                .entry((node, function, is_back))
                .or_default()
                .push(Bytes::copy_from_slice(packet.bytes()));
        }
        drop(others);
        for ((node, function, is_back), frames) in batches {
            let batch = Batch { function: chain.functions[function].name.clone(), is_back, frames };
            let sent = endpoint
                .zip(node)
                .map(|(endpoint, node)| endpoint.send(node, &VISITS, batch.encode_to_vec().into()));
            if !matches!(sent, Some(Ok(()))) {
                self.not_relayed.fetch_add(batch.frames.len() as u64, Relaxed);
            }
        }
    }

    /// Gives the packets of another node to the workers.
    pub(super) fn receive(&self, from: NodeId, message: Bytes) {
        let chain = &self.workers.chain;
        let Batch { function, is_back, frames } = Batch::decode(message).unwrap_or_default();
        let Some(function) = chain.functions.iter().position(|known| known.name == function) else {
            self.not_relayed.fetch_add(frames.len().max(1) as u64, Relaxed);
            return;
        };
        if is_back {
            self.others().placements[function].hear(from);
        } else if let Some(number) = frames.first().and_then(|frame| issuer(frame)) {
            self.others().issuers.insert(from, number);
        }
        for frame in frames {
            let packet = (self.workers.allocate)().and_then(|packet| packet.filled(&frame));
            if packet.is_none_or(|packet| chain.inbox.push(Parcel { function, is_back, packet }).is_err()) {
                self.not_relayed.fetch_add(1, Relaxed);
            }
        }
        (self.workers.wake)();
    }
}
