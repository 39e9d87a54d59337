//! Follows the redirects of an origin to the hosts that have its files.

use axum::body::Body;
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::response::Response;
use fabric_web::rules::{self, describe_redirect, follow_redirect, may_visit};
use fabric_web::{Place, Rules, decision, fields, registry};

use super::client::{Client, Outgoing};
use crate::http::message::error::UpstreamError;
use crate::http::message::response::{discard, respond};

/// Maximum number of redirects that the node follows for one request.
const MAX_REDIRECTS: usize = 5;

/// Follows redirects to the hosts in the origin's `follow` list. For a registry's blob or manifest it also follows those to unlisted hosts.
/// Returns the last response, and the headers of the origin's first redirect if the node has followed that.
///
/// An unlisted host's response is returned only if it is about the requested blob or manifest, or reports an outage.
/// Anything else may be a login page, so the origin's redirect is returned instead, for the client to follow.
pub(super) async fn follow(
    client: &Client,
    origin: &Place,
    rules: &Rules,
    outgoing: &Outgoing,
    mut response: Response,
) -> Result<(Response, Option<HeaderMap>), UpstreamError> {
    let Outgoing { method, uri, headers, .. } = outgoing;
    let status = response.status();
    let mut first = None;
    let mut is_unlisted = false;
    let is_manifest = rules.manifest_of(uri.path()).is_some();
    let mut at = uri.clone();
    for _ in 0..MAX_REDIRECTS {
        let Some(location) = rules::redirect(response.status(), response.headers()) else { break };
        let Some(next) = resolve(&at, location) else { break };
        let is_listed = rules.follows(&next) && (first.is_some() || !location.starts_with('/'));
        if !(is_listed || (is_manifest || rules.is_blob(uri.path())) && may_visit(origin, &next)) {
            break;
        }
        if let Some(described) = describe_redirect(response.headers()).filter(|_| method == Method::HEAD) {
            (*response.status_mut(), *response.headers_mut()) = (StatusCode::OK, described);
            break;
        }
        is_unlisted |= !is_listed;
        let redirect = first.get_or_insert(discard(response).await);
        let is_same_server =
            |other: &Uri| (other.scheme(), other.authority()) == (uri.scheme(), uri.authority());
        let headers = if !is_listed && is_same_server(&at) && is_same_server(&next) {
            headers.clone()
        } else {
            follow_redirect(redirect, headers)
        };
        let redirected = Outgoing::new(method.clone(), next.clone(), headers);
        response = client.send(&redirected, Body::empty()).await.map_err(|error| match is_unlisted {
            true => UpstreamError::Redirect {
                status,
                headers: Box::new(without_body(redirect)),
                error: Box::new(error),
            },
            false => error,
        })?;
        // Make a relative `Location` absolute. It would otherwise be resolved against the origin, not the host that has sent it.
        if let Some(location) = response.headers_mut().get_mut(header::LOCATION)
            && let Some(whole) =
                location.to_str().ok().and_then(|location| resolve(&next, location)?.to_string().parse().ok())
        {
            *location = whole;
        }
        at = next;
    }
    let Some(redirect) = first.as_ref().filter(|_| is_unlisted) else { return Ok((response, first)) };
    let is_content = match response.status().as_u16() {
        200 | 206 if is_manifest => registry::is_manifest(response.headers()),
        404 => is_manifest,
        200 | 206 => rules.digest(uri.path(), redirect, response.headers()).is_some(),
        304 | 412 | 416 => true,
        _ => decision::is_unavailable(response.status()),
    };
    Ok(if is_content {
        (response, first)
    } else {
        (respond(status, without_body(redirect), Body::empty()), None)
    })
}

/// Resolves a `Location` header against `base`, the URL of the request. An absolute URL is not normalized, because that could break its signature.
fn resolve(base: &Uri, location: &str) -> Option<Uri> {
    let absolute = location.parse().ok().filter(|uri: &Uri| uri.scheme().is_some());
    absolute
        .or_else(|| reqwest::Url::parse(&base.to_string()).ok()?.join(location).ok()?.as_str().parse().ok())
}

/// Returns the headers of a redirect without `Content-*`, because its body was discarded.
fn without_body(redirect: &HeaderMap) -> HeaderMap {
    fields::only(redirect, |name, _| !name.as_str().starts_with("content-"))
}
