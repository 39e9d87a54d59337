//! The cached byte ranges of an object.
//!
//! | name in the store | bytes |
//! |---|---|
//! | `OBJECT/seg=N` | the whole chunk `N` |
//! | `OBJECT/START-END/seg=N` | MiB number `N` of the range from `START` up to `END` |
//!
//! The second form holds the ends of unaligned ranges. They become a chunk once they cover it. New ones lie inside one chunk, so their
//! `N` is 0. Records of format 0 stored a whole range under one such prefix.

use std::collections::BTreeMap;
use std::ops::Range;

use naming::component::ComponentType;
use naming::{Component, Name, NameError, NameRef};

use crate::chunk::{CHUNK_LEN, Object};

/// Extents that one chunk may have. Further short reads are served, but not cached.
const MAX_PER_CHUNK: usize = 512;

/// A range of an object that is one entry of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The bytes of the object.
    pub range: Range<u64>,
    /// `START` and `END` in its name. `None` for a whole chunk.
    prefix: Option<Range<u64>>,
}

impl Extent {
    /// Returns the extent for a range that lies inside one chunk of `object`.
    pub fn new(object: &Object, range: Range<u64>) -> Self {
        Self { prefix: (range != chunk_around(object, range.start)).then(|| range.clone()), range }
    }

    /// Reads the name of an entry below `object`.
    pub fn parse(object: &Object, name: NameRef<'_>) -> Option<Self> {
        let rest = name.strip_prefix(object.name.as_name()).filter(|rest| rest.len() <= 2)?;
        let index = rest.components().last()?.number(ComponentType::SEGMENT)?;
        let prefix = match rest.components().next().filter(|_| rest.len() == 2) {
            Some(first) => {
                let (start, end) = std::str::from_utf8(first.value()).ok()?.split_once('-')?;
                Some(start.parse().ok()?..end.parse().ok()?)
            }
            None => None,
        };
        let whole = prefix.clone().unwrap_or(0..object.length);
        let start = whole.start.checked_add(index.checked_mul(CHUNK_LEN)?)?;
        let range = start..start.saturating_add(CHUNK_LEN).min(whole.end);
        (!range.is_empty() && whole.end <= object.length).then_some(Self { range, prefix })
    }

    /// Returns its name in the store.
    ///
    /// # Errors
    /// If the object's name is nearly as long as names may be.
    pub fn name(&self, object: &Object) -> Result<Name, NameError> {
        let Some(Range { start, end }) = self.prefix else {
            return object.chunk(self.range.start / CHUNK_LEN);
        };
        let prefix = object.name.as_name().child(Component::generic(format!("{start}-{end}").as_bytes()))?;
        prefix.as_name().numbered(ComponentType::SEGMENT, (self.range.start - start) / CHUNK_LEN)
    }

    /// Whether it is a whole chunk.
    pub fn is_chunk(&self) -> bool {
        self.prefix.is_none()
    }
}

/// Returns the bytes of the chunk that has the byte at `position`.
pub fn chunk_around(object: &Object, position: u64) -> Range<u64> {
    let start = position - position % CHUNK_LEN;
    start..start.saturating_add(CHUNK_LEN).min(object.length)
}

/// The extents of one object by their start. They may overlap, but none contains another. So their ends are in order too.
#[derive(Clone, Debug, Default)]
pub struct Extents(BTreeMap<u64, Extent>);

impl Extents {
    /// Returns the number of extents.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns the extent that has the byte at `position` and reaches farthest.
    pub fn at(&self, position: u64) -> Option<&Extent> {
        let (_, extent) = self.0.range(..=position).next_back()?;
        extent.range.contains(&position).then_some(extent)
    }

    /// Returns the first cached byte from `position` on.
    pub fn next(&self, position: u64) -> Option<u64> {
        self.at(position).map(|_| position).or_else(|| Some(*self.0.range(position..).next()?.0))
    }

    /// Returns the number of bytes in the extents that begin inside `range`, up to its end. Overlaps count twice.
    pub fn len_within(&self, range: &Range<u64>) -> u64 {
        self.0.range(range.clone()).map(|(start, extent)| extent.range.end.min(range.end) - start).sum()
    }

    /// Returns the ranges of the extents that have bytes of `range`, in order.
    pub fn overlapping(&self, range: Range<u64>) -> Vec<Range<u64>> {
        let first = self.at(range.start).map_or(range.start, |extent| extent.range.start);
        self.0.range(first..range.end).map(|(_, extent)| extent.range.clone()).collect()
    }

    /// Returns extents that cover a range without a gap, in order.
    pub fn covering(&self, range: &Range<u64>) -> Option<Vec<Extent>> {
        let (mut position, mut found) = (range.start, Vec::new());
        while position < range.end {
            let extent = self.at(position)?;
            position = extent.range.end;
            found.push(extent.clone());
        }
        Some(found)
    }

    /// Returns the extents that follow each other from the start of `range` on, up to its end or the first gap.
    pub fn leading(&self, range: Range<u64>) -> impl Iterator<Item = &Extent> {
        let first = self.at(range.start);
        std::iter::successors(first, move |last| {
            if last.range.end >= range.end {
                return None;
            }
            self.at(last.range.end)
        })
    }

    /// Whether another extent may be added in a chunk.
    pub fn has_capacity(&self, chunk: Range<u64>) -> bool {
        self.0.range(chunk).count() < MAX_PER_CHUNK
    }

    /// Adds an extent. Returns those that are no longer needed: the ones inside it, or itself if it lies inside another.
    pub fn insert(&mut self, extent: Extent) -> Vec<Extent> {
        let Range { start, end } = extent.range;
        if let Some(outer) = self.at(start).filter(|outer| outer.range.end >= end) {
            return if *outer == extent { Vec::new() } else { vec![extent] };
        }
        let inner = self
            .0
            .extract_if(start..end, |_, inner| inner.range.end <= end)
            .map(|(_, inner)| inner)
            .collect();
        self.0.insert(start, extent);
        inner
    }

    /// Removes an extent that has left the store.
    pub fn remove(&mut self, extent: &Extent) {
        if self.0.get(&extent.range.start) == Some(extent) {
            self.0.remove(&extent.range.start);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn object() -> Object {
        Object { name: "/web/a/v=1".parse().unwrap(), length: 3_000_000 }
    }

    #[test]
    fn names_tell_their_bytes() {
        for (name, range) in [
            ("seg=2", Some(2 * CHUNK_LEN..3_000_000)),
            ("4-100/seg=0", Some(4..100)),
            ("4-2000000/seg=1", Some(4 + CHUNK_LEN..2_000_000)),
            ("seg=3", None),
            ("4-100/seg=1", None),
            ("100-4/seg=0", None),
            ("4-3000001/seg=0", None),
            ("4-100", None),
            ("4-100/seg=18446744073709551615", None),
        ] {
            let name: Name = format!("/web/a/v=1/{name}").parse().unwrap();
            let extent = Extent::parse(&object(), name.as_name());
            assert_eq!(extent.clone().map(|extent| extent.range), range, "{name}");
            assert!(extent.is_none_or(|extent| extent.name(&object()).unwrap() == name));
        }
    }

    proptest! {
        #[test]
        fn extents_cover_just_the_bytes_that_were_added(ranges in prop::collection::vec((0..60u64, 1..12u64), 0..20)) {
            let (mut extents, mut cached) = (Extents::default(), [false; 72]);
            for (start, length) in ranges {
                let extent = Extent::new(&object(), start..start + length);
                prop_assert_eq!(Extent::parse(&object(), extent.name(&object()).unwrap().as_name()), Some(extent.clone()));
                extents.insert(extent);
                cached[start as usize..(start + length) as usize].fill(true);
            }
            for position in 0..60 {
                let rest = &cached[position as usize..];
                prop_assert_eq!(extents.next(position), rest.iter().position(|is| *is).map(|at| position + at as u64));
                prop_assert_eq!(extents.covering(&(position..position + 9)).is_some(), rest[..9].iter().all(|is| *is));
            }
        }
    }
}
