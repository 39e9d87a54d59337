//! The node's own login to a registry. It fetches pull tokens and caches them until they expire. It never passes them to the node's clients.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::Response;
use fabric_web::decision::is_unavailable;
use fabric_web::registry::{self, Challenge, MAX_TOKEN_BYTES, Token};
use fabric_web::rules::may_visit;
use fabric_web::{Place, fields};
use quick_cache::sync::Cache;
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout};

use super::client::{Client, Outgoing};
use crate::http::message::error::UpstreamError;
use crate::http::message::response::discard;

/// Maximum number of repositories whose tokens are kept.
const MAX_TOKENS: usize = 1024;
/// How long a refused password is not tried again for the same repository. Many attempts could lock the account.
const RETRY_PAUSE: Duration = Duration::from_secs(30);
/// Maximum time to get a token, including the wait for another pull that gets it.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The login to one registry: with the password in its `url`, or else as an anonymous user.
pub(crate) struct Login {
    place: Place,
    /// The token challenge (`WWW-Authenticate`) in the registry's response to `GET /v2/`.
    /// It holds `None` if the registry sent none. The password is then sent with each request.
    challenge: OnceCell<Option<Challenge>>,
    /// The token for each scope.
    tokens: Cache<String, Issued>,
    /// The time at which the token server last refused the password for each scope.
    refusals: Cache<String, Instant>,
    /// Whether the password was refused at its last use.
    is_refused: AtomicBool,
}

#[derive(Clone)]
struct Issued {
    authorization: HeaderValue,
    renew_at: Instant,
}

impl Login {
    pub(crate) fn new(place: Place) -> Self {
        Self {
            place,
            challenge: OnceCell::new(),
            tokens: Cache::new(MAX_TOKENS),
            refusals: Cache::new(MAX_TOKENS),
            is_refused: AtomicBool::new(false),
        }
    }

    /// Whether the registry refused the password at its last use.
    pub(crate) fn is_refused(&self) -> bool {
        self.is_refused.load(Ordering::Relaxed)
    }

    /// Sends a request to the registry. If it is a pull, adds the node's token or password as `Authorization`.
    /// If the registry answers 401 with a token challenge, fetches a new token and retries once.
    pub(crate) async fn send(
        &self,
        client: &Client,
        request: &mut Outgoing,
    ) -> Result<Response, UpstreamError> {
        let Some(scope) = registry::pull_scope(request.uri.path()) else {
            return client.send(request, Body::empty()).await;
        };
        let first = in_time(self.first_authorization(client, request, &scope)).await?;
        request.headers.extend(first.clone().map(|first| (header::AUTHORIZATION, first)));
        let response = client.send(request, Body::empty()).await?;
        let is_refused = response.status() == StatusCode::UNAUTHORIZED;
        let Some(mut challenge) = Challenge::of(response.headers()).filter(|_| is_refused) else {
            if first.is_some() && first.as_ref() == self.place.authorization() {
                self.is_refused.store(is_refused, Ordering::Relaxed);
            }
            return Ok(response);
        };
        self.tokens.remove_if(&scope, |issued| Some(&issued.authorization) == first.as_ref());
        challenge.scope.get_or_insert_with(|| scope.clone());
        let Some(token) = in_time(self.token(client, request, &scope, &challenge)).await? else {
            return Ok(response);
        };
        discard(response).await;
        request.headers.insert(header::AUTHORIZATION, token);
        client.send(request, Body::empty()).await
    }

    /// Returns the `Authorization` with which [`Self::send`] first sends a pull, before any 401. `None` sends the pull anonymously.
    /// If the node has a password, it logs in beforehand, because a registry may answer an anonymous request for a private image with 404, not 401.
    async fn first_authorization(
        &self,
        client: &Client,
        request: &Outgoing,
        scope: &str,
    ) -> Result<Option<HeaderValue>, UpstreamError> {
        self.tokens.remove_if(scope, |issued| issued.renew_at <= Instant::now());
        if let Some(issued) = self.tokens.get(scope) {
            return Ok(Some(issued.authorization));
        }
        let Some(password) = self.place.authorization() else { return Ok(None) };
        let ping = async || {
            let Ok(uri) = self.place.url("/v2/", None) else { return Ok(None) };
            Ok::<_, UpstreamError>(Challenge::of(&discard(get(client, request, uri, None).await?).await))
        };
        match self.challenge.get_or_try_init(ping).await? {
            Some(challenge) => {
                let challenge = Challenge { scope: Some(scope.to_owned()), ..challenge.clone() };
                self.token(client, request, scope, &challenge).await
            }
            None => Ok(Some(password.clone())),
        }
    }

    /// Returns the token for a scope, or `None` if the token server refuses to issue one. Concurrent pulls share one request to the token server.
    async fn token(
        &self,
        client: &Client,
        request: &Outgoing,
        scope: &str,
        challenge: &Challenge,
    ) -> Result<Option<HeaderValue>, UpstreamError> {
        let slot = match self.tokens.get_value_or_guard_async(scope).await {
            Ok(issued) => return Ok(Some(issued.authorization)),
            Err(slot) => slot,
        };
        let uri = challenge.token_url().parse().ok().filter(|uri| may_visit(&self.place, uri));
        let uri: Uri = uri.ok_or(UpstreamError::Login("its token server has an invalid or unsafe URL"))?;
        let may_try = self.refusals.get(scope).is_none_or(|refused| refused.elapsed() >= RETRY_PAUSE);
        let (began, password) = (Instant::now(), self.place.authorization().filter(|_| may_try));
        let mut response = get(client, request, uri.clone(), password).await?;
        if password.is_some() {
            self.is_refused.store(response.status() == StatusCode::UNAUTHORIZED, Ordering::Relaxed);
            if response.status().is_client_error() {
                self.refusals.insert(scope.to_owned(), began);
                // Retry without the refused password, because public images need none.
                discard(response).await;
                response = get(client, request, uri, None).await?;
                // Blame the password if an anonymous user gets a token. A 403 alone is not enough, because it may be about the repository.
                self.is_refused.fetch_or(response.status().is_success(), Ordering::Relaxed);
            }
        }
        if response.status().is_client_error() {
            return Ok(None);
        }
        let json = to_bytes(response.into_body(), MAX_TOKEN_BYTES).await;
        let token = json.ok().and_then(|json| Token::parse(&json));
        let Token { authorization, ttl } =
            token.ok_or(UpstreamError::Login("its token server sends no token"))?;
        _ = slot.insert(Issued { authorization: authorization.clone(), renew_at: began + ttl * 9 / 10 });
        Ok(Some(authorization))
    }
}

async fn in_time<T>(step: impl Future<Output = Result<T, UpstreamError>>) -> Result<T, UpstreamError> {
    timeout(TIMEOUT, step).await.unwrap_or(Err(UpstreamError::Timeout(TIMEOUT)))
}

/// Sends a `GET` that is part of a login, to `/v2/` or to the token server. Copies `User-Agent` and `Via` from the `pull` that needs the login.
async fn get(
    client: &Client,
    pull: &Outgoing,
    uri: Uri,
    password: Option<&HeaderValue>,
) -> Result<Response, UpstreamError> {
    let mut headers: HeaderMap =
        fields::only(&pull.headers, |name, _| matches!(*name, header::USER_AGENT | header::VIA));
    headers.extend(password.map(|password| (header::AUTHORIZATION, password.clone())));
    let response = client.send(&Outgoing::new(Method::GET, uri, headers), Body::empty()).await?;
    if is_unavailable(response.status()) {
        return Err(UpstreamError::LoginUnavailable(response.status()));
    }
    Ok(response)
}
