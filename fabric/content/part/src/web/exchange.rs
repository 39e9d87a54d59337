//! A request to the origin, with the origin's rules applied: redirects are followed, links lead to the node, and a digest stands in
//! `Repr-Digest`. So the rest of the relay, and nodes without the origin, need no rules to handle the reply.

use std::sync::atomic::Ordering;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse as _, Response};
use fabric_content::chunk::CHUNK_LEN;
use fabric_web::links::{Links, Rewriter};
use fabric_web::rules::{add_redirect, describe_redirect, follow_redirect};
use fabric_web::sha256::REPR_DIGEST;
use fabric_web::{Sha256, fields, name};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use headers::{ContentLength, ContentRange, HeaderMapExt as _};

use super::Request;
use super::client::{Away, Client, discard};
use super::sites::{MAX_WAITING, Server};

/// Redirects that the node follows for one request.
const MAX_REDIRECTS: usize = 5;

impl Server {
    pub(super) async fn exchange(
        &self,
        client: &Client,
        request: &Request,
        method: Method,
        mut headers: HeaderMap,
        body: Body,
    ) -> Result<Response, Away> {
        let Ok(_waiting) = self.waiting.try_acquire() else {
            let text = format!("{MAX_WAITING} requests wait for this origin already: it is slow, or hangs\n");
            return Ok((StatusCode::SERVICE_UNAVAILABLE, [(header::RETRY_AFTER, "1")], text).into_response());
        };
        if fields::is_circling(&headers) {
            return Ok((StatusCode::LOOP_DETECTED, "the `url` of this origin leads back to a node\n")
                .into_response());
        }
        let links =
            Links { origin: &self.place, rules: &self.rules, node: &request.node, front: &request.front };
        let (place, path) = links.resolve(&request.path);
        let uri = match place.url(path, request.query.as_deref()) {
            Ok(uri) => uri,
            Err(error) => return Ok((StatusCode::BAD_REQUEST, format!("{error}\n")).into_response()),
        };
        let is_linked = *place != self.place;
        if is_linked || !self.rules.host_of_client {
            headers.remove(header::HOST);
        }
        if is_linked && !self.rules.link_credentials {
            headers = fields::only(&headers, |name, _| {
                fields::is_harmless(name) || name.as_str().starts_with("content-")
            });
        } else if is_linked && name::is_signed(request.query()) {
            // Stores refuse two kinds of credentials.
            headers.remove(header::AUTHORIZATION);
        } else if let Some(password) = place.authorization() {
            headers.entry(header::AUTHORIZATION).or_insert(password.clone());
        }
        if !method.is_safe() && self.place.has_credentials() || method == Method::TRACE {
            let text = "the node uses the credentials in the `url` of an origin only for reading, and relays no TRACE\n";
            return Ok((StatusCode::METHOD_NOT_ALLOWED, [(header::ALLOW, "GET, HEAD")], text).into_response());
        }
        let is_page = self.rules.rewrites(path);
        if is_page {
            headers.insert(header::ACCEPT_ENCODING, HeaderValue::from_static("identity"));
            headers.remove(header::RANGE);
        }
        fields::add_proxy(&mut headers, request.client);
        let mut reply = client.send(method.clone(), &uri, &headers, body).await?;
        if matches!(method, Method::GET | Method::HEAD) {
            reply = self.complete(client, &method, &uri, &headers, reply).await?;
        }
        fields::leave_connection(reply.headers_mut());
        self.rules.drop_fields(reply.headers_mut());
        links.rewrite_fields(place, reply.headers_mut());
        if is_page
            && reply.status() == StatusCode::OK
            && !reply.headers().contains_key(header::CONTENT_ENCODING)
            && let Some(rewriter) = links.rewriter(place)
        {
            reply = rewrite(reply, rewriter);
        }
        Ok(reply)
    }

    /// Follows the redirects of a reply to listed hosts, and finds the digest of its body.
    async fn complete(
        &self,
        client: &Client,
        method: &Method,
        uri: &Uri,
        headers: &HeaderMap,
        mut reply: Response,
    ) -> Result<Response, Away> {
        let mut redirect = None;
        for _ in 0..MAX_REDIRECTS {
            let Some(next) = self.rules.next(reply.status(), reply.headers()) else { break };
            if method == Method::HEAD
                && let Some(described) = describe_redirect(reply.headers())
            {
                (*reply.status_mut(), *reply.headers_mut()) = (StatusCode::OK, described);
                break;
            }
            let headers = follow_redirect(redirect.get_or_insert(discard(reply).await), headers);
            reply = Box::pin(client.send(method.clone(), &next, &headers, Body::empty())).await?;
            make_absolute(&next, reply.headers_mut());
        }
        if !matches!(reply.status(), StatusCode::OK | StatusCode::PARTIAL_CONTENT | StatusCode::NOT_MODIFIED)
        {
            self.tell_redirect(reply.headers());
            return Ok(reply);
        }
        let mut digest =
            self.rules.digest(uri.path(), redirect.as_ref().unwrap_or(reply.headers()), reply.headers());
        if digest.is_none() && method == Method::GET {
            digest = self.digest_at_head(client, uri, headers, reply.headers()).await;
        }
        redirect.inspect(|redirect| add_redirect(redirect, reply.headers_mut()));
        digest.inspect(|digest| digest.set(reply.headers_mut()));
        Ok(reply)
    }

    /// Asks for the digest of a large body that has no name. Some mirrors of hubs tell it only in the reply to a `HEAD`.
    async fn digest_at_head(
        &self,
        client: &Client,
        uri: &Uri,
        headers: &HeaderMap,
        reply: &HeaderMap,
    ) -> Option<Sha256> {
        if self.rules.digest_headers.is_empty()
            || reply.contains_key(header::ETAG)
            || length(reply)? < CHUNK_LEN
        {
            return None;
        }
        let mut headers = headers.clone();
        headers.remove(header::RANGE);
        let head = Box::pin(client.send(Method::HEAD, uri, &headers, Body::empty())).await.ok()?;
        let is_same = head.status() == StatusCode::OK && length(head.headers()) == length(reply);
        is_same.then(|| self.rules.digest(uri.path(), head.headers(), reply))?
    }

    /// Tells the log once that the origin sends its clients to a store, past the node.
    fn tell_redirect(&self, reply: &HeaderMap) {
        if let Some(place) =
            reply.get(header::LOCATION).and_then(|place| Uri::try_from(place.as_bytes()).ok())
            && let Some(host) =
                place.host().filter(|_| place.authority().is_some_and(|host| host != self.place.host()))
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

/// Completes the `Location` in the reply for `uri`. A path alone would be taken for one of the origin.
fn make_absolute(uri: &Uri, reply: &mut HeaderMap) -> Option<()> {
    let place = reply.get_mut(header::LOCATION)?;
    let whole = reqwest::Url::parse(&uri.to_string()).ok()?.join(place.to_str().ok()?).ok()?;
    *place = whole.as_str().parse().ok()?;
    Some(())
}

/// Returns the length of the whole body.
fn length(reply: &HeaderMap) -> Option<u64> {
    match reply.typed_get::<ContentRange>() {
        Some(range) => range.bytes_len(),
        None => reply.typed_get().map(|ContentLength(length)| length),
    }
}

/// Rewrites a page while it passes. It loses its length, and so it is never kept.
fn rewrite(mut reply: Response, mut rewriter: Rewriter) -> Response {
    for name in [header::ACCEPT_RANGES, header::CONTENT_LENGTH, header::ETAG, REPR_DIGEST] {
        reply.headers_mut().remove(name);
    }
    reply.map(|body| {
        let pieces = body.into_data_stream().map_ok(Some).chain(stream::iter([Ok(None)]));
        Body::from_stream(pieces.map_ok(move |piece| rewriter.rewrite(piece.as_deref())))
    })
}
