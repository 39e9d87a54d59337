//! Requests of clients.

use std::collections::{BTreeMap, HashMap};
use std::time::Instant;

use naming::NodeId;
use naming_directory::group::{Keeps, ProposeError, ReadId};
use naming_directory::proto::Command;
use naming_directory::proto::command::Action;
use naming_directory::replica::{Replica, RequestId};
use naming_directory::{ShardId, proto};
use naming_directory_transport::forward::{self, Route};
use naming_directory_transport::wire::{self, Failure, FailureKind, Freshness, Request, request, response};
use naming_directory_transport::{Channel, control};
use prost::Message;

use super::{Driver, queries};
use crate::counters::count;
use crate::snapshots::{FetchId, Job};

/// The limit for open requests. Further ones are refused.
const MAX_REQUESTS: usize = 1 << 16;

/// A request without an answer yet.
struct Pending {
    from: NodeId,
    id: u64,
    shard: ShardId,
    /// A query that is answered once the read is confirmed.
    query: Option<request::Body>,
    /// The last follower that forwarded the command. It passes the reply on.
    forwarder: Option<NodeId>,
    /// Whether the first try came from the client itself. Only then does the reply go directly to the client.
    is_direct: bool,
}

/// All requests without an answer yet.
#[derive(Default)]
pub(super) struct Requests {
    all: HashMap<u64, Pending>,
    /// The keys of `all` by client and request id, to recognize retries.
    open: HashMap<(NodeId, u64), u64>,
    next: u64,
}

impl Requests {
    fn insert(&mut self, pending: Pending) -> u64 {
        self.next += 1;
        self.open.insert((pending.from, pending.id), self.next);
        self.all.insert(self.next, pending);
        self.next
    }

    fn find(&mut self, client: NodeId, id: u64) -> Option<&mut Pending> {
        self.all.get_mut(self.open.get(&(client, id))?)
    }

    fn remove(&mut self, request: u64) -> Option<Pending> {
        self.all.remove(&request).inspect(|pending| _ = self.open.remove(&(pending.from, pending.id)))
    }
}

impl Driver {
    pub(super) fn request(&mut self, from: NodeId, request: Request) {
        let group = self.replicas.get(&ShardId(request.shard)).map(Replica::group);
        match forward::route(group, from, request) {
            Route::Direct(request) => self.serve(from, request),
            Route::ToLeader { leader, forwarded, request } => {
                count(&self.shared.counters.requests_forwarded);
                self.shared.send(leader, Channel::Request, forwarded.encode_to_vec().into());
                self.serve(from, request);
            }
            Route::FromFollower { client, request } => {
                let id = request.id;
                let is_retry = self.requests.find(client, id).is_some();
                self.serve(client, request);
                if let Some(pending) = self.requests.find(client, id) {
                    pending.forwarder = Some(from);
                    pending.is_direct &= is_retry;
                }
            }
            Route::ToClient { client, response } => {
                self.shared.send(client, Channel::Response, response.encode_to_vec().into());
            }
            Route::Refused => count(&self.shared.counters.messages_refused),
        }
    }

    fn serve(&mut self, from: NodeId, request: Request) {
        let (id, shard) = (request.id, ShardId(request.shard));
        count(&self.shared.counters.requests);
        match request.body {
            Some(request::Body::Describe(asked)) => {
                let elsewhere = self.shared.hints.get().map(|hints| hints(&asked)).unwrap_or_default();
                let accepts = !self.membership.is_superseded()
                    && self.shared.settings.accepts
                    && !*self.shared.is_leaving.borrow();
                let (shards, beginning) = (self.describe(), Some(self.describe_beginning()));
                let known_version = naming_directory::catalog::VERSION;
                let description = wire::Description { shards, elsewhere, accepts, beginning, known_version };
                self.shared.respond(from, id, response::Body::Description(description));
            }
            Some(request::Body::Unwatch(unwatch)) => self.watches.end(from, unwatch.watch),
            // The replicas on the disk belong to another directory than the request, and must be kept.
            Some(request::Body::Retire(_)) if self.membership.is_superseded() => {
                self.shared.respond(from, id, response::Body::Done(wire::Done {}));
            }
            Some(request::Body::Retire(retire)) => self.retire(from, id, shard, retire.through),
            Some(request::Body::Fetch(fetch)) => {
                let (request, number) = (id, fetch.number);
                let id = FetchId { to: from, shard, snapshot: fetch.snapshot };
                self.snapshots.submit(Job::FetchChunk { id, request, number });
            }
            Some(request::Body::Release(release)) => {
                self.snapshots.submit(Job::Release(FetchId { to: from, shard, snapshot: release.snapshot }));
            }
            // This is a retry of a request that is still pending. That request's answer serves both, so nothing is proposed twice.
            Some(_) if self.requests.open.contains_key(&(from, id)) => {}
            Some(body) => self.request_of_shard(from, id, shard, body),
            None => {
                let text = "unknown request: upgrade this node";
                self.refuse(from, id, Failure::new(FailureKind::Unsupported, text));
            }
        }
    }

    fn request_of_shard(&mut self, from: NodeId, id: u64, shard: ShardId, body: request::Body) {
        let Some(replica) = self.replicas.get_mut(&shard) else {
            let why = self.failed.get(&shard).map_or("", String::as_str);
            let text = format!("node {} has no replica of shard {shard} {why}", self.shared.settings.node);
            return self.refuse(from, id, Failure::new(FailureKind::NoReplica, text.trim_end()));
        };
        if self.requests.all.len() >= MAX_REQUESTS {
            count(&self.shared.counters.requests_refused);
            return self.refuse(from, id, Failure::new(FailureKind::Busy, "too many open requests"));
        }
        let pending = |query| Pending { from, id, shard, query, forwarder: None, is_direct: true };
        self.dirty.insert(shard);
        let done = match body {
            request::Body::Command(command)
                if !self.shared.settings.trusts_clients
                    && !may_send(from, &command, self.live_nodes.as_ref()) =>
            {
                let text = format!("node {from} may register, publish and withdraw for itself only");
                Err(Failure::new(FailureKind::Refused, text))
            }
            request::Body::Command(command) => {
                let request = self.requests.insert(pending(None));
                let clock = Instant::now().duration_since(self.shared.began);
                let proposed = replica.propose(RequestId(request), command, clock);
                return self.entered(request, proposed.map_err(propose_failure));
            }
            request::Body::Resolve(_) | request::Body::List(_) if is_local(&body) => {
                let answer = queries::answer(replica.state(), &body);
                return self.shared.respond(from, id, answer);
            }
            request::Body::Resolve(_) | request::Body::List(_) | request::Body::Snapshot(_) => {
                let request = self.requests.insert(pending(Some(body)));
                let read = replica.read(ReadId(request));
                return self.entered(request, read.map_err(|error| Failure::new(FailureKind::Busy, error)));
            }
            request::Body::Watch(watch) => return self.watch(from, id, shard, &watch),
            request::Body::ChangeMembers(change) => control::change_members(replica, &change),
            request::Body::TransferLeader(transfer) => control::transfer_leader(replica, transfer),
            request::Body::Describe(_)
            | request::Body::Unwatch(_)
            | request::Body::Retire(_)
            | request::Body::Fetch(_)
            | request::Body::Release(_)
            | request::Body::ForwardedCommand(_)
            | request::Body::ForwardedReply(_) => Ok(()),
        };
        match done {
            Ok(()) => self.shared.respond(from, id, response::Body::Done(wire::Done {})),
            Err(failure) => self.refuse(from, id, failure),
        }
    }

    fn entered(&mut self, request: u64, entered: Result<(), Failure>) {
        if let Err(failure) = entered
            && let Some(pending) = self.requests.remove(request)
        {
            self.refuse(pending.from, pending.id, failure);
        }
    }

    /// Removes this node's replica, because another node says that it is not a member any more.
    fn retire(&mut self, from: NodeId, id: u64, shard: ShardId, through: u64) {
        match self.replicas.get(&shard).map(|replica| replica.group().give_up(through)) {
            Some(Ok(retired)) => drop(self.retired.insert(shard, retired)),
            Some(Err(keeps)) => {
                let text = match keeps {
                    Keeps::Led(leader) => {
                        format!(
                            "this node is a member of shard {shard}, whose leader is node {leader}; remove it from the group first"
                        )
                    }
                    Keeps::Later(last) => {
                        format!(
                            "this node has shard {shard} up to entry {last}, later than its removal at entry {through}"
                        )
                    }
                };
                return self.refuse(from, id, Failure::new(FailureKind::Refused, text));
            }
            None if self.failed.contains_key(&shard) => drop(self.retired.entry(shard).or_default()),
            None => {}
        }
        let retired = self.retired.get(&shard).copied();
        self.give_up(shard);
        self.failed.remove(&shard);
        self.writer.forget(shard, retired, Some((from, id)));
    }

    pub(super) fn reply(&mut self, request: u64, reply: proto::Reply) {
        let Some(Pending { from, id, shard, forwarder, is_direct, .. }) = self.requests.remove(request)
        else {
            return;
        };
        if let Some(forwarder) = forwarder {
            let forwarded = forward::reply(shard, from, id, reply.clone());
            self.shared.send(forwarder, Channel::Request, forwarded.encode_to_vec().into());
        }
        if is_direct {
            self.shared.respond(from, id, response::Body::Reply(reply));
        }
    }

    pub(super) fn serve_read(&mut self, shard: ShardId, request: u64) {
        let Some(pending) = self.requests.remove(request) else { return };
        let (Some(replica), Some(query)) = (self.replicas.get(&shard), &pending.query) else { return };
        let answer = match query {
            request::Body::Snapshot(begin) => match self.begin_fetch(pending.from, shard, begin) {
                Ok(()) => response::Body::SnapshotBegun(wire::SnapshotBegun {}),
                Err(failure) => response::Body::Failure(failure),
            },
            query => queries::answer(replica.state(), query),
        };
        self.shared.respond(pending.from, pending.id, answer);
    }

    pub(super) fn fail_request(&mut self, request: u64, kind: FailureKind, text: &str) {
        if let Some(pending) = self.requests.remove(request) {
            self.refuse(pending.from, pending.id, Failure::new(kind, text));
        }
    }

    pub(super) fn fail_all_of(&mut self, shard: ShardId) {
        let stopped = |kind| Failure::new(kind, "the replica of the shard has stopped");
        let open: Vec<_> = self.requests.all.extract_if(|_, pending| pending.shard == shard).collect();
        for (_, pending) in open {
            self.requests.open.remove(&(pending.from, pending.id));
            self.refuse(pending.from, pending.id, stopped(FailureKind::Unknown));
        }
        for (from, id) in self.watches.end_all_of(shard) {
            self.refuse(from, id, stopped(FailureKind::NoReplica));
        }
    }

    pub(super) fn refuse(&self, to: NodeId, id: u64, failure: Failure) {
        self.shared.respond(to, id, response::Body::Failure(failure));
    }
}

fn is_local(body: &request::Body) -> bool {
    match body {
        request::Body::Resolve(resolve) => resolve.freshness() == Freshness::Local,
        request::Body::List(list) => list.freshness() == Freshness::Local,
        _ => false,
    }
}

/// Whether a node may send a command. It changes only its own registration and copies, but it may retire the
/// copies of a node that is known to be down.
fn may_send(from: NodeId, command: &Command, live: Option<&BTreeMap<NodeId, u64>>) -> bool {
    let is_down = |node| live.zip(NodeId::new(node)).is_some_and(|(live, node)| !live.contains_key(&node));
    match &command.action {
        Some(Action::RegisterNode(register)) => register.node == from.get(),
        Some(Action::Publish(publish)) => publish.node == from.get(),
        Some(Action::Withdraw(withdraw)) => withdraw.node == from.get(),
        Some(Action::RetireHolder(retire)) => retire.node == from.get() || is_down(retire.node),
        _ => true,
    }
}

fn propose_failure(error: ProposeError) -> Failure {
    match error {
        ProposeError::NotLeader { leader } => Failure::not_leader(leader, error),
        ProposeError::TooLarge { .. } => Failure::new(FailureKind::Refused, error),
        ProposeError::Unknown => Failure::new(FailureKind::Unsupported, error),
        ProposeError::Transferring | ProposeError::Overloaded | ProposeError::LogFull { .. } => {
            Failure::new(FailureKind::Busy, error)
        }
    }
}
