//! A client's request for an HTTP origin.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::SystemTime;

use axum::http::header::{self, HeaderMap};
use axum::http::{Method, StatusCode};
use fabric_content::pool::Placement;
use fabric_content::sources::{Requester, Retries, Sources};
use fabric_web::permit::{Listed, Reader, Stamp};
use fabric_web::{cookies, fields, hub, name, range, registry};
use naming::Name;
use node_part::http::Peer;
use tokio::time::Instant;

use super::caller::Caller;
use super::message::spelling::Spelling;
use super::origin_client::exchange::Sender;
use super::origins::{HttpOrigin, Target};
use super::retry_policy::{self, RetryPolicy};
use crate::reply::SOURCES;

/// A request without its body.
pub(crate) struct ClientRequest {
    /// The request in the form that the decision functions of `fabric-web` take.
    pub(super) http: fabric_web::Request,
    /// The original upper and lower case of the request's header names.
    pub(crate) spelling: Spelling,
    pub(super) origin: Arc<HttpOrigin>,
    pub(super) client: IpAddr,
    /// The unique id of the client's connection to this node. `None` unless a client of this node waits for the response.
    pub(super) connection: Option<u64>,
    /// The time at which the request arrived.
    pub(super) began: Instant,
    /// The request's arrival, as a stamp for permits. A permit that this request earns ages from this moment, not from the origin's response.
    pub(super) stamp: Stamp,
    pub(super) caller: Caller,
    /// Whether the client has sent the [`SOURCES`] header. The body is then sent in frames that name the source of their bytes.
    pub(super) with_sources: bool,
    /// Whether a page must be served without rewriting its links. Set for `smartswitch get`, and for a peer that rewrites the page itself.
    pub(super) wants_original: bool,
    /// The peers and the origin from which the body can be fetched. Computed on first use, so a hit does not pay for it.
    pub(super) sources: OnceLock<Sources>,
    pub(super) retry_policy: RetryPolicy,
    /// The nodes that own the slices of the body. Present only if the body is read through a pool.
    pub(super) placement: Option<Placement>,
}

impl ClientRequest {
    /// Builds a request, and computes its cache key.
    ///
    /// Returns `None` if `Host` has a character that is invalid in a host name, because `Host` is copied into rewritten links and could corrupt them.
    /// Also returns `None` for two `Host` headers (RFC 9112, section 3.2), because the origin might choose its bucket by the one that is not in the
    /// key.
    pub(crate) fn new(
        method: Method,
        target: Target,
        mut headers: HeaderMap,
        peer: Peer,
        caller: Caller,
    ) -> Option<Self> {
        let Target { origin, front, path, query } = target;
        fields::leave_connection(&mut headers);
        cookies::filter(&origin.identity, &mut headers);
        origin.rules.credentials.filter(&method, &mut headers);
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
        let key = cache_key(&origin, host, &path, query.as_deref().unwrap_or_default())?;
        let http = fabric_web::Request {
            method,
            path,
            query,
            headers,
            node,
            front,
            key,
            rules: Arc::clone(&origin.rules),
        };
        let began = Instant::now();
        Some(Self {
            http,
            spelling: Spelling::default(),
            stamp: origin.permits.stamp(began.into_std()),
            origin,
            client: peer.address,
            connection: peer.connection,
            began,
            caller,
            with_sources,
            wants_original: with_sources,
            sources: OnceLock::new(),
            retry_policy: RetryPolicy::default(),
            placement: None,
        })
    }

    /// Returns a copy of this request without credentials, for the given `path` and `query` at the same origin.
    pub(super) fn anonymous(&self, path: &str, query: Option<&str>) -> Option<Self> {
        let key = cache_key(&self.origin, host_of(&self.http), path, query.unwrap_or_default())?;
        let headers = fields::only(&self.http.headers, |name, _| fields::is_harmless(name));
        let path = path.to_owned();
        let query = query.map(str::to_owned);
        let http = fabric_web::Request { path, query, headers, key, ..self.http.clone() };
        Some(self.derive(http))
    }

    /// Returns the same request of the same caller, without its `Authorization`.
    pub(super) fn without_authorization(&self) -> Self {
        let mut request = self.derive(self.http.clone());
        request.http.headers.remove(header::AUTHORIZATION);
        request.caller = self.caller.clone();
        request.retry_policy.is_answered_elsewhere = self.retry_policy.is_answered_elsewhere;
        request
    }

    /// Returns a request for `http` on behalf of the same client. Its sources, retry state and placement are reset.
    fn derive(&self, http: fabric_web::Request) -> Self {
        Self {
            http,
            spelling: self.spelling.clone(),
            origin: Arc::clone(&self.origin),
            caller: self.caller.for_derived_request(),
            sources: OnceLock::new(),
            retry_policy: RetryPolicy::default(),
            placement: None,
            ..*self
        }
    }

    /// Returns a background request that revalidates the same URL and variant. It has no credentials, conditional headers or range.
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
        self.derive(self.http.clone()).into_background()
    }

    /// Makes this a request that no client waits for.
    pub(super) fn into_background(self) -> Self {
        Self { caller: Caller::Background { hops: self.caller.hops().to_vec() }, connection: None, ..self }
    }

    /// Whether `Host` names the upstream server and not this node, as it does when the node acts as a proxy or intercepts the connection.
    pub(super) fn has_host_of_origin(&self) -> bool {
        self.origin.server.as_ref().is_some_and(|server| server.place.has_host(host_of(&self.http)))
    }

    /// Returns the response that this node gives in place of an unavailable registry. `None` unless the request is a step of a registry login.
    pub(super) fn login_stand_in(&self) -> Option<(StatusCode, HeaderMap, &'static str)> {
        registry::login_during_outage(&self.http, self.origin.server.as_ref()?.basic_challenge.get())
    }

    /// Returns the prefix of the names of this URL's records.
    pub(crate) fn record_prefix(&self) -> Option<Name> {
        fabric_web::record::prefix(&self.http.key).ok()
    }

    pub(super) fn reader(&self) -> Reader {
        Reader { address: self.client, connection: self.connection, uses_permits: self.caller.uses_permits() }
    }

    /// Compares the `ETag` in `response` with the one that this client's last bucket listing showed for the same file.
    pub(super) fn listed(&self, response: &HeaderMap) -> Listed {
        self.origin.permits.listed(&self.http, self.reader(), response, super::clock::now())
    }

    pub(super) fn sender(&self) -> Sender<'_> {
        Sender { address: self.client, spelling: &self.spelling, logs_in: false }
    }

    /// Notes that the origin has answered this request.
    pub(crate) fn note_answer(&self) {
        self.retry_policy.note_answer();
    }

    /// Returns the retry schedule for failures that occur before the client has got a status line.
    pub(super) fn retries<E>(&self) -> Retries<'_, E> {
        Retries::new(retry_policy::TIMEOUT, Some(&self.origin.state.budget))
    }

    /// Returns the time of day at which the request arrived.
    pub(super) fn arrival(&self) -> SystemTime {
        self.origin.clock.now() - self.began.elapsed()
    }

    /// Returns the offset of the first requested byte. For a suffix range (`bytes=-N`), that is a position beyond all others.
    pub(super) fn first_byte(&self) -> u64 {
        range::requested(&self.http.headers).map_or(0, |range| range.start)
    }

    /// Returns the properties of this request that limit the choice of sources, such as the nodes that it has passed and a signed range.
    pub(super) fn requester(&self) -> Requester {
        let is_fixed = self.http.fixes_range();
        let range = range::requested(&self.http.headers);
        Requester {
            hops: self.caller.hops().to_vec(),
            uses_spans: !is_fixed || range.is_some(),
            first_byte: self.caller.is_local_reader().then(|| self.first_byte()),
            fixed_range: is_fixed.then(|| range.unwrap_or(0..u64::MAX)),
        }
    }

    /// Returns the name under which the request's route is shown to operators. An anonymous request keeps the route's `present` label, if any.
    /// A request with credentials replaces it with one that hides the path, which may be private.
    pub(super) fn label(&self, present: Option<String>) -> String {
        match self.http.is_anonymous() {
            true => present.unwrap_or_else(|| format!("/{}{}", self.origin.name, self.http.path)),
            false => format!("/{} (a private path)", self.origin.name),
        }
    }
}

/// Returns the host, with any port, that the client used to address this node: its `Host` header, or `localhost` if it sent none.
pub(super) fn host_of(request: &fabric_web::Request) -> &str {
    request.node.rsplit('/').next().unwrap_or_default()
}

/// Returns the client's `host` if it is forwarded to the origin, which may then choose the content by it.
/// Returns `None` for the upstream server's host name and for the `node_names`, which all select the same content.
pub(super) fn virtual_host<'h>(origin: &HttpOrigin, host: &'h str) -> Option<&'h str> {
    let place = &origin.server.as_ref()?.place;
    (origin.rules.host_of_client && !place.has_host(host) && !origin.rules.is_node_name(host)).then_some(host)
}

/// Returns the cache key of a URL. `BUCKET.HOST/PATH`, `BUCKET.NAME/PATH` and `HOST/BUCKET/PATH` share one key, where `HOST` is the upstream server
/// and `NAME` is one of the `node_names`. The query parameter `x-id`, in which some AWS SDKs name the operation, is ignored.
pub(super) fn cache_key(origin: &HttpOrigin, host: &str, path: &str, query: &str) -> Option<Name> {
    key_in_bucket(origin, origin.bucket(host), host, path, query)
}

/// Like [`cache_key`], but the caller says which `bucket` the `host` names.
pub(super) fn key_in_bucket(
    origin: &HttpOrigin,
    bucket: Option<String>,
    host: &str,
    path: &str,
    query: &str,
) -> Option<Name> {
    let plain_query =
        if origin.rules.is_hub { hub::without_referrer(path, query) } else { name::without_operation(query) };
    let plain_query = plain_query.as_deref().unwrap_or(query);
    match bucket {
        Some(bucket) => name::of_url(&origin.identity, None, &format!("/{bucket}{path}"), plain_query).ok(),
        None => name::of_url(&origin.identity, virtual_host(origin, host), path, plain_query).ok(),
    }
}
