//! Forwards the commands of a client that reaches a follower, but not the leader. No I/O, no clock.
//!
//! A retry names the servers that were silent. If the leader is among them, a follower forwards the command, and
//! later passes the reply back. The follower keeps no state, and it still redirects the client. So the client goes
//! on retrying, and finds the successor of a dead leader without delay. Its session executes the command only once.
//!
//! A forwarded command is never forwarded again. Only members of the shard may act for another node: they are
//! already trusted with its log. Reads and watches are not forwarded, because each replica serves them.

use naming::NodeId;
use naming_directory::ShardId;
use naming_directory::group::Group;
use naming_directory::proto::Reply;

use crate::wire::request::Body;
use crate::wire::{ForwardedCommand, ForwardedReply, Request, Response, response};

/// The timeout of a forwarded command. An overloaded leader is silent too, and forwarding must not add to its
/// work. With this timeout, forwarded commands [expire](Request::has_expired) in a long queue.
const TIMEOUT_MS: u32 = 200;

/// The next step for a request that a server has received.
#[derive(Debug, PartialEq)]
#[allow(missing_docs, reason = "the variants describe their fields")]
pub enum Route {
    /// Serve the sender's request.
    Direct(Request),
    /// Send `forwarded` to the leader, and serve the sender's `request` as usual.
    ToLeader { leader: NodeId, forwarded: Box<Request>, request: Request },
    /// Serve the request as the client's, and send its [`reply`] to the sender. The client would take a direct reply for
    /// a late answer to its lost try, and would wait longer for the leader each time.
    FromFollower { client: NodeId, request: Request },
    /// Send the response to the client.
    ToClient { client: NodeId, response: Response },
    /// Drop the request: it is malformed, or its sender may not act for other nodes.
    Refused,
}

/// Routes a request from node `from`. `group` is this server's replica of the request's shard.
pub fn route(group: Option<&Group>, from: NodeId, request: Request) -> Route {
    let from_member = || group.is_some_and(|group| group.members().all().contains(&from));
    match request.body {
        Some(Body::Command(ref command)) => {
            let leader = group.filter(|group| group.term_led().is_none()).and_then(Group::leader);
            let Some(leader) = leader.filter(|leader| request.silent.contains(&leader.get())) else {
                return Route::Direct(request);
            };
            let command =
                ForwardedCommand { client: from.get(), id: request.id, command: Some(command.clone()) };
            let forwarded = envelope(request.shard, Body::ForwardedCommand(command));
            let forwarded = Box::new(Request { timeout_ms: TIMEOUT_MS, ..forwarded });
            Route::ToLeader { leader, forwarded, request }
        }
        Some(Body::ForwardedCommand(ForwardedCommand { client, id, command: Some(command) }))
            if from_member() =>
        {
            let request = Request { id, ..envelope(request.shard, Body::Command(command)) };
            NodeId::new(client).map_or(Route::Refused, |client| Route::FromFollower { client, request })
        }
        Some(Body::ForwardedReply(ForwardedReply { client, id, reply: Some(reply) })) if from_member() => {
            let response = Response { id, body: Some(response::Body::Reply(reply)) };
            NodeId::new(client).map_or(Route::Refused, |client| Route::ToClient { client, response })
        }
        Some(Body::ForwardedCommand(_) | Body::ForwardedReply(_)) => Route::Refused,
        _ => Route::Direct(request),
    }
}

/// Wraps the reply to request `id` of a client, for the follower that forwarded the command.
pub fn reply(shard: ShardId, client: NodeId, id: u64, reply: Reply) -> Request {
    envelope(shard.0, Body::ForwardedReply(ForwardedReply { client: client.get(), id, reply: Some(reply) }))
}

/// Returns a request with the id 0, which no client waits for.
fn envelope(shard: u64, body: Body) -> Request {
    Request { shard, body: Some(body), ..Request::default() }
}
