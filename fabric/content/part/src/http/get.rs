//! `GET` and `HEAD`: carries out the [decisions](fabric_web::decision) for one request.
//!
//! | module | contents |
//! |---|---|
//! | `adopt` | takes a body that a peer sends by name |
//! | `authorize` | lookup and revalidation |
//! | `refresh` | revalidation in the background |
//! | `admit` | caches a new response while it passes |
//! | `serve` | serves a response from the cache |
//! | `index` | caches a body without a strong validator |
//! | `public` | asks a registry whether an image is public |
//! | `earlier` | objects that version 0.1.0 has stored |
//! | `running_time` | a timeout that a freeze of the node does not use up |

mod admit;
mod adopt;
mod authorize;
mod earlier;
mod index;
pub(super) mod public;
mod refresh;
mod running_time;
pub(super) mod serve;

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use fabric_content::Object;
use fabric_content::sources::{Remedy, Retries};
use fabric_web::decision::{self, MAX_UNSHARED_BYTES, Plan, Verdict};
use fabric_web::{Outcome, Reason, fields, registry};
use tokio::time::timeout;

use super::cache::Cache;
use super::cache::gate::{self, Gate, Turn};
use super::message::error::UpstreamError;
use super::message::fetched::Fetched;
use super::message::response::{holding, respond, retry_after};
use super::request::{ByName, ClientRequest, Role};
use adopt::Withheld;
use authorize::{Authorization, observe};
use serve::{Allowed, Answer, Found, Get, Served, not_cached};

/// Maximum number of times that a miss waits for another reader or takes a body by name. Either may bring an outdated version.
const MAX_SHARED_ATTEMPTS: usize = 2;
/// How long transient errors are retried after the origin has answered a request, as it does when a revalidation finds a new version.
/// Direct access would not have met them.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum wait for the first bytes of a body that may be another user's. The origin is then asked, because this client's credentials
/// could not hedge the transfer of such a body.
const BY_NAME_TIMEOUT: Duration = Duration::from_secs(8);

type FetchResult = Result<Fetched, UpstreamError>;
/// The answer, or the next attempt to get one.
type Step = ControlFlow<Answer, Miss>;

/// A request whose bytes must be fetched.
struct Miss {
    /// The cached object that the origin has not confirmed.
    outdated: Option<Object>,
    by_name: ByName,
    /// Whether the origin has another small body for these credentials. It may have one for each user.
    may_be_personal: bool,
}

impl Miss {
    fn reason(&self) -> Reason {
        if self.outdated.is_some() { Reason::Changed } else { Reason::NotCached }
    }
}

/// Answers a request that may use the cache.
pub(super) async fn answer(cache: &Arc<Cache>, request: &Arc<ClientRequest>) -> Answer {
    let get = Get { cache, request, stamp: request.site.permits.now() };
    let mut retries = Retries::new(RETRY_TIMEOUT);
    loop {
        // This future is large. Without the box, each of its callers would copy it.
        let answer = Box::pin(get.run()).await;
        if !request.is_answered() || !retries.wait(remedy(&answer)).await {
            return answer;
        }
    }
}

/// Returns whether a further try may give a better answer, and when.
fn remedy(answer: &Answer) -> Remedy {
    match answer {
        Err(UpstreamError::Transport(_)) => Remedy::Retry(None),
        Ok(Served {
            outcome: Outcome::Bypass(Reason::OriginError | Reason::Unreadable), response, ..
        }) => remedy_of_status(response),
        _ => Remedy::GiveUp,
    }
}

fn remedy_of_status(response: &Response) -> Remedy {
    match (response.status(), retry_after(response.headers())) {
        // Docker Hub answers a `HEAD`, but no `GET` for hours.
        (StatusCode::TOO_MANY_REQUESTS, None) => Remedy::GiveUp,
        (status, pause) if decision::is_unavailable(status) => Remedy::Retry(pause),
        _ => Remedy::GiveUp,
    }
}

/// Answers a request from the cache alone, because the origin is unavailable. Returns `None` if the cache may not.
pub(super) async fn answer_stale(
    cache: &Arc<Cache>,
    request: &Arc<ClientRequest>,
    reason: Reason,
) -> Option<Answer> {
    let get = Get { cache, request, stamp: request.site.permits.now() };
    let found = get.lookup().await?;
    Some(get.serve_allowed(&found, get.allow_stale(&found, reason).await?).await)
}

/// Gives the response with a blob of a registry its own URL as `Location`. ollama reads a blob only from there.
pub(super) fn point_at_blob(request: &ClientRequest, response: &mut Response) {
    let http = &request.http;
    if response.status() == StatusCode::OK
        && http.rules.is_blob(&http.path)
        && let Ok(location) = [http.front.as_str(), &http.path].concat().try_into()
    {
        response.headers_mut().entry(header::LOCATION).or_insert(location);
    }
}

impl Get<'_> {
    async fn run(self) -> Answer {
        let mut step = match self.lookup().await {
            Some(found) => self.handle_cached(&found).await,
            None => Continue(self.first_miss()),
        };
        let mut attempts = 0;
        let has_origin = self.request.site.server.is_some();
        loop {
            step = match step {
                Break(answer) => return answer,
                Continue(_) if self.request.role == Role::Holder => return Ok(not_cached()),
                // Another reader's response was of no use, and the next one would probably be no better.
                Continue(miss) if attempts > 0 && miss.may_be_personal && has_origin => {
                    Break(Box::pin(self.fetch_alone(miss.reason())).await)
                }
                Continue(miss) if attempts < MAX_SHARED_ATTEMPTS => Box::pin(self.handle_miss(miss)).await,
                Continue(miss) => {
                    Box::pin(self.fetch_shared(Miss { by_name: ByName::Never, ..miss }, None)).await
                }
            };
            attempts += 1;
        }
    }

    fn first_miss(self) -> Miss {
        let by_name = if self.request.by_name == ByName::Never { ByName::Any } else { self.request.by_name };
        Miss { outdated: None, by_name, may_be_personal: false }
    }

    /// Answers a request for which the cache has a record.
    async fn handle_cached(self, found: &Found) -> Step {
        let authorization = match self.authorize(found).await {
            Authorization::Allowed(allowed) if self.may_be_of_other_user(&allowed) => {
                match Box::pin(timeout(BY_NAME_TIMEOUT, self.serve_allowed(found, allowed))).await {
                    Ok(answer) => return Break(answer),
                    Err(_) => {
                        let probe = decision::probe(&self.request.http, &found.cached.selection);
                        Box::pin(self.ask_origin(found, probe)).await
                    }
                }
            }
            authorization => authorization,
        };
        match authorization {
            Authorization::Allowed(allowed) => Break(self.serve_allowed(found, allowed).await),
            Authorization::Unavailable(failure, reason) if self.request.site.server.is_some() => {
                Break(Box::pin(self.handle_response(failure, reason)).await)
            }
            other => Box::pin(self.handle_unconfirmed(found, other)).await,
        }
    }

    /// Whether a peer gets a private body by name that the origin may not have for its client.
    fn may_be_of_other_user(self, allowed: &Allowed) -> bool {
        self.request.by_name == ByName::Any
            && allowed.facts.record.as_ref().is_some_and(|record| !record.is_public)
    }

    /// Answers with a body that a peer sends by name.
    async fn handle_withheld(self, found: &Found, withheld: Withheld, miss: Reason) -> Step {
        match self.authorize(found).await {
            Authorization::Allowed(allowed) => Break(self.release(withheld, allowed, miss).await),
            other => {
                drop(withheld);
                self.handle_unconfirmed(found, other).await
            }
        }
    }

    /// Continues a request whose cached body was not confirmed.
    async fn handle_unconfirmed(self, found: &Found, authorization: Authorization) -> Step {
        let outdated = Some(found.cached.selection.record.object.clone());
        match authorization {
            Authorization::Forward(fetched, miss) => Break(self.admit(fetched, miss).await),
            // A peer may not have seen the withdrawal, and would still serve the body.
            Authorization::Withdrawn
                if self.request.site.server.is_some() && self.request.role != Role::Holder =>
            {
                Break(Box::pin(self.fetch_alone(Reason::Changed)).await)
            }
            Authorization::Outdated(Some(new)) => Continue(Miss {
                outdated,
                by_name: ByName::Version(new.version()),
                may_be_personal: !self.request.http.is_anonymous() && new.length <= MAX_UNSHARED_BYTES,
            }),
            // In an outage a peer may reach the origin, or may serve the request by its own rules.
            Authorization::Outdated(None) | Authorization::Withdrawn | Authorization::Unavailable(..) => {
                Continue(Miss { outdated, by_name: ByName::Never, may_be_personal: false })
            }
            _ => Continue(self.first_miss()),
        }
    }

    /// Coalesces requests: waits for an equal request in flight, or takes the cache lock and fetches.
    async fn handle_miss(self, miss: Miss) -> Step {
        let Self { cache, request, .. } = self;
        let http = &request.http;
        if http.method != Method::GET
            || self.login_during_outage().is_some()
            || !cache.records.may_collapse(http)
        {
            return Box::pin(self.fetch_shared(miss, None)).await;
        }
        let enter = |within| cache.gates.enter(&http.key, fields::range(&http.headers), within);
        let mut turn = enter(gate::CLIENT_TIMEOUT).await;
        if matches!(turn, Turn::TimedOut)
            && request.is_from_peer
            && cache.upstream.sources(request).leads_to_peer(request.first_byte())
        {
            turn = enter(gate::PEER_TIMEOUT).await;
        }
        earlier::adopt(cache, request).await;
        let is_released = matches!(turn, Turn::Released) && request.site.server.is_some();
        // Another reader may have had its response meanwhile.
        let found = self
            .lookup()
            .await
            .filter(|found| miss.outdated.as_ref() != Some(&found.cached.selection.record.object));
        match found.map(|found| (decision::plan(http, &found.cached), found)) {
            None if is_released => {}
            // A cached 404 or redirect has no bytes to share.
            Some((Plan::Revalidate(_), found))
                if is_released && found.cached.selection.range.is_empty() && request.can_fetch_alone => {}
            None | Some((Plan::Miss, _)) => return Box::pin(self.fetch_shared(miss, turn.first())).await,
            Some((_, found)) => {
                drop(turn);
                return self.handle_cached(&found).await;
            }
        }
        Break(Box::pin(self.fetch_alone(miss.reason())).await)
    }

    /// Fetches from the source that the route names. Equal requests wait for `gate`, the cache lock.
    async fn fetch_shared(self, miss: Miss, gate: Option<Gate>) -> Step {
        let mut by_name = if self.takes_by_name() { miss.by_name } else { ByName::Never };
        let fetched = loop {
            match self.fetch(by_name).await {
                Ok(fetched) if fetched.facts.fetch_alone => {
                    drop(gate.inspect(Gate::release_waiters));
                    return Break(Box::pin(self.fetch_alone(miss.reason())).await);
                }
                Ok(fetched) if fetched.facts.record.is_some() => {
                    if let Some((found, withheld)) = self.adopt(fetched, by_name).await {
                        drop(gate);
                        return Box::pin(self.handle_withheld(&found, withheld, miss.reason())).await;
                    }
                    by_name = ByName::Never;
                }
                fetched => break fetched,
            }
        };
        if let (Some(gate), Ok(Fetched { response, .. })) = (&gate, &fetched)
            && decision::releases_waiters(&self.request.http, response.status(), response.headers())
        {
            gate.release_waiters();
        }
        Break(self.handle_fetched(fetched, miss.reason()).await.map(|mut served| {
            // An index gets its record only at its end, so the other readers wait for its body.
            let is_index = matches!(served.outcome, Outcome::Miss(_))
                && !served.response.headers().contains_key(header::CONTENT_LENGTH);
            if is_index && let Some(gate) = gate {
                served.response = served.response.map(|body| holding(body, gate));
            }
            served
        }))
    }

    /// Goes straight to the origin, or tells the asking peer to do so.
    async fn fetch_alone(self, miss: Reason) -> Answer {
        if self.request.can_fetch_alone {
            let mut served =
                Served::new(Outcome::Bypass(Reason::Status), StatusCode::NO_CONTENT.into_response());
            served.facts.fetch_alone = true;
            return Ok(served);
        }
        let fetched = self.cache.upstream.relay(self.request, Body::empty()).await;
        self.handle_fetched(fetched, miss).await
    }

    /// Notes what a new response tells about the cached one, and answers with it.
    async fn handle_fetched(self, mut fetched: FetchResult, miss: Reason) -> Answer {
        let Self { cache, request, .. } = self;
        if let Ok(fetched) = &mut fetched
            && let Some(record) = cache.records.lookup(&request.http).await
        {
            observe(cache, request, &record, &Verdict::Forward, fetched).await;
        }
        self.handle_response(fetched, miss).await
    }

    /// Sends the client's request upstream. It has a timeout if there is a stand-in: the node for a login, or a peer with a copy.
    async fn fetch(self, by_name: ByName) -> FetchResult {
        let is_login = self.login_during_outage().is_some();
        let Self { cache, request, .. } = self;
        let fetch = || {
            let cache = Arc::clone(cache);
            let request = Arc::clone(request);
            async move { cache.upstream.fetch(&request, by_name).await }
        };
        let is_head = request.http.method == Method::HEAD;
        // Other requests find the holders through their distribution tree.
        let has_no_tree = is_head || request.http.is_index() && !cache.records.may_collapse(&request.http);
        let holders = if has_no_tree { cache.upstream.holders(request).await } else { Vec::new() };
        if !is_login && holders.is_empty() {
            return fetch().await;
        }
        if is_head
            && decision::may_have_lifetime(&request.http)
            && let Some(cached) = cache.upstream.ask_holders(request, &holders).await
        {
            return Ok(cached);
        }
        let fetched = request.site.state.health.guard(fetch()).await;
        if is_login
            || fetched.as_ref().is_ok_and(|fetched| !decision::is_unavailable(fetched.response.status()))
        {
            return fetched;
        }
        match cache.upstream.ask_holders(request, &holders).await {
            Some(stale) => Ok(stale),
            None if matches!(fetched, Err(UpstreamError::Timeout(_))) => fetch().await,
            None => fetched,
        }
    }

    /// Answers with the result of the client's own request. During an outage, the node stands in for the login of a registry.
    async fn handle_response(self, fetched: FetchResult, miss: Reason) -> Answer {
        let outage = match &fetched {
            Ok(fetched) => decision::is_unavailable(fetched.response.status()).then_some(Reason::OriginError),
            Err(error) => Some(error.reason()),
        };
        if let Some((reason, response)) =
            outage.and_then(|reason| Some((reason, self.login_during_outage()?)))
        {
            return Ok(Served::new(Outcome::Stale(reason), response));
        }
        self.admit(fetched?, miss).await
    }

    fn login_during_outage(self) -> Option<Response> {
        let basic = self.request.site.server.as_ref()?.basic_challenge.get();
        let (status, headers, body) = registry::login_during_outage(&self.request.http, basic)?;
        Some(respond(status, headers, body.into()))
    }
}
