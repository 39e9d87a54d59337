//! Keeps the configuration and the listeners as they are, from the last check of an upgrade until the parts drain.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Current, Reloader};

/// While this exists, the node applies no configuration, and opens no waiting part.
pub(crate) struct Frozen(Arc<Reloader>);

impl Reloader {
    /// Waits for a change that is under way, and prevents further ones.
    pub(crate) fn freeze(self: &Arc<Self>) -> Frozen {
        let _current = self.current();
        self.is_frozen.store(true, Ordering::SeqCst);
        Frozen(Arc::clone(self))
    }

    /// Returns whether the node stops or hands over. Its configuration must not change then.
    pub(super) fn is_ending(&self, current: &Current) -> bool {
        self.is_frozen.load(Ordering::SeqCst) || current.starter.is_draining()
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        self.0.is_frozen.store(false, Ordering::SeqCst);
        // If the upgrade is given up, the node must apply the shared version that it has skipped.
        self.0.reloaded.send_replace(());
    }
}
