//! Responses with the facts that no HTTP header carries.

use std::sync::Arc;

use axum::response::Response;
use fabric_content::sources::Attempt;
use fabric_content::{FetchedFrom, Stripe};
use fabric_web::{Freshness, Record};
use naming::NodeId;

/// A response between two nodes.
pub(crate) struct PeerResponse {
    pub(crate) response: Response,
    pub(crate) facts: PeerFacts,
}

/// The facts that a node tells its peer beside the headers. The default describes a plain HTTP response.
#[derive(Clone, Default)]
pub(crate) struct PeerFacts {
    /// The only stripe that the body has of the bytes that the headers describe.
    pub(crate) stripe: Option<Stripe>,
    /// The byte at which the body will break off, because a holder has only the start of the range.
    pub(crate) cached_end: Option<u64>,
    /// The lifetime that is left, if the response comes from the sender's cache.
    pub(crate) freshness: Option<Freshness>,
    /// The sender's record, if the body comes by name. Nobody has checked that the client may read such a body.
    pub(crate) record: Option<Arc<Record>>,
    /// Whether the response only tells the peer to go to the origin itself.
    pub(crate) fetch_alone: bool,
    /// Whether the sender has the origin, and so rewrites the same pages as its peer. Only releases 0.5.0 and 0.6.0 read this.
    pub(crate) has_rules: bool,
    /// Whether the links of a page may lead to a node already. Releases up to 0.4.0 have stored only such pages.
    pub(crate) may_be_rewritten: bool,
    /// Whether the origin has answered the request at the sender, other than with an outage.
    pub(crate) is_answered: bool,
}

/// A response of the origin or of a peer.
pub(crate) struct Fetched {
    pub(crate) response: Response,
    pub(crate) from: FetchedFrom,
    pub(crate) facts: PeerFacts,
    /// The attempt that has got the response, if [`Sources`](fabric_content::sources::Sources) has chosen the sender.
    pub(crate) attempt: Option<Attempt>,
}

impl From<Response> for PeerResponse {
    fn from(response: Response) -> Self {
        Self { response, facts: PeerFacts::default() }
    }
}

impl Fetched {
    pub(crate) fn from_origin(response: Response) -> Self {
        Self { response, from: FetchedFrom::Origin, facts: PeerFacts::default(), attempt: None }
    }

    pub(crate) fn from_peer(node: NodeId, PeerResponse { response, facts }: PeerResponse) -> Self {
        Self { response, from: FetchedFrom::Node(node), facts, attempt: None }
    }
}
