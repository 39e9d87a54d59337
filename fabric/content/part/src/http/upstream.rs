//! Sends a request upstream: to one of its [`Sources`], or straight to the origin.

pub(super) mod pipe;
pub(super) mod streams;
pub(super) mod tunnel;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::Response;
use fabric_content::claim::Demand;
use fabric_content::pool::Placement;
use fabric_content::sources::{Attempt, AttemptError, Hedge, Need, PeerRole, Remedy, Retries, Sources};
use fabric_content::{Content, Fault, Object, Route, Stripe};
use fabric_web::permit::Listed;
use fabric_web::rate_limit::retry_after;
use fabric_web::{Freshness, Sha256, decision, fields, outcome, range};
use naming::{Name, NodeId};
use tokio::time::timeout;

use super::caller::{ByName, Role};
use super::members::Members;
use super::message::error::UpstreamError;
use super::message::fetched::{Fetched, PeerResponse};
use super::origin_client::exchange::Server;
use super::origins::HttpOrigins;
use super::records::Records;
use super::request::ClientRequest;
use crate::peer::purge_barrier::PurgeBarrier;
use tunnel::{OutgoingRequest, Tunnel};

/// Timeout for the response header of a peer that still answers pings.
/// It is long because each node between that peer and the origin may have to revalidate with the origin first.
const PEER_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of holders (peers that have cached the URL) to try for a request that has no distribution tree.
const MAX_HOLDERS: usize = 2;

pub(super) struct Forwarder {
    pub(super) content: Content,
    pub(super) members: Arc<dyn Members>,
    pub(super) tunnel: Box<dyn Tunnel>,
    pub(super) purges: Arc<PurgeBarrier>,
    pub(super) origins: Arc<HttpOrigins>,
    pub(super) records: Arc<Records>,
}

impl Forwarder {
    /// Sends the client's `GET` or `HEAD` to the nearest source of its response.
    pub(super) async fn fetch(
        &self,
        request: &ClientRequest,
        by_name: ByName,
    ) -> Result<Fetched, UpstreamError> {
        let need = match (range::requested(&request.http.headers), request.caller.stripe()) {
            (range, Some(stripe)) => Need::Stripe(range.unwrap_or(0..u64::MAX), stripe),
            (Some(range), None) => Need::Part(range),
            (None, None) => Need::Whole,
        };
        let version = match by_name {
            ByName::Version(version) => Some(version),
            ByName::Any | ByName::Never => None,
        };
        let sources = self.sources(request).of_version(version, request.first_byte());
        let can_fetch_directly = request.origin.is_own();
        let outgoing = OutgoingRequest {
            by_name,
            can_fetch_directly,
            ..OutgoingRequest::unchanged(request, Role::Client)
        };
        let send = |attempt| Box::pin(self.send_attempt(outgoing, attempt));
        Box::pin(sources.open(need, &mut Retries::only_failover(), None, send)).await
    }

    /// Sends a request to the peer that `attempt` names, or toward the origin if it names none.
    pub(super) async fn send_attempt(
        &self,
        mut outgoing: OutgoingRequest<'_>,
        attempt: Attempt,
    ) -> Result<Fetched, AttemptError<UpstreamError>> {
        outgoing.expected = self.records.expected(&outgoing.request.http);
        outgoing.stripe = attempt.stripe;
        outgoing.owner = attempt.owner();
        outgoing.role = match attempt.peer {
            Some((_, PeerRole::Holder)) => Role::Holder,
            Some((_, PeerRole::Parent | PeerRole::Pooled { .. })) => Role::Parent,
            // Bypass the cache of any gateway (a peer through which this node reaches the origin). The arbiter that builds the distribution tree may
            // have made the gateway a child of this node. The gateway's cache would then wait for this very request: a deadlock.
            None if self.sources(outgoing.request).is_tree() => Role::Relay,
            Some((_, PeerRole::Gateway)) | None => Role::Client,
        };
        let fetched = match attempt.node() {
            Some(node) => self.ask_peer(node, outgoing).await?,
            None => {
                let sent = self.read_from_origin(outgoing).await;
                sent.map_err(|error| AttemptError { error, remedy: Remedy::Retry(None) })?
            }
        };
        Ok(Fetched { attempt: Some(attempt), ..fetched })
    }

    /// Returns up to [`MAX_HOLDERS`] live peers that have cached the URL according to the directory, the nearest first.
    pub(super) async fn holders(&self, request: &ClientRequest) -> Vec<NodeId> {
        if !may_use_peers(request) {
            return Vec::new();
        }
        let holders = self.members.holders(&self.names(request)).await.unwrap_or_default();
        self.members.living(&holders).into_iter().take(MAX_HOLDERS).collect()
    }

    /// Sends the client's request to the peers that have cached its URL, one after the other, until one can answer.
    pub(super) async fn ask_holders(&self, request: &ClientRequest, holders: &[NodeId]) -> Option<Fetched> {
        let outgoing = OutgoingRequest::unchanged(request, Role::Holder);
        let send = |node| self.ask_peer(node, outgoing);
        Box::pin(Sources::ask_holders(self.content.routes()?, holders, send)).await
    }

    /// Requests a peer's cached record to answer a `HEAD`, by name (without revalidation at the peer).
    /// Asks the peer that owns the file's first byte if the origin is pooled and there is such a peer. Otherwise asks `holders`.
    pub(super) async fn ask_for_record(
        &self,
        request: &ClientRequest,
        holders: &[NodeId],
    ) -> Option<Fetched> {
        let routes = self.content.routes()?;
        let owner = routes.placement(&request.http.key).and_then(|placement| placement.owner(0));
        let nodes = owner.as_ref().map_or(holders, std::slice::from_ref);
        let outgoing =
            OutgoingRequest { by_name: ByName::Any, ..OutgoingRequest::unchanged(request, Role::Holder) };
        let send = |node| self.ask_peer(node, outgoing);
        Box::pin(Sources::ask_holders(routes, nodes, send)).await
    }

    /// Sends the client's request to the origin unchanged, bypassing the caches of all nodes.
    pub(super) async fn relay(&self, request: &ClientRequest, body: Body) -> Result<Fetched, UpstreamError> {
        let outgoing = OutgoingRequest::unchanged(request, Role::Relay);
        if !request.http.method.is_safe() || !body.is_end_stream() {
            return self.toward_origin(outgoing, body).await;
        }
        self.read_from_origin(outgoing).await
    }

    /// Like [`Self::relay`], but with the given method and headers and without a body. Used for revalidations, for example.
    pub(super) async fn send(
        &self,
        request: &ClientRequest,
        method: Method,
        headers: HeaderMap,
    ) -> Result<Response, UpstreamError> {
        // Without hedging, send directly to avoid copying the headers. This is the common case: a revalidation is usually the first request to the
        // origin for a client request, and that one is never hedged.
        if let Some(server) = &request.origin.server
            && !request.retry_policy.may_hedge()
        {
            return exchange(server, request, method, headers, Body::empty()).await;
        }
        let outgoing = OutgoingRequest {
            method: &method,
            headers: &headers,
            ..OutgoingRequest::unchanged(request, Role::Relay)
        };
        Ok(Box::pin(self.read_from_origin(outgoing)).await?.response)
    }

    /// Sends a safe, bodiless request toward the origin.
    /// Hedges it only if it continues a download or the origin has already answered this client request once, because the URL may be single-use.
    async fn read_from_origin(&self, outgoing: OutgoingRequest<'_>) -> Result<Fetched, UpstreamError> {
        let OutgoingRequest { request, is_continuation, .. } = outgoing;
        let may_hedge = is_continuation || request.retry_policy.may_hedge();
        let budget = may_hedge.then_some(&*request.origin.state.budget);
        let send = || Box::pin(self.toward_origin(outgoing, Body::empty()));
        let second = || async {
            let fetched = send().await.ok()?;
            let status = fetched.response.status();
            // Ignore a failed hedge and keep waiting for the original request. That one may still succeed, even if the client's credentials expired
            // before the hedge was sent.
            let has_failed =
                decision::is_unavailable(status) || is_continuation && decision::is_refusal(status);
            (!has_failed).then_some(Ok(fetched))
        };
        Hedge::default().race(budget, send(), || (!request.retry_policy.is_paused()).then(second)).await
    }

    /// Tells the arbiters of the digest key and of the URL key that this node is downloading the body.
    /// Other nodes may know only one of the two keys, and can then find this download with either.
    pub(super) async fn claim_both(&self, request: &ClientRequest, digest: Sha256) {
        for name in request.origin.digest_name(Some(digest)).into_iter().chain([request.http.key.clone()]) {
            let demand = Demand { names: vec![name], ..Demand::default() };
            if let Some(route) = self.content.routes().and_then(|routes| routes.open(demand, 0)) {
                route.source(Stripe::Even).await;
            }
        }
    }

    /// Returns the lookup keys: the digest key if known, then the URL key.
    fn names(&self, request: &ClientRequest) -> Vec<Name> {
        let digest = request.origin.digest_name(self.records.expected(&request.http));
        digest.into_iter().chain([request.http.key.clone()]).collect()
    }

    /// Returns the sources (peers or origin) for a request, whichever version its URL has. [`Sources::of_version`] narrows them to one version.
    pub(super) fn sources<'a>(&self, request: &'a ClientRequest) -> &'a Sources {
        request.sources.get_or_init(|| match &request.placement {
            Some(placement) => Sources::owners(placement.clone(), request.requester()),
            None => {
                self.route(request).map(|route| Sources::tree(route, request.requester())).unwrap_or_default()
            }
        })
    }

    /// Returns the mapping from the requested file's slices to their owners. `None` if the origin is not pooled, or peers cannot serve the request.
    pub(super) fn placement(&self, request: &ClientRequest) -> Option<Placement> {
        let routes = self.content.routes()?;
        let http = &request.http;
        if http.method != Method::GET || request.caller.stripe().is_some() || !request.origin.is_own() {
            return None;
        }
        let placement = match request.caller.owner() {
            Some(owner) => routes.placement_at(&http.key, owner),
            None => routes.placement(&http.key)?,
        };
        if request.caller.owner().is_none() && !self.may_share(request) {
            return None;
        }
        Some(if http.fixes_range() { placement.anchored(request.first_byte()) } else { placement })
    }

    /// Tells the owners of a pooled object's slices to remove it after a digest mismatch.
    /// They cannot detect the mismatch themselves, because each sees only its own slices.
    pub(super) async fn discard_at_owners(&self, object: &Object) {
        if let Some(placement) = self.content.routes().and_then(|routes| routes.placement(&object.name)) {
            self.tunnel.discard(placement.peers().collect(), &object.name).await;
        }
    }

    /// Whether a peer may have the body of a request, or could fetch it for several nodes.
    fn may_share(&self, request: &ClientRequest) -> bool {
        may_use_peers(request)
            && request.http.method == Method::GET
            && self.records.may_collapse(&request.http)
    }

    /// Returns the request's route through the distribution tree, or `None` if peers cannot serve the request.
    fn route(&self, request: &ClientRequest) -> Option<Route> {
        if !self.may_share(request) {
            return None;
        }
        let ClientRequest { http, origin, .. } = request;
        let gateways = origin.server.is_none().then(|| self.origins.gateways(origin));
        let demand = Demand {
            names: self.names(request),
            may_stripe: fields::range(&http.headers).is_none(),
            origin_node: gateways.and_then(|gateways| gateways.first().copied()),
            origin_rack: origin.rack.clone(),
        };
        let route = self.content.routes()?.open(demand, request.first_byte())?;
        route.set_label(|present| request.label(present));
        Some(route)
    }

    async fn ask_peer(
        &self,
        node: NodeId,
        outgoing: OutgoingRequest<'_>,
    ) -> Result<Fetched, AttemptError<UpstreamError>> {
        let failure = |error, fault| AttemptError { error, remedy: Remedy::FailOver(fault) };
        let sent = Box::pin(self.send_to_peer(node, &outgoing, Body::empty()));
        let answer = match timeout(PEER_TIMEOUT, sent).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(error)) => return Err(failure(error, Fault::Failed)),
            Err(_) => return Err(failure(UpstreamError::Timeout(PEER_TIMEOUT), Fault::Late)),
        };
        if !self.is_usable(&outgoing, &answer) {
            let error = UpstreamError::Peer { node, error: "it does not have the response".into() };
            return Err(failure(error, Fault::Lacking));
        }
        if outgoing.role == Role::Client {
            outgoing.request.origin.state.health.responded();
        }
        Ok(Fetched::from_peer(node, answer))
    }

    async fn send_to_peer(
        &self,
        node: NodeId,
        outgoing: &OutgoingRequest<'_>,
        body: Body,
    ) -> Result<PeerResponse, UpstreamError> {
        let policy = &outgoing.request.retry_policy;
        let may_hedge = policy.may_hedge();
        // Assume that the peer gets an answer from the origin, and undo that below if the peer reports otherwise.
        // Counting only afterwards would miss the answer if the peer dies or this future is dropped.
        policy.note_answer();
        let answer = outgoing.send(&*self.tunnel, self.purges.required(), node, may_hedge, body).await?;
        if !answer.facts.is_answered {
            policy.retract_answer();
        }
        Ok(answer)
    }

    /// Whether a peer's response is accepted as final. Otherwise another source is asked.
    fn is_usable(
        &self,
        outgoing: &OutgoingRequest<'_>,
        PeerResponse { response, facts }: &PeerResponse,
    ) -> bool {
        // Accept a gateway's report of an outage as final, because this node has no other path to the origin.
        let is_gateway = outgoing.role == Role::Client;
        // Accept a 503 from the slice's owner as final. S3 throttles with 503, so another source would add load on S3 and cache the slice twice.
        let is_throttled = outgoing.owner.is_some() && response.status() == StatusCode::SERVICE_UNAVAILABLE;
        let lacks =
            matches!(response.status().as_u16(), 502..=504 | 520..=530) && !is_gateway && !is_throttled
                || response.status() == StatusCode::MISDIRECTED_REQUEST;
        let may_be_outdated = !is_gateway
            && outcome::is_unconfirmed(response.headers())
            && !facts.is_by_name()
            && self.knows_better(outgoing.request, response.headers(), facts.freshness);
        // Reject a page whose links the peer may have rewritten, so that they are not rewritten twice. Rewriting removes `Content-Length`.
        let http = &outgoing.request.http;
        let may_be_rewritten = facts.may_be_rewritten
            && response.status() == StatusCode::OK
            && !response.headers().contains_key(header::CONTENT_LENGTH)
            && http.has_links();
        !(lacks || may_be_outdated || may_be_rewritten)
    }

    /// Whether this node has evidence that a response from a peer's cache may be outdated: it has seen a write to the URL, the origin's refusal of
    /// the URL, or a bucket listing with another version of the file.
    fn knows_better(
        &self,
        request: &ClientRequest,
        response: &HeaderMap,
        freshness: Option<Freshness>,
    ) -> bool {
        let http = &request.http;
        let listed = request.listed(response);
        let max_age = self.records.write_times.max_age(http, listed, request.began.into_std());
        self.records.may_be_outdated_at_peers(&http.key)
            || freshness.is_some_and(|left| left.unconfirmed() >= max_age)
            || listed == Listed::Other
    }

    /// Sends a request to the origin: directly if the origin is configured on this node, and otherwise through a peer on which it is.
    async fn toward_origin(
        &self,
        outgoing: OutgoingRequest<'_>,
        body: Body,
    ) -> Result<Fetched, UpstreamError> {
        let OutgoingRequest { request, method, headers, .. } = outgoing;
        let Some(server) = &request.origin.server else {
            return Box::pin(self.through_peer(outgoing, body)).await;
        };
        exchange(server, request, method.clone(), headers.clone(), body).await.map(Fetched::from_origin)
    }

    async fn through_peer(
        &self,
        outgoing: OutgoingRequest<'_>,
        mut body: Body,
    ) -> Result<Fetched, UpstreamError> {
        let is_repeatable = outgoing.method.is_safe() && body.is_end_stream();
        let origin = &outgoing.request.origin;
        let mut failure = UpstreamError::NoNode;
        let mut nodes = VecDeque::from(self.origins.gateways(origin));
        while let Some(node) = nodes.pop_front() {
            match self.send_to_peer(node, &outgoing, std::mem::take(&mut body)).await {
                Ok(answer) => {
                    origin.state.health.responded();
                    if outgoing.role == Role::Relay {
                        end_outage(outgoing.request, answer.response.status());
                    }
                    return Ok(Fetched::from_peer(node, answer));
                }
                Err(error @ UpstreamError::Peer { .. }) if is_repeatable => failure = error,
                Err(error) => return Err(error),
            }
            if self.tunnel.awaits_upgrade(node).await {
                nodes.push_back(node);
            }
        }
        Err(failure)
    }
}

/// Sends a request to the origin's server, and records the response in the origin's health and the client's retry policy.
async fn exchange(
    server: &Server,
    request: &ClientRequest,
    method: Method,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, UpstreamError> {
    let response = server.exchange(&request.http, request.sender(), method, headers, body).await?;
    request.origin.state.health.responded();
    end_outage(request, response.status());
    if !decision::is_unavailable(response.status()) {
        request.note_answer();
    } else if let Some(pause) = retry_after(response.headers(), request.origin.clock.now()) {
        request.retry_policy.note_pause(pause);
    }
    Ok(response)
}

/// Marks the origin's outage as over if `status` is 2xx or 3xx.
/// A refusal such as 401 does not count, because a registry keeps sending 401 while its rate limit blocks all downloads.
fn end_outage(request: &ClientRequest, status: StatusCode) {
    if status.is_success() || status.is_redirection() {
        request.origin.state.outage.end();
    }
}

fn may_use_peers(request: &ClientRequest) -> bool {
    !request.caller.is_only_if_cached() && !request.caller.has_role(Role::Relay)
}
