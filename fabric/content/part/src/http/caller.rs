//! The sender of a request: a client, this node, or a peer.

use fabric_content::Stripe;
use fabric_web::Record;
use naming::{Digest, NodeId};

/// The sender of a request.
#[derive(Clone)]
pub(crate) enum Caller {
    /// A client with a connection to this node.
    Client,
    /// This node, as for a prefetch or an NDN Interest.
    Node,
    /// Another node. [Background work](Self::for_background) counts as a peer too.
    Peer(PeerRequest),
}

/// The facts that a peer sends beside its HTTP request.
#[derive(Clone)]
pub(crate) struct PeerRequest {
    pub(super) role: Role,
    /// The nodes that have passed the request on.
    pub(super) hops: Vec<NodeId>,
    /// The only stripe that the peer wants.
    pub(super) stripe: Option<Stripe>,
    /// The versions that the peer takes by name.
    pub(super) by_name: ByName,
    /// Whether the peer can go to the origin itself, if the response turns out to be of no use to others.
    pub(super) can_fetch_alone: bool,
    /// The owner that the peer has named. The response then ends with its first slice.
    pub(super) owner: Option<NodeId>,
}

/// The sources that a node may use for a request. The numbers are part of the protocol between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub(super) enum Role {
    /// Any source.
    Client = 0,
    /// Any source, for a child in the distribution tree. The origin is asked for its permission each time.
    Parent = 1,
    /// Only bytes that this node has stored already, with the origin's permission.
    Holder = 2,
    /// Only the origin.
    Relay = 3,
}

/// The versions that a peer may send [by name](fabric_web::decision::may_serve_by_name).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ByName {
    /// None. The peer revalidates.
    Never,
    /// The one that the peer has.
    Any,
    /// Only this [version](fabric_web::Body::version).
    Version(Digest),
}

impl ByName {
    /// Whether another version than that of `record` is wanted.
    pub(super) fn excludes(self, record: &Record) -> bool {
        matches!(self, Self::Version(wanted) if wanted != record.body.version())
    }
}

impl PeerRequest {
    /// Returns a request for a plain HTTP response.
    fn plain(role: Role, hops: Vec<NodeId>) -> Self {
        Self { role, hops, stripe: None, by_name: ByName::Never, can_fetch_alone: false, owner: None }
    }
}

impl Caller {
    /// Returns the caller of a further request that is made to answer this caller. A peer keeps its role, hops and stripe.
    pub(super) fn for_derived_request(&self) -> Self {
        match self {
            Self::Client => Self::Client,
            Self::Node => Self::Node,
            Self::Peer(peer) => Self::Peer(PeerRequest {
                stripe: peer.stripe,
                ..PeerRequest::plain(peer.role, peer.hops.clone())
            }),
        }
    }

    /// Returns the caller of a request that nobody waits for. Like a child in the distribution tree, it uses no client's permits, and
    /// does not count as a client's traffic.
    pub(super) fn for_background(&self) -> Self {
        Self::Peer(PeerRequest::plain(Role::Parent, self.hops().to_vec()))
    }

    /// Makes a peer get the whole body, and not by name. Other callers always do.
    pub(super) fn ask_for_whole_body(&mut self) {
        if let Self::Peer(peer) = self {
            peer.stripe = None;
            peer.owner = None;
            peer.by_name = ByName::Never;
        }
    }

    fn peer(&self) -> Option<&PeerRequest> {
        match self {
            Self::Peer(peer) => Some(peer),
            Self::Client | Self::Node => None,
        }
    }

    pub(super) fn is_peer(&self) -> bool {
        matches!(self, Self::Peer(_))
    }

    pub(super) fn is_this_node(&self) -> bool {
        matches!(self, Self::Node)
    }

    /// Returns the sources that the request may use. A peer has [`Role::Client`] too if this node is its gateway to the origin.
    pub(super) fn role(&self) -> Role {
        self.peer().map_or(Role::Client, |peer| peer.role)
    }

    pub(super) fn hops(&self) -> &[NodeId] {
        self.peer().map(|peer| peer.hops.as_slice()).unwrap_or_default()
    }

    pub(super) fn stripe(&self) -> Option<Stripe> {
        self.peer()?.stripe
    }

    pub(super) fn by_name(&self) -> ByName {
        self.peer().map_or(ByName::Never, |peer| peer.by_name)
    }

    pub(super) fn can_fetch_alone(&self) -> bool {
        self.peer().is_some_and(|peer| peer.can_fetch_alone)
    }

    pub(super) fn owner(&self) -> Option<NodeId> {
        self.peer()?.owner
    }
}
