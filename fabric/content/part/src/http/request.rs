//! A client's request for an HTTP origin.

use std::net::IpAddr;
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use axum::body::{Body, HttpBody as _};
use axum::http::header::{self, HeaderMap};
use axum::http::{Method, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use fabric_content::chunk::CHUNK_LEN;
use fabric_content::pool::{Placement, SLICE_LEN};
use fabric_content::sources::{Attempt, Requester, Retries, Sources};
use fabric_content::{FetchedFrom, Stripe};
use fabric_store::Keep;
use fabric_web::body::Validator;
use fabric_web::decision::Selection;
use fabric_web::{
    Access, Freshness, Part, Record, cookies, fields, folder, hub, name, outcome, permit, range,
};
use http_body_util::BodyExt as _;
use naming::Name;
use node_part::http::Peer;
use tokio::time::Instant;

use super::caller::Caller;
use super::message::fetched::{Fetched, PeerFacts, PeerResponse};
use super::message::response::respond;
use super::message::spelling::Spelling;
use super::origin::exchange::Sender;
use super::retry_policy::{self, RetryPolicy};
use super::sites::permits::{Scope, Stamp};
use super::sites::{Site, Target};
use crate::reply::{SOURCES, frame};

/// A request without its body.
pub(crate) struct ClientRequest {
    /// The request as the decisions see it.
    pub(super) http: fabric_web::Request,
    /// The case of its header names.
    pub(crate) spelling: Spelling,
    pub(super) site: Arc<Site>,
    pub(super) client: IpAddr,
    /// The number of the client's connection. `None` unless a client of this node waits for the response.
    pub(super) connection: Option<u64>,
    /// The time at which the request arrived.
    pub(super) began: Instant,
    /// The cache key that records of format 0 had, if that was another one.
    pub(super) former_key: Option<Name>,
    pub(super) caller: Caller,
    /// Whether the client wants frames that tell where the bytes come from.
    with_sources: bool,
    /// Whether a page is wanted as the origin sent it: by a peer that rewrites it itself, or by `smartswitch get`.
    pub(super) wants_original: bool,
    /// The sources of the body, once a miss has needed them.
    pub(super) sources: OnceLock<Sources>,
    pub(super) retry_policy: RetryPolicy,
    /// Present if the origin is pooled.
    pub(super) placement: Option<Placement>,
}

impl ClientRequest {
    /// Returns `None` if `Host` is no name of a host. It is written into links, and must stay a part of them.
    /// Also returns `None` for two such headers (RFC 9112, section 3.2), because the origin may choose its bucket by the other one.
    pub(crate) fn new(
        method: Method,
        target: Target,
        mut headers: HeaderMap,
        peer: Peer,
        caller: Caller,
    ) -> Option<Self> {
        let Target { site, front, path, query } = target;
        fields::leave_connection(&mut headers);
        cookies::filter(&site.identity, &mut headers);
        site.rules.credentials.filter(&method, &mut headers);
        let with_sources = headers.remove(SOURCES).is_some();
        let mut hosts = headers.get_all(header::HOST).iter();
        let host = hosts.next().map_or(Ok("localhost"), |host| host.to_str()).ok()?;
        if hosts.next().is_some() {
            return None;
        }
        if !host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte)) {
            return None;
        }
        let node = [if peer.is_encrypted { "https://" } else { "http://" }, host].concat();
        let (key, former_key) = keys(&site, host, &path, query.as_deref().unwrap_or_default())?;
        let http = fabric_web::Request {
            method,
            path,
            query,
            headers,
            node,
            front,
            key,
            rules: Arc::clone(&site.rules),
        };
        Some(Self {
            http,
            spelling: Spelling::default(),
            site,
            client: peer.address,
            connection: peer.connection,
            began: Instant::now(),
            former_key,
            caller,
            with_sources,
            wants_original: with_sources,
            sources: OnceLock::new(),
            retry_policy: RetryPolicy::default(),
            placement: None,
        })
    }

    /// Returns this request for a URL of the same origin, without its credentials.
    pub(super) fn anonymous(&self, path: &str, query: Option<&str>) -> Option<Self> {
        let (key, former_key) = self.keys_of(path, query.unwrap_or_default())?;
        let headers = fields::only(&self.http.headers, |name, _| fields::is_harmless(name));
        let path = path.to_owned();
        let query = query.map(str::to_owned);
        let http = fabric_web::Request { path, query, headers, key, ..self.http.clone() };
        Some(self.derive(http, former_key))
    }

    /// Returns the same request of the same caller, without its `Authorization`.
    pub(super) fn without_authorization(&self) -> Self {
        let mut request = self.derive(self.http.clone(), self.former_key.clone());
        request.http.headers.remove(header::AUTHORIZATION);
        request.caller = self.caller.clone();
        request.retry_policy.is_answered_elsewhere = self.retry_policy.is_answered_elsewhere;
        request
    }

    /// Returns a new request of the same client.
    fn derive(&self, http: fabric_web::Request, former_key: Option<Name>) -> Self {
        Self {
            http,
            spelling: self.spelling.clone(),
            site: Arc::clone(&self.site),
            former_key,
            caller: self.caller.for_derived_request(),
            sources: OnceLock::new(),
            retry_policy: RetryPolicy::default(),
            placement: None,
            ..*self
        }
    }

    /// Returns the node's own request for the same URL and variant: without credentials, conditions or a range.
    pub(super) fn for_refresh(&self, method: Method) -> Option<Self> {
        let mut request = self.anonymous(&self.http.path, self.http.query.as_deref())?;
        request.http.method = method;
        request.http.headers = fields::only(&request.http.headers, |name, _| {
            name != header::RANGE && !name.as_str().starts_with("if-")
        });
        Some(request.into_background())
    }

    /// Returns a copy of this request, for work that goes on after its client has been answered.
    pub(super) fn detached(&self) -> Self {
        self.derive(self.http.clone(), self.former_key.clone()).into_background()
    }

    /// Makes this a request that no client waits for.
    pub(super) fn into_background(self) -> Self {
        Self { caller: self.caller.for_background(), connection: None, ..self }
    }

    /// Whether the client uses the origin's own host name, as it does with a proxy or with interception.
    pub(super) fn has_host_of_origin(&self) -> bool {
        self.site.server.as_ref().is_some_and(|server| server.place.has_host(self.host()))
    }

    fn host(&self) -> &str {
        self.http.node.rsplit('/').next().unwrap_or_default()
    }

    /// Returns the cache key of another URL of the same origin, and its former key if that differs.
    pub(super) fn keys_of(&self, path: &str, query: &str) -> Option<(Name, Option<Name>)> {
        keys(&self.site, self.host(), path, query)
    }

    /// Returns the prefix of the names of this URL's records.
    pub(crate) fn record_prefix(&self) -> Option<Name> {
        fabric_web::record::prefix(&self.http.key).ok()
    }

    /// Returns the client's repository or folder, if one permission covers all its files.
    pub(super) fn scope(&self) -> Option<Scope> {
        self.site.permits.scope(&self.http, self.client, self.connection)
    }

    /// Notes that the origin has just confirmed a record to this client, with this response. `stamp` is from before the request.
    pub(super) fn note_permission(
        &self,
        record: &Record,
        status: StatusCode,
        response: &HeaderMap,
        stamp: Stamp,
    ) {
        self.site.permits.confirm(&self.http, record, stamp);
        if let Some(scope) = self.scope() {
            let classes = permit::proven_classes(&self.http, record, status, response);
            self.site.permits.allow(&self.http, scope, &classes, stamp);
        }
    }

    /// Ends the permissions of this client for its URL and its scope.
    pub(super) fn revoke_permissions(&self) {
        self.site.permits.revoke(&self.http, self.client, self.scope());
    }

    pub(super) fn sender(&self) -> Sender<'_> {
        Sender { address: self.client, spelling: &self.spelling, logs_in: false }
    }

    /// Notes that the origin has answered this request.
    pub(crate) fn note_answer(&self) {
        self.retry_policy.note_answer();
    }

    /// Returns the retries for the time before the status line.
    pub(super) fn retries<E>(&self) -> Retries<'_, E> {
        Retries::new(retry_policy::TIMEOUT, Some(&self.site.state.budget))
    }

    /// Returns the time of day at which the request arrived.
    pub(super) fn arrival(&self) -> SystemTime {
        self.site.clock.now() - self.began.elapsed()
    }

    /// Returns the access that a response with a public body gives its record.
    pub(super) fn public_access(&self, record: &Record, fetched: &Fetched) -> Access {
        let Fetched { response, from, facts, .. } = fetched;
        Access::Public(match from {
            // A lifetime must not begin anew at each node.
            FetchedFrom::Node(_) if outcome::is_unconfirmed(response.headers()) => {
                facts.freshness.map(|left| left.received(self.arrival()))
            }
            _ => Freshness::of(&self.http, record, response.headers(), self.arrival()),
        })
    }

    /// Gives the record of a response its lifetime if this request is anonymous, or else the confirmation that a folder's file needs.
    pub(super) fn with_lifetime(&self, record: Arc<Record>, fetched: &Fetched) -> Arc<Record> {
        if !self.http.is_anonymous() {
            // A peer may have answered without the origin.
            if outcome::is_unconfirmed(fetched.response.headers()) {
                return record;
            }
            return folder::confirm(&self.http, &record, self.arrival()).map_or(record, Arc::new);
        }
        let access = self.public_access(&record, fetched);
        record.with_access(access)
    }

    /// Returns the first byte that is wanted. For the last bytes of a body, that is a position beyond all others.
    pub(super) fn first_byte(&self) -> u64 {
        range::requested(&self.http.headers).map_or(0, |range| range.start)
    }

    /// Returns the facts that restrict the sources of this request.
    pub(super) fn requester(&self) -> Requester {
        let is_fixed = self.http.fixes_range();
        let range = range::requested(&self.http.headers);
        Requester {
            hops: self.caller.hops().to_vec(),
            uses_spans: !is_fixed || range.is_some(),
            first_byte: (!self.caller.is_peer()).then(|| self.first_byte()),
            fixed_range: is_fixed.then(|| range.unwrap_or(0..u64::MAX)),
        }
    }

    /// Whether a peer's body lacks some of the bytes that its headers describe. It is then of use only to the read engine.
    pub(super) fn is_incomplete(&self, fetched: &Fetched) -> bool {
        if let Some(placement) = &self.placement
            && fetched.attempt.as_ref().and_then(Attempt::owner).is_some()
            && let Ok(part) = Part::of(fetched.response.status(), fetched.response.headers())
        {
            return part.range.end > placement.slice_end(part.range.start);
        }
        fetched.facts.stripe.is_some() || fetched.facts.cached_end.is_some()
    }

    /// Returns the end of the pooled slice around `position`. A body is not split if the origin has ignored the request's `Range`.
    pub(super) fn slice_end(&self, selection: &Selection, position: u64) -> u64 {
        let has_ranges = selection.is_range || fields::range(&self.http.headers).is_none();
        match &self.placement {
            Some(placement) if has_ranges && selection.record.body.validator != Validator::Weak => {
                placement.slice_end(position)
            }
            _ => u64::MAX,
        }
    }

    /// Returns the selected bytes that have the owner of the first one.
    pub(super) fn first_slice(&self, selection: &Selection) -> Range<u64> {
        let Range { start, end } = selection.range;
        start..end.min(self.slice_end(selection, start))
    }

    /// Whether the missing bytes of a selection are requested before its status line.
    ///
    /// A client that seeks will probably leave before a gap. So that is requested early only if a token may expire, and if the request
    /// can skip the cached bytes.
    pub(super) fn secures(&self, selection: &Selection) -> bool {
        !selection.may_be_seek() || !self.http.is_anonymous() && !self.http.fixes_range()
    }

    /// Whether another node owns the first byte that is wanted.
    pub(super) fn is_owned_elsewhere(&self) -> bool {
        self.placement.as_ref().is_some_and(|placement| placement.owner(self.first_byte()).is_some())
    }

    /// Returns where the record of a new response is kept. The disk needs none for a file that only its owner stores.
    pub(super) fn keep(&self, record: &Record, from: FetchedFrom) -> Keep {
        let is_elsewhere =
            self.placement.is_some() && from != FetchedFrom::Origin && record.body.length <= SLICE_LEN;
        if is_elsewhere { Keep::Memory } else { Keep::Disk }
    }

    /// Returns the stripe that a peer gets in place of all selected bytes.
    pub(super) fn stripe_of(&self, selection: &Selection) -> Option<Stripe> {
        let Selection { record, range, .. } = selection;
        let has_both = range.end > (range.start / CHUNK_LEN + 1).saturating_mul(CHUNK_LEN);
        if has_both && record.body.validator != Validator::Weak { self.caller.stripe() } else { None }
    }

    /// Returns the label of the request's route. A path that any client has read with credentials stays hidden, as it does in `ls`.
    pub(super) fn label(&self, present: Option<String>) -> String {
        match self.http.is_anonymous() {
            true => present.unwrap_or_else(|| format!("/{}{}", self.site.name, self.http.path)),
            false => format!("/{} (a private path)", self.site.name),
        }
    }

    /// Counts bytes of the body, and returns them as the client gets them.
    pub(super) fn deliver(&self, from: FetchedFrom, bytes: Bytes) -> Bytes {
        self.count(from, &bytes);
        if self.with_sources { frame(from, bytes) } else { bytes }
    }

    fn count(&self, from: FetchedFrom, bytes: &Bytes) {
        if !self.caller.is_peer() {
            self.site.state.metrics.count_bytes(from, bytes.len());
        }
    }

    /// Returns a response whose body has passed [`deliver`](Self::deliver).
    pub(super) fn respond(&self, status: StatusCode, mut headers: HeaderMap, body: Body) -> Response {
        if self.with_sources
            && let Some(length) = headers.remove(header::CONTENT_LENGTH)
        {
            headers.insert(SOURCES, length);
        }
        respond(status, headers, body)
    }

    /// Adds the facts about this request to those about its response.
    pub(super) fn for_peer(&self, response: Response, facts: PeerFacts) -> PeerResponse {
        let has_rules = self.site.server.is_some();
        // A node without the origin has its pages rewritten by its peer.
        let may_be_rewritten = facts.may_be_rewritten || !has_rules;
        let facts =
            PeerFacts { has_rules, may_be_rewritten, is_answered: self.retry_policy.is_answered(), ..facts };
        PeerResponse { response, facts }
    }

    /// Passes a response on as it came.
    pub(super) fn pass(self: &Arc<Self>, response: Response, from: FetchedFrom) -> Response {
        let request = Arc::clone(self);
        let (head, mut body) = response.into_parts();
        if (from != FetchedFrom::Origin || self.site.server.is_none()) && !body.is_end_stream() {
            let state = Arc::clone(&self.site.state);
            body = Body::new(body.inspect_frame(move |frame| {
                state.metrics.count_relayed(frame.data_ref().map_or(0, Bytes::len));
            }));
        }
        if self.with_sources && head.status == StatusCode::OK {
            let framed = futures_util::TryStreamExt::map_ok(body.into_data_stream(), move |data| {
                request.deliver(from, data)
            });
            return self.respond(head.status, head.headers, Body::from_stream(framed));
        }
        let count = move |frame: &hyper::body::Frame<Bytes>| {
            _ = frame.data_ref().inspect(|data| request.count(from, data))
        };
        let body = if body.is_end_stream() { body } else { Body::new(body.inspect_frame(count)) };
        let mut response = respond(head.status, head.headers, body);
        // A 304 has the case of its header names in hyper's extension. Other responses have it in a header.
        if let Some(Spelling(extensions)) = head.extensions.get::<Spelling>() {
            response.extensions_mut().extend(extensions.clone());
        }
        response
    }
}

/// Returns the cache key of a URL, and its former key if that differs.
///
/// `BUCKET.HOST/PATH` and `HOST/BUCKET/PATH` have one key, and so have requests with and without `x-id`. A name in `node_names`
/// counts as `HOST`.
fn keys(site: &Site, host: &str, path: &str, query: &str) -> Option<(Name, Option<Name>)> {
    let place =
        site.server.as_ref().map(|server| &server.place).filter(|place| {
            site.rules.host_of_client && !place.has_host(host) && !site.rules.is_node_name(host)
        });
    let virtual_host = place.map(|_| host);
    let bucket = place.and_then(|place| place.bucket(host));
    let plain_query =
        if site.rules.is_hub { hub::without_referrer(path, query) } else { name::without_operation(query) };
    let has_former = bucket.is_some() || plain_query.is_some() || site.former_identity != site.identity;
    let plain_query = plain_query.as_deref().unwrap_or(query);
    let key = match bucket {
        Some(bucket) => name::of_url(&site.identity, None, &format!("/{bucket}{path}"), plain_query),
        None => name::of_url(&site.identity, virtual_host, path, plain_query),
    };
    Some((
        key.ok()?,
        has_former.then(|| name::of_url(&site.former_identity, virtual_host, path, query).ok()).flatten(),
    ))
}
