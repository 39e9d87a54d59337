//! A table of copies for watchers.

use std::ops::Bound;

use naming::{Digest, Name, NameRef, NodeId};

use super::{Copies, Copy, CopyTable};
use crate::catalog::command::Claim;
use crate::proto::CopyRefusal;

/// The copies that a watcher knows of, as compact as in a replica. Each event describes the current state, so
/// no event is refused because of an earlier one.
#[derive(Clone, Debug)]
pub struct HeardCopies(pub(super) CopyTable);

impl Default for HeardCopies {
    fn default() -> Self {
        Self(CopyTable::new())
    }
}

impl HeardCopies {
    /// Adds a copy. Removes other copies of the name if the content differs. Without `room`, adds it only to
    /// a name that is already in the table.
    ///
    /// # Errors
    /// [`CopyRefusal::Full`] if there is no room for the name; then the table does not have it.
    /// [`CopyRefusal::EnoughCopies`] if the name has the maximal number of copies.
    pub fn add(
        &mut self,
        name: NameRef<'_>,
        node: NodeId,
        content: (Digest, u64),
        room: bool,
    ) -> Result<(), CopyRefusal> {
        let (digest, length) = content;
        if !room && self.0.names.get(name).is_none() {
            return Err(CopyRefusal::Full);
        }
        let copy = Copy { name, digest, length };
        let added = match self.try_add(node, &copy) {
            Err(CopyRefusal::OtherContent) => {
                self.drop_name(name);
                self.try_add(node, &copy)
            }
            Err(CopyRefusal::EnoughCopies) => {
                if let Some(entry) = self.0.names.get(name) {
                    self.0.purge_name(name, &entry);
                }
                self.try_add(node, &copy)
            }
            added => added,
        };
        if added == Err(CopyRefusal::Full) {
            self.drop_name(name);
        }
        added
    }

    /// Removes a copy.
    pub fn remove(&mut self, name: NameRef<'_>, node: NodeId) {
        let Some(slot) = self.0.holders.slot_of(node) else { return };
        if self.0.drop_slots(name, |other| other == slot) > 0 {
            self.0.holders.release(slot);
        }
    }

    /// Removes all copies of a node. They are hidden at once and [purged](Self::purge) later.
    pub fn retire(&mut self, node: NodeId) {
        self.0.holders.hide(node);
    }

    /// Purges some hidden copies. Returns whether there may be more.
    pub fn purge(&mut self) -> bool {
        self.0.purge();
        self.0.holders.any_retired()
    }

    /// Splits off the names from `at` on.
    #[must_use]
    pub fn split_off(&mut self, at: NameRef<'_>) -> Self {
        Self(self.0.split_off(at))
    }

    /// The number of names in memory, including names with only hidden copies.
    pub fn names(&self) -> usize {
        self.0.len()
    }

    /// The approximate memory in bytes.
    pub fn bytes(&self) -> usize {
        self.0.names.bytes()
    }

    /// The copies of a name.
    pub fn get(&self, name: NameRef<'_>) -> Option<Copies> {
        self.0.get(name)
    }

    /// The names with copies under `prefix`, in canonical order.
    pub fn under<'a>(&'a self, prefix: NameRef<'a>) -> impl Iterator<Item = (Name, Copies)> + use<'a> {
        let names = self.0.from(Bound::Included(prefix));
        names.take_while(move |(name, _)| name.as_name().starts_with(prefix))
    }

    fn try_add(&mut self, node: NodeId, copy: &Copy<'_>) -> Result<(), CopyRefusal> {
        // Watchers do not know epochs.
        let claimed = self.0.holders.claim(Claim { node, epoch: 1 });
        let slot = claimed.map_err(|_| CopyRefusal::Full)?;
        let added = self.0.add(slot, copy);
        self.0.holders.forget_if_unused(slot);
        added.map(drop)
    }

    fn drop_name(&mut self, name: NameRef<'_>) {
        if let Some(entry) = self.0.names.get(name) {
            self.0.drop_slots(name, |_| true);
            entry.slots.iter().for_each(|slot| self.0.holders.release(*slot));
        }
    }
}
