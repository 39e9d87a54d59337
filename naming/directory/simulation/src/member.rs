//! A server with one real replica, for the runs that have real clients.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use naming::NodeId;
use naming_directory::ShardId;
use naming_directory::catalog::Catalog;
use naming_directory::group::Config;
use naming_directory::log::{Base, Log, Members};
use naming_directory::replica::{Replica, RequestId};
use naming_directory_transport::forward::{self, Route};
use naming_directory_transport::wire::{self, Failure, Request, Response, request, response};
use naming_directory_transport::{Channel, Transport, control};
use prost::Message;
use tokio::time::Instant;

/// The duration of a tick.
pub(crate) const TICK: Duration = Duration::from_millis(50);
/// The place of the shard's id and the message's length in a Raft packet. Packets have one message here, so nobody reads it.
pub(crate) const RAFT_HEADER: [u8; 12] = [0; 12];

pub(crate) type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// A server whose disk takes no time.
pub(crate) struct Member {
    pub(crate) node: NodeId,
    port: Arc<dyn Transport>,
    pub(crate) replica: Replica,
    began: Instant,
    /// The client, the request id and the forwarder of each proposal. The index is its `RequestId`.
    proposals: Vec<(NodeId, u64, Option<NodeId>)>,
}

impl Member {
    /// Opens a replica whose voters are the nodes from 1 to `voters`.
    pub(crate) fn open(
        node: NodeId,
        port: Arc<dyn Transport>,
        state: Catalog,
        voters: u64,
        seed: u64,
    ) -> Outcome<Self> {
        let log = Log::begin(Base { position: state.position(), members: Members::of_voters(nodes(voters)) });
        let replica = Replica::open(Config::new(node, seed), log, state)?;
        Ok(Self { node, port, replica, began: Instant::now(), proposals: Vec::new() })
    }

    pub(crate) fn tick(&mut self) -> Outcome {
        self.replica.tick(self.began.elapsed());
        self.settle()
    }

    pub(crate) fn request(&mut self, from: NodeId, request: Request) {
        match forward::route(Some(self.replica.group()), from, request) {
            Route::Direct(request) => self.serve(from, request, None),
            Route::ToLeader { leader, forwarded, request } => {
                self.send(leader, Channel::Request, &forwarded);
                self.serve(from, request, None);
            }
            Route::FromFollower { client, request } => self.serve(client, request, Some(from)),
            Route::ToClient { client, response } => self.send(client, Channel::Response, &response),
            Route::Refused => {}
        }
    }

    fn serve(&mut self, client: NodeId, Request { id, body, .. }: Request, forwarder: Option<NodeId>) {
        let body = if let Some(request::Body::Command(command)) = body {
            let proposal = RequestId(self.proposals.len() as u64);
            self.proposals.push((client, id, forwarder));
            let Err(error) = self.replica.propose(proposal, command, self.began.elapsed()) else { return };
            response::Body::Failure(Failure::not_leader(self.replica.group().leader(), error))
        } else {
            let shards = Vec::from_iter(control::describe(ShardId::FIRST, &self.replica));
            response::Body::Description(wire::Description { shards, ..Default::default() })
        };
        self.send(client, Channel::Response, &Response { id, body: Some(body) });
    }

    /// Polls the replica until it has no more output.
    pub(crate) fn settle(&mut self) -> Outcome {
        loop {
            let output = self.replica.poll()?;
            if output.is_empty() {
                return Ok(());
            }
            let promised = output.persist.map(|records| self.replica.persisted(records)).unwrap_or_default();
            for message in output.send.into_iter().chain(promised) {
                self.port.send(message.to, Channel::Raft, [&RAFT_HEADER[..], &message.bytes].concat().into());
            }
            for (proposal, reply) in output.replies {
                let (client, id, forwarder) = self.proposals[proposal.0 as usize];
                if let Some(forwarder) = forwarder {
                    self.send(
                        forwarder,
                        Channel::Request,
                        &forward::reply(ShardId::FIRST, client, id, reply),
                    );
                } else {
                    let body = Some(response::Body::Reply(reply));
                    self.send(client, Channel::Response, &Response { id, body });
                }
            }
        }
    }

    fn send(&self, to: NodeId, channel: Channel, message: &impl Message) {
        self.port.send(to, channel, message.encode_to_vec().into());
    }
}

/// Returns the nodes from 1 to `count`.
pub(crate) fn nodes(count: u64) -> impl Iterator<Item = NodeId> {
    (1..=count).filter_map(NodeId::new)
}
