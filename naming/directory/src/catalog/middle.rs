//! Selects the name at which to split a shard.
//!
//! The halves should be about equal, but related names should stay together: the chunks of a block, the
//! segments of a stream, everything under a prefix. So the split is at the shortest prefix of the middle name
//! that leaves at least a quarter of all names before it. The names of nodes always stay together.

use naming::{Component, Name, NameRef};

use super::Catalog;

/// At least one part in this many must be before the split.
const LEAST_PART: usize = 4;

/// Sorted names with counts.
struct Counted {
    /// Names with the number of names before them. A run of names has one item.
    names: Vec<(Name, usize)>,
    all: usize,
}

impl Catalog {
    /// The name at which to split the shard, about in the middle. `None` if the names cannot be divided.
    /// Takes about a thousandth of the work of visiting all copies.
    pub fn middle(&self) -> Option<Name> {
        let counted = Counted::of(self);
        let middle = counted.middle()?;
        let least = counted.all.div_ceil(LEAST_PART).max(1);
        let mut prefixes = (1..=middle.len()).map(|len| middle.prefix(len));
        let found = prefixes.find(|at| counted.before(*at) >= least && !divides_nodes(*at));
        // More than a quarter of all names may be nodes. Then split behind them.
        let behind = || {
            let name = counted
                .names
                .iter()
                .map(|(name, _)| name.as_name())
                .find(|name| *name > middle && !divides_nodes(*name))?;
            (1..=name.len()).map(|len| name.prefix(len)).find(|at| *at > middle && !divides_nodes(*at))
        };
        found.or_else(behind).map(NameRef::to_name)
    }
}

/// Whether a split at this name would separate the names of nodes, which are renewed and listed together.
pub fn divides_nodes(at: NameRef<'_>) -> bool {
    let mut components = at.components();
    components.next() == Some(Component::generic(b"node")) && components.next().is_some()
}

impl Counted {
    fn of(catalog: &Catalog) -> Self {
        let mut runs = catalog.copies.runs();
        runs.extend(catalog.nodes.table.iter().map(|(name, _)| (name.clone(), 1)));
        // A stable sort needs one pass for each sorted run.
        runs.sort_by(|one, other| one.0.cmp(&other.0));
        let mut all = 0;
        let names = runs.into_iter().map(|(name, len)| {
            let before = all;
            all += len;
            (name, before)
        });
        Self { names: names.collect(), all }
    }

    /// The approximate number of names before `at`.
    fn before(&self, at: NameRef<'_>) -> usize {
        let place = self.names.partition_point(|(name, _)| name.as_name() < at);
        self.names.get(place).map_or(self.all, |(_, before)| *before)
    }

    /// The first name with at least half of all names before it, or the last name.
    fn middle(&self) -> Option<NameRef<'_>> {
        let place = self.names.partition_point(|(_, before)| before * 2 < self.all);
        let (name, _) = self.names.get(place).or(self.names.last())?;
        Some(name.as_name())
    }
}
