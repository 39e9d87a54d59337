//! Plans the fetch requests to one server, for one isolation level and view.
//!
//! A partition that was read to its end becomes a *member* of a [fetch session](crate::session). Partitions that a consumer reads
//! together share a session, so unrelated consumers do not affect each other. Each request of a session reads all its members, whichever
//! of them was asked for first.
//!
//! A session has one offset for each partition, and one request at a time. All other reads get a request without a session at once:
//! backlogs, new partitions, and consumers that the request in flight would delay.

mod pacing;
#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use self::pacing::Pacing;
pub use self::pacing::{Demand, Terms};
use crate::ranges::Log;
use crate::session::Session;

/// Maximum time for which a server waits for new records.
pub const MAX_WAIT: Duration = Duration::from_millis(500);
/// How long a consumer is expected to ask again for its partitions.
const LINGER: Duration = Duration::from_secs(2);
/// How long a session without consumers stays open.
const IDLE: Duration = Duration::from_secs(10);
/// Responses in a row that do not reach the end of a member, after which it is a backlog and leaves its session.
const MAX_BEHIND: u32 = 4;

/// A log, and an offset in it.
pub type Position = (Log, i64);

/// A read of a log, with whatever the caller needs to send it.
pub trait Read: Clone {
    /// Returns where the read begins.
    fn position(&self) -> Position;

    /// Returns the same read at another offset.
    #[must_use]
    fn at(&self, offset: i64) -> Self;
}

/// A read that a consumer waits for.
pub struct Ask<R> {
    /// The read.
    pub read: R,
    /// Whether the response is needed at once, also without records.
    pub is_urgent: bool,
    /// Whether the consumer has another isolation level. It then does not keep the partition in its session.
    pub is_guest: bool,
}

/// A request to send.
pub struct Poll<R> {
    /// All partitions that the request reads.
    pub reads: Vec<R>,
    /// The condition on which the server answers.
    pub terms: Terms,
    /// The session, if the request belongs to one.
    pub session: Option<Session>,
    group: GroupId,
}

/// The requests that serve a consumer.
pub struct Plan<R> {
    /// For each [`Ask`], the position whose response it waits for. Its offset may be lower than the one that was asked for.
    pub awaited: Vec<Position>,
    /// The requests that are not in flight yet.
    pub polls: Vec<Poll<R>>,
    /// Whether the server may hold records back. It answers by the consumer's deadline, and the consumer has to wait for that.
    pub is_held: bool,
}

/// The result of a successful read.
#[derive(Clone, Copy)]
pub struct Advance {
    /// The offset behind the records.
    pub next: i64,
    /// Bytes of records.
    pub bytes: u64,
    /// Whether the partition has further records.
    pub is_behind: bool,
}

/// Older groups have lower ids.
type GroupId = u64;

/// The state that the members of a session share.
struct Group {
    /// `None` while a request is in flight.
    session: Option<Session>,
    pacing: Pacing,
    used: Instant,
    /// [`Session::refusals`] after the last response.
    refusals: u32,
}

struct Member<R> {
    /// The read at the end of the partition.
    read: R,
    group: GroupId,
    /// The offset in the last request of a session.
    sent: i64,
    /// When a consumer last asked for the end.
    wanted: Instant,
    /// Responses in a row that did not reach the end.
    behind: u32,
}

/// The sessions and the requests in flight. Each [`Poll`] from [`Self::plan`] must be passed to [`Self::finish`].
pub struct Polls<R> {
    members: HashMap<Log, Member<R>>,
    groups: HashMap<GroupId, Group>,
    last_group: GroupId,
    in_flight: HashMap<Position, Vec<Terms>>,
}

impl<R> Default for Polls<R> {
    fn default() -> Self {
        let (members, groups, in_flight) = Default::default();
        Self { members, groups, last_group: 0, in_flight }
    }
}

impl<R: Read> Polls<R> {
    /// Plans the reads of one consumer. `is_current` tells whether a member is still read from this server.
    pub fn plan(
        &mut self,
        asks: &[Ask<R>],
        demand: &mut Demand,
        now: Instant,
        is_current: impl Fn(&R) -> bool,
    ) -> Plan<R> {
        let id = self.merge(asks, demand, now);
        let new =
            || Group { session: Some(Session::default()), pacing: Pacing::default(), used: now, refusals: 0 };
        let mut group = self.groups.remove(&id).unwrap_or_else(new);
        group.used = now;
        group.pacing.note(demand, now);
        let mut plan = Plan { awaited: Vec::new(), polls: Vec::new(), is_held: false };
        let unserved = asks.iter().filter(|ask| {
            self.member_at(ask.read.position()).is_some()
                && self.serving(ask.read.position(), demand).is_none()
        });
        if group.session.is_some()
            && let Some(is_urgent) = unserved.map(|ask| ask.is_urgent).max()
        {
            let terms = if is_urgent { Terms::first_record(true, now) } else { group.pacing.terms(now) };
            let reads = self.session_reads(id, now, is_current);
            if !reads.is_empty() {
                plan.polls.push(self.start(Poll { reads, terms, session: group.session.take(), group: id }));
            }
        }
        let mut others = Vec::new();
        for ask in asks {
            let position = ask.read.position();
            let serving = self.serving(position, demand);
            plan.awaited.push(serving.map_or(position, |(awaited, _)| awaited));
            plan.is_held |= serving.is_some_and(|(_, terms)| terms.hold_back());
            if serving.is_none() {
                if self.in_flight.contains_key(&position) {
                    group.pacing.back_off(now);
                }
                others.push(ask);
            }
        }
        plan.is_held &= others.is_empty();
        plan.polls.extend(without_session(others, id, now).into_iter().map(|poll| self.start(poll)));
        self.groups.insert(id, group);
        plan
    }

    /// Moves the members that a consumer asks for into the oldest of their groups. Returns that group, or else a new one.
    fn merge(&mut self, asks: &[Ask<R>], demand: &mut Demand, now: Instant) -> GroupId {
        let oldest = asks.iter().filter_map(|ask| Some(self.member_at(ask.read.position())?.group)).min();
        let id = oldest.unwrap_or_else(|| {
            self.last_group += 1;
            self.last_group
        });
        for ask in asks {
            let position = ask.read.position();
            match self.members.get_mut(&position.0).filter(|member| member.read.position() == position) {
                Some(member) => {
                    demand.is_split |= std::mem::replace(&mut member.group, id) != id;
                    member.wanted = if ask.is_guest { member.wanted } else { now };
                }
                None => demand.is_split = true,
            }
        }
        id
    }

    /// Returns the reads for the next request of a session, and removes the members that nobody reads here any more.
    fn session_reads(&mut self, id: GroupId, now: Instant, is_current: impl Fn(&R) -> bool) -> Vec<R> {
        self.members.retain(|_, member| {
            member.group != id || now < member.wanted + LINGER && is_current(&member.read)
        });
        let members = self.members.values_mut().filter(|member| member.group == id);
        let reads = members.map(|member| {
            member.sent = member.read.position().1;
            member.read.clone()
        });
        reads.collect()
    }

    fn start(&mut self, poll: Poll<R>) -> Poll<R> {
        for read in &poll.reads {
            self.in_flight.entry(read.position()).or_default().push(poll.terms);
        }
        poll
    }

    fn member_at(&self, position: Position) -> Option<&Member<R>> {
        self.members.get(&position.0).filter(|member| member.read.position() == position)
    }

    /// Returns the position and terms of a read in flight that a consumer can wait for.
    pub fn serving(&self, position: Position, demand: &Demand) -> Option<(Position, Terms)> {
        let find = |position| {
            Some((position, *self.in_flight.get(&position)?.iter().find(|terms| terms.satisfy(demand))?))
        };
        // If another request has overtaken the session's, that one is about to return. A further request would overtake the next one too.
        find(position).or_else(|| find((position.0, self.member_at(position)?.sent)))
    }

    /// Ends a request. `advances` has an item for each of its reads, which is `None` if the read has failed.
    pub fn finish(&mut self, poll: Poll<R>, advances: &[Option<Advance>], now: Instant) {
        let mut bytes: u64 = 0;
        for (read, advance) in poll.reads.iter().zip(advances) {
            let position = read.position();
            let mut others = self.in_flight.remove(&position).unwrap_or_default();
            if let Some(index) = others.iter().position(|terms| *terms == poll.terms) {
                others.swap_remove(index);
            }
            if !others.is_empty() {
                self.in_flight.insert(position, others);
            }
            match advance {
                Some(advance) => self.advance(read, *advance, poll.group, now),
                None if self.member_at(position).is_some() => self.leave(&position.0),
                None => {}
            }
            // Any number of bytes may follow outside the session, unless the partition was read to its end.
            let complete = advance.filter(|advance| !advance.is_behind);
            bytes = bytes.saturating_add(complete.map_or(u64::MAX, |advance| advance.bytes));
        }
        if let (Some(session), Some(group)) = (poll.session, self.groups.get_mut(&poll.group)) {
            group.refusals = session.refusals();
            group.session = Some(session);
            group.pacing.handle_response(bytes);
        }
    }

    fn advance(&mut self, read: &R, Advance { next, is_behind, .. }: Advance, group: GroupId, now: Instant) {
        let (log, offset) = read.position();
        match self.members.get_mut(&log) {
            Some(member) if member.read.position().1 <= next => {
                member.read = read.at(next);
                member.behind = if is_behind { member.behind + 1 } else { 0 };
                if member.behind >= MAX_BEHIND {
                    self.leave(&log);
                }
            }
            None if !is_behind => {
                self.members
                    .insert(log, Member { read: read.at(next), group, sent: offset, wanted: now, behind: 0 });
            }
            _ => {}
        }
    }

    /// Returns whether a session reads on from this position for consumers that are not guests.
    pub fn follows(&self, position: Position, now: Instant) -> bool {
        self.member_at(position).is_some_and(|member| now < member.wanted + LINGER)
    }

    /// Removes a partition from its session.
    pub fn leave(&mut self, log: &Log) {
        self.members.remove(log);
    }

    /// Removes the idle sessions, and returns them so that they can be closed.
    pub fn expire(&mut self, now: Instant) -> Vec<Session> {
        self.members.retain(|_, member| now < member.wanted + IDLE);
        let idle = self.groups.extract_if(|_, group| group.session.is_some() && now >= group.used + IDLE);
        idle.filter_map(|(_, group)| group.session).collect()
    }

    /// Returns whether there is no session, and no request in flight.
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty() && self.in_flight.is_empty()
    }

    /// Returns the highest [`Session::refusals`] of all sessions.
    pub fn refusals(&self) -> u32 {
        self.groups.values().map(|group| group.refusals).max().unwrap_or(0)
    }
}

/// Returns requests without a session. Views of one source may be at different offsets, and a request must not name a partition twice.
fn without_session<R: Read>(mut asks: Vec<&Ask<R>>, group: GroupId, now: Instant) -> Vec<Poll<R>> {
    let (mut positions, mut polls) = (HashSet::new(), Vec::new());
    asks.retain(|ask| positions.insert(ask.read.position()));
    while !asks.is_empty() {
        let mut logs = HashSet::new();
        let distinct: Vec<_> = asks.extract_if(.., |ask| logs.insert(ask.read.position().0)).collect();
        let terms = Terms::first_record(distinct.iter().any(|ask| ask.is_urgent), now);
        polls.push(Poll {
            reads: distinct.iter().map(|ask| ask.read.clone()).collect(),
            terms,
            session: None,
            group,
        });
    }
    polls
}
