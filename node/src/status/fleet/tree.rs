//! Joins the transfers of all nodes into one distribution tree for each object.
//!
//! A reader may take the even and the odd MiB from different nodes. The tree shows the even ones, and names the other source.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use naming::NodeId;
use node_part::report::Transfer;
use serde::{Deserialize, Serialize};

/// Maximum number of trees in a view. Only a search shows more than the first few.
const MAX_TREES: usize = 64;

/// The nodes that download one object.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Tree {
    /// The object's name.
    pub label: String,
    /// The object's size in bytes.
    pub length: u64,
    /// The rows of the tree. Each is followed by its children, which are one level deeper.
    pub branches: Vec<Branch>,
}

/// The origin or one node in a tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Branch {
    /// The node's id. `None` for the origin.
    pub node: Option<String>,
    /// The number of levels above it.
    pub depth: usize,
    /// The number of readers at all levels below it.
    pub below: usize,
    /// Its download. `None` for a source that reports none, such as a node that has a copy.
    pub progress: Option<Progress>,
}

/// The state of one node's download.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The highest byte that has arrived.
    pub position: u64,
    /// The recent throughput.
    pub bytes_per_s: u64,
    /// The id of the node that sends the odd MiB, if that is another one than the parent.
    pub second_source: Option<String>,
}

/// The readers of one object. `None` stands for the origin, as in the sources.
type Readers<'a> = BTreeMap<Option<NodeId>, &'a Transfer>;

/// Returns the trees that have the most readers, and among equal ones those of the largest objects.
pub(super) fn join<'a>(nodes: impl Iterator<Item = (NodeId, &'a [Transfer])>) -> Vec<Tree> {
    let mut objects = BTreeMap::<u64, Readers<'_>>::new();
    for (node, transfers) in nodes {
        for transfer in transfers {
            objects.entry(transfer.id).or_default().insert(Some(node), transfer);
        }
    }
    let mut objects: Vec<_> =
        objects.values().filter_map(|readers| Some((readers, *readers.values().next()?))).collect();
    objects.sort_by_key(|(readers, first)| Reverse((readers.len(), first.length)));
    let tree = |(readers, first): (&Readers<'_>, &Transfer)| Tree {
        label: first.label.clone(),
        length: first.length,
        branches: branches(readers),
    };
    objects.into_iter().take(MAX_TREES).map(tree).collect()
}

/// Lists each reader once, below its source. Nodes report at different times, so their sources may form a cycle. One reader of a cycle
/// becomes a root.
fn branches(readers: &Readers<'_>) -> Vec<Branch> {
    let mut children = BTreeMap::<Option<NodeId>, Vec<Option<NodeId>>>::new();
    for (node, transfer) in readers {
        children.entry(NodeId::new(transfer.sources[0])).or_default().push(*node);
    }
    let sources = children.keys().filter(|source| !readers.contains_key(source));
    let (mut branches, mut seen, mut parents) = (Vec::new(), BTreeSet::new(), Vec::new());
    for root in sources.chain(readers.keys()) {
        let mut stack = vec![(*root, 0, None)];
        while let Some((node, depth, parent)) = stack.pop() {
            if !seen.insert(node) {
                continue;
            }
            let below = children.get(&node).into_iter().flatten().rev();
            stack.extend(below.map(|child| (*child, depth + 1, Some(branches.len()))));
            let progress = readers.get(&node).map(|transfer| progress(transfer));
            branches.push(Branch { node: node.map(|node| node.to_string()), depth, below: 0, progress });
            parents.push(parent);
        }
    }
    for (index, parent) in parents.into_iter().enumerate().rev() {
        if let Some(parent) = parent {
            branches[parent].below += branches[index].below + 1;
        }
    }
    branches
}

fn progress(&Transfer { position, bytes_per_s, sources: [even, odd], .. }: &Transfer) -> Progress {
    let second_source = NodeId::new(odd).filter(|_| odd != even).map(|node| node.to_string());
    Progress { position, bytes_per_s, second_source }
}
