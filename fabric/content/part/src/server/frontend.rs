//! Files over HTTP: `GET` and `HEAD`, with ranges and conditions, and listings of folders.
//!
//! `http://NODE:9340/models/llama/weights.bin` is the file `llama/weights.bin` of the origin `models`.

mod listing;
mod reader;
mod record;
mod reply;
mod upload;
pub(crate) mod zero_copy;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use node_part::http::{Peer, Repeated};
use node_part::sampling::Sampling;
use opentelemetry::trace::{FutureExt as _, TraceContextExt as _};
use percent_encoding::percent_decode_str;

pub(crate) use listing::Listed;

use crate::folder::files::{Files, folder_of};
use crate::folder::origin::name;
use crate::http::origins::Target;
use crate::http::{self, Caller, Web};
use crate::peer::wire::{Failure, Kind};
use crate::responses::Responses;
use crate::trace;
use record::Record;
use upload::Upload;

/// The client of the requests that a node makes for a command.
pub(crate) const THIS_NODE: Peer = Peer {
    address: std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST),
    is_encrypted: false,
    client_ca: None,
    ends: None,
    connection: None,
};
/// Attempts to open a file that changes all the time.
const ATTEMPTS: usize = 3;
/// The interval at which a request checks whether a starting node has learned of its peers.
const JOINING_POLL: Duration = Duration::from_millis(10);
/// The polling interval of a request that waits for a deferred purge.
const PURGE_POLL: Duration = Duration::from_millis(20);

/// Marks the request of a prefetch. It needs no client certificate, because its bytes stay in the cache.
#[derive(Clone, Copy)]
pub(crate) struct Prefetch;

/// Gives each request to its origin: to the relay, or to a folder.
pub(crate) struct Frontend {
    pub(crate) files: Arc<Files>,
    pub(crate) web: Arc<Web>,
    /// Which requests are traced.
    pub(crate) sampling: Sampling,
    pub(crate) logs_requests: AtomicBool,
    /// Whether `[content.tls]` has a `client_ca`.
    pub(crate) demands_certificates: AtomicBool,
    /// The port of the shared address.
    pub(crate) port: u16,
}

impl Frontend {
    /// Answers a request. `origin` is the origin that has the address for itself.
    pub(crate) async fn answer(&self, origin: Option<&str>, peer: Peer, mut request: Request) -> Response {
        let context = trace::request(self.sampling, peer, &request);
        let is_logged = self.logs_requests.load(Ordering::Relaxed);
        let mut record = Record::begin(origin, peer, &request, is_logged, &context);
        let upload = Upload::watch(&mut request);
        record.upload = upload.clone().filter(|upload| upload.has_body);
        let mut reply = if context.has_active_span() {
            self.route(origin, peer, request, &mut record).with_context(context).await
        } else {
            self.route(origin, peer, request, &mut record).await
        };
        if let Some(upload) = upload {
            reply = upload.settle(reply);
        }
        record.follow(reply)
    }

    /// Counts and logs a request that its connection has answered, without an origin.
    pub(super) fn record(
        &self,
        origin: Option<&str>,
        peer: Peer,
        request: &Request,
        reply: Response,
    ) -> Response {
        let context = trace::request(self.sampling, peer, request);
        let is_logged = self.logs_requests.load(Ordering::Relaxed);
        let mut record = Record::begin(origin, peer, request, is_logged, &context);
        record.set_responses(self.web.origins.responses.entry(""));
        record.follow(reply)
    }

    async fn route(
        &self,
        origin: Option<&str>,
        peer: Peer,
        request: Request,
        record: &mut Record,
    ) -> Response {
        let (mut request, body) = request.into_parts();
        // A client may give up before its origin is known.
        record.set_responses(self.web.origins.responses.entry(""));
        self.web.purges.opened().await;
        while self.web.may_serve_purged() {
            Box::pin(tokio::time::sleep(PURGE_POLL)).await;
        }
        // The clients that have waited during an upgrade come first, and must not find the origins of peers missing.
        while origin.is_none() && self.files.is_joining() && !self.is_own(&request.uri) {
            Box::pin(tokio::time::sleep(JOINING_POLL)).await;
        }
        // An intercepted request has its target already.
        let given = request.extensions.remove::<Target>();
        let target = match given.map_or_else(|| self.target(origin, &request.uri), |target| Ok(Some(target)))
        {
            Ok(None) if self.files.is_cut_off() => {
                Box::pin(self.web.origins.by_note(&request.uri, |name| self.files.is_folder(name))).await
            }
            Ok(target) => target,
            Err(failure) => return refuse(&failure),
        };
        let Some(target) = target else {
            let responses = self.folder_responses(&request.uri);
            record.set_responses(Arc::clone(&responses));
            return match self.web.origins.refuse_unlisted(&request.uri) {
                Some(text) if !self.files.is_folder("v2") => refuse(&Failure::gone(text)),
                _ => answer_file(self, &request, responses).await,
            };
        };
        record.set_target(&target);
        Box::pin(self.relay(target, peer, request, body)).await
    }

    /// Returns the counters of the folder that a URL is for, or those of the requests without an origin.
    fn folder_responses(&self, uri: &Uri) -> Arc<Responses> {
        let table = &self.web.origins.responses;
        let first = uri.path().split('/').find(|part| !part.is_empty()).unwrap_or_default();
        let origin = percent_decode_str(first).decode_utf8_lossy();
        table.find(&origin).unwrap_or_else(|| {
            let exists = name(uri.path()).is_ok_and(|name| {
                self.files.is_own(name.as_name())
                    || self.files.nodes_with_origin(name.as_name()).is_some_and(|nodes| !nodes.is_empty())
            });
            table.entry(if exists { &origin } else { "" })
        })
    }

    /// Answers a request for an HTTP origin.
    async fn relay(&self, target: Target, peer: Peer, mut request: Parts, body: Body) -> Response {
        let is_prefetch = request.extensions.remove::<Prefetch>().is_some();
        if !is_prefetch && let Err(text) = target.check_certificate(peer) {
            return (StatusCode::FORBIDDEN, text).into_response();
        }
        if target.path.is_empty() && request.method == Method::GET && request.uri.query().is_none() {
            return to_folder(&request.uri);
        }
        if target.is_bare_tarball(&request.uri) {
            fabric_web::npm::drop_foreign_login(&mut request.headers);
        }
        let caller = if peer.ends.is_some() { Caller::Client } else { Caller::Node };
        let Some(mut relayed) =
            http::ClientRequest::new(request.method, target, request.headers, peer, caller)
        else {
            return (StatusCode::BAD_REQUEST, "`Host` must be the name of one host\n").into_response();
        };
        if request.extensions.remove::<Repeated>().is_some() {
            // This pipelined request has succeeded once, and the node has dropped that response. So a transient error is now retried.
            relayed.note_answer();
        }
        relayed.spelling = http::Spelling(request.extensions);
        self.web.answer(relayed, body).await
    }

    /// Whether a URL is for an origin in this node's configuration.
    fn is_own(&self, uri: &Uri) -> bool {
        match self.target(None, uri) {
            Ok(Some(target)) => target.is_own(),
            _ => name(uri.path()).is_ok_and(|name| self.files.is_own(name.as_name())),
        }
    }

    /// Returns the HTTP origin that a URL is for. `None`: it is for a folder.
    fn target(&self, origin: Option<&str>, uri: &Uri) -> Result<Option<Target>, Failure> {
        let origins = &self.web.origins;
        if !uri.path().starts_with('/') {
            return Err(Failure::gone("the node opens no tunnels: ask it for URLs with http://"));
        }
        if let Some(name) = origin {
            return origins
                .alone(name, uri)
                .map(Some)
                .ok_or_else(|| Failure::gone("this origin has been removed"));
        }
        if let Some(host) = uri.authority() {
            match origins.by_host(host.as_str(), uri) {
                Some(target) => return Ok(Some(target)),
                // A client may name the node itself in this way.
                None if host.port_u16() == Some(self.port) => {}
                None => {
                    let refusal =
                        "the node is a proxy for its own origins only: add an [[origin]] with this `url`";
                    return origins
                        .by_alias(host.as_str(), uri)
                        .map(Some)
                        .ok_or_else(|| Failure::gone(refusal));
                }
            }
        }
        Ok(origins
            .by_namespace(uri)
            .or_else(|| origins.by_tarball(uri))
            .or_else(|| origins.by_path(uri, |name| self.files.is_folder(name))))
    }

    /// Like [`Self::web_request`], for another node's origin that only this node's disk knows, as just after a start.
    pub(crate) async fn noted_web_request(&self, path: &str) -> Option<http::ClientRequest> {
        let target = self.web.origins.by_note(&path.parse().ok()?, |name| self.files.is_folder(name)).await?;
        http::ClientRequest::new(Method::GET, target, HeaderMap::new(), THIS_NODE, Caller::Node)
    }

    /// Answers a `HEAD` without credentials for `/ORIGIN/PATH`. Returns `None` if that is no HTTP origin.
    pub(crate) async fn web_head(&self, path: &str) -> Option<Response> {
        let target = self.target(None, &path.parse().ok()?).ok()??;
        let request =
            http::ClientRequest::new(Method::HEAD, target, HeaderMap::new(), THIS_NODE, Caller::Node)?;
        Some(self.web.answer(request, Body::empty()).await)
    }

    /// Returns a request without credentials for `/ORIGIN/PATH`. `None` if that is no HTTP origin.
    pub(crate) fn web_request(&self, path: &str) -> Option<http::ClientRequest> {
        self.web_request_with(path, HeaderMap::new())
    }

    /// The same with headers.
    pub(crate) fn web_request_with(&self, path: &str, headers: HeaderMap) -> Option<http::ClientRequest> {
        let target = self.target(None, &path.parse().ok()?).ok()??;
        http::ClientRequest::new(Method::GET, target, headers, THIS_NODE, Caller::Node)
    }
}

async fn answer_file(frontend: &Frontend, request: &Parts, responses: Arc<Responses>) -> Response {
    if !matches!(request.method, Method::GET | Method::HEAD) {
        let text = "files can only be read here: GET and HEAD\n";
        return (StatusCode::METHOD_NOT_ALLOWED, [(header::ALLOW, "GET, HEAD")], text).into_response();
    }
    read(frontend, request, responses).await.unwrap_or_else(|failure| refuse(&failure))
}

async fn read(frontend: &Frontend, request: &Parts, responses: Arc<Responses>) -> Result<Response, Failure> {
    let files = &frontend.files;
    let uri = &request.uri;
    let name = name(uri.path()).map_err(Failure::gone)?;
    if name.as_name().len() < 2 {
        return Ok(listing::listing(request, folder_of(files.origins()).into()));
    }
    for _ in 0..ATTEMPTS {
        let file = match files.find_unchanged(name.as_name()) {
            Some(file) => file,
            None => {
                let thing = Box::pin(files.find(name.as_name())).await?;
                // The directory may have told of an HTTP origin while this request waited. Only the relay may answer for it.
                if frontend.target(None, uri)?.is_some() {
                    return Err(Failure::unavailable("this node has just learned of the origin; try again"));
                }
                files.check_origin(name.as_name())?;
                match thing.file {
                    Some(file) => file,
                    None if uri.path().ends_with('/') => return Ok(listing::listing(request, thing)),
                    None => return Ok(to_folder(uri)),
                }
            }
        };
        if uri.path().ends_with('/') {
            return Err(Failure::gone("this is a file: ask without the slash at the end"));
        }
        if resumes_blindly(&request.headers) && files.was_cut(&name) {
            let text =
                "the file has changed while it was read: remove the part that you have, and start again\n";
            return Ok((StatusCode::CONFLICT, text).into_response());
        }
        match reply::reply(files, name.as_name(), file, request, Arc::clone(&responses)).await {
            // The next description has the new version.
            Err(failure) if failure.kind() == Kind::Changed => {}
            replied => return replied,
        }
    }
    Err(Failure::unavailable("the file keeps changing"))
}

/// Whether a request asks for the rest of a file without naming the version of its beginning, as `wget` and `curl -C` do.
fn resumes_blindly(headers: &HeaderMap) -> bool {
    let is_rest = |range: &header::HeaderValue| range.as_bytes().ends_with(b"-") && range != "bytes=0-";
    let conditions = [header::IF_MATCH, header::IF_RANGE, header::IF_UNMODIFIED_SINCE];
    headers.get(header::RANGE).is_some_and(is_rest)
        && !conditions.iter().any(|name| headers.contains_key(name))
}

/// Links in a listing are relative, so its URL has to end with a slash.
fn to_folder(uri: &Uri) -> Response {
    // `//models/` would be another server.
    let location = format!("/{}/", uri.path().trim_start_matches('/'));
    (StatusCode::MOVED_PERMANENTLY, [(header::LOCATION, location)]).into_response()
}

fn refuse(failure: &Failure) -> Response {
    let status = match failure.kind() {
        Kind::Gone => StatusCode::NOT_FOUND,
        Kind::Refused => StatusCode::FORBIDDEN,
        Kind::Unavailable | Kind::Changed => StatusCode::BAD_GATEWAY,
    };
    (status, format!("{}\n", failure.text)).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_become_names() {
        let name = |path| name(path).map(|name| name.to_string());
        assert_eq!(name("/models//llama/a%20b").unwrap(), "/files/models/llama/a%20b");
        assert_eq!(name("/").unwrap(), "/files");
        assert!(name(&"/a".repeat(100)).is_err());
    }
}
