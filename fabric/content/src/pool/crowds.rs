//! Arranges the nodes that want the same range at once in a binary tree, whose root is the range's owner.

use std::ops::Range;
use std::time::Duration;

use naming::{Name, NodeId};
use quick_cache::unsync::Cache;
use tokio::time::Instant;

/// Maximum number of children of the owner, and of each reader.
const FAN_OUT: usize = 2;
/// How long a tree takes new readers. After that, the first ones may have evicted the range from their memory.
const WINDOW: Duration = Duration::from_secs(2);
/// Maximum number of trees.
const MAX_CROWDS: usize = 1024;

pub(crate) struct Crowds(Cache<(Name, Range<u64>), Crowd>);

struct Crowd {
    began: Instant,
    /// In the order of their arrival, which is level by level.
    readers: Vec<NodeId>,
}

impl Default for Crowds {
    fn default() -> Self {
        Self(Cache::new(MAX_CROWDS))
    }
}

impl Crowds {
    /// Adds a reader of a range, and returns its parent. `None` stands for the owner.
    pub(crate) fn join(
        &mut self,
        now: Instant,
        key: &Name,
        range: &Range<u64>,
        node: NodeId,
    ) -> Option<NodeId> {
        let key = (key.clone(), range.clone());
        let open = self.0.remove(&key).map(|(_, crowd)| crowd).filter(|crowd| now < crowd.began + WINDOW);
        let mut crowd = open.unwrap_or(Crowd { began: now, readers: Vec::new() });
        let index = crowd.readers.iter().position(|reader| *reader == node).unwrap_or_else(|| {
            crowd.readers.push(node);
            crowd.readers.len() - 1
        });
        let parent = (index / FAN_OUT).checked_sub(1).map(|parent| crowd.readers[parent]);
        self.0.insert(key, crowd);
        parent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_gets_two_children_and_a_late_reader_begins_a_new_tree() {
        let (mut crowds, now) = (Crowds::default(), Instant::now());
        let mut join =
            |at, id| crowds.join(at, &Name::root(), &(0..1), NodeId::new(id).unwrap()).map_or(0, NodeId::get);
        assert_eq!([1, 2, 3, 1, 4, 5, 3, 6, 7].map(|id| join(now, id)), [0, 0, 1, 0, 1, 2, 1, 2, 3]);
        assert_eq!(join(now + WINDOW, 8), 0);
    }
}
