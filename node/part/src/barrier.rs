//! Holds clients back after a start, until the node has caught up with the fleet's records.
//!
//! A node that was down may have missed a version of the shared configuration, or a purge. The barrier opens when the records are
//! current and their configuration is applied, or when the directory has not answered in time.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::sync::SetOnce;

/// The barrier of one node. Clones share it.
#[derive(Clone)]
pub struct Barrier {
    opened: Arc<SetOnce<()>>,
    /// The lists, such as `pool`, in which the fleet may have changed one of this node's sections.
    shared_lists: BTreeSet<&'static str>,
}

impl Barrier {
    /// Returns the closed barrier of a node that has shared sections in these lists.
    pub fn new(shared_lists: BTreeSet<&'static str>) -> Self {
        Self { opened: Arc::default(), shared_lists }
    }

    /// Returns this barrier if the node has a shared section of one of these kinds, such as `pool`. Otherwise returns an open barrier.
    #[must_use]
    pub fn for_lists(&self, lists: &[&str]) -> Self {
        if lists.iter().any(|list| self.shared_lists.contains(*list)) {
            return self.clone();
        }
        let barrier = Self::new(BTreeSet::new());
        barrier.open();
        barrier
    }

    /// Lets clients pass from now on.
    pub fn open(&self) {
        _ = self.opened.set(());
    }

    /// Returns whether clients may pass.
    pub fn is_open(&self) -> bool {
        self.opened.initialized()
    }

    /// Waits until clients may pass.
    pub async fn opened(&self) {
        self.opened.wait().await;
    }
}
