//! Chooses where a request goes after a miss: to a peer that has cached it, to the node that fetches the URL, or to the origin.
//!
//! The directory tells of a copy about a second after it is on a disk. That is too late for racks that begin at the same moment. So the
//! nodes of an origin choose an *arbiter* for each URL by hashing. The first node that asks the arbiter is the URL's *fetcher*.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use fabric_content::FetchedFrom;
use fabric_quic::{Calls, IncomingCall};
use fabric_web::{Sha256, decision, record};
use naming::{Digest, Name, NodeId};
use prost::Message;
use quick_cache::sync::Cache;
use tokio::time::timeout;

use super::error::UpstreamError;
use super::records::Records;
use super::request::{Request, Role};
use super::sites::{Site, Sites};
use super::tunnel::Tunneled;
use crate::http::CACHE;
use crate::neighbours::Neighbours;

/// Asks an arbiter for the fetcher of a URL. The answer is a node's id. The number is part of the protocol between nodes.
pub(crate) const CLAIMS: Calls = Calls::new(21, "content-claims").max_bytes(64, 16).concurrent(1024);
/// URLs whose fetcher an arbiter remembers. The least used ones make room.
const MAX_CLAIMS: usize = 100_000;
/// How long an arbiter may take. Without its answer a node fetches for itself.
const ARBITER: Duration = Duration::from_millis(500);
/// How long a node may take for the header of its reply. It has to ask the origin first.
const NODE: Duration = Duration::from_secs(10);
/// Nodes with a copy that are asked before the fetcher.
const MAX_HOLDERS: usize = 2;

/// The offer of a node to fetch a URL.
#[derive(Clone, PartialEq, Message)]
struct Claim {
    /// A digest of the URL's name.
    #[prost(bytes = "vec", tag = "1")]
    url: Vec<u8>,
}

/// A response, and who sent it.
type Fetched = (Response, FetchedFrom);

pub(super) struct Upstream {
    neighbours: Arc<Neighbours>,
    sites: Arc<Sites>,
    records: Arc<Records>,
    /// The fetchers of the URLs for which this node is the arbiter.
    claims: Cache<Vec<u8>, NodeId>,
}

impl Upstream {
    pub(super) fn new(neighbours: Arc<Neighbours>, sites: Arc<Sites>, records: Arc<Records>) -> Self {
        Self { neighbours, sites, records, claims: Cache::new(MAX_CLAIMS) }
    }

    /// Sends a `GET` or a `HEAD` to the nearest source of its response. Each source answers with the origin's permission only.
    pub(super) async fn fetch(
        &self,
        request: &Request,
        headers: &HeaderMap,
    ) -> Result<Fetched, UpstreamError> {
        let (method, expected) = (&request.http.method, self.records.expected(&request.http));
        let with = |role| Tunneled { request, role, method, headers, expected };
        if may_use_peers(request) && method == Method::GET {
            if let Some(fetched) = self.try_holders(&with(Role::Holder)).await {
                return Ok(fetched);
            }
            if self.records.is_shareable(&request.http)
                && let Some(node) = self.fetcher(request).await
                && let Some(fetched) = self.try_peer(node, &with(Role::Fetcher)).await
            {
                return Ok(fetched);
            }
        }
        self.toward_origin(with(Role::Client), Body::empty()).await
    }

    /// Whether a peer has a record of the URL.
    pub(super) fn has_holders(&self, request: &Request) -> bool {
        may_use_peers(request) && !self.holders(request).is_empty()
    }

    /// Sends the client's request to the peers that have a record of its URL.
    pub(super) async fn ask_holders(&self, request: &Request) -> Option<Fetched> {
        let fabric_web::Request { method, headers, .. } = &request.http;
        self.try_holders(&Tunneled { request, role: Role::Holder, method, headers, expected: None }).await
    }

    /// Sends the client's request to the origin as it came. No cache answers it.
    pub(super) async fn relay(&self, request: &Request, body: Body) -> Result<Fetched, UpstreamError> {
        let fabric_web::Request { method, headers, .. } = &request.http;
        let relayed = self
            .toward_origin(Tunneled { request, role: Role::Relay, method, headers, expected: None }, body)
            .await;
        if !method.is_safe() {
            request.site.permits.invalidate();
        }
        relayed
    }

    /// Sends another request for the client's URL to the origin. No cache answers it.
    pub(super) async fn send(
        &self,
        request: &Request,
        method: Method,
        headers: HeaderMap,
        body: Body,
    ) -> Result<Response, UpstreamError> {
        if let Some(server) = &request.site.server {
            let response =
                Box::pin(server.exchange(&request.http, request.client, method, headers, body)).await?;
            request.site.state.health.responded();
            return Ok(response);
        }
        let tunneled =
            Tunneled { request, role: Role::Relay, method: &method, headers: &headers, expected: None };
        Ok(Box::pin(self.through_peer(tunneled, body)).await?.0)
    }

    /// Sends a request to the origin, or to a peer that has the origin.
    async fn toward_origin(&self, tunneled: Tunneled<'_>, body: Body) -> Result<Fetched, UpstreamError> {
        let Tunneled { request, method, headers, .. } = tunneled;
        if request.site.server.is_none() {
            return Box::pin(self.through_peer(tunneled, body)).await;
        }
        Ok((self.send(request, method.clone(), headers.clone(), body).await?, FetchedFrom::Origin))
    }

    async fn through_peer(
        &self,
        mut tunneled: Tunneled<'_>,
        mut body: Body,
    ) -> Result<Fetched, UpstreamError> {
        let is_repeatable = tunneled.method.is_safe() && body.is_end_stream();
        let (site, mut failure) = (&tunneled.request.site, UpstreamError::NoNode);
        for node in self.neighbours.living(self.sites.nodes(site)).into_iter().map(|holder| holder.node) {
            let mut sent = tunneled.send(&self.neighbours, node, std::mem::take(&mut body)).await;
            if sent.as_ref().is_ok_and(|(response, format)| !is_trusted(&tunneled, response, *format)) {
                tunneled.role = Role::Relay;
                sent = tunneled.send(&self.neighbours, node, Body::empty()).await;
            }
            match sent {
                Ok((response, _)) => {
                    site.state.health.responded();
                    return Ok((response, FetchedFrom::Node(node)));
                }
                Err(error) if is_repeatable => failure = error,
                Err(error) => return Err(error),
            }
        }
        Err(failure)
    }

    async fn try_holders(&self, tunneled: &Tunneled<'_>) -> Option<Fetched> {
        for node in self.holders(tunneled.request) {
            if let Some(fetched) = self.try_peer(node, tunneled).await {
                return Some(fetched);
            }
        }
        None
    }

    async fn try_peer(&self, node: NodeId, tunneled: &Tunneled<'_>) -> Option<Fetched> {
        let (response, format) =
            timeout(NODE, Box::pin(tunneled.send(&self.neighbours, node, Body::empty()))).await.ok()?.ok()?;
        let has_failed = matches!(response.status().as_u16(), 502..=504)
            || response.status() == StatusCode::MISDIRECTED_REQUEST;
        (!has_failed && is_trusted(tunneled, &response, format))
            .then_some((response, FetchedFrom::Node(node)))
    }

    /// Returns the nearest nodes that have a record of the URL or of its digest.
    fn holders(&self, request: &Request) -> Vec<NodeId> {
        let digest = request.site.digest_name(self.records.expected(&request.http));
        let prefixes = digest.iter().chain([&request.http.key]).filter_map(|name| record::prefix(name).ok());
        let mut nodes: Vec<NodeId> = prefixes
            .flat_map(|prefix| self.neighbours.copies_below(prefix.as_name()))
            .map(|(_, node)| node)
            .collect();
        nodes.retain(|node| request.failures(*node) == 0);
        // Each node has an order of its own, so that the holders share the load.
        let this = self.neighbours.this().map_or(0, NodeId::get);
        nodes.sort_by_cached_key(|node| rank(&request.http.key, node.get() ^ this.rotate_left(32)));
        nodes.dedup();
        self.neighbours.living(nodes).iter().take(MAX_HOLDERS).map(|holder| holder.node).collect()
    }

    /// Returns the fetcher of a URL. `None`: this node fetches.
    async fn fetcher(&self, request: &Request) -> Option<NodeId> {
        if request.role != Role::Client {
            return None;
        }
        let digest = request.site.digest_name(self.records.expected(&request.http));
        let fetcher = self.claim(&request.site, digest.as_ref().unwrap_or(&request.http.key)).await?;
        // The fetcher gets a second chance: asked as a holder, it breaks off at the first chunk that has not come yet.
        (!self.neighbours.is_this(fetcher) && request.failures(fetcher) < 2).then_some(fetcher)
    }

    /// Claims a URL and the digest of its body, because other nodes may know only one of them.
    pub(super) async fn claim_both(&self, request: &Request, digest: Sha256) {
        for name in request.site.digest_name(Some(digest)).iter().chain([&request.http.key]) {
            self.claim(&request.site, name).await;
        }
    }

    /// Offers the arbiter to fetch a URL or a digest. Returns the fetcher.
    async fn claim(&self, site: &Site, name: &Name) -> Option<NodeId> {
        let this = self.neighbours.this().filter(|_| site.server.is_some())?;
        let others = self.neighbours.living(self.sites.nodes(site));
        let arbiter =
            others.iter().map(|other| other.node).chain([this]).max_by_key(|node| rank(name, node.get()))?;
        let claim = Claim { url: Digest::of(name.as_bytes()).as_bytes().to_vec() };
        if arbiter == this {
            return Some(self.decide(claim, this));
        }
        let answer = self.neighbours.call(arbiter, &CLAIMS, |_| claim, ARBITER).await.ok()?;
        NodeId::new(u64::from_be_bytes(*answer.first_chunk()?))
    }

    /// Returns the fetcher of a URL. That is `asker`, unless another node that lives has asked before.
    fn decide(&self, claim: Claim, asker: NodeId) -> NodeId {
        let is_dead =
            |node: &NodeId| !self.neighbours.is_this(*node) && self.neighbours.living([*node]).is_empty();
        self.claims.remove_if(&claim.url, is_dead);
        let Ok(fetcher) = self.claims.get_or_insert_with(&claim.url, || Ok::<_, Infallible>(asker));
        fetcher
    }

    /// Answers the claim of another node.
    pub(super) fn answer_claim(&self, call: IncomingCall) {
        let Ok(claim) = Claim::decode(call.request().clone()) else { return };
        let fetcher = self.decide(claim, call.from());
        // The other node may have gone.
        _ = call.reply(Bytes::copy_from_slice(&fetcher.get().to_be_bytes()));
    }
}

fn may_use_peers(request: &Request) -> bool {
    // The links in a page lead to the node that has rewritten them.
    request.role <= Role::Fetcher && !request.http.is_page()
}

/// Whether a peer's response may reach the client. A peer with records of format 0 may have served it another user's body.
fn is_trusted(tunneled: &Tunneled<'_>, response: &Response, format: u32) -> bool {
    let is_from_cache = tunneled.role != Role::Relay && response.headers().contains_key(CACHE);
    format > 0
        || !is_from_cache
        || decision::trusts_format_0(&tunneled.request.http, response.status(), response.headers())
}

/// Returns the rank of a node for a name, for rendezvous hashing.
fn rank(name: &Name, node: u64) -> Digest {
    Digest::of(&[name.as_bytes(), &node.to_be_bytes()].concat())
}
