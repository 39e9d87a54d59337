//! The bytes between racks under a Zipf workload, with the node's own choice of sources in a simulated world.
//!
//! Three racks of two nodes read the same objects, one after the other. The origin is a folder of the first node. A store is a list of
//! objects, and the directory is always up to date.

use std::collections::{BTreeMap, HashMap};

use cluster_tests::load::Zipf;
use cluster_tests::random::Random;
use fabric_content::claim::{Claim, Demand};
use fabric_content::tree::Tree;
use naming::NodeId;
use tokio::time::Instant;

const NODES: usize = 6;
const NODES_IN_RACK: usize = 2;
/// Objects of a chunk each.
const OBJECTS: usize = 5000;
/// Chunks that a node keeps: a tenth of all.
const CAPACITY: usize = OBJECTS / 10;
const READS: usize = 60_000;
/// Reads that fill the stores, and do not count.
const WARM_UP: usize = 20_000;
const EXPONENT: f64 = 0.9;
const CHUNK_BYTES: u64 = 1 << 20;
/// What all nodes read.
pub(crate) const READ_BYTES: u64 = READS as u64 * CHUNK_BYTES;

/// Which nodes of a rack keep what they read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keeping {
    /// Both: "leave copy everywhere".
    Lce,
    /// Only the one that fetched from outside the rack: "leave copy down".
    Lcd,
}

/// The objects of a node, and when each was used last.
#[derive(Default)]
struct Kept {
    used: HashMap<usize, u64>,
    order: BTreeMap<u64, usize>,
    now: u64,
}

impl Kept {
    fn uses(&mut self, object: usize) {
        self.now += 1;
        if let Some(before) = self.used.insert(object, self.now) {
            self.order.remove(&before);
        }
        self.order.insert(self.now, object);
        if self.used.len() > CAPACITY
            && let Some((_, oldest)) = self.order.pop_first()
        {
            self.used.remove(&oldest);
        }
    }
}

fn id(node: usize) -> NodeId {
    NodeId::new(node as u64 + 1).unwrap_or(NodeId::FIRST)
}

fn rack(node: usize) -> usize {
    node / NODES_IN_RACK
}

/// Returns the node that an arbiter names. Unless it may prefer the `nearest`, each node seems to have a rack of its own.
fn source(reader: usize, object: usize, holders: &[usize], nearest: bool) -> usize {
    let racks = |node: NodeId| {
        let node = node.get() as usize - 1;
        if nearest { rack(node) } else { node }.to_string().parse().ok()
    };
    let (mut tree, now) = (Tree::new(object as u64), Instant::now());
    tree.list(now, &holders.iter().copied().map(id).collect::<Vec<_>>(), &racks);
    let claim =
        Claim { demand: Demand { origin_node: Some(id(0)), ..Demand::default() }, ..Claim::default() };
    tree.claim(now, id(reader), &claim, &racks)[0].node().map_or(0, |node| node.get() as usize - 1)
}

/// Returns the bytes that pass between racks while nodes read [`READ_BYTES`].
pub(crate) fn bytes(keeping: Keeping, nearest: bool) -> u64 {
    let mut stores: [Kept; NODES] = Default::default();
    let (mut random, zipf, mut spine_chunks) = (Random::new(1), Zipf::new(OBJECTS, EXPONENT), 0);
    for read in 0..WARM_UP + READS {
        let (node, object) = (random.below(NODES), zipf.draw(&mut random));
        let holders: Vec<usize> =
            (0..NODES).filter(|node| stores[*node].used.contains_key(&object)).collect();
        let from =
            if node == 0 || holders.contains(&node) { node } else { source(node, object, &holders, nearest) };
        spine_chunks += u64::from(read >= WARM_UP && rack(from) != rack(node));
        if holders.contains(&from) {
            stores[from].uses(object);
        }
        if keeping == Keeping::Lce || holders.iter().all(|holder| rack(*holder) != rack(node)) {
            stores[node].uses(object);
        }
    }
    spine_chunks * CHUNK_BYTES
}
