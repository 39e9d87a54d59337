//! Asks a registry whether a manifest or a blob is public: by a `HEAD` with the token that anybody gets.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::{Body, to_bytes};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use fabric_web::registry::{self, Challenge};
use fabric_web::rules::may_visit;
use fabric_web::{Record, fields};
use serde::Deserialize;
use tokio::time::timeout;

use super::cache::Cache;
use super::client::STALL;
use super::exchange::{Login, Server};
use super::gate::CLIENT_TIMEOUT;
use super::request::Request;

/// How long the client's response waits for the check. So an image is ready for an outage when its first pull ends.
const WAIT: Duration = Duration::from_secs(1);
/// How long a repository counts as private after a check has failed.
const RECHECK: Duration = Duration::from_secs(60);
/// The longest response of a token server.
const MAX_TOKEN: usize = 64 << 10;

#[derive(Deserialize)]
struct Token {
    token: Option<String>,
    access_token: Option<String>,
}

/// Marks a record as public if an anonymous client gets the same body.
pub(super) async fn check(cache: &Arc<Cache>, request: &Arc<Request>, record: &Arc<Record>) -> Option<()> {
    let repository = registry::repository(&request.http).filter(|_| !record.is_public)?.to_owned();
    record.body.digest()?;
    let token = match request.site.server.as_ref()?.logins.get(&repository) {
        Some(Login::Refused(at)) if at.elapsed() < RECHECK => return None,
        Some(Login::Token(token)) => token,
        _ => None,
    };
    let (cache, request, record) = (Arc::clone(cache), Arc::clone(request), Arc::clone(record));
    let task = async move {
        let server = request.site.server.as_ref()?;
        let _first = cache
            .gates
            .enter(&request.http.key, Some(&HeaderValue::from_static("public")), CLIENT_TIMEOUT)
            .await?;
        let login = timeout(STALL, log_in(server, &request, &record, token)).await.ok().flatten();
        cache.records.set_public(&request.http, &record, login.is_some()).await;
        server.logins.insert(repository, login.unwrap_or_else(|| Login::Refused(Instant::now())));
        Some(())
    };
    timeout(WAIT, tokio::spawn(task)).await.ok()?.ok()?
}

/// Returns the login with which an anonymous client gets the body of a record. `token` is that of the last check.
async fn log_in(
    server: &Server,
    request: &Request,
    record: &Record,
    mut token: Option<HeaderValue>,
) -> Option<Login> {
    // Without the node's address, a token server at the origin appears as a path.
    let anonymous = fabric_web::Request { node: String::new(), front: String::new(), ..request.http.clone() };
    let head = async |token: Option<HeaderValue>| {
        let mut headers = fields::only(&request.http.headers, |name, _| name == header::ACCEPT);
        headers.extend(token.map(|token| (header::AUTHORIZATION, token)));
        server.exchange(&anonymous, request.client, Method::HEAD, headers, Body::empty()).await.ok()
    };
    let mut response = head(token.clone()).await?;
    if response.status() == StatusCode::UNAUTHORIZED {
        let url = Challenge::of(response.headers())?.token_url;
        let issued = request_token(server, anonymous.clone(), request, &url)
            .await
            .filter(|issued| issued.status() == StatusCode::OK)?;
        let issued: Token =
            serde_json::from_slice(&to_bytes(issued.into_body(), MAX_TOKEN).await.ok()?).ok()?;
        token = Some(format!("Bearer {}", issued.token.or(issued.access_token)?).try_into().ok()?);
        response = head(token.clone()).await?;
    }
    record.has_body_of(response.status(), response.headers()).then_some(Login::Token(token))
}

async fn request_token(
    server: &Server,
    mut anonymous: fabric_web::Request,
    request: &Request,
    url: &str,
) -> Option<Response> {
    let mut headers = HeaderMap::new();
    if let Some((path, query)) = url.split_once('?').filter(|_| url.starts_with('/')) {
        (anonymous.path, anonymous.query) = (path.to_owned(), Some(query.to_owned()));
        return server.exchange(&anonymous, request.client, Method::GET, headers, Body::empty()).await.ok();
    }
    let uri = url.parse().ok().filter(|uri| may_visit(&server.place, uri))?;
    fields::add_proxy(&mut headers, request.client);
    server.client.send(Method::GET, &uri, &headers, Body::empty()).await.ok()
}
