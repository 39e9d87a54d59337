//! Sends a request to the origin and applies the origin's rules: it follows redirects, rewrites links in headers to point at the node, and puts the
//! body's digest in `Repr-Digest`. So a node that lacks the origin's configuration can cache the response without knowing the rules.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use fabric_content::chunk::CHUNK_LEN;
use fabric_content::parallel::ConnectionLimit;
use fabric_web::hub::{self, Resource};
use fabric_web::links::Links;
use fabric_web::rules::add_redirect;
use fabric_web::{Place, Request, Rules, Sha256, cookies, fields, immutable, name, region, registry};
use headers::{ContentLength, ContentRange, HeaderMapExt as _};
use naming::Digest;
use quick_cache::sync::Cache;
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::Instant;

use super::client::{Client, EndsWithConnection, Outgoing};
use super::login::Login;
use super::loops;
use super::recent::Recent;
use super::redirect::follow;
use crate::http::message::error::UpstreamError;
use crate::http::message::response::{buffer, respond};
use crate::http::message::spelling::{self, Spelling};

/// Maximum number of requests that wait for one origin, so that an origin that hangs cannot use up the node's connections.
const MAX_WAITING: usize = 2048;
/// Maximum number of entries in each of [`Server::private`] and [`Server::checks`].
const MAX_REPOSITORIES: usize = 1024;
/// Maximum length of a manifest that the node hashes itself. A longer one is cached without its digest.
const MAX_HASHED_MANIFEST: usize = 128 << 10;
/// Maximum length of an S3 error body to which the node adds advice about the bucket's region.
const MAX_ERROR: usize = 8 << 10;
/// Maximum time to buffer a manifest for hashing, or an S3 error body for adding advice.
const BUFFER_TIMEOUT: Duration = Duration::from_secs(5);

/// The upstream server of an origin in this node's configuration: the client for it, and what the node has learned about it.
pub(crate) struct Server {
    pub(crate) place: Place,
    client: Client,
    pub(crate) login: Login,
    pub(crate) parallel: ConnectionLimit,
    /// The time at which each repository last refused an anonymous request of the node.
    pub(crate) private: Cache<String, Instant>,
    /// The last check of whether each repository is public. The key is the [fingerprint](Request::repository_fingerprint) of the pull that caused the
    /// check, and whether that pull was for a manifest. Manifests and blobs are checked separately, because a registry may protect only blobs.
    pub(crate) checks: Cache<(Digest, bool), Arc<PublicCheck>>,
    /// Whether the registry refuses the `HEAD` of a blob that it serves, as ECR Public does.
    pub(crate) refuses_head: AtomicBool,
    /// The registry's `WWW-Authenticate: Basic` challenge, once it has sent one. Such a registry wants a password with each request, not a token.
    pub(crate) basic_challenge: OnceLock<HeaderValue>,
    /// Whether the origin has [asked for passwords](fabric_web::credentials::Demand).
    pub(crate) wants_passwords: AtomicBool,
    /// The note for `smartswitch status` about the last S3 bucket that was requested in the wrong region.
    pub(crate) wrong_region: Recent,
    /// The advice for `smartswitch status` after a request has run into a forwarding [loop](loops).
    pub(crate) looping: Recent,
    /// Limits the number of requests that are waiting for the origin's response headers to [`MAX_WAITING`].
    waiting: Semaphore,
    /// Whether a redirect that the node does not follow has been logged. Only the first one is.
    has_told_redirect: AtomicBool,
}

/// A check whether a repository is public: the node requests a manifest or a blob anonymously.
pub(crate) struct PublicCheck {
    pub(crate) began: Instant,
    pub(crate) digest: Sha256,
    /// The result of the check. Holds `None` if the registry was unavailable, or its response was unclear.
    pub(crate) is_public: OnceCell<Option<bool>>,
}

/// The client on whose behalf a request goes to the origin.
#[derive(Clone, Copy)]
pub(crate) struct Sender<'a> {
    /// The client's address.
    pub(crate) address: IpAddr,
    /// The upper and lower case in which the client wrote its header names.
    pub(crate) spelling: &'a Spelling,
    /// Whether the node fetches a registry token for this request even if the origin's `url` has no password. The token is then anonymous.
    pub(crate) logs_in: bool,
}

impl Server {
    pub(crate) fn new(place: Place, client: Client, parallel_ranges: u64) -> Self {
        Self {
            parallel: ConnectionLimit::new(parallel_ranges),
            login: Login::new(place.clone()),
            place,
            client,
            private: Cache::new(MAX_REPOSITORIES),
            checks: Cache::new(MAX_REPOSITORIES),
            refuses_head: AtomicBool::new(false),
            basic_challenge: OnceLock::new(),
            wants_passwords: AtomicBool::new(false),
            wrong_region: Recent::default(),
            looping: Recent::default(),
            waiting: Semaphore::new(MAX_WAITING),
            has_told_redirect: AtomicBool::new(false),
        }
    }

    /// Sends `method`, `headers` and `body` to the upstream URL of `request`, and returns the response with the origin's rules applied.
    pub(crate) async fn exchange(
        &self,
        request: &Request,
        sender: Sender<'_>,
        method: Method,
        mut headers: HeaderMap,
        body: Body,
    ) -> Result<Response, UpstreamError> {
        let Ok(_waiting) = self.waiting.try_acquire() else {
            let text =
                format!("{MAX_WAITING} requests are already waiting for this origin: it is slow, or hangs\n");
            return Ok((StatusCode::SERVICE_UNAVAILABLE, [(header::RETRY_AFTER, "1")], text).into_response());
        };
        if fields::is_circling(&headers) {
            return Ok(loops::response());
        }
        if !method.is_safe() && self.place.has_credentials() || method == Method::TRACE {
            let text = "the node uses the credentials in the `url` of an origin only for reading, and relays no TRACE\n";
            return Ok((StatusCode::METHOD_NOT_ALLOWED, [(header::ALLOW, "GET, HEAD")], text).into_response());
        }
        let rules = &*request.rules;
        let links = Links { origin: &self.place, rules, node: &request.node, front: &request.front };
        let (place, path) = links.resolve(&request.path);
        let uri = match place.url(path, request.query.as_deref()) {
            Ok(uri) => uri,
            Err(error) => return Ok((StatusCode::BAD_REQUEST, format!("{error}\n")).into_response()),
        };
        let logs_in = rules.is_registry
            && (rules.has_password || sender.logs_in)
            && *place == self.place
            && !headers.contains_key(header::AUTHORIZATION)
            && body.is_end_stream();
        if logs_in && registry::is_ping(request) {
            return Ok(respond(StatusCode::OK, registry::api_headers(), "{}".into()));
        }
        // Skip copying the header case for the node's own revalidation of an anonymous request, because that has only standard headers.
        let is_plain_probe =
            fields::revalidates(&headers) && !fields::revalidates(&request.headers) && request.is_anonymous();
        let spelling = if is_plain_probe { Spelling::default() } else { sender.spelling.clone() };
        self.prepare(request, place, &mut headers);
        fields::add_proxy(&mut headers, sender.address);
        let is_metadata = request.is_page() || rules.is_registry && !request.path.contains("/blobs/");
        let mut outgoing = Outgoing { method, uri, headers, spelling, is_metadata };
        let mut result = match logs_in {
            true => Box::pin(self.login.send(&self.client, &mut outgoing)).await,
            false => self.client.send(&outgoing, body).await,
        };
        if matches!(outgoing.method, Method::GET | Method::HEAD) {
            result = self.complete(rules, &outgoing, result?).await;
        }
        let finish = |headers: &mut HeaderMap| {
            fields::leave_connection(headers);
            cookies::drop_bot_cookies(headers);
            rules.drop_fields(headers);
            if Resource::of(request).is_some() {
                hub::normalize_response(headers);
            }
            links.rewrite_fields(place, headers);
        };
        if let Err(UpstreamError::Redirect { headers, .. }) = &mut result {
            finish(headers);
        }
        let mut response = result?;
        finish(response.headers_mut());
        immutable::override_no_store(request, response.status(), response.headers_mut());
        Ok(self.adapt(request, response).await)
    }

    /// Notes what a response tells about the origin, and prepares it for the cache.
    async fn adapt(&self, request: &Request, mut response: Response) -> Response {
        let rules = &request.rules;
        match response.status().as_u16() {
            429 | 503 => self.parallel.back_off(Instant::now()),
            // Count a success only here, at the final response, because a token request or a redirect may still end in a refusal.
            200..400 | 404 | 410 => self.client.budget.note_success(),
            _ => {}
        }
        if let Some(challenge) =
            rules.is_registry.then(|| registry::basic_challenge(response.headers())).flatten()
        {
            self.basic_challenge.get_or_init(|| challenge.clone());
        }
        // Do not record the case of a 304's header names. A 304 lacks most headers, so its names must not replace those in the cached record.
        if response.status() != StatusCode::NOT_MODIFIED {
            Box::pin(spelling::record(&mut response)).await;
        }
        if loops::is_reported(&response) {
            self.looping.note(loops::advice(&self.place, rules));
        }
        if let Some(advice) = region::advice(response.status(), response.headers()) {
            Box::pin(self.advise(&mut response, advice)).await;
        }
        if response.status() == StatusCode::OK && request.is_page() {
            // Remove `Content-Length`, so that the cache treats the page as an index. An index is stored whole, with its `Link` header for
            // pagination.
            response.headers_mut().remove(header::CONTENT_LENGTH);
        }
        response
    }

    /// Adds `advice` about the bucket's region to an S3 error body. Also notes it for `smartswitch status`, because the response to a `HEAD` has no
    /// body.
    async fn advise(&self, response: &mut Response, advice: String) {
        if let Some(error) = buffer(response, MAX_ERROR, BUFFER_TIMEOUT)
            .await
            .and_then(|error| region::explain(&error, &advice))
        {
            response.headers_mut().insert(header::CONTENT_LENGTH, error.len().into());
            *response.body_mut() = error.into();
        }
        self.wrong_region.note(format!("{} refuses a bucket: {advice}", self.place.host()));
    }

    /// Adapts a request's `Host` and credentials to the server at `place`, which is the origin or a host that it links to.
    fn prepare(&self, request: &Request, place: &Place, headers: &mut HeaderMap) {
        let is_linked = *place != self.place;
        if is_linked || !request.rules.host_of_client {
            headers.remove(header::HOST);
        }
        if is_linked && !request.rules.link_credentials {
            *headers = fields::only(headers, |name, _| {
                fields::is_harmless(name) || name.as_str().starts_with("content-") || name == header::EXPECT
            });
        } else if is_linked && name::is_signed(request.query()) {
            // Drop `Authorization`, because object stores refuse a request that has both this header and a signed query.
            headers.remove(header::AUTHORIZATION);
        } else if let Some(password) = place.authorization()
            && !request.may_yield_token()
        {
            headers.entry(header::AUTHORIZATION).or_insert(password.clone());
        }
        if let Some(resource) = Resource::of(request) {
            resource.normalize_request(headers);
        }
    }

    /// Follows the redirects of a response, and sets `Repr-Digest` on the final response if the digest of its body can be found.
    async fn complete(
        &self,
        rules: &Rules,
        outgoing: &Outgoing,
        mut response: Response,
    ) -> Result<Response, UpstreamError> {
        let mut redirect = None;
        if response.status().is_redirection() && response.status() != StatusCode::NOT_MODIFIED {
            (response, redirect) =
                Box::pin(follow(&self.client, &self.place, rules, outgoing, response)).await?;
        }
        if !matches!(
            response.status(),
            StatusCode::OK | StatusCode::PARTIAL_CONTENT | StatusCode::NOT_MODIFIED
        ) {
            self.tell_redirect(response.headers());
            return Ok(response);
        }
        if outgoing.method == Method::GET
            && response.status() == StatusCode::OK
            && rules.manifest_of(outgoing.uri.path()).is_some()
            && registry::lacks_digest(response.headers())
            && response.extensions().get::<EndsWithConnection>().is_none()
            && let Some(manifest) = Box::pin(buffer(&mut response, MAX_HASHED_MANIFEST, BUFFER_TIMEOUT)).await
        {
            registry::add_digest(&manifest, response.headers_mut());
        }
        let told = redirect.as_ref().unwrap_or(response.headers());
        let mut digest = rules.digest(outgoing.uri.path(), told, response.headers());
        if digest.is_none() && outgoing.method == Method::GET {
            digest = self.digest_at_head(rules, outgoing, response.headers()).await;
        }
        digest.inspect(|digest| digest.set(response.headers_mut()));
        redirect.inspect(|redirect| add_redirect(redirect, response.headers_mut()));
        Ok(response)
    }

    /// Sends a `HEAD` to get the digest of a large body without an `ETag`, because some mirrors of model hubs send it only for a `HEAD`.
    async fn digest_at_head(
        &self,
        rules: &Rules,
        outgoing: &Outgoing,
        response: &HeaderMap,
    ) -> Option<Sha256> {
        let Outgoing { uri, headers, .. } = outgoing;
        if rules.digest_headers.is_empty()
            || response.contains_key(header::ETAG)
            || length(response)? < CHUNK_LEN
        {
            return None;
        }
        let mut headers = headers.clone();
        headers.remove(header::RANGE);
        let head = Outgoing::new(Method::HEAD, uri.clone(), headers);
        let head = self.client.send(&head, Body::empty()).await.ok()?;
        let is_same = head.status() == StatusCode::OK && length(head.headers()) == length(response);
        is_same.then(|| rules.digest(uri.path(), head.headers(), response))?
    }

    /// Logs, once for each origin, that it redirects clients to another host, where they bypass the cache.
    fn tell_redirect(&self, response: &HeaderMap) {
        if let Some(place) =
            response.get(header::LOCATION).and_then(|place| Uri::try_from(place.as_bytes()).ok())
            && let Some(host) = place.host()
            && place.authority().is_some_and(|authority| authority != self.place.host())
            && !self.has_told_redirect.swap(true, Ordering::Relaxed)
        {
            let origin = self.place.host();
            tracing::info!(
                origin,
                host,
                "an origin redirects clients past the node; if this host has its files, add it to `follow`"
            );
        }
    }
}

/// Returns the length of the whole file, even for a range response: the total in `Content-Range`, or else `Content-Length`.
fn length(response: &HeaderMap) -> Option<u64> {
    match response.typed_get::<ContentRange>() {
        Some(range) => range.bytes_len(),
        None => response.typed_get().map(|ContentLength(length)| length),
    }
}
