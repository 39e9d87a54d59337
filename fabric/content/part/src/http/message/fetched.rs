//! Responses with the facts that no HTTP header carries.

use std::sync::Arc;
use std::time::SystemTime;

use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use fabric_content::sources::Attempt;
use fabric_content::{FetchedFrom, Stripe};
use fabric_web::evidence::{Evidence, Sender};
use fabric_web::{Freshness, Record};
use naming::NodeId;

/// A response between two nodes.
pub(crate) struct PeerResponse {
    pub(crate) response: Response,
    pub(crate) facts: PeerFacts,
}

/// The metadata that a node sends to its peer in addition to the HTTP headers. The default describes a plain HTTP response.
#[derive(Clone, Default)]
pub(crate) struct PeerFacts {
    /// Set if the body has only this stripe of the bytes that the headers describe.
    pub(crate) stripe: Option<Stripe>,
    /// The byte at which the body will break off, because a holder has only the start of the range.
    pub(crate) cached_end: Option<u64>,
    /// The lifetime that is left, if the response comes from the sender's cache.
    pub(crate) freshness: Option<Freshness>,
    pub(crate) kind: ResponseKind,
    /// Whether the links in a page may have been rewritten already to point to a node.
    pub(crate) may_be_rewritten: bool,
    /// Whether the sender got a response from the origin for this request. One that signals an outage does not count.
    pub(crate) is_answered: bool,
}

impl PeerFacts {
    pub(crate) fn is_by_name(&self) -> bool {
        matches!(self.kind, ResponseKind::ByName(_))
    }
}

/// The meaning of a peer's response.
#[derive(Clone, Default)]
pub(crate) enum ResponseKind {
    /// It is the response for the client.
    #[default]
    Http,
    /// It has the body of the sender's record, sent without revalidation. The receiver must check that the client may read it.
    ByName(Arc<Record>),
    /// It only tells the receiver to go to the origin itself.
    FetchDirectly,
}

/// A copy of the head of a [`Fetched`], for use after its body has been taken.
pub(crate) struct Head {
    status: StatusCode,
    pub(crate) headers: HeaderMap,
    sender: Sender,
}

impl Head {
    /// Like [`Fetched::evidence`].
    pub(crate) fn evidence(&self, requested: SystemTime) -> Evidence<'_> {
        Evidence { status: self.status, headers: &self.headers, sender: self.sender, requested }
    }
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

    /// Returns the status and headers as [`Evidence`] about the cached record. `requested` is a time before the request was sent.
    pub(crate) fn evidence(&self, requested: SystemTime) -> Evidence<'_> {
        Evidence {
            status: self.response.status(),
            headers: self.response.headers(),
            sender: self.sender(),
            requested,
        }
    }

    pub(crate) fn head(&self) -> Head {
        Head {
            status: self.response.status(),
            headers: self.response.headers().clone(),
            sender: self.sender(),
        }
    }

    fn sender(&self) -> Sender {
        if self.from == FetchedFrom::Origin {
            Sender::Origin
        } else {
            Sender::Peer { freshness: self.facts.freshness }
        }
    }
}
