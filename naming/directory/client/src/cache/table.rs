//! The table of a cache: processes the messages of watches, and answers lookups. No I/O, no clock.

use std::collections::BTreeMap;
use std::ops::Bound;

use naming::{Name, NameRef};
use naming_directory::catalog::{Change, Event};

use super::Unknown;
use super::part::{self, Part, Size};
use crate::client::Copies;

/// The number of events of a listing that are processed at a time.
const TURN: usize = if cfg!(test) { 2 } else { 1024 };

/// A listing in progress. Its names replace the old ones at the end.
pub(super) struct Coming {
    prefix: Name,
    number: u64,
    from: Name,
    part: Part,
    events: std::vec::IntoIter<Event>,
}

/// The room for a listing in progress.
#[derive(Debug)]
struct Reserved {
    number: u64,
    from: Name,
    until: Option<Name>,
    /// The capacity for the listing. Never less than the size of the names that it replaces.
    size: Size,
}

/// The cached names under a prefix, one part for each shard.
#[derive(Debug)]
pub(super) struct Table {
    prefix: Name,
    capacity: Size,
    /// The parts by their first names. They do not overlap.
    parts: BTreeMap<Name, Part>,
    /// The listings in progress. No part crosses the border of a listing.
    reserved: Vec<Reserved>,
    /// The number of listings so far.
    listings: u64,
}

impl Reserved {
    fn replaces(&self, first: &Name) -> bool {
        *first >= self.from && self.until.as_ref().is_none_or(|until| first < until)
    }
}

impl Table {
    pub(super) fn new(prefix: Name, capacity: Size) -> Self {
        Self { prefix, capacity, parts: BTreeMap::new(), reserved: Vec::new(), listings: 0 }
    }

    /// Begins a listing. The old names get parts of their own and answer lookups until the end. Watches do
    /// not overlap, so parallel listings do not overlap either. If they did, the last one to finish would
    /// win.
    pub(super) fn begin(&mut self, from: Name, until: Option<Name>, events: Vec<Event>) -> Coming {
        self.cut(&from);
        until.iter().for_each(|until| self.cut(until));
        self.listings += 1;
        let mut reserved =
            Reserved { number: self.listings, from, until: until.clone(), size: Size::default() };
        let old = self.parts.iter().filter(|(first, _)| reserved.replaces(first));
        reserved.size = old.map(|(_, part)| part.size()).sum();
        let coming = Coming {
            prefix: self.prefix.clone(),
            number: reserved.number,
            from: reserved.from.clone(),
            part: Part::new(until),
            events: events.into_iter(),
        };
        self.reserved.push(reserved);
        coming
    }

    /// Reserves room for the next events of a listing. Returns the size that the listing may have then.
    pub(super) fn reserve(&mut self, coming: &Coming) -> Size {
        let is_own = |reserved: &Reserved| reserved.number == coming.number;
        let others = self.reserved.iter().filter(|reserved| !is_own(reserved));
        let room = self.room_beside(None) - others.map(|reserved| reserved.size).sum();
        let Some(own) = self.reserved.iter_mut().find(|reserved| is_own(reserved)) else { return room };
        own.size = own.size.max(coming.wants()).min(room);
        own.size
    }

    /// Replaces the old names by the listing. Returns the old parts, because dropping them may take long.
    pub(super) fn replace(&mut self, coming: Coming) -> Vec<Part> {
        let Coming { from, part, number, .. } = coming;
        self.reserved.retain(|reserved| reserved.number != number);
        let behind = self.parts.range(from.clone()..).map(|(first, _)| first);
        let old: Vec<Name> = behind.take_while(|first| part.contains(first.as_name())).cloned().collect();
        let old: Vec<Part> = old.iter().filter_map(|first| self.parts.remove(first)).collect();
        self.parts.insert(from, part);
        let bounds = self.reserved.iter().flat_map(|other| [Some(&other.from), other.until.as_ref()]);
        let bounds: Vec<Name> = bounds.flatten().cloned().collect();
        bounds.iter().for_each(|at| self.cut(at));
        old
    }

    /// The room that the parts leave, without the parts that listings replace, except for `but`. Ignores
    /// reservations.
    fn room_beside(&self, but: Option<&Name>) -> Size {
        let stays = |first: &Name| !self.reserved.iter().any(|reserved| reserved.replaces(first));
        let parts = self.parts.iter().filter(|(first, _)| Some(*first) != but && stays(first));
        self.capacity - parts.map(|(_, part)| part.size()).sum()
    }

    /// Processes changes of the part that begins with `from`.
    pub(super) fn change(&mut self, from: Name, events: Vec<Event>) {
        let mut room =
            self.room_beside(Some(&from)) - self.reserved.iter().map(|reserved| reserved.size).sum();
        let Some(mut part) = self.parts.remove(&from) else {
            return;
        };
        for event in events {
            if event.change == Change::Split {
                if event.name <= from {
                    // All names of this part are in another shard now. So are the names of the following
                    // events.
                    break;
                }
                if is_of(&self.prefix, &from, &part, &event) {
                    // These names stay as they are until the watch of the new shard lists them.
                    let right = part.split_off(&event.name);
                    room = room - right.size();
                    self.parts.insert(event.name, right);
                }
            } else if is_of(&self.prefix, &from, &part, &event) {
                part.take(event, room);
            }
        }
        part.purge();
        self.parts.insert(from, part);
    }

    /// Resolves a name.
    pub(super) fn resolve(&self, name: NameRef<'_>) -> Result<Option<Copies>, Unknown> {
        self.part_of(name)?.copies(name)
    }

    /// Lists the names under `prefix`, as events.
    pub(super) fn list(&self, prefix: NameRef<'_>) -> Result<Vec<Event>, Unknown> {
        let parts = self.parts_under(prefix)?;
        if !parts.iter().all(|part| part.is_whole()) {
            return Err(Unknown::NotKept);
        }
        Ok(parts.into_iter().flat_map(|part| part.under(prefix)).collect())
    }

    #[cfg(test)]
    pub(super) fn size(&self) -> Size {
        self.parts.values().map(Part::size).sum()
    }

    /// The part that contains a name.
    fn part_of(&self, name: NameRef<'_>) -> Result<&Part, Unknown> {
        if !name.starts_with(self.prefix.as_name()) {
            return Err(Unknown::Elsewhere);
        }
        let upto = (Bound::Unbounded, Bound::Included(name.as_bytes()));
        let before = self.parts.range::<[u8], _>(upto).next_back();
        before.map(|(_, part)| part).filter(|part| part.contains(name)).ok_or(Unknown::Unlisted)
    }

    /// The parts with names under `prefix`, in order. There must be no gap.
    fn parts_under(&self, prefix: NameRef<'_>) -> Result<Vec<&Part>, Unknown> {
        let (mut parts, mut next) = (Vec::new(), Some(prefix));
        while let Some(name) = next {
            let part = self.part_of(name)?;
            parts.push(part);
            next = part.until.as_ref().map(Name::as_name).filter(|until| until.starts_with(prefix));
        }
        Ok(parts)
    }

    fn cut(&mut self, at: &Name) {
        let before = (Bound::Unbounded, Bound::Excluded(at.as_bytes()));
        let part = self.parts.range_mut::<[u8], _>(before).next_back();
        if let Some((_, part)) = part.filter(|(_, part)| part.contains(at.as_name())) {
            let right = part.split_off(at);
            self.parts.insert(at.clone(), right);
        }
    }
}

impl Coming {
    /// The limit for the size after the next events.
    fn wants(&self) -> Size {
        self.next().iter().map(part::most_of).sum::<Size>() + self.part.size()
    }

    fn next(&self) -> &[Event] {
        let events = self.events.as_slice();
        &events[..events.len().min(TURN)]
    }

    /// Processes the next events. Returns whether there are more. May take a while.
    pub(super) fn take(&mut self, room: Size) -> bool {
        let turn = self.next().len();
        for event in self.events.by_ref().take(turn) {
            if is_of(&self.prefix, &self.from, &self.part, &event) {
                self.part.take(event, room);
            }
        }
        turn > 0
    }
}

/// Whether an event belongs to the names of the watch.
fn is_of(prefix: &Name, from: &Name, part: &Part, event: &Event) -> bool {
    let name = event.name.as_name();
    let is_own = event.name >= *from && part.contains(name) && name.starts_with(prefix.as_name());
    // This event applies to all names of the shard.
    is_own || matches!(event.change, Change::HolderRetired { .. })
}
