//! Executes commands.

use naming::{Name, NameRef, space};
use prost::bytes::Bytes;

use super::command::{self, Action};
use super::event::{Change, Event};
use super::refusal::{self, Reason};
use super::sessions::Admission;
use super::{ApplyError, Catalog, ReplicatedTime, VERSION, records};
use crate::proto::reply::Outcome;
use crate::{Position, proto};

/// The reply, and the new shard if the command was a split.
type Executed = (proto::Reply, Option<Catalog>);

impl Catalog {
    pub(super) fn execute(
        &mut self,
        position: Position,
        data: Bytes,
        events: &mut Vec<Event>,
    ) -> Result<Executed, ApplyError> {
        let message = match command::decode(data) {
            Ok(message) => message,
            Err(reason) => {
                self.advance(position);
                return Ok((self.reply(Err(reason)), None));
            }
        };
        let action = command::parse(&message, self.version);
        if let Ok(Action::RaiseVersion(version @ VERSION_BEHIND..)) = action {
            return Err(ApplyError::TooNew { at: position, version });
        }
        self.advance(position);
        self.time = self.time.max(ReplicatedTime(message.time_ms));
        self.sessions.expire(self.time);
        self.nodes.expire(self.time, events);
        self.copies.purge();
        let action = match action {
            Ok(action) => action,
            Err(reason) => return Ok((self.reply(Err(reason)), None)),
        };
        let Some(session) = message.session else {
            let (outcome, split) = self.act(action, 0, events);
            return Ok((self.reply(outcome), split));
        };
        match self.sessions.admit(session) {
            Admission::Execute => {
                let (outcome, mut split) = self.act(action, session.client, events);
                let reply = self.reply(outcome);
                for state in split.iter_mut().chain([self]) {
                    state.sessions.record(session, &reply, state.time);
                }
                Ok((reply, split))
            }
            Admission::Answer(reply) => Ok((reply, None)),
            Admission::Refuse(reason) => Ok((self.reply(Err(reason)), None)),
        }
    }

    fn act(
        &mut self,
        action: Action<'_>,
        client: u64,
        events: &mut Vec<Event>,
    ) -> (Result<Outcome, Reason>, Option<Catalog>) {
        if let Action::Split(at) = action {
            return match self.split(at) {
                Ok(right) => {
                    events.push(Event { name: at.to_name(), change: Change::Split });
                    (Ok(done()), Some(right))
                }
                Err(reason) => (Err(reason), None),
            };
        }
        (self.change(action, client, events), None)
    }

    fn change(
        &mut self,
        action: Action<'_>,
        client: u64,
        events: &mut Vec<Event>,
    ) -> Result<Outcome, Reason> {
        let (now, index) = (self.time, self.position.index);
        match action {
            Action::OpenSession => {
                let client = self.sessions.open(now)?;
                Ok(Outcome::SessionOpened(proto::SessionOpened { client }))
            }
            Action::CloseSession => {
                self.sessions.close(client);
                Ok(done())
            }
            Action::RegisterNode(request) => {
                let name = self.own(space::node(request.location.node).as_name())?;
                self.nodes.register(name, request, now, index, events)
            }
            Action::RenewNodes { nodes, lease_ms } => {
                for (id, _) in &nodes {
                    self.own(space::node(*id).as_name())?;
                }
                Ok(self.nodes.renew(&nodes, lease_ms, now, events))
            }
            Action::RemoveNode(id) => {
                let name = self.own(space::node(id).as_name())?;
                self.nodes.remove(&name, events)
            }
            Action::Publish(publish) => {
                let copies = &publish.copies;
                self.own_all(copies.first().map(|copy| copy.name), copies.last().map(|copy| copy.name))?;
                self.copies.publish(&publish, events).map(Outcome::Published)
            }
            Action::Withdraw { node, names } => {
                self.own_all(names.first().copied(), names.last().copied())?;
                let removed = self.copies.withdraw(node, &names, events);
                Ok(Outcome::Withdrawn(proto::Withdrawn { removed }))
            }
            Action::RetireHolder(claim) => {
                self.copies.retire(claim, self.range.from(), events)?;
                Ok(done())
            }
            Action::RaiseVersion(version) => {
                self.version = self.version.max(version);
                Ok(done())
            }
            Action::PutRecord { expected_version, record } => {
                self.own(records::name().as_name())?;
                events.push(self.put_record(expected_version, record)?);
                Ok(done())
            }
            Action::Split(_) | Action::PassTime => Ok(done()),
        }
    }

    /// Returns an owned copy of `name` if the shard contains it.
    fn own(&self, name: NameRef<'_>) -> Result<Name, Reason> {
        self.own_all(Some(name), Some(name)).map(|()| name.to_name())
    }

    /// Checks that the shard contains a sorted list of names, given the first and the last one.
    fn own_all(&self, first: Option<NameRef<'_>>, last: Option<NameRef<'_>>) -> Result<(), Reason> {
        let own = first.iter().chain(&last).all(|name| self.range.contains(*name));
        if own { Ok(()) } else { Err(refusal::wrong_shard(&self.range)) }
    }

    fn reply(&self, outcome: Result<Outcome, Reason>) -> proto::Reply {
        let outcome =
            outcome.unwrap_or_else(|reason| Outcome::Refused(proto::Refused { reason: Some(reason) }));
        let Position { term, index } = self.position;
        proto::Reply { position: Some(proto::Position { term, index }), outcome: Some(outcome) }
    }
}

/// The first unknown version.
const VERSION_BEHIND: u32 = VERSION + 1;

fn done() -> Outcome {
    Outcome::Done(proto::Done {})
}
