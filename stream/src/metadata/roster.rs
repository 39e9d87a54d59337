//! The addresses of a cluster, with what each has last answered. Decides in which order they are asked.

use std::collections::{BTreeMap, HashSet};

use super::{Broker, Metadata};

/// How far the node relies on an address. The best comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// The broker answers, and no credible broker omits it from its list.
    Current,
    /// The broker and another one omit each other. One of them is cut off, and only their topics can tell which.
    Disputed,
    /// The address has neither answered nor failed yet.
    Unknown,
    /// The address answers, but is not in its own list. It is another name of a broker, a load balancer, or a broker that knows it is fenced.
    Alias,
    /// The broker's topics were older than the believed ones.
    Behind,
    /// The broker lists another one that omits it. Kafka omits a broker that has lost its controller.
    CutOff,
    /// The last request has failed.
    Silent,
}

impl Standing {
    /// Returns whether the address is that of a broker whose metadata is not known to be old.
    pub fn is_trusted(self) -> bool {
        matches!(self, Self::Current | Self::Disputed)
    }

    /// Returns whether the broker answers with old metadata.
    pub fn is_stale(self) -> bool {
        matches!(self, Self::Behind | Self::CutOff)
    }
}

#[derive(Debug)]
struct Member {
    address: String,
    /// The brokers that the last response listed, or why the last request failed. `None` before either.
    outcome: Option<Result<BTreeMap<i32, Broker>, String>>,
    is_late: bool,
    is_behind: bool,
    standing: Standing,
}

impl Member {
    fn list(&self) -> Option<&BTreeMap<i32, Broker>> {
        self.outcome.as_ref()?.as_ref().ok()
    }

    /// Returns `None` unless the member answers, and is in its own list.
    fn witness(&self) -> Option<Witness<'_>> {
        let list = self.list()?;
        let (id, _) = list.iter().find(|(_, broker)| *broker.address == *self.address)?;
        Some(Witness { id: *id, list, is_behind: self.is_behind })
    }
}

/// A broker whose id is known, so that its list can be compared with others.
struct Witness<'a> {
    id: i32,
    list: &'a BTreeMap<i32, Broker>,
    is_behind: bool,
}

impl Witness<'_> {
    fn omits(&self, other: &Self) -> bool {
        !self.list.contains_key(&other.id)
    }

    /// A broker in a current list is current itself, and lists all live brokers. So this never holds for a live broker for long.
    fn is_cut_off(&self, all: &[Self]) -> bool {
        all.iter().any(|other| other.omits(self) && !self.omits(other))
    }
}

/// The configured addresses, and those that any broker lists.
#[derive(Debug)]
pub struct Roster {
    /// The configured addresses come first.
    members: Vec<Member>,
    /// The number of configured addresses.
    configured: usize,
}

impl Roster {
    /// Begins with the configured addresses, in the order of preference.
    pub fn new(bootstrap: &[String]) -> Self {
        let mut roster = Self { members: Vec::new(), configured: 0 };
        for address in bootstrap {
            roster.add(address);
        }
        roster.configured = roster.members.len();
        roster
    }

    /// Records the metadata with which an address has answered. Only its list of brokers counts.
    pub fn note_response(&mut self, address: &str, metadata: &Metadata) {
        self.note(address, Ok(metadata.brokers.clone()));
    }

    /// Records a failed request. Returns whether the address had answered the one before.
    pub fn note_failure(&mut self, address: &str, reason: String) -> bool {
        let has_answered = self.member(address).is_some_and(|member| member.list().is_some());
        self.note(address, Err(reason));
        has_answered
    }

    /// Records that a request has been waiting for [`HEDGE_DELAY`](super::HEDGE_DELAY).
    pub fn note_late(&mut self, address: &str) {
        if let Some(member) = self.member_mut(address) {
            member.is_late = true;
        }
    }

    /// Returns all addresses, the best first.
    pub fn ranked(&self) -> Vec<String> {
        let mut members: Vec<&Member> = self.members.iter().collect();
        // A late broker with current metadata is better than a prompt one with old metadata.
        members.sort_by_key(|member| {
            let standing = member.standing;
            (
                standing == Standing::Silent,
                standing.is_stale(),
                !standing.is_trusted(),
                member.is_late,
                standing,
            )
        });
        members.into_iter().map(|member| member.address.clone()).collect()
    }

    /// Returns the ranked addresses in two groups. The second is only for a request that has failed at all of the first.
    pub fn groups(&self) -> [Vec<String>; 2] {
        let (trusted, others) =
            self.ranked().into_iter().partition(|address| self.standing(address).is_trusted());
        [trusted, others]
    }

    /// Returns how far the node relies on an address.
    pub fn standing(&self, address: &str) -> Standing {
        self.member(address).map_or(Standing::Unknown, |member| member.standing)
    }

    /// Returns why the last request to an address has failed.
    pub fn failure(&self, address: &str) -> Option<&str> {
        self.member(address)?.outcome.as_ref()?.as_ref().err().map(String::as_str)
    }

    pub(super) fn is_late(&self, address: &str) -> bool {
        self.member(address).is_some_and(|member| member.is_late)
    }

    pub(super) fn set_behind(&mut self, address: &str, is_behind: bool) {
        if let Some(member) = self.member_mut(address)
            && member.is_behind != is_behind
        {
            member.is_behind = is_behind;
            self.judge();
        }
    }

    /// Forgets the addresses that are not configured, not listed by any broker, and not those of missing replicas.
    pub(super) fn prune(&mut self, believed: &Metadata) {
        let lists =
            self.members.iter().filter_map(Member::list).chain([&believed.brokers, &believed.missing]);
        let listed: HashSet<_> =
            lists.flat_map(BTreeMap::values).map(|broker| broker.address.clone()).collect();
        let mut discovered = self.members.split_off(self.configured);
        discovered.retain(|member| listed.contains(member.address.as_str()));
        self.members.append(&mut discovered);
    }

    fn note(&mut self, address: &str, outcome: Result<BTreeMap<i32, Broker>, String>) {
        let Some(member) = self.member_mut(address) else { return };
        member.is_late = false;
        if member.outcome.as_ref() == Some(&outcome) {
            return;
        }
        member.outcome = Some(outcome.clone());
        for broker in outcome.iter().flat_map(BTreeMap::values) {
            self.add(&broker.address);
        }
        self.judge();
    }

    fn add(&mut self, address: &str) {
        if self.member(address).is_none() {
            self.members.push(Member {
                address: address.to_owned(),
                outcome: None,
                is_late: false,
                is_behind: false,
                standing: Standing::Unknown,
            });
        }
    }

    /// Works out the standing of each member.
    fn judge(&mut self) {
        let all: Vec<Witness<'_>> = self.members.iter().filter_map(Member::witness).collect();
        let credible: Vec<_> = all.iter().filter(|one| !one.is_behind && !one.is_cut_off(&all)).collect();
        let standing = |member: &Member| match (&member.outcome, member.witness()) {
            (None, _) => Standing::Unknown,
            (Some(Err(_)), _) => Standing::Silent,
            (_, None) => Standing::Alias,
            (_, Some(own)) if own.is_cut_off(&all) => Standing::CutOff,
            (_, Some(own)) if own.is_behind => Standing::Behind,
            (_, Some(own)) if credible.iter().any(|other| other.omits(&own)) => Standing::Disputed,
            _ => Standing::Current,
        };
        let standings: Vec<Standing> = self.members.iter().map(standing).collect();
        for (member, standing) in self.members.iter_mut().zip(standings) {
            member.standing = standing;
        }
    }

    fn member(&self, address: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.address == address)
    }

    fn member_mut(&mut self, address: &str) -> Option<&mut Member> {
        self.members.iter_mut().find(|member| member.address == address)
    }
}
