//! The table against one that knows what is told of each name by itself.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::table::Coming;
use super::*;

/// All names under the prefix `/p`, in order, and some that are not; with each all of its prefixes.
const NAMES: [&str; 14] = [
    "/o", "/p", "/p/a", "/p/a/1", "/p/a/1/x", "/p/a/2", "/p/b", "/p/c", "/p/c/1", "/p/c/2", "/p/c/3", "/p/d",
    "/p/d/1", "/q",
];
const PREFIX: &str = "/p";

#[derive(Clone, Debug)]
enum Step {
    Listing { from: usize, until: Option<usize>, late: bool, events: Vec<(usize, Change)> },
    Changes { from: usize, events: Vec<(usize, Change)> },
}

fn change() -> impl Strategy<Value = Change> {
    let node = || (1..4_u64).prop_map(node);
    prop_oneof![
        6 => (1..4_u64, 0..2_u8).prop_map(|(number, content)| copy(number, content)),
        3 => node().prop_map(|node| Change::CopyGone { node }),
        1 => node().prop_map(|node| Change::NodeDown { node, epoch: 1, down_ms: 0 }),
        1 => node().prop_map(|node| Change::HolderRetired { node }),
        1 => Just(Change::Split),
    ]
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let names = || 0..NAMES.len();
    let events = |len| prop::collection::vec((names(), change()), 0..len);
    let from = || prop_oneof![2 => Just(1), 3 => names()];
    let step = prop_oneof![
        3 => (from(), prop::option::of(names()), any::<bool>(), events(16)).prop_map(
            |(from, until, late, events)| Step::Listing { from, until, late, events }),
        6 => (from(), events(6)).prop_map(
            |(from, events)| Step::Changes { from, events }),
    ];
    prop::collection::vec(step, 1..40)
}

impl Step {
    /// What a watch tells; `None` if it is none, or tells of nothing.
    fn seen(&self) -> Option<Seen> {
        let all = |events: &[(usize, Change)]| {
            events.iter().map(|(place, change)| event(NAMES[*place], change.clone())).collect()
        };
        match self {
            Self::Listing { from, until, events, .. } => {
                let until = until.filter(|until| until > from && NAMES[*until].starts_with(PREFIX));
                (from < &13 && from > &0).then_some(())?;
                Some(Seen::Listing {
                    from: name(NAMES[*from]),
                    until: until.map(|until| name(NAMES[until])),
                    events: all(events),
                })
            }
            Self::Changes { from, events } => {
                Some(Seen::Changes { from: name(NAMES[*from]), events: all(events) })
            }
        }
    }
}

/// A name as it is known by itself.
#[derive(Clone, Debug)]
struct Plain {
    /// By the first name of which part it is kept: who tells of it.
    teller: Name,
    content: u8,
    holders: BTreeSet<NodeId>,
}

impl Plain {
    fn take(&mut self, change: &Change) {
        match change {
            Change::Copy { node, length, .. } => {
                if self.content != *length as u8 {
                    (self.content, self.holders) = (*length as u8, BTreeSet::new());
                }
                self.holders.insert(*node);
            }
            Change::CopyGone { node } | Change::HolderRetired { node } => {
                self.holders.remove(node);
            }
            _ => {}
        }
    }

    fn copies(&self) -> Option<Copies> {
        let (digest, length) = (Digest::of(&[self.content]), self.content.into());
        let holders: Vec<NodeId> = self.holders.iter().copied().collect();
        (!holders.is_empty()).then_some(Copies { digest, length, holders })
    }

    fn events(&self, name: &Name) -> Vec<Event> {
        let change = |node: &NodeId| copy(node.get(), self.content);
        self.holders.iter().map(|node| Event { name: name.clone(), change: change(node) }).collect()
    }
}

/// All names that were listed.
#[derive(Default)]
struct PlainTable {
    names: BTreeMap<Name, Plain>,
}

impl PlainTable {
    fn take(&mut self, seen: &Seen) {
        match seen {
            Seen::Listing { from, until, events } => {
                self.begin(seen);
                let is_listed = |name: &Name| {
                    name >= from
                        && until.as_ref().is_none_or(|until| name < until)
                        && name.to_string().starts_with(PREFIX)
                };
                let listed: Vec<Name> = NAMES.map(name).into_iter().filter(is_listed).collect();
                for name in listed {
                    let mut plain = Plain { teller: from.clone(), content: 0, holders: BTreeSet::new() };
                    for event in events {
                        if event.name == name || matches!(event.change, Change::HolderRetired { .. }) {
                            plain.take(&event.change);
                        }
                    }
                    self.names.insert(name, plain);
                }
            }
            Seen::Changes { from, events } => {
                for event in events {
                    if event.change == Change::Split {
                        if event.name <= *from {
                            return;
                        }
                        let is_cut = |(name, plain): &(&Name, &mut Plain)| {
                            **name >= event.name && plain.teller == *from
                        };
                        self.names
                            .iter_mut()
                            .filter(is_cut)
                            .for_each(|(_, plain)| plain.teller = event.name.clone());
                        continue;
                    }
                    let told = self.names.iter_mut().filter(|(_, plain)| plain.teller == *from);
                    let told = told.filter(|(name, _)| {
                        **name == event.name || matches!(event.change, Change::HolderRetired { .. })
                    });
                    told.for_each(|(_, plain)| plain.take(&event.change));
                }
            }
        }
    }

    fn begin(&mut self, seen: &Seen) {
        if let Seen::Listing { from, until, .. } = seen {
            [Some(from), until.as_ref()].into_iter().flatten().for_each(|at| self.cut(at));
        }
    }

    fn cut(&mut self, at: &Name) {
        let is_cut = |(name, plain): &(&Name, &mut Plain)| *name >= at && plain.teller < *at;
        self.names.iter_mut().filter(is_cut).for_each(|(_, plain)| plain.teller = at.clone());
    }

    fn resolve(&self, name: &Name) -> Result<Option<Copies>, Unknown> {
        if !name.to_string().starts_with(PREFIX) {
            return Err(Unknown::Elsewhere);
        }
        Ok(self.names.get(name).ok_or(Unknown::Unlisted)?.copies())
    }

    fn list(&self, prefix: &Name) -> Result<Vec<Event>, Unknown> {
        let mut events = Vec::new();
        for name in NAMES.map(name).iter().filter(|name| name.as_name().starts_with(prefix.as_name())) {
            events.extend(self.names.get(name).ok_or(Unknown::Unlisted)?.events(name));
        }
        Ok(events)
    }
}

fn sorted(events: Result<Vec<Event>, Unknown>) -> Result<Vec<String>, Unknown> {
    let mut events: Vec<String> = events?.iter().map(|event| format!("{event:?}")).collect();
    events.sort();
    Ok(events)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn it_is_what_each_name_is_by_itself(steps in steps(), names in 0..12_usize) {
        let mut tables = [AMPLE, Size { names, ..AMPLE }].map(|size| RwLock::new(Table::new(name(PREFIX), size)));
        let mut plain = PlainTable::default();
        // A listing that is being taken in while others tell something.
        let mut late: Option<(Seen, [Coming; 2])> = None;
        for step in &steps {
            let before = late.take();
            match (step, step.seen()) {
                (Step::Listing { late: true, .. }, Some(Seen::Listing { from, until, events })) => {
                    let coming = tables.each_mut().map(|table| {
                        let table = table.get_mut();
                        let mut coming = table.begin(from.clone(), until.clone(), events.clone());
                        coming.take(table.reserve(&coming));
                        coming
                    });
                    let seen = Seen::Listing { from, until, events };
                    plain.begin(&seen);
                    late = Some((seen, coming));
                }
                (_, Some(seen)) => {
                    plain.take(&seen);
                    tables.iter().for_each(|table| take(table, seen.clone()));
                }
                (_, None) => {}
            }
            let [table, small] = tables.each_mut().map(|table| table.get_mut());
            if let Some((seen, [for_table, for_small])) = before {
                plain.take(&seen);
                table.finish(for_table);
                small.finish(for_small);
            }
            if let Some((seen, _)) = &late {
                plain.begin(seen);
            }
            let kept = small.size();
            prop_assert!(kept.names <= names, "{kept:?}");
            for name in &NAMES.map(name) {
                let expected = plain.resolve(name);
                prop_assert_eq!(&table.resolve(name.as_name()), &expected, "{} after {:?}", name, step);
                let found = small.resolve(name.as_name());
                prop_assert!(found == expected || found == Err(Unknown::NotKept), "{found:?} is not {expected:?}");
                if name.to_string().starts_with(PREFIX) {
                    let expected = sorted(plain.list(name));
                    prop_assert_eq!(&sorted(table.list(name.as_name())), &expected, "{} after {:?}", name, step);
                    let listed = sorted(small.list(name.as_name()));
                    prop_assert!(listed == expected || listed == Err(Unknown::NotKept));
                }
            }
        }
    }
}
