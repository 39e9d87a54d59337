//! Sends a request to the members of a shard until one answers or the time is up. `retry` has the timing.

use std::time::Duration;

use naming::{NameRef, NodeId};
use naming_directory_transport::wire::{FailureKind, Request, request, response};
use naming_directory_transport::{Channel, Transport};
use prost::Message;
use tokio::time::{Instant, timeout};

use super::Client;
use super::calls::Call;
use super::retry::Tries;
use crate::shards::Shard;
use crate::{Error, ShardId};

/// The shard that a request is for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target<'a> {
    /// The shard that contains this name.
    Name(NameRef<'a>),
    Shard(ShardId),
}

/// The replica that must answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    Leader,
    Any,
}

/// The result of one try.
enum Attempt {
    Answered(response::Body),
    /// The server redirected the request to this leader.
    Elsewhere(NodeId),
    /// Try again after a pause. `taken`: the server may have executed the request.
    Later {
        text: String,
        taken: bool,
    },
}

/// An answer.
pub(crate) struct Answer {
    pub(crate) shard: ShardId,
    /// The node that answered.
    pub(crate) node: NodeId,
    pub(crate) body: response::Body,
    /// Whether another try may have been executed, too.
    pub(crate) repeated: bool,
}

/// A request in progress.
struct Exchange<'a> {
    client: &'a Client,
    shard: ShardId,
    call: Call<'a>,
    tries: Tries,
    began: Instant,
    deadline: Instant,
    /// The number of tries that were not refused. Each of them may be executed.
    unrefused: usize,
    /// Selects the next member. Clients on different nodes start with different members.
    turn: usize,
    /// The node that did not answer the latest try.
    suspected: Option<NodeId>,
    /// The last failure.
    last: String,
}

impl Client {
    /// Sends a request until a server answers it. Redirects and busy servers do not count. The request must
    /// be safe to repeat.
    pub(crate) async fn ask(
        &self,
        target: Target<'_>,
        whom: Role,
        body: impl Fn() -> request::Body,
    ) -> Result<Answer, Error> {
        let (began, waited) = (Instant::now(), self.0.settings.timeout);
        let (deadline, directory) = (began + waited, self.followed());
        let mut shard = self.shard(target, deadline).await?;
        let (call, tries, last) = (self.0.calls.open(), Tries::default(), "no answer".to_owned());
        let mut exchange = Exchange {
            client: self,
            shard: shard.id,
            call,
            tries,
            began,
            deadline,
            unrefused: 0,
            turn: self.0.id.get() as usize,
            suspected: None,
            last,
        };
        for attempt in 0.. {
            self.still_follows(directory)?;
            let node = exchange.choose(&shard, whom, attempt);
            let sent = node.and_then(|node| Some((node, exchange.send(node, body())?)));
            // Servers may redirect in a circle, so each fourth redirect is followed after a pause.
            if let Some(answer) = exchange.wait(sent, attempt % 4 < 3).await {
                self.still_follows(directory)?;
                if matches!(answer.body, response::Body::Reply(_)) {
                    self.0.fence.confirm(&shard.members);
                }
                if whom == Role::Leader && (attempt > 0 || shard.leader.is_none()) {
                    self.shards().set_leader(answer.shard, Some(answer.node));
                }
                return Ok(answer);
            }
            if Instant::now() >= deadline {
                break;
            }
            shard = self.shard(target, deadline).await?;
            if shard.id != exchange.shard {
                // The name is in another shard now. Late answers of the old one do not count.
                (exchange.shard, exchange.call, exchange.tries) =
                    (shard.id, self.0.calls.open(), Tries::default());
            }
        }
        Err(Error::NoQuorum { shard: shard.id, members: shard.members.clone(), waited, last: exchange.last })
    }

    /// Classifies a response, and notes what it says about the shard.
    fn classify(&self, shard: ShardId, node: NodeId, body: response::Body) -> Attempt {
        let response::Body::Failure(failure) = &body else { return Attempt::Answered(body) };
        let later = |taken| Attempt::Later { text: failure.text.clone(), taken };
        match failure.kind() {
            FailureKind::NotLeader => {
                let leader = NodeId::new(failure.leader).filter(|leader| *leader != node);
                self.shards().set_leader(shard, leader);
                leader.map_or_else(|| later(false), Attempt::Elsewhere)
            }
            FailureKind::NoReplica => {
                self.shards().reject(shard);
                later(false)
            }
            // The shard was split. The caller must divide the request.
            FailureKind::WrongShard => {
                self.follow_split();
                Attempt::Answered(body)
            }
            FailureKind::Busy => later(false),
            FailureKind::Unknown => later(true),
            FailureKind::Refused | FailureKind::Unsupported | FailureKind::Gap => Attempt::Answered(body),
        }
    }

    /// Asks a node once, and waits as long as it usually takes. A later answer is not returned, but the next
    /// call waits longer. So dead nodes cost little time, and distant ones are heard.
    pub(crate) async fn call(
        &self,
        node: NodeId,
        shard: ShardId,
        body: request::Body,
    ) -> Option<response::Body> {
        let (client, sent, expected) = (self.clone(), Instant::now(), self.pacing().expected(node));
        let answer = tokio::spawn(async move {
            let body = client.call_within(client.0.settings.timeout, node, shard, body).await?;
            client.pacing().record(node, sent.elapsed());
            Some(body)
        });
        timeout(expected, answer).await.ok()?.ok()?
    }

    /// Asks a node once. Returns `None` if it does not answer in time.
    pub(crate) async fn call_within(
        &self,
        within: Duration,
        node: NodeId,
        shard: ShardId,
        body: request::Body,
    ) -> Option<response::Body> {
        let (mut call, deadline) = (self.0.calls.open(), Instant::now() + within);
        self.send(&call, node, shard, body, deadline).then_some(())?;
        Some(call.next(deadline).await?.1)
    }

    /// Sends a try of a request whose answer is useful until `deadline`. Returns `false` if it was dropped.
    pub(crate) fn send(
        &self,
        call: &Call<'_>,
        node: NodeId,
        shard: ShardId,
        body: request::Body,
        deadline: Instant,
    ) -> bool {
        let left = deadline.saturating_duration_since(Instant::now()).as_millis();
        let timeout_ms = u32::try_from(left).unwrap_or(u32::MAX).max(1);
        call.expect(node);
        let silent = call.silent.iter().map(|node| node.get()).collect();
        self.transmit(node, &Request { id: call.id, shard: shard.0, timeout_ms, silent, body: Some(body) })
    }

    /// Sends a request that has no answer.
    pub(crate) fn tell(&self, node: NodeId, shard: ShardId, body: request::Body) {
        self.transmit(node, &Request { shard: shard.0, body: Some(body), ..Request::default() });
    }

    fn transmit(&self, node: NodeId, request: &Request) -> bool {
        self.0.fence.send(node, Channel::Request, request.encode_to_vec().into())
    }
}

impl Exchange<'_> {
    /// Selects the node to ask: the leader if it is needed and known, this node if any replica will do, then
    /// the members in turn. Skips nodes whose answer to an earlier try may still come.
    fn choose(&mut self, shard: &Shard, whom: Role, attempt: usize) -> Option<NodeId> {
        let (own, members, now) = (self.client.0.id, &shard.members, Instant::now());
        let suspected = self.suspected.take();
        let first = match whom {
            // Other nodes keep naming a leader that only this node cannot reach. The followers must get their turn.
            Role::Leader => shard.leader.filter(|leader| Some(*leader) != suspected),
            Role::Any => (attempt == 0 && members.contains(&own)).then_some(own),
        };
        // Only this rotation advances the turn, so that tries at the leader make it skip no member.
        let in_turn = (0..members.len()).map(|_| {
            let place = self.turn % members.len();
            self.turn = place + 1;
            members[place]
        });
        first.into_iter().chain(in_turn).find(|node| self.tries.is_due(*node, now))
    }

    /// Sends a try. Returns the time at which to ask another node, or `None` if this one is unreachable.
    fn send(&mut self, node: NodeId, body: request::Body) -> Option<Instant> {
        if !self.client.send(&self.call, node, self.shard, body, self.deadline) {
            self.suspect(node);
            return None;
        }
        self.unrefused += 1;
        Some(self.tries.sent(node, Instant::now(), &mut self.client.pacing()))
    }

    /// Waits for an answer to any try, until the next try is due. `sent` is the latest try with its timeout.
    async fn wait(&mut self, mut sent: Option<(NodeId, Instant)>, follows_at_once: bool) -> Option<Answer> {
        let mut until = sent.map_or_else(|| self.after_pause(), |(_, until)| until);
        while let Some((node, body)) = self.call.next(until.min(self.deadline)).await {
            let latency = self.tries.answered(node, Instant::now());
            let (text, taken, next) = match self.client.classify(self.shard, node, body) {
                Attempt::Answered(body) => {
                    latency.into_iter().for_each(|latency| self.client.pacing().record(node, latency));
                    return Some(Answer { shard: self.shard, node, body, repeated: self.unrefused > 1 });
                }
                // A follower has forwarded the command if its leader was silent.
                Attempt::Elsewhere(leader) => (None, self.call.silent.contains(&leader), Some(leader)),
                Attempt::Later { text, taken } => (Some(text), taken, None),
            };
            self.unrefused = self.unrefused.saturating_sub(usize::from(!taken));
            if let Some(text) = text {
                self.last = format!("node {node}: {text}");
            }
            if follows_at_once && next.is_some_and(|next| self.tries.is_due(next, Instant::now())) {
                return None;
            }
            if sent.take_if(|(latest, _)| *latest == node).is_some() {
                until = self.after_pause();
            }
        }
        if let Some((node, _)) = sent {
            self.suspect(node);
        }
        None
    }

    fn after_pause(&self) -> Instant {
        Instant::now() + self.client.backoff(self.began)
    }

    /// Notes that a node may be down or cut off. Another node knows the new leader, or reaches the current one.
    fn suspect(&mut self, node: NodeId) {
        self.suspected = Some(node);
        self.call.silent.insert(node);
        self.last = format!("node {node}: no answer");
        self.client.shards().set_leader(self.shard, None);
        self.client.refresh_in_background();
    }
}
