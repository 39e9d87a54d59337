//! Clients that write in sessions, retry until they know the outcome, and read from any replica.

use naming::{Digest, Name, NodeId};
use naming_directory::catalog::Catalog;
use naming_directory::proto::command::Action;
use naming_directory::proto::refused::Reason;
use naming_directory::proto::reply::Outcome as Reply;
use naming_directory::{Bytes, proto};
use test_kit::copies::{CallId, Operation, Outcome};

use crate::broken::Broken;
use crate::host::command;
use crate::world::{Context, Event, Shard};

/// The names that clients use, on both sides of the split.
const TEXTS: [&str; NAMES] = ["/c/shared", "/x/shared", "/a/own", "/f/own", "/p/own", "/z/own"];
pub(crate) const NAMES: usize = 6;
/// The first names have several holders and one content. The others have one holder, and a new content each time.
const SHARED: usize = 2;
/// The number of nodes that clients publish for.
const HOLDERS: usize = 3;
/// The time after which a client tries another node. It waits for four syncs more.
const TIMEOUT_MICROS: u64 = 250_000;
/// The number of tries after which a client gives up. The outcome stays unknown.
const MAX_TRIES: u32 = 40;

/// The index of a name.
type Key = usize;

/// A request to a node.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) client: usize,
    pub(crate) attempt: u64,
    pub(crate) shard: Shard,
    pub(crate) body: Body,
}

#[derive(Clone, Debug)]
pub(crate) enum Body {
    Write(proto::Command),
    Read(Key),
}

impl Body {
    pub(crate) fn key(&self) -> Option<Key> {
        match self {
            Self::Write(_) => None,
            Self::Read(key) => Some(*key),
        }
    }
}

/// An answer of a node.
#[derive(Clone, Debug)]
pub(crate) enum Answer {
    Reply(proto::Reply),
    Read(Outcome),
    WrongShard,
    /// Try again, at this node if it is known.
    Again(Option<NodeId>),
}

#[derive(Clone, Debug)]
pub(crate) struct Client {
    id: usize,
    attempt: u64,
    /// The client's id and last sequence number in each shard.
    sessions: [Option<(u64, u64)>; 2],
    work: Option<Work>,
    pub(crate) target: NodeId,
}

#[derive(Clone, Debug)]
struct Work {
    /// `None`: a bulk command, which is not part of the history.
    call: Option<(CallId, Key, Operation)>,
    action: Option<Action>,
    shard: Shard,
    /// The shard and the sequence number of the command.
    sequence: Option<u64>,
    tries: u32,
}

fn name_of(key: Key) -> Name {
    TEXTS[key].parse().unwrap_or_default()
}

fn bytes_of(key: Key) -> Bytes {
    name_of(key).as_bytes().to_vec().into()
}

/// Reads a name from a state.
pub(crate) fn read(state: &Catalog, key: Key) -> Answer {
    let name = name_of(key);
    if !state.range().contains(name.as_name()) {
        return Answer::WrongShard;
    }
    let copies = state.copies(name.as_name());
    let held = copies.iter().flat_map(|copies| copies.holders.iter().map(|node| (node.get(), copies.length)));
    Answer::Read(Outcome::Found(held.collect()))
}

impl Client {
    pub(crate) fn new(id: usize, target: NodeId) -> Self {
        Self { id, attempt: 0, sessions: [None; 2], work: None, target }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.work.is_none()
    }

    /// Starts a new operation if the client is idle.
    pub(crate) fn act(&mut self, ctx: &mut Context) {
        if self.work.is_some() {
            return;
        }
        if ctx.random.one_in(12) {
            self.work =
                Some(Work { call: None, action: Some(bulk(ctx)), shard: Shard(0), sequence: None, tries: 0 });
        } else {
            let (key, operation) = Self::choose(ctx);
            self.begin(key, operation, ctx);
        }
        self.send(ctx);
    }

    /// Reads a name at the end of the run.
    pub(crate) fn read_at_last(&mut self, number: usize, ctx: &mut Context) {
        self.begin(number % NAMES, Operation::Read, ctx);
        self.send(ctx);
    }

    fn choose(ctx: &mut Context) -> (Key, Operation) {
        let key = ctx.random.below(NAMES);
        let (node, content) =
            if key < SHARED { (100 + ctx.random.below(HOLDERS) as u64, 1) } else { (100, ctx.now) };
        let operation = match ctx.random.below(4) {
            0 | 1 => Operation::Read,
            2 => Operation::Publish { node, content },
            _ => Operation::Withdraw { node },
        };
        (key, operation)
    }

    fn begin(&mut self, key: Key, operation: Operation, ctx: &mut Context) {
        let call = ctx.history.call(ctx.now, key, operation);
        let action = action_of(key, &operation);
        self.work = Some(Work {
            call: Some((call, key, operation)),
            action,
            shard: Shard(0),
            sequence: None,
            tries: 0,
        });
    }

    /// Sends the current operation.
    fn send(&mut self, ctx: &mut Context) {
        let Some(work) = &mut self.work else { return };
        self.attempt += 1;
        work.tries += 1;
        let body = match (&work.action, &work.call, &mut self.sessions[work.shard.0]) {
            (None, Some((_, key, _)), _) => Body::Read(*key),
            (Some(action), _, Some((client, last))) => {
                let retried = work.sequence.is_some();
                let sequence = *work.sequence.get_or_insert_with(|| {
                    *last += 1;
                    *last
                });
                let outside = retried && ctx.settings.broken == Broken::RetriesOutsideSession;
                let session = (!outside).then_some(proto::Session { client: *client, sequence });
                Body::Write(proto::Command { session, ..command(action.clone()) })
            }
            _ => Body::Write(command(Action::OpenSession(proto::OpenSession {}))),
        };
        let request = Request { client: self.id, attempt: self.attempt, shard: work.shard, body };
        ctx.request(self.target, request);
        let timeout = TIMEOUT_MICROS + 4 * ctx.min_sync_micros();
        ctx.after(timeout, Event::ClientTimeout { client: self.id, attempt: self.attempt });
    }

    pub(crate) fn timeout(&mut self, attempt: u64, ctx: &mut Context) {
        if attempt == self.attempt && self.work.is_some() {
            self.again(None, ctx);
        }
    }

    fn again(&mut self, hint: Option<NodeId>, ctx: &mut Context) {
        self.target = hint.unwrap_or_else(|| *ctx.random.pick(&ctx.settings.nodes));
        match &self.work {
            // The outcome stays unknown.
            Some(work) if work.tries >= MAX_TRIES && !ctx.calm => {
                ctx.tally.given_up += 1;
                self.work = None;
            }
            Some(_) => {
                // Ignore late answers to the last attempt.
                self.attempt += 1;
                let pause = 1_000 + ctx.random.below(30_000) as u64;
                ctx.after(pause, Event::ClientRetry { client: self.id, attempt: self.attempt });
            }
            None => {}
        }
    }

    pub(crate) fn retry(&mut self, attempt: u64, ctx: &mut Context) {
        if attempt == self.attempt {
            self.send(ctx);
        }
    }

    pub(crate) fn answered(&mut self, attempt: u64, answer: Answer, ctx: &mut Context) -> Result<(), String> {
        if attempt != self.attempt || self.work.is_none() {
            return Ok(());
        }
        match answer {
            Answer::Again(hint) => self.again(hint, ctx),
            Answer::Read(outcome) => self.finish(outcome, ctx),
            Answer::WrongShard => self.other_shard(ctx)?,
            Answer::Reply(reply) => return self.replied(reply, ctx),
        }
        Ok(())
    }

    fn replied(&mut self, reply: proto::Reply, ctx: &mut Context) -> Result<(), String> {
        let Some(work) = &mut self.work else { return Ok(()) };
        let outcome = match reply.outcome {
            Some(Reply::SessionOpened(opened)) => {
                self.sessions[work.shard.0] = Some((opened.client, 0));
                self.send(ctx);
                return Ok(());
            }
            Some(Reply::Refused(proto::Refused { reason: Some(reason) })) => match reason {
                Reason::WrongShard(_) => return self.other_shard(ctx),
                Reason::SessionUnknown(_) => {
                    // An earlier try may have been executed.
                    ctx.tally.sessions_lost += 1;
                    self.sessions[work.shard.0] = None;
                    self.work = None;
                    return Ok(());
                }
                Reason::StaleEpoch(_) if work.call.is_none() => Outcome::Changed(0),
                reason => return Err(format!("a client was refused: {reason:?}")),
            },
            Some(Reply::Done(_)) => Outcome::Changed(0),
            Some(Reply::Published(published)) => Outcome::Changed(published.added.into()),
            Some(Reply::Withdrawn(withdrawn)) => Outcome::Changed(withdrawn.removed.into()),
            other => return Err(format!("a client got {other:?}")),
        };
        self.finish(outcome, ctx);
        Ok(())
    }

    /// The name belongs to the other shard, so the command was not executed.
    fn other_shard(&mut self, ctx: &mut Context) -> Result<(), String> {
        let Some(work) = &mut self.work else { return Ok(()) };
        if work.shard == Shard(1) {
            return Err("the second shard does not know a name that the first one gave it".to_owned());
        }
        (work.shard, work.sequence) = (Shard(1), None);
        self.send(ctx);
        Ok(())
    }

    fn finish(&mut self, outcome: Outcome, ctx: &mut Context) {
        let Some(work) = self.work.take() else { return };
        let Some((call, ..)) = work.call else { return };
        ctx.history.returned(ctx.now, call, outcome);
    }
}

fn action_of(key: Key, operation: &Operation) -> Option<Action> {
    let name = bytes_of(key);
    Some(match *operation {
        Operation::Read => return None,
        Operation::Publish { node, content } => {
            let digest = Digest::of(&name).as_bytes().to_vec().into();
            let copy = proto::Copy { name, digest, length: content };
            Action::Publish(proto::Publish { node, epoch: 1, copies: vec![copy] })
        }
        Operation::Withdraw { node } => Action::Withdraw(proto::Withdraw { node, names: vec![name] }),
    })
}

/// Publishes many names at once and sometimes retires a holder, so that states are large and purges are in
/// progress.
fn bulk(ctx: &mut Context) -> Action {
    let node = 200 + ctx.random.below(3) as u64;
    let epoch = 1 + ctx.now / 2_000_000;
    if ctx.random.one_in(3) {
        return Action::RetireHolder(proto::RetireHolder { node, epoch });
    }
    let first = ctx.random.below(500);
    let copies = (first..first + 100).map(|number| {
        let name: Name = format!("/b/{number:03}").parse().unwrap_or_default();
        let name: Bytes = name.as_bytes().to_vec().into();
        proto::Copy { digest: Digest::of(&name).as_bytes().to_vec().into(), name, length: 1 }
    });
    Action::Publish(proto::Publish { node, epoch, copies: copies.collect() })
}
