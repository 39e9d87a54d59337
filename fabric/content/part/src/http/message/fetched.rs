//! Upstream responses, with the metadata that their HTTP headers do not carry.

use std::sync::Arc;
use std::time::SystemTime;

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use fabric_content::sources::Attempt;
use fabric_content::{FetchedFrom, Stripe};
use fabric_web::evidence::{Evidence, Sender};
use fabric_web::{Freshness, Record};
use naming::NodeId;

use super::response::respond;

/// A response that one node sends to another.
pub(crate) struct PeerResponse {
    pub(crate) response: Response,
    pub(crate) facts: PeerFacts,
}

/// The metadata that a node sends to its peer in addition to the HTTP headers. The default describes a plain HTTP response.
#[derive(Clone, Default)]
pub(crate) struct PeerFacts {
    /// Set if the body has only this stripe of the bytes that the headers describe.
    pub(crate) stripe: Option<Stripe>,
    /// The offset at which the body will end early, if the sender has cached only the start of the range and may not fetch the rest.
    pub(crate) cached_end: Option<u64>,
    /// The remaining freshness lifetime, if the response comes from the sender's cache.
    pub(crate) freshness: Option<Freshness>,
    pub(crate) kind: ResponseKind,
    /// Whether the links in a page may have been rewritten already to point to a node.
    pub(crate) may_be_rewritten: bool,
    /// Whether the sender got a response from the origin for this request. A response that signals an outage, such as 503, does not count.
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
    /// An ordinary HTTP response to the client's request.
    #[default]
    Http,
    /// The body of this cached record, which the sender has not revalidated. The receiver must check that its client may read it.
    ByName(Arc<Record>),
    /// A response without content that tells the receiver to send the request to the origin itself.
    FetchDirectly,
}

/// A copy of the status, headers and sender of a [`Fetched`], for use after the response has been consumed.
pub(crate) struct Head {
    status: StatusCode,
    pub(crate) headers: HeaderMap,
    sender: Sender,
}

impl Head {
    /// Returns the status and headers as [`Evidence`] about the cached record. `requested` is a time before the request was sent.
    pub(crate) fn evidence(&self, requested: SystemTime) -> Evidence<'_> {
        Evidence { status: self.status, headers: &self.headers, sender: self.sender, requested }
    }
}

/// A response of the origin or of a peer.
pub(crate) struct Fetched {
    pub(crate) response: Response,
    pub(crate) from: FetchedFrom,
    pub(crate) facts: PeerFacts,
    /// The attempt that produced this response. `None` if the request was not routed by [`Sources`](fabric_content::sources::Sources).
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

    /// Returns a copy of this response with an empty body.
    pub(crate) fn without_body(&self) -> Self {
        let response = respond(self.response.status(), self.response.headers().clone(), Body::empty());
        Self { response, from: self.from, facts: self.facts.clone(), attempt: None }
    }

    fn sender(&self) -> Sender {
        if self.from == FetchedFrom::Origin {
            Sender::Origin
        } else if self.facts.is_by_name() {
            Sender::PeerByName
        } else {
            Sender::Peer { freshness: self.facts.freshness }
        }
    }
}
