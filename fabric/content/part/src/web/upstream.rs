//! Sends a request upstream after a miss: to the source that the URL's [route](fabric_content::route) names, or to the origin.

mod owners;

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::Response;
use fabric_content::claim::{Demand, Source};
use fabric_content::read::Routed;
use fabric_content::span::{Location, Order};
use fabric_content::{Content, Directory as _, Fault, FetchedFrom, Route, Stripe};
use fabric_web::{Sha256, decision, fields, outcome, write};
use http_body_util::BodyExt as _;
use naming::{Name, NodeId};
use node_budget::{Lane, limit};
use tokio::time::timeout;

use super::error::UpstreamError;
use super::pipe;
use super::records::Records;
use super::request::{ByName, Request, Role};
use super::sites::Sites;
use super::tunnel::{HasRules, Named, Tunneled};
use crate::neighbours::Neighbours;
use crate::reply::CACHE;

/// How long a peer that answers pings may take for the header of its response. Each node above it may have to ask the origin first.
const PEER_TIMEOUT: Duration = Duration::from_secs(30);
/// Holders that are asked for the response to a `HEAD` during an outage.
const MAX_HOLDERS: usize = 2;

/// A response, and who sent it.
type Fetched = (Response, FetchedFrom);

/// The bytes of a response that a request wants. A response with only one [`Stripe`] has it as an extension.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Wanted {
    /// All bytes, from the source of this stripe.
    All(Stripe),
    /// One stripe, if the source can send it alone.
    Only(Stripe),
    /// The even stripe if the route is split, and else all bytes.
    FirstStripe,
}

pub(super) struct Upstream {
    content: Content,
    neighbours: Arc<Neighbours>,
    sites: Arc<Sites>,
    records: Arc<Records>,
    /// Requests that go to peers over QUIC reserve their memory here.
    pipes: Lane,
}

impl Upstream {
    pub(super) fn new(
        content: Content,
        neighbours: Arc<Neighbours>,
        sites: Arc<Sites>,
        records: Arc<Records>,
    ) -> Self {
        Self {
            pipes: Lane::new(content.budget(), limit::scaled_len(pipe::LANE_SLOTS)),
            content,
            neighbours,
            sites,
            records,
        }
    }

    /// Sends the client's `GET` or `HEAD` to the nearest source of its response.
    pub(super) async fn fetch(&self, request: &Request, by_name: ByName) -> Result<Fetched, UpstreamError> {
        let headers = &request.http.headers;
        let wanted = match request.stripe {
            Some(stripe) => Wanted::Only(stripe),
            None if fields::range(headers).is_none() => Wanted::FirstStripe,
            None => Wanted::All(Stripe::at(request.first_byte())),
        };
        let can_fetch_alone = request.site.server.is_some();
        self.send_routed(
            Tunneled { by_name, can_fetch_alone, ..Tunneled::unchanged(request, Role::Client) },
            wanted,
        )
        .await
    }

    /// Sends a request to the source that its route names.
    pub(super) async fn send_routed(
        &self,
        mut tunneled: Tunneled<'_>,
        wanted: Wanted,
    ) -> Result<Fetched, UpstreamError> {
        let request = tunneled.request;
        tunneled.expected = self.records.expected(&request.http);
        if let Some(placement) = &request.placement {
            return Box::pin(self.send_pooled(placement, tunneled)).await;
        }
        let Some(route) = self.route(request) else {
            return self.toward_origin(tunneled, Body::empty()).await;
        };
        let route = match tunneled.by_name {
            ByName::Version(version) => route.for_version(version, request.first_byte()),
            _ => route.newest(),
        };
        let first_byte = (!request.is_from_peer).then(|| request.first_byte());
        let location = match wanted {
            Wanted::All(_) => Box::pin(request.spans.locate(route, tunneled.headers, first_byte)).await,
            _ => Location::default(),
        };
        if let Some(fetched) = Box::pin(self.ask_peers(route, location, tunneled, wanted)).await {
            return Ok(fetched);
        }
        // The arbiter does not know that this request may pass a peer, and may have made that peer a child of this node. Its cache
        // would then wait for this very request.
        let tunneled = Tunneled { role: Role::Relay, ..tunneled };
        let (_waiting, is_routed) = (route.waiting(&Stripe::BOTH), route.uses(None, &Stripe::BOTH));
        let (mut response, from) = self.toward_origin(tunneled, Body::empty()).await?;
        if is_routed && location.order != Order::NoTree {
            response.extensions_mut().insert(Routed(None));
        }
        Ok((response, from))
    }

    /// Returns the peers that the directory lists for the URL, the nearest first.
    pub(super) async fn holders(&self, request: &Request) -> Vec<NodeId> {
        if !may_use_peers(request) {
            return Vec::new();
        }
        let holders = self.neighbours.holders(&self.names(request)).await.unwrap_or_default();
        self.neighbours.living(holders).iter().take(MAX_HOLDERS).map(|holder| holder.node).collect()
    }

    /// Sends the client's request to the peers that have cached its URL, one after the other, until one can answer.
    pub(super) async fn ask_holders(&self, request: &Request, holders: &[NodeId]) -> Option<Fetched> {
        let tunneled = Tunneled::unchanged(request, Role::Holder);
        for &node in holders {
            if let Ok(response) = self.ask_peer(node, tunneled).await {
                return Some((response, FetchedFrom::Node(node)));
            }
        }
        None
    }

    /// Sends the client's request to the origin as it came. No cache answers it.
    pub(super) async fn relay(&self, request: &Request, body: Body) -> Result<Fetched, UpstreamError> {
        if request.http.method.is_safe() {
            return self.toward_origin(Tunneled::unchanged(request, Role::Relay), body).await;
        }
        self.relay_write(request, body).await
    }

    /// Relays a write, and invalidates the URLs that it has changed before the client learns of its success.
    async fn relay_write(&self, request: &Request, mut body: Body) -> Result<Fetched, UpstreamError> {
        let bulk_delete = Arc::new(Mutex::new(Vec::new()));
        if write::is_bulk_delete(&request.http) {
            let copy = Arc::clone(&bulk_delete);
            body = Body::new(body.inspect_frame(move |frame| {
                let mut copy = copy.lock().unwrap_or_else(PoisonError::into_inner);
                if let Some(data) = frame.data_ref().filter(|_| copy.len() < write::MAX_DELETE_BYTES) {
                    copy.extend_from_slice(data);
                }
            }));
        }
        let relayed = self.toward_origin(Tunneled::unchanged(request, Role::Relay), body).await;
        request.site.permits.invalidate();
        let (response, from) = relayed?;
        if response.status().is_success() || response.status().is_redirection() {
            let changed = write::changed(
                &request.http,
                &bulk_delete.lock().unwrap_or_else(PoisonError::into_inner),
                response.headers(),
            );
            for (path, query) in changed {
                let Some((key, former)) = request.keys_of(&path, &query) else { continue };
                for key in former.into_iter().chain([key]) {
                    self.records.invalidate(&key).await;
                }
            }
        }
        Ok((response, from))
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
                Box::pin(server.exchange(&request.http, request.sender(), method, headers, body)).await?;
            request.site.state.health.responded();
            return Ok(response);
        }
        let tunneled =
            Tunneled { method: &method, headers: &headers, ..Tunneled::unchanged(request, Role::Relay) };
        Ok(Box::pin(self.through_peer(tunneled, body)).await?.0)
    }

    /// Makes this node the fetcher of a URL and of its body's digest, because other nodes may know only one of them.
    pub(super) async fn claim_both(&self, request: &Request, digest: Sha256) {
        for name in request.site.digest_name(Some(digest)).into_iter().chain([request.http.key.clone()]) {
            let demand = Demand { names: vec![name], ..Demand::default() };
            if let Some(route) = self.content.routes().and_then(|routes| routes.open(demand, 0)) {
                route.source(Stripe::Even).await;
            }
        }
    }

    /// Returns the name of the body's digest, if that is known, and the URL's.
    fn names(&self, request: &Request) -> Vec<Name> {
        let digest = request.site.digest_name(self.records.expected(&request.http));
        digest.into_iter().chain([request.http.key.clone()]).collect()
    }

    /// Returns the route of a request. `None` if no peer can help with it.
    fn route<'a>(&self, request: &'a Request) -> Option<&'a Route> {
        if let Some(route) = request.route.get() {
            return Some(route);
        }
        let (http, site) = (&request.http, &request.site);
        (may_use_peers(request) && http.method == Method::GET && self.records.may_collapse(http))
            .then_some(())?;
        let gateways = site.server.is_none().then(|| self.neighbours.living(self.sites.nodes(site)));
        let demand = Demand {
            names: self.names(request),
            may_stripe: fields::range(&http.headers).is_none() || request.stripe.is_some(),
            origin_node: gateways.and_then(|gateways| Some(gateways.first()?.node)),
            origin_rack: site.rack.clone(),
        };
        let route = self.content.routes()?.open(demand, request.first_byte())?;
        route.set_label(|present| request.label(present));
        Some(request.route.get_or_init(|| route))
    }

    /// Asks the tree and the peer of a span, in the order that the arbiter has named.
    async fn ask_peers(
        &self,
        route: &Route,
        location: Location,
        tunneled: Tunneled<'_>,
        wanted: Wanted,
    ) -> Option<Fetched> {
        if location.order == Order::TreeFirst
            && let Some(fetched) = self.follow(route, tunneled, wanted).await
        {
            return Some(fetched);
        }
        if let Some(node) = location.node().filter(|node| !tunneled.request.hops.contains(node))
            && tunneled.request.spans.is_first_try(tunneled.headers)
        {
            let role = if location.peer == Some(Source::Parent(node)) { Role::Parent } else { Role::Holder };
            tokio::select! {
                biased;
                asked = self.ask_peer(node, Tunneled { role, stripe: None, ..tunneled }) => {
                    if let Ok(response) = asked {
                        return Some((response, FetchedFrom::Node(node)));
                    }
                }
                () = route.silence_of(node) => {}
            }
        }
        if location.order == Order::PeerFirst { self.follow(route, tunneled, wanted).await } else { None }
    }

    /// Asks the peers that a route names, until one has the response. `None`: the route leads to the origin, or this node
    /// has no memory for a peer's response.
    async fn follow(&self, route: &Route, mut tunneled: Tunneled<'_>, wanted: Wanted) -> Option<Fetched> {
        let stripes = match wanted {
            Wanted::All(stripe) | Wanted::Only(stripe) => [stripe],
            Wanted::FirstStripe => [Stripe::Even],
        };
        let _waiting = route.waiting(&stripes);
        loop {
            let source = route.source(stripes[0]).await;
            // A node that has passed this request on waits for its response.
            let node = source.node().filter(|node| !tunneled.request.hops.contains(node))?;
            tunneled.role = match source {
                _ if route.origin_node() == Some(node) => Role::Client,
                Source::Holder(_) => Role::Holder,
                _ => Role::Parent,
            };
            let is_striped =
                matches!(wanted, Wanted::Only(_)) || wanted == Wanted::FirstStripe && route.is_split();
            tunneled.stripe = is_striped.then_some(stripes[0]);
            let asked = tokio::select! {
                biased;
                asked = self.ask_peer(node, tunneled) => asked,
                () = route.abandoned(Some(node), &stripes) => continue,
            };
            match asked {
                Ok(mut response) => {
                    response.extensions_mut().insert(Routed(Some(node)));
                    return Some((response, FetchedFrom::Node(node)));
                }
                Err(fault) => route.report(node, fault?),
            }
        }
    }

    /// An error without a fault is this node's own.
    pub(super) async fn ask_peer(
        &self,
        node: NodeId,
        tunneled: Tunneled<'_>,
    ) -> Result<Response, Option<Fault>> {
        let sent = Box::pin(tunneled.send(&self.neighbours, &self.pipes, node, Body::empty()));
        let (response, format) = match timeout(PEER_TIMEOUT, sent).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(UpstreamError::NoMemory)) => return Err(None),
            Ok(Err(_)) => return Err(Some(Fault::Failed)),
            Err(_) => return Err(Some(Fault::Late)),
        };
        // The node that has the origin for this one has the last word on an outage.
        let is_gateway = tunneled.role == Role::Client;
        // S3 throttles with 503. A reader that went past the owner would add a request, and store a second copy.
        let is_throttled = tunneled.owner.is_some() && response.status() == StatusCode::SERVICE_UNAVAILABLE;
        let lacks =
            matches!(response.status().as_u16(), 502..=504 | 520..=530) && !is_gateway && !is_throttled
                || response.status() == StatusCode::MISDIRECTED_REQUEST;
        // Other peers have not seen the writes that passed this node.
        let may_be_outdated = !is_gateway
            && self.records.was_written(&tunneled.request.http.key)
            && outcome::is_unconfirmed(response.headers())
            && response.extensions().get::<Named>().is_none();
        // A peer of version 0.3.0 may have rewritten a file, which then has no length.
        let may_be_rewritten = response.status() == StatusCode::OK
            && !response.headers().contains_key(header::CONTENT_LENGTH)
            && response.extensions().get::<HasRules>().is_none()
            && tunneled.request.http.resembles_page();
        if lacks || may_be_outdated || may_be_rewritten || !is_trusted(&tunneled, &response, format) {
            return Err(Some(Fault::Lacking));
        }
        if is_gateway {
            tunneled.request.site.state.health.responded();
        }
        Ok(response)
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
        let gateways = self.neighbours.living(self.sites.nodes(site));
        let mut nodes = VecDeque::from_iter(gateways.into_iter().map(|holder| holder.node));
        while let Some(node) = nodes.pop_front() {
            let mut sent =
                tunneled.send(&self.neighbours, &self.pipes, node, std::mem::take(&mut body)).await;
            if sent.as_ref().is_ok_and(|(response, format)| !is_trusted(&tunneled, response, *format)) {
                tunneled.role = Role::Relay;
                sent = tunneled.send(&self.neighbours, &self.pipes, node, Body::empty()).await;
            }
            match sent {
                Ok((response, _)) => {
                    site.state.health.responded();
                    return Ok((response, FetchedFrom::Node(node)));
                }
                Err(error @ UpstreamError::Peer { .. }) if is_repeatable => failure = error,
                Err(error) => return Err(error),
            }
            if self.neighbours.awaits_upgrade(node).await {
                nodes.push_back(node);
            }
        }
        Err(failure)
    }
}

fn may_use_peers(request: &Request) -> bool {
    // The links in a page lead to the node that has rewritten them.
    request.role <= Role::Parent && !request.http.has_links()
}

/// Whether a peer's response may reach the client. A peer with records of format 0 may have served it another user's body.
fn is_trusted(tunneled: &Tunneled<'_>, response: &Response, format: u32) -> bool {
    if tunneled.by_name == ByName::Never && response.extensions().get::<Named>().is_some() {
        return false;
    }
    let is_from_cache = tunneled.role != Role::Relay && response.headers().contains_key(CACHE);
    format > 0
        || !is_from_cache
        || decision::trusts_format_0(&tunneled.request.http, response.status(), response.headers())
}
