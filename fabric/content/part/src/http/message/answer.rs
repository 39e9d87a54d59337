//! The result of a request to the cache.

use axum::response::Response;
use fabric_web::Outcome;

use super::error::UpstreamError;
use super::fetched::PeerFacts;

pub(crate) type Answer = Result<CacheResponse, UpstreamError>;

/// A response with its cache outcome, such as hit or miss, and the metadata to add if it goes to a peer.
pub(crate) struct CacheResponse {
    pub(crate) outcome: Outcome,
    pub(crate) response: Response,
    pub(crate) facts: PeerFacts,
}

impl CacheResponse {
    pub(crate) fn new(outcome: Outcome, response: Response) -> Self {
        Self { outcome, response, facts: PeerFacts::default() }
    }
}
