//! The sender of a request: a client, this node, background work, or a peer.

use fabric_content::Stripe;
use naming::{Digest, NodeId};

/// The sender of a request.
#[derive(Clone)]
pub(crate) enum Caller {
    /// A client with a connection to this node.
    Client,
    /// This node itself, for example when it prefetches a file or answers an NDN Interest.
    Node,
    /// Work that nobody waits for. It uses no client's permits, and does not count as a client's traffic.
    Background {
        /// The nodes that forwarded the request which caused this work.
        hops: Vec<NodeId>,
    },
    /// Another node.
    Peer(PeerRequest),
}

/// The parameters that a peer sends along with the HTTP request that it forwards.
#[derive(Clone)]
pub(crate) struct PeerRequest {
    pub(super) role: Role,
    /// The nodes that have passed the request on.
    pub(super) hops: Vec<NodeId>,
    /// The stripe of the body that the peer wants, or `None` if it wants all requested bytes.
    pub(super) stripe: Option<Stripe>,
    /// The versions that this node may send to the peer by name, without revalidating them.
    pub(super) by_name: ByName,
    /// Whether the requesting peer can reach the origin itself. If so, this node may send it there when a response cannot be shared.
    pub(super) can_fetch_directly: bool,
    /// For a pooled origin, the node that the peer takes for the owner of the first requested byte.
    /// If present, the response ends with the slice that contains that byte.
    pub(super) owner: Option<NodeId>,
}

/// The sources that a node may use for a request. The numbers are part of the protocol between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(super) enum Role {
    /// Any source, for a peer that uses this node as its gateway to the origin. It gets and uses permits as a client does.
    Client = 0,
    /// Any source, for a child in the distribution tree or a pooled read. Unlike `Client`, it neither gets nor uses permits.
    Parent = 1,
    /// Only bytes that this node has stored already, like `only-if-cached`.
    Holder = 2,
    /// Only the origin.
    Relay = 3,
}

/// The versions that a node may send [by name](fabric_web::proof::for_peer): from its cache, leaving the revalidation to the requesting node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ByName {
    /// No version. The serving node must authorize the request as it does for a client.
    Never,
    /// Whichever version the serving node has cached.
    Any,
    /// Only this [version](fabric_web::Body::version).
    Version(Digest),
}

impl Caller {
    /// Returns the caller for an additional request that this node makes on this caller's behalf.
    /// For a peer, only the role, hops and stripe carry over.
    pub(super) fn for_derived_request(&self) -> Self {
        let Self::Peer(peer) = self else { return self.clone() };
        Self::Peer(PeerRequest {
            by_name: ByName::Never,
            can_fetch_directly: false,
            owner: None,
            ..peer.clone()
        })
    }

    /// Clears a peer's stripe, owner and `by_name`, so that it gets the whole body with the usual authorization, as other callers do.
    pub(super) fn ask_for_whole_body(&mut self) {
        if let Self::Peer(peer) = self {
            peer.stripe = None;
            peer.owner = None;
            peer.by_name = ByName::Never;
        }
    }

    pub(super) fn peer(&self) -> Option<&PeerRequest> {
        if let Self::Peer(peer) = self { Some(peer) } else { None }
    }

    /// Whether the response goes to a client of this node, or to the node itself.
    pub(super) fn is_local_reader(&self) -> bool {
        matches!(self, Self::Client | Self::Node)
    }

    pub(super) fn is_this_node(&self) -> bool {
        matches!(self, Self::Node)
    }

    /// Whether the request gets and uses permits. A peer does so only if this node is its gateway to the origin.
    pub(super) fn uses_permits(&self) -> bool {
        self.is_local_reader() || self.has_role(Role::Client)
    }

    /// Whether only bytes that this node has stored already may be sent.
    pub(super) fn is_only_if_cached(&self) -> bool {
        self.has_role(Role::Holder)
    }

    pub(super) fn has_role(&self, role: Role) -> bool {
        self.peer().is_some_and(|peer| peer.role == role)
    }

    pub(super) fn takes_by_name(&self) -> bool {
        self.peer().is_some_and(|peer| peer.by_name != ByName::Never)
    }

    /// Whether the caller is a peer that asks for one specific version by name, as it does to continue a download.
    pub(super) fn continues_download(&self) -> bool {
        self.peer().is_some_and(|peer| matches!(peer.by_name, ByName::Version(_)))
    }

    pub(super) fn hops(&self) -> &[NodeId] {
        match self {
            Self::Background { hops } | Self::Peer(PeerRequest { hops, .. }) => hops,
            Self::Client | Self::Node => &[],
        }
    }

    pub(super) fn stripe(&self) -> Option<Stripe> {
        self.peer()?.stripe
    }

    pub(super) fn owner(&self) -> Option<NodeId> {
        self.peer()?.owner
    }
}
