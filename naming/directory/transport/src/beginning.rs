//! The rules for a node with a new store. No I/O, no clock.
//!
//! A store is new because the node is new, or because its disk was lost. After a loss, other nodes still rely
//! on the old promises: that the node has the entries it acknowledged, and that it votes only once per term.
//! If it voted again under the same id, acknowledged entries could be lost. Its disk cannot tell the two
//! cases apart. So the node asks other nodes before it takes part, and waits for enough answers. A node whose
//! store ever had a shard asks nobody.
//!
//! # Founders
//!
//! Each store has a random id. Founders tell each other the ids of their stores.
//!
//! 1. A founder that knows all ids *records* them on its disk. The record never changes, and the founder reports it.
//! 2. A founder *founds* the directory once it knows that all founders have the same record. Either each of them reports it,
//!    or one of them has already founded by this rule.
//!
//! So a founder votes with store `s` only after all others have recorded `s`. With another store `t` it can
//! found only if all others have recorded `t`. But each has only one record, unless it lost its disk as well.
//! So a founder that lost its disk is refused by any other founder that still has its own. While none
//! answers, it waits.
//!
//! A founder may be late because the others founded without it. Its disk has the record, and it has promised
//! nothing. It founds like the others, or waits to be added if it was removed in the meantime.
//!
//! All founders must run at the beginning. A majority is not enough: a vote may be on its way for a long
//! time, and count together with votes of founders that had not begun when they were asked.
//!
//! The record takes precedence over the configuration. To begin with other founders, all of them need new
//! stores.
//!
//! A single founder has nobody to record its store. It asks its peers, and founds if no peer has it as a
//! voter or has a shard. If a peer has a shard, it waits to be added. It ignores peers that are silent for
//! [`ALONE_ROUNDS`] rounds of questions. So the loss of its disk is noticed only if a peer answers in time.
//! Without peers it founds at once.
//!
//! # Nodes that wait to be added
//!
//! A node becomes a voter only after it has a shard. So a node with a new store is not a voter of any shard.
//! If another node has it as a voter, its disk was lost. Until the node has a shard,
//!
//! - it keeps asking, including members that others name, and is refused once one of them has it as a voter;
//! - it accepts messages only from nodes that answered and do not have it as a voter;
//! - it never votes: a node that asks for its vote has it as a voter.
//!
//! A founder that finds a directory of other founders, or a restored one, waits to be added to it. So does a voter
//! whose replicas a restore has superseded: it sets its store aside, and begins with a new one.
//!
//! The rules cannot find out whether a silent or outdated member has the node as a voter. Once a leader has
//! filled such a node, it has everything that was acknowledged, but its votes in the leader's term and later
//! ones are lost. Two leaders in one term are still impossible if leaders without a majority step down before
//! the node is back. They do so within an election timeout.
//!
//! # Releases
//!
//! An early release does not report how its store began. Such a server counts as begun, without a record. A
//! founder that it has as a voter is refused, even if the founder is only late.

use std::collections::{BTreeMap, BTreeSet};

use naming::NodeId;
use naming_directory::ShardId;
use naming_directory::group::Incoming;

use crate::wire;

#[cfg(test)]
mod tests;

/// The number of rounds after which a single founder ignores silent peers. They take about a minute.
pub const ALONE_ROUNDS: u32 = 90;
/// The limit for nodes to ask because other nodes named them.
const MAX_NAMED: usize = 512;
/// The limit for nodes to ask, including those that sent messages. Messages from further nodes are refused.
const MAX_ASKED: usize = 1024;

/// A random id that distinguishes a store from all others, including earlier stores of the same node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoreId(u64);

impl StoreId {
    /// Converts a number to an id. Returns `None` for 0.
    pub fn new(number: u64) -> Option<Self> {
        (number != 0).then_some(Self(number))
    }

    /// The number of the id.
    pub fn get(self) -> u64 {
        self.0
    }

    /// Makes an id from a random number.
    pub fn from_random(number: u64) -> Self {
        Self(number.max(1))
    }
}

impl std::fmt::Display for StoreId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// The founders of a directory with their stores.
pub type Founders = BTreeMap<NodeId, StoreId>;

/// Describes a store for other nodes that are about to begin. `begun` tells whether it ever had a shard.
pub fn describe(store: StoreId, begun: bool, founders: &Founders) -> wire::Beginning {
    let founder = |(node, store): (&NodeId, &StoreId)| wire::Founder { node: node.get(), store: store.get() };
    wire::Beginning { store: store.get(), begun, founders: founders.iter().map(founder).collect() }
}

/// The next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Ask again.
    Wait,
    /// Record these founders on the disk.
    Record(Founders),
    /// Begin the directory with these founders.
    Found(Founders),
    /// Do not take part.
    Refuse(Refused),
}

/// The reason why a node must not take part in a directory.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum Refused {
    #[error(
        "this node's store is new, but node {by} has node {node} as a voter of shard {shard}, so it does not vote. If it has just \
         joined and never had a replica, run `smartswitch directory remove-node {node}` on that node, or `directory recover` if the \
         quorum is lost. Otherwise it needs a new id: another machine has the same id, or its disk was lost or emptied. Only after a \
         lost disk, then run `directory add-node NEW --replace OLD`. See docs/recovery.md#a-voter-has-a-new-store"
    )]
    Voter { node: NodeId, by: NodeId, shard: ShardId },
    #[error(
        "this node's store is new, but node {by} has a directory that node {node} founded with another store: {REMEDY}"
    )]
    Founder { node: NodeId, by: NodeId },
    #[error(
        "node {by} is about to found a directory with another store of node {node}: {REMEDY}. Only if no other machine has this \
         id and no founder has a shard yet, delete only `directory` in the data folders of all founders instead, and \
         start them again"
    )]
    Founding { node: NodeId, by: NodeId },
}

/// A node cannot tell whether it has lost its disk or is a copy of a healthy node. The advice is safe in both cases.
const REMEDY: &str = "either another machine has the same id, or its disk was lost or emptied; in both cases this node needs a new id. \
    With [join], move its configuration and its data folder away, and run `smartswitch join`; if that folder has `pki/ca.key`, keep it \
    (see docs/joining.md#move-the-issuer). With your own PKI, give it an unused `id` in [node] and a certificate for that id. Then start \
    it. If `smartswitch directory status` on a member then shows that the old id does not answer, and no other machine has it, run \
    `smartswitch directory add-node NEW --replace OLD` there";

/// The state of a node that does not take part yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Waiting {
    /// The nodes to ask next.
    pub ask: BTreeSet<NodeId>,
    /// Whether the node may be added to a directory. Then other nodes must know its address.
    pub joins: bool,
    /// An explanation for operators.
    pub text: String,
}

/// The last answer of another node.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Answer {
    store: Option<StoreId>,
    begun: bool,
    written: Founders,
    /// A shard that has the asking node as a voter.
    votes_in: Option<ShardId>,
    /// Whether the node has a shard.
    has_shards: bool,
}

/// A node with a new store that does not take part yet.
#[derive(Debug)]
pub struct Beginning {
    node: NodeId,
    store: StoreId,
    /// The founders, including this node. Empty: the node waits to be added.
    founders: BTreeSet<NodeId>,
    written: Founders,
    /// Whether the configuration names other founders than the record.
    differs: bool,
    /// Other nodes to ask.
    ask: BTreeSet<NodeId>,
    answers: BTreeMap<NodeId, Answer>,
    rounds: u32,
}

impl Beginning {
    /// Creates the state for a store without a shard. `written` is its record of the founders, which takes precedence over the
    /// configured `founders`.
    pub fn new(
        node: NodeId,
        store: StoreId,
        written: Founders,
        founders: &BTreeSet<NodeId>,
        peers: &BTreeSet<NodeId>,
    ) -> Self {
        let differs = !written.is_empty() && !founders.iter().eq(written.keys());
        let founders = if written.is_empty() { founders.clone() } else { written.keys().copied().collect() };
        let ask = founders.union(peers).copied().filter(|other| *other != node).collect();
        Self { node, store, founders, written, differs, ask, answers: BTreeMap::new(), rounds: 0 }
    }

    /// Handles the answers to a round of questions.
    pub fn round(&mut self, answers: &[(NodeId, wire::Description)]) -> Step {
        self.rounds = self.rounds.saturating_add(1);
        for (from, description) in answers {
            if self.ask.contains(from) {
                self.answers.insert(*from, self.answer_of(description));
                let shards = description.shards.iter().chain(&description.elsewhere);
                shards.flat_map(wire::Shard::members).for_each(|member| self.add_contact(member, MAX_NAMED));
            }
        }
        self.step()
    }

    /// Makes the node wait to be added, even if it is configured as a founder.
    pub fn give_up_founding(&mut self) {
        self.founders.clear();
    }

    /// Notes that these founders are recorded on the disk.
    pub fn recorded(&mut self, founders: Founders) -> Step {
        self.written = founders;
        self.step()
    }

    /// Whether to accept Raft messages from a node. It must have answered first.
    pub fn accepts_from(&mut self, from: NodeId) -> bool {
        self.add_contact(from, MAX_ASKED);
        self.joins() && self.answers.contains_key(&from)
    }

    /// Whether to accept a Raft message. A node without a shard never votes.
    pub fn admits(&mut self, message: &Incoming) -> bool {
        self.accepts_from(message.from()) && !message.wants_vote()
    }

    /// The state for the caller.
    pub fn waiting(&self) -> Waiting {
        let joins = self.joins() && !self.answers.is_empty();
        Waiting { ask: self.ask.clone(), joins, text: self.text(joins) }
    }

    fn add_contact(&mut self, node: NodeId, max: usize) {
        if node != self.node && self.ask.len() < max {
            self.ask.insert(node);
        }
    }

    fn answer_of(&self, description: &wire::Description) -> Answer {
        let votes = |shard: &&wire::Shard| {
            shard.voters.iter().chain(&shard.outgoing).any(|voter| *voter == self.node.get())
        };
        let votes_in = description.shards.iter().find(votes).map(|shard| ShardId(shard.shard));
        let beginning = description.beginning.as_ref();
        let founder =
            |founder: &wire::Founder| Some((NodeId::new(founder.node)?, StoreId::new(founder.store)?));
        let written = beginning.into_iter().flat_map(|beginning| &beginning.founders).filter_map(founder);
        Answer {
            store: beginning.and_then(|beginning| StoreId::new(beginning.store)),
            begun: beginning.is_none_or(|beginning| beginning.begun),
            written: written.collect(),
            votes_in,
            // A replica without a snapshot has no members.
            has_shards: description.shards.iter().any(|shard| !shard.voters.is_empty()),
        }
    }

    /// Whether the node waits to be added, because it is not a founder or because a directory exists without
    /// it.
    fn joins(&self) -> bool {
        let begun = |node: &NodeId| self.answers.get(node).is_some_and(|answer| answer.begun);
        match () {
            () if self.founders.is_empty() => true,
            // A single founder must not found a second directory.
            () if self.is_alone() => self.answers.values().any(|answer| answer.has_shards),
            () => self.founders.iter().any(begun),
        }
    }

    fn is_alone(&self) -> bool {
        self.founders.len() == 1 && self.founders.contains(&self.node)
    }

    fn step(&self) -> Step {
        let (node, begun) = (self.node, || self.answers.values().filter(|answer| answer.begun));
        let own = |founders: &Founders| founders.get(&node).copied();
        // This node has begun, so all founders have the same record. This node may have been removed since.
        let same = |answer: &&Answer| own(&answer.written) == Some(self.store) && answer.votes_in.is_some();
        if let Some(answer) = begun().find(same) {
            return Step::Found(answer.written.clone());
        }
        if let Some(refused) = self.answers.iter().find_map(|(by, answer)| self.refused(*by, answer)) {
            return Step::Refuse(refused);
        }
        match () {
            () if self.joins() => Step::Wait,
            () if self.is_alone() => {
                let answered = self.ask.iter().all(|peer| self.answers.contains_key(peer));
                let enough = answered || self.rounds >= ALONE_ROUNDS;
                if enough { Step::Found(Founders::from([(node, self.store)])) } else { Step::Wait }
            }
            () if self.written.is_empty() => self.all_stores().map_or(Step::Wait, Step::Record),
            () if self
                .others()
                .all(|(_, answer)| answer.is_some_and(|answer| answer.written == self.written)) =>
            {
                Step::Found(self.written.clone())
            }
            () => Step::Wait,
        }
    }

    fn refused(&self, by: NodeId, answer: &Answer) -> Option<Refused> {
        let node = self.node;
        let other =
            answer.written.get(&node).is_some_and(|store| *store != self.store) && !self.founders.is_empty();
        // A later member does not know the record. The store may belong to another founder.
        let last_word = self.written.is_empty() || other || self.others().all(|(_, answer)| answer.is_some());
        match answer.votes_in.filter(|_| last_word) {
            Some(shard) => Some(Refused::Voter { node, by, shard }),
            None if other && answer.begun => Some(Refused::Founder { node, by }),
            None if other => Some(Refused::Founding { node, by }),
            None => None,
        }
    }

    /// The other founders with their answers.
    fn others(&self) -> impl Iterator<Item = (NodeId, Option<&Answer>)> {
        let others = self.founders.iter().filter(|founder| **founder != self.node);
        others.map(|founder| (*founder, self.answers.get(founder)))
    }

    /// The stores of all founders: from another founder's record, or from their own answers. `None` if one is
    /// missing.
    fn all_stores(&self) -> Option<Founders> {
        let written = self.others().filter_map(|(_, answer)| Some(&answer?.written));
        let fits = |written: &&Founders| written.keys().eq(self.founders.iter());
        if let Some(written) = written.into_iter().find(fits) {
            return Some(written.clone());
        }
        let others = self.others().map(|(founder, answer)| Some((founder, answer?.store?)));
        others.chain([Some((self.node, self.store))]).collect()
    }

    fn text(&self, joins: bool) -> String {
        if joins {
            return "it has no replica".to_owned();
        }
        let silent = self.ask.iter().filter(|other| !self.answers.contains_key(other));
        if self.founders.is_empty() {
            let silent = list(silent.copied());
            return format!(
                "no peer has answered: {silent}; check that they run and that this node can reach them"
            );
        }
        if self.is_alone() {
            return format!(
                "it asks its peers whether they know it; no answer yet from: {}",
                list(silent.copied())
            );
        }
        let silent = list(self.others().filter(|(_, answer)| answer.is_none()).map(|(founder, _)| founder));
        let differ = |(founder, answer): (NodeId, Option<&Answer>)| {
            answer.is_some_and(|answer| answer.written != self.written).then_some(founder)
        };
        let differ = list(self.others().filter_map(differ));
        let mut text = match silent.is_empty() {
            false => format!(
                "it waits for founders that have not answered: {silent}; a directory begins once all its founders run"
            ),
            true => format!(
                "it waits for founders that have not agreed: {differ}; check that `founders` in [directory] is the same on all of \
                 them, and that none of them has lost its disk since the first start"
            ),
        };
        // Founders record one after the other. Only records that contradict each other or the configuration need an operator.
        let contradicts = |answer: &Answer| !answer.written.is_empty() && answer.written != self.written;
        if !self.written.is_empty() && (self.differs || self.answers.values().any(contradicts)) {
            let changed = if self.differs { ", whatever its configuration says by now" } else { "" };
            text += &format!(
                "; its disk says that the founders are {}{changed}: to begin with others, delete only `directory` in the \
                 data folders of all of them",
                list(self.written.keys().copied())
            );
        }
        text
    }
}

/// Formats ids for operators.
fn list(nodes: impl Iterator<Item = NodeId>) -> String {
    nodes.map(|node| node.to_string()).collect::<Vec<_>>().join(", ")
}
