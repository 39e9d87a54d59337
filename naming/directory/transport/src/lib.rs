//! The messages between clients and servers of the name directory, their transport, and the rules for
//! those messages that servers and simulations share.
//!
//! | module | contents |
//! |---|---|
//! | [`wire`] | requests and responses |
//! | [`beginning`] | decides from the answers of other nodes when a node with a new store may take part |
//! | [`control`] | serves the requests for the status, the members and the leader of a replica |
//! | [`forward`] | the path of a command whose client cannot reach the leader |
//! | [`identity`] | keeps different directories apart, and decides which one a node follows |
//! | [`quic`] | a [`Transport`] over QUIC, for nodes |
//! | `memory` | a [`Transport`] within one process, for tests |
//! | `stream` | [`Stream`]: carries snapshots between servers |
//!
//! A transport delivers a message whole or not at all, and keeps the order of each channel. Clients and servers repeat
//! lost messages. So a transport drops and counts messages when it is overloaded; it never blocks. Snapshots go over streams,
//! whose sender waits for a slow receiver.

use std::sync::Arc;

use naming::NodeId;
use prost::bytes::Bytes;

pub mod beginning;
pub mod control;
pub mod forward;
pub mod identity;
mod memory;
pub mod quic;
mod stream;
pub mod wire;

pub use memory::Network;
pub use stream::{Broken, Opening, Stream};

/// The channel of a message. Messages of different channels do not wait for one another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Channel {
    /// Raft messages between servers: small and urgent.
    Raft,
    /// Requests from clients to servers.
    Request,
    /// Responses from servers to clients.
    Response,
}

impl Channel {
    /// All channels.
    pub const ALL: [Channel; 3] = [Self::Raft, Self::Request, Self::Response];

    /// The limit for the length of a message. Most messages are far smaller.
    pub const fn max_bytes(self) -> usize {
        match self {
            // A leader may send all unsent entries at once, together with messages of other groups.
            Self::Raft => 32 << 20,
            // A command or a page of a listing, with its envelope.
            Self::Request | Self::Response => 8 << 20,
        }
    }
}

/// Sends the messages of a node.
pub trait Transport: Send + Sync + 'static {
    /// Sends a message without blocking. Returns `false` if the message was dropped. A sent message may still
    /// get lost.
    fn send(&self, to: NodeId, channel: Channel, message: Bytes) -> bool;

    /// Opens a stream with a first chunk. Without an implementation, the transport carries messages only.
    fn open(&self, to: NodeId, opening: Bytes) -> Opening {
        _ = opening;
        Box::pin(async move { Err(Broken(format!("no streams lead to node {to}"))) })
    }
}

/// Receives the messages for a node.
pub trait Receive: Send + Sync + 'static {
    /// Takes a message without blocking. May be called from any thread.
    fn receive(&self, from: NodeId, channel: Channel, message: Bytes);

    /// Takes a stream that another node opened with this first chunk. Must not block. Only servers take streams.
    fn accept(&self, from: NodeId, opening: Bytes, stream: Stream) {
        _ = (from, opening, stream);
    }
}

/// The receiver of a node that has a server and a client: responses go to the client, everything else to the server.
pub struct Both<S, C> {
    /// The server.
    pub server: Arc<S>,
    /// The client.
    pub client: Arc<C>,
}

impl<S: Receive, C: Receive> Receive for Both<S, C> {
    fn receive(&self, from: NodeId, channel: Channel, message: Bytes) {
        match channel {
            Channel::Response => self.client.receive(from, channel, message),
            Channel::Raft | Channel::Request => self.server.receive(from, channel, message),
        }
    }

    fn accept(&self, from: NodeId, opening: Bytes, stream: Stream) {
        self.server.accept(from, opening, stream);
    }
}
