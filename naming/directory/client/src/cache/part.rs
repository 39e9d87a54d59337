//! The cached names of one shard.

use std::ops::{Add, Sub};

use naming::{Name, NameRef};
use naming_directory::catalog::{Change, Copies, Event, HeardCopies};
use naming_directory::proto::CopyRefusal;

use super::Unknown;
use super::lost::Lost;

/// The memory for a name's copies without the name, at most: its entry and a new leaf.
const AROUND_COPIES: usize = 192;
/// The limit for the number of cleanup steps per message.
const PURGES: usize = 16;

/// A size or a capacity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// The number of names.
    pub names: usize,
    /// The approximate memory in bytes.
    pub bytes: usize,
}

impl Size {
    /// Whether there is no room for another name.
    fn is_reached(self, used: Size) -> bool {
        used.names >= self.names || used.bytes >= self.bytes
    }

    pub(super) fn max(self, other: Size) -> Size {
        Size { names: self.names.max(other.names), bytes: self.bytes.max(other.bytes) }
    }

    pub(super) fn min(self, other: Size) -> Size {
        Size { names: self.names.min(other.names), bytes: self.bytes.min(other.bytes) }
    }
}

impl Add for Size {
    type Output = Size;

    fn add(self, other: Size) -> Size {
        Size { names: self.names + other.names, bytes: self.bytes + other.bytes }
    }
}

impl Sub for Size {
    type Output = Size;

    /// The difference, at least zero.
    fn sub(self, other: Size) -> Size {
        Size { names: self.names.saturating_sub(other.names), bytes: self.bytes.saturating_sub(other.bytes) }
    }
}

impl std::iter::Sum for Size {
    fn sum<I: Iterator<Item = Size>>(sizes: I) -> Size {
        sizes.fold(Size::default(), Add::add)
    }
}

/// The limit for the growth of a part by an event.
pub(super) fn most_of(event: &Event) -> Size {
    // The capacity is never used to the last byte.
    let bytes = event.name.as_bytes().len() + AROUND_COPIES + 1;
    Size { names: 1, bytes }
}

/// The cached names of one shard. Its first name is the key in the table.
#[derive(Debug)]
pub(super) struct Part {
    /// The first name behind the part. `None`: the part ends with the prefix.
    pub(super) until: Option<Name>,
    copies: HeardCopies,
    /// The names whose copies found no room since the last listing. `copies` has none of these names.
    lost_copies: Lost,
    /// The remaining cleanup steps for this message.
    purges: usize,
}

impl Part {
    pub(super) fn new(until: Option<Name>) -> Self {
        Self { until, copies: HeardCopies::default(), lost_copies: Lost::default(), purges: PURGES }
    }

    pub(super) fn contains(&self, name: NameRef<'_>) -> bool {
        self.until.as_ref().is_none_or(|until| name < until.as_name())
    }

    pub(super) fn size(&self) -> Size {
        Size { names: self.copies.names(), bytes: self.copies.bytes() }
    }

    /// Whether all names found room.
    pub(super) fn is_whole(&self) -> bool {
        self.lost_copies.is_empty()
    }

    pub(super) fn copies(&self, name: NameRef<'_>) -> Result<Option<Copies>, Unknown> {
        match self.copies.get(name) {
            None if self.lost_copies.may_have(name) => Err(Unknown::NotKept),
            copies => Ok(copies),
        }
    }

    /// The copies under `prefix`, as events.
    pub(super) fn under<'a>(&'a self, prefix: NameRef<'a>) -> impl Iterator<Item = Event> + use<'a> {
        self.copies.under(prefix).flat_map(|(name, copies)| copies.events(name))
    }

    /// Splits off the names from `at` on.
    pub(super) fn split_off(&mut self, at: &Name) -> Self {
        Self {
            until: self.until.replace(at.clone()),
            copies: self.copies.split_off(at.as_name()),
            lost_copies: self.lost_copies.clone(),
            purges: PURGES,
        }
    }

    /// Applies an event to a name, if there is room.
    pub(super) fn take(&mut self, event: Event, room: Size) {
        let name = event.name;
        match event.change {
            Change::Copy { node, digest, length } => {
                let one_more = Size { names: 0, bytes: name.as_bytes().len() + AROUND_COPIES };
                let has_room = !self.lost_copies.may_have(name.as_name()) && self.has_room(room - one_more);
                match self.copies.add(name.as_name(), node, (digest, length), has_room) {
                    Ok(()) | Err(CopyRefusal::EnoughCopies) => {}
                    Err(_) => self.lost_copies.insert(name.as_name()),
                }
            }
            Change::CopyGone { node } => self.copies.remove(name.as_name(), node),
            Change::HolderRetired { node } => self.copies.retire(node),
            // The owner of the part handles splits.
            Change::Split => {}
            Change::NodeUp { .. } | Change::NodeDown { .. } | Change::Record(_) => {}
        }
    }

    /// Removes the copies of retired holders at the end of a message, up to the limit.
    pub(super) fn purge(&mut self) {
        while self.purge_once() {}
        self.purges = PURGES;
    }

    /// Returns whether there is more to do.
    fn purge_once(&mut self) -> bool {
        let Some(left) = self.purges.checked_sub(1) else { return false };
        self.purges = left;
        self.copies.purge()
    }

    /// Whether there is room for another name. Removes copies of retired holders to make room, up to the
    /// limit.
    fn has_room(&mut self, room: Size) -> bool {
        while room.is_reached(self.size()) {
            if !self.purge_once() {
                return !room.is_reached(self.size());
            }
        }
        true
    }
}
