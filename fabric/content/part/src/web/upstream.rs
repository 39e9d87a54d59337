//! Chooses where a request goes if this node has no copy: to a node with a copy, to the node that fetches the URL, or to the origin.
//!
//! The directory tells of a copy about a second after it is on a disk. That is too late for racks that begin at the same moment. So the
//! nodes of an origin choose an *arbiter* for each URL by hashing. The first node that asks the arbiter is the URL's *fetcher*.

use std::convert::Infallible;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use fabric_content::FetchedFrom;
use fabric_quic::{Calls, IncomingCall};
use fabric_web::{Sha256, record};
use naming::{Digest, Name, NodeId};
use prost::Message;
use quick_cache::sync::Cache;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::client::Away;
use super::request::Role;
use super::sites::Site;
use super::{Request, Web, is_away};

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

/// The fetchers of the URLs for which this node is the arbiter.
pub(super) struct Claims(Cache<Vec<u8>, NodeId>);

impl Default for Claims {
    fn default() -> Self {
        Self(Cache::new(MAX_CLAIMS))
    }
}

impl Web {
    /// Sends a `GET` to the nearest source of its body. Each source answers with the origin's permission only.
    pub(super) async fn fetch(
        &self,
        request: &Request,
        headers: &HeaderMap,
    ) -> Result<(Response, FetchedFrom), Away> {
        if request.role <= Role::Fetcher {
            for node in self.holders(request) {
                if let Some(found) = self.try_node(node, Role::Holder, request, headers).await {
                    return Ok(found);
                }
            }
            if !self.records.is_nameless(request)
                && let Some(node) = self.fetcher(request).await
                && let Some(found) = self.try_node(node, Role::Fetcher, request, headers).await
            {
                return Ok(found);
            }
        }
        self.toward_origin(request, Role::Client, Method::GET, headers.clone(), Body::empty()).await
    }

    /// Sends a request to the origin. No copy answers it.
    pub(super) async fn send(
        &self,
        request: &Request,
        method: Method,
        headers: HeaderMap,
        body: Body,
    ) -> Result<Response, Away> {
        Ok(self.toward_origin(request, Role::Relay, method, headers, body).await?.0)
    }

    /// Sends a request to the origin, or with a `role` to a node that has the origin.
    async fn toward_origin(
        &self,
        request: &Request,
        role: Role,
        method: Method,
        headers: HeaderMap,
        mut body: Body,
    ) -> Result<(Response, FetchedFrom), Away> {
        if let Some(server) = &request.site.server {
            return Ok((
                Box::pin(server.exchange(&self.client, request, method, headers, body)).await?,
                FetchedFrom::Origin,
            ));
        }
        let is_repeatable = method.is_safe() && axum::body::HttpBody::is_end_stream(&body);
        let mut failure = Away("the nodes with this origin are down".to_owned());
        for holder in self.neighbours.living(self.sites.nodes(&request.site)) {
            match Box::pin(self.tunnel(
                holder.node,
                role,
                request,
                &method,
                &headers,
                std::mem::take(&mut body),
            ))
            .await
            {
                Ok(reply) => return Ok((reply, FetchedFrom::Node(holder.node))),
                Err(away) if is_repeatable => failure = away,
                Err(away) => return Err(away),
            }
        }
        Err(failure)
    }

    async fn try_node(
        &self,
        node: NodeId,
        role: Role,
        request: &Request,
        headers: &HeaderMap,
    ) -> Option<(Response, FetchedFrom)> {
        let reply = Box::pin(self.tunnel(node, role, request, &Method::GET, headers, Body::empty()));
        let reply = timeout(NODE, reply).await.ok().filter(|reply| !is_away(reply))?;
        Some((
            reply.ok().filter(|reply| reply.status() != StatusCode::MISDIRECTED_REQUEST)?,
            FetchedFrom::Node(node),
        ))
    }

    /// Returns the nearest nodes that have a record of the URL or of its digest.
    fn holders(&self, request: &Request) -> Vec<NodeId> {
        let digest = request.site.digest_name(self.expected_digest(request));
        let prefixes = digest.iter().chain([&request.url]).filter_map(|name| record::prefix(name).ok());
        let mut nodes: Vec<NodeId> = prefixes
            .flat_map(|prefix| self.neighbours.copies_below(prefix.as_name()))
            .map(|(_, node)| node)
            .collect();
        nodes.retain(|node| !request.failed.lock().unwrap_or_else(PoisonError::into_inner).contains(node));
        // Each node has an order of its own, so that the holders share the load.
        let this = self.neighbours.this().map_or(0, NodeId::get);
        nodes.sort_by_cached_key(|node| rank(&request.url, node.get() ^ this.rotate_left(32)));
        nodes.dedup();
        self.neighbours.living(nodes).iter().take(MAX_HOLDERS).map(|holder| holder.node).collect()
    }

    /// Returns the fetcher of a URL. `None`: this node fetches.
    async fn fetcher(&self, request: &Request) -> Option<NodeId> {
        if request.role != Role::Client {
            return None;
        }
        let digest = request.site.digest_name(self.expected_digest(request));
        let fetcher = self.claim(&request.site, digest.as_ref().unwrap_or(&request.url)).await?;
        // The fetcher gets a second chance: asked as a holder, it breaks off at the first chunk that has not come yet.
        let failed = request.failed.lock().unwrap_or_else(PoisonError::into_inner);
        (!self.neighbours.is_this(fetcher) && failed.iter().filter(|node| **node == fetcher).count() < 2)
            .then_some(fetcher)
    }

    /// Claims a URL and the digest of its body, because other nodes may know only one of them.
    pub(super) async fn claim_both(self: Arc<Self>, request: Arc<Request>, digest: Sha256) {
        for name in request.site.digest_name(Some(digest)).iter().chain([&request.url]) {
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
        self.claims.0.remove_if(&claim.url, is_dead);
        let Ok(fetcher) = self.claims.0.get_or_insert_with(&claim.url, || Ok::<_, Infallible>(asker));
        fetcher
    }
}

/// Answers the claims of other nodes.
pub(crate) async fn serve(mut calls: mpsc::Receiver<IncomingCall>, web: Arc<Web>) {
    while let Some(call) = calls.recv().await {
        let Ok(claim) = Claim::decode(call.request().clone()) else { continue };
        let fetcher = web.decide(claim, call.from());
        // The other node may have gone.
        _ = call.reply(Bytes::copy_from_slice(&fetcher.get().to_be_bytes()));
    }
}

/// Returns the rank of a node for a name, for rendezvous hashing.
fn rank(name: &Name, node: u64) -> Digest {
    Digest::of(&[name.as_bytes(), &node.to_be_bytes()].concat())
}
