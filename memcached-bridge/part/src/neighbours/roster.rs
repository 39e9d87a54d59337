//! The names by which nodes publish their pools in the directory.
//!
//! ```text
//! /pool/<node>/<epoch>/serves/<pool>             the node serves the pool
//! /pool/<node>/<epoch>/servers/<pool>/<digest>   with these servers
//! /pool/<node>/<epoch>/count/<n>                 it serves so many pools, and no others
//! /pool/<node>/<epoch>/stopped                   it has stopped in order
//! ```
//!
//! A live node counts as a member of a pool unless the names of its current epoch say otherwise. So missing names are always safe: the node may
//! not have published them yet, or its names may have been retired with the copies of an earlier run.

use std::collections::{BTreeMap, BTreeSet};

use memcached_bridge::coherence::agreement::{Peer, Uncounted, View};
use memcached_bridge::hot::KeyHasher;
use naming::component::Component;
use naming::{Name, NodeId};
use naming_directory::catalog::{Change, Event};
use naming_directory_client::watch::Seen;
use naming_directory_part::Nodes;

/// A node's pools by name, each with the digest of its servers if other nodes must use the same name for those.
pub(super) type Served = BTreeMap<String, Option<String>>;

/// Returns the name with these components below `/pool`.
fn name(parts: &[&str]) -> Name {
    let parts = ["pool"].iter().chain(parts).map(|part| Component::generic(part.as_bytes()));
    // The names of pools are short.
    Name::of(parts).unwrap_or_default()
}

/// Returns the prefix of one node's names, or of all.
pub(super) fn prefix(node: Option<NodeId>) -> Name {
    node.map_or_else(|| name(&[]), |node| name(&[&node.to_string()]))
}

/// Returns the names of a node with these pools.
pub(super) fn serving(node: NodeId, epoch: u64, pools: &Served) -> Vec<Name> {
    let node = node.to_string();
    let epoch = epoch.to_string();
    let mut names = Vec::new();
    for (pool, servers) in pools {
        names.push(name(&[&node, &epoch, "serves", pool]));
        names.extend(servers.iter().map(|digest| name(&[&node, &epoch, "servers", pool, digest])));
    }
    names.push(name(&[&node, &epoch, "count", &pools.len().to_string()]));
    names
}

/// Returns the names that a node adds when it has stopped.
pub(super) fn stopped(node: NodeId, epoch: u64) -> Vec<Name> {
    vec![name(&[&node.to_string(), &epoch.to_string(), "stopped"])]
}

/// The names of one run of a node.
#[derive(Debug, Default)]
struct Run<'a> {
    pools: BTreeSet<&'a str>,
    /// Pairs of a pool and the digest of its servers.
    servers: BTreeSet<(&'a str, &'a str)>,
    counts: BTreeSet<usize>,
    has_stopped: bool,
}

impl Run<'_> {
    /// Returns whether this run has the servers of `pool` only under names that none of the `own` pools has.
    ///
    /// A node that has the same servers under both names uses them as two pools on purpose.
    fn has_other_name(&self, pool: &str, own: &Served) -> bool {
        let Some(Some(digest)) = own.get(pool) else { return false };
        let names = || self.servers.iter().filter(|(_, other)| other == digest).map(|(name, _)| *name);
        names().next().is_some() && !names().any(|name| own.get(name).is_some_and(Option::is_some))
    }
}

/// Published names, each with its node.
#[derive(Debug, Default)]
pub(super) struct Roster(BTreeSet<(NodeId, Name)>);

impl Roster {
    /// Returns the names in a listing.
    pub(super) fn of(events: &[Event]) -> Self {
        let mut roster = Self::default();
        events.iter().for_each(|event| roster.note(event));
        roster
    }

    /// Applies a message of a watch. Returns whether the names may have changed.
    pub(super) fn apply(&mut self, seen: &Seen) -> bool {
        let (Seen::Listing { events, .. } | Seen::Changes { events, .. }) = seen;
        if let Seen::Listing { from, until, .. } = seen {
            self.0.retain(|(_, name)| name < from || until.as_ref().is_some_and(|until| name >= until));
        }
        events.iter().for_each(|event| self.note(event));
        !events.is_empty() || matches!(seen, Seen::Listing { .. })
    }

    fn note(&mut self, event: &Event) {
        match event.change {
            // A node speaks only for itself.
            Change::Copy { node, .. } if event.name.as_name().starts_with(prefix(Some(node)).as_name()) => {
                self.0.insert((node, event.name.clone()));
            }
            Change::CopyGone { node } => _ = self.0.remove(&(node, event.name.clone())),
            Change::HolderRetired { node } => self.0.retain(|(holder, _)| *holder != node),
            _ => {}
        }
    }

    /// Returns the names of a node.
    pub(super) fn names_of(&self, node: NodeId) -> impl Iterator<Item = &Name> {
        self.0
            .range((node, Name::root())..)
            .take_while(move |(holder, _)| *holder == node)
            .map(|(_, name)| name)
    }

    /// Returns the runs of a node by epoch. Names of later releases are passed over.
    fn runs(&self, node: NodeId) -> BTreeMap<u64, Run<'_>> {
        let mut runs = BTreeMap::<u64, Run<'_>>::new();
        for name in self.names_of(node) {
            let parts = name.as_name().components().skip(2).map(|part| str::from_utf8(part.value()).ok());
            let Some(parts) = parts.collect::<Option<Vec<&str>>>() else { continue };
            let Some(epoch) = parts.first().and_then(|epoch| epoch.parse().ok()) else { continue };
            let run = runs.entry(epoch).or_default();
            match parts[1..] {
                ["serves", pool] => _ = run.pools.insert(pool),
                ["servers", pool, digest] => _ = run.servers.insert((pool, digest)),
                ["count", count] => run.counts.extend(count.parse::<usize>()),
                ["stopped"] => run.has_stopped = true,
                _ => {}
            }
        }
        runs
    }

    /// Whether the last run of `node` before `epoch` has stopped in order.
    pub(super) fn follows_stop(&self, node: NodeId, epoch: u64) -> bool {
        self.runs(node).range(..epoch).next_back().is_some_and(|(_, run)| run.has_stopped)
    }

    /// Whether this roster has the pools of `node` that `listed` has for this epoch.
    pub(super) fn covers(&self, listed: &Self, node: NodeId, epoch: u64) -> bool {
        let (known, listed) = (self.runs(node), listed.runs(node));
        // Without names, the node counts as a member of all pools.
        known.get(&epoch).is_none_or(|known| {
            listed.get(&epoch).is_none_or(|listed| {
                listed.pools.is_subset(&known.pools) && listed.servers.is_subset(&known.servers)
            })
        })
    }

    /// Returns the nodes that may write to a pool, and those that have stopped. `own` are the pools of `this` node.
    pub(super) fn view(&self, pool: &str, this: NodeId, own: &Served, nodes: &Nodes) -> View {
        let (mut view, hasher) = (View::default(), KeyHasher::new(0));
        for (&node, neighbour) in nodes.iter().filter(|(_, neighbour)| neighbour.lives) {
            let run = self.runs(node).remove(&neighbour.epoch).unwrap_or_default();
            let is_home = run.pools.contains(pool);
            if node != this && !run.has_stopped && run.has_other_name(pool, own) {
                view.blind_spot = Some(Uncounted::OtherName(node));
            }
            if run.has_stopped {
                view.stopped.insert(node, neighbour.epoch);
            } else if is_home || !run.counts.contains(&run.pools.len()) {
                let zone = neighbour.rack.as_str().rsplit_once('/').map_or("", |(zone, _)| zone);
                view.peers.insert(node, Peer { is_home, zone: hasher.hash(0, zone.as_bytes()) });
            } else {
                view.outsiders.insert(node);
            }
        }
        view
    }
}

#[cfg(test)]
mod tests {
    use memcached_bridge::random::Random;
    use naming::{Digest, Rack};
    use naming_directory_part::Neighbour;

    use super::*;

    const NODE: NodeId = NodeId::FIRST;

    fn roster(holder: NodeId, names: &[Name]) -> Roster {
        let change = Change::Copy { node: holder, digest: Digest::of(b""), length: 0 };
        Roster::of(&Vec::from_iter(
            names.iter().map(|name| Event { name: name.clone(), change: change.clone() }),
        ))
    }

    /// Returns whether the node, in epoch 7, is a member of the pool `web`, and then whether it may be a home.
    fn role(roster: &Roster) -> Option<bool> {
        let neighbour = Neighbour { rack: Rack::default(), addresses: Vec::new(), lives: true, epoch: 7 };
        roster
            .view("web", NODE, &Served::new(), &Nodes::from([(NODE, neighbour)]))
            .peers
            .get(&NODE)
            .map(|peer| peer.is_home)
    }

    #[test]
    fn a_node_is_a_member_unless_the_names_of_its_epoch_say_otherwise() {
        let names = |epoch, pools: &[&str]| {
            serving(NODE, epoch, &pools.iter().map(|pool| ((*pool).to_owned(), None)).collect())
        };
        for (names, expected) in [
            (Vec::new(), Some(false)),
            (names(7, &["web", "other"]), Some(true)),
            (names(7, &["other"]), None),
            (names(7, &[]), None),
            (names(6, &[]), Some(false)),
            (names(7, &["web"])[1..].to_vec(), Some(false)),
            ([names(7, &["web"]), stopped(NODE, 7)].concat(), None),
            ([names(6, &["web"]), stopped(NODE, 6)].concat(), Some(false)),
        ] {
            assert_eq!(role(&roster(NODE, &names)), expected, "{names:?}");
        }
        assert_eq!(
            role(&roster(NodeId::new(2).unwrap(), &stopped(NODE, 7))),
            Some(false),
            "another node's word"
        );
        let mut retired = roster(NODE, &names(7, &[]));
        retired.note(&Event { name: Name::root(), change: Change::HolderRetired { node: NODE } });
        assert_eq!(role(&retired), Some(false));
        let stop_then_crash = roster(NODE, &[stopped(NODE, 5), names(6, &["web"])].concat());
        assert_eq!([6, 7].map(|epoch| stop_then_crash.follows_stop(NODE, epoch)), [true, false]);
    }

    #[test]
    fn unknown_names_remove_no_member() {
        const PARTS: [&str; 8] = ["7", "serves", "count", "web", "-1", "", "\u{e9}", "99999999999999999999"];
        for seed in 0..500 {
            let (mut random, node) = (Random(seed), NODE.to_string());
            let mut parts = vec![node.as_str()];
            parts.extend((0..seed % 5).map(|_| PARTS[random.below(8) as usize]));
            assert!(role(&roster(NODE, &[name(&parts)])).is_some(), "seed {seed}: {parts:?}");
        }
    }

    #[test]
    fn the_same_servers_under_another_name_are_a_blind_spot() {
        let served = |pools: &[(&str, Option<&str>)]| -> Served {
            pools.iter().map(|(name, servers)| ((*name).to_owned(), servers.map(str::to_owned))).collect()
        };
        let [old, new] = ["old", "new"].map(|name| (name, Some("a")));
        for (own, other, is_blind) in [
            (&[new][..], &[old][..], true),
            (&[new, ("old", None)], &[old], true),
            (&[new], &[new], false),
            (&[new], &[("old", Some("b"))], false),
            (&[new], &[old, new], false),
            (&[new, old], &[old], false),
            (&[("new", None)], &[old], false),
        ] {
            let neighbour = Neighbour { rack: Rack::default(), addresses: Vec::new(), lives: true, epoch: 7 };
            let roster = roster(NODE, &serving(NODE, 7, &served(other)));
            let view = roster.view("new", NodeId::new(2).unwrap(), &served(own), &[(NODE, neighbour)].into());
            assert_eq!(view.blind_spot, is_blind.then_some(Uncounted::OtherName(NODE)), "{own:?} {other:?}");
        }
    }
}
