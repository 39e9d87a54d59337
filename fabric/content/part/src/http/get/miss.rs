//! The states of a request whose bytes must be fetched.
//!
//! ```text
//!  Missed ─► Coalescing ─► Fetching ─► Answered
//!                │             └─► Adopted: a peer sends the body by name
//!                └─► Cached: another reader has fetched it
//! ```
//!
//! `Cached` and `Adopted` still need the origin's permission, and lead back to `Missed` if it has another version.
//! A request that cannot share a response leaves for `Alone`.

use axum::http::{Method, header};
use fabric_content::Object;
use fabric_web::decision::{self, MAX_UNSHARED_BYTES, Plan};
use fabric_web::{Body, Outcome, Reason, fields};

use super::adopt::Withheld;
use super::authorize::Authorization;
use super::earlier;
use super::fetch::FetchResult;
use super::serve::{Answer, Found, Get, not_cached};
use crate::http::cache::gate::{self, Gate, Turn};
use crate::http::caller::{ByName, Role};
use crate::http::message::fetched::Fetched;
use crate::http::message::response::holding;

/// Maximum number of times that a miss waits for another reader or takes a body by name. Either may bring an outdated version.
const MAX_SHARED_ROUNDS: usize = 2;

pub(super) enum State {
    /// The cache has no bytes that the request may get.
    Missed(Miss),
    /// The request takes the cache lock, or waits for an equal request that has it.
    Coalescing(Miss),
    /// Another reader has brought a record.
    Cached(Found),
    /// The request goes to the source that its route names. Equal requests wait for `gate`, the cache lock.
    Fetching {
        reason: Reason,
        by_name: ByName,
        gate: Option<Gate>,
    },
    /// A peer's body is arriving, and nobody has authorized the client for it.
    Adopted {
        reason: Reason,
        found: Found,
        body: Box<Withheld>,
    },
    /// The request goes straight to the origin.
    Alone(Reason),
    Answered(Answer),
}

/// The cause of a miss.
pub(super) enum Miss {
    NotCached,
    /// The origin has the body `new` for this client, in place of the cached object.
    Replaced {
        old: Object,
        new: Body,
    },
    /// The origin has not confirmed the cached object, and has named no other version.
    Unconfirmed {
        old: Object,
    },
}

impl Miss {
    fn reason(&self) -> Reason {
        match self {
            Self::NotCached => Reason::NotCached,
            Self::Replaced { .. } | Self::Unconfirmed { .. } => Reason::Changed,
        }
    }

    fn rules_out(&self, object: &Object) -> bool {
        matches!(self, Self::Replaced { old, .. } | Self::Unconfirmed { old } if old == object)
    }
}

impl Get<'_> {
    /// Takes a request from one state to the next, until it is answered.
    pub(super) async fn handle_miss(self, mut state: State) -> Answer {
        let mut round = 0;
        loop {
            state = match state {
                State::Missed(miss) => {
                    round += 1;
                    self.begin_round(miss, round)
                }
                State::Coalescing(miss) => self.coalesce(miss).await,
                State::Cached(found) => Box::pin(self.handle_cached(&found)).await,
                State::Fetching { reason, by_name, gate } => {
                    Box::pin(self.fetch_shared(reason, by_name, gate)).await
                }
                State::Adopted { reason, found, body } => {
                    Box::pin(self.handle_adopted(reason, &found, *body)).await
                }
                State::Alone(reason) => State::Answered(Box::pin(self.fetch_alone(reason)).await),
                State::Answered(answer) => return answer,
            };
        }
    }

    /// Decides whether a miss waits for an equal request, or sends its own. The first `round` is 1.
    fn begin_round(self, miss: Miss, round: usize) -> State {
        let Self { cache, request, .. } = self;
        if request.caller.role() == Role::Holder {
            return State::Answered(Ok(not_cached()));
        }
        // Another reader's response was of no use, and the next one would probably be no better.
        if round > 1 && self.may_be_personal(&miss) && request.site.server.is_some() {
            return State::Alone(miss.reason());
        }
        if round > MAX_SHARED_ROUNDS {
            return State::Fetching { reason: miss.reason(), by_name: ByName::Never, gate: None };
        }
        if request.http.method != Method::GET
            || self.login_during_outage().is_some()
            || !cache.records.may_collapse(&request.http)
        {
            return self.fetching(&miss, None);
        }
        State::Coalescing(miss)
    }

    /// Whether the origin has another small body for these credentials. It may have one for each user.
    fn may_be_personal(self, miss: &Miss) -> bool {
        matches!(miss, Miss::Replaced { new, .. } if new.length <= MAX_UNSHARED_BYTES)
            && !self.request.http.is_anonymous()
    }

    async fn coalesce(self, miss: Miss) -> State {
        let Self { cache, request, .. } = self;
        let turn = self.wait_for_turn().await;
        earlier::adopt(cache, request).await;
        let is_released = matches!(turn, Turn::Released) && request.site.server.is_some();
        // Another reader may have had its response meanwhile.
        let found =
            self.lookup().await.filter(|found| !miss.rules_out(&found.cached.selection.record.object));
        let Some(found) = found else {
            return if is_released {
                State::Alone(miss.reason())
            } else {
                self.fetching(&miss, turn.first())
            };
        };
        // A cached 404 or redirect has no bytes to share.
        let is_empty = found.cached.selection.range.is_empty();
        match decision::plan(&request.http, &found.cached) {
            Plan::Miss => self.fetching(&miss, turn.first()),
            Plan::Revalidate(_) if is_released && is_empty && request.caller.can_fetch_alone() => {
                State::Alone(miss.reason())
            }
            _ => State::Cached(found),
        }
    }

    /// Takes the cache lock, or waits for its holder.
    async fn wait_for_turn(self) -> Turn {
        let Self { cache, request, .. } = self;
        let enter =
            |within| cache.gates.enter(&request.http.key, fields::range(&request.http.headers), within);
        let turn = enter(gate::CLIENT_TIMEOUT).await;
        if matches!(turn, Turn::TimedOut)
            && request.caller.is_peer()
            && cache.upstream.sources(request).leads_to_peer(request.first_byte())
        {
            return enter(gate::PEER_TIMEOUT).await;
        }
        turn
    }

    /// Returns [`State::Fetching`], with the versions that a peer may send by name.
    fn fetching(self, miss: &Miss, gate: Option<Gate>) -> State {
        let by_name = match miss {
            _ if !self.takes_by_name() => ByName::Never,
            Miss::NotCached if self.request.caller.by_name() == ByName::Never => ByName::Any,
            Miss::NotCached => self.request.caller.by_name(),
            Miss::Replaced { new, .. } => ByName::Version(new.version()),
            Miss::Unconfirmed { .. } => ByName::Never,
        };
        State::Fetching { reason: miss.reason(), by_name, gate }
    }

    async fn fetch_shared(self, reason: Reason, by_name: ByName, gate: Option<Gate>) -> State {
        match self.fetch(by_name).await {
            Ok(fetched) if fetched.facts.fetch_alone => {
                if let Some(gate) = gate {
                    gate.release_waiters();
                }
                State::Alone(reason)
            }
            Ok(fetched) if fetched.facts.record.is_some() && self.request.http.method == Method::HEAD => {
                match self.borrow_record(fetched).await {
                    Some(found) => State::Cached(found),
                    None => State::Fetching { reason, by_name: ByName::Never, gate },
                }
            }
            Ok(fetched) if fetched.facts.record.is_some() => match self.adopt(fetched, by_name).await {
                Some((found, body)) => State::Adopted { reason, found, body: Box::new(body) },
                None => State::Fetching { reason, by_name: ByName::Never, gate },
            },
            Ok(outdated) if self.predates_purge(&outdated) => {
                drop(outdated);
                let fetched =
                    Box::pin(self.cache.upstream.relay(self.request, axum::body::Body::empty())).await;
                State::Answered(self.answer_and_unlock(fetched, reason, gate).await)
            }
            fetched => State::Answered(self.answer_and_unlock(fetched, reason, gate).await),
        }
    }

    /// Answers with a new response, and holds the cache lock until the waiting readers can find its record.
    async fn answer_and_unlock(self, fetched: FetchResult, reason: Reason, gate: Option<Gate>) -> Answer {
        if let (Some(gate), Ok(Fetched { response, .. })) = (&gate, &fetched)
            && decision::releases_waiters(&self.request.http, response.status(), response.headers())
        {
            gate.release_waiters();
        }
        let mut served = self.handle_fetched(fetched, reason).await?;
        // An index gets its record only at its end, so the other readers wait for its body.
        let is_index = matches!(served.outcome, Outcome::Miss(_))
            && !served.response.headers().contains_key(header::CONTENT_LENGTH);
        if is_index && let Some(gate) = gate {
            served.response = served.response.map(|body| holding(body, gate));
        }
        Ok(served)
    }

    async fn handle_adopted(self, reason: Reason, found: &Found, body: Withheld) -> State {
        match self.authorize(found).await {
            Authorization::Allowed(allowed) => State::Answered(self.release(body, allowed, reason).await),
            other => {
                drop(body);
                self.handle_unconfirmed(found, other).await
            }
        }
    }

    /// Continues a request whose cached body was not confirmed.
    pub(super) async fn handle_unconfirmed(self, found: &Found, authorization: Authorization) -> State {
        let old = found.cached.selection.record.object.clone();
        match authorization {
            Authorization::Forward(fetched, reason) => State::Answered(self.admit(fetched, reason).await),
            // A peer may not have seen the withdrawal, and would still serve the body.
            Authorization::Withdrawn
                if self.request.site.server.is_some() && self.request.caller.role() != Role::Holder =>
            {
                State::Alone(Reason::Changed)
            }
            Authorization::Outdated(Some(new)) => State::Missed(Miss::Replaced { old, new }),
            // In an outage a peer may reach the origin, or may serve the request by its own rules.
            Authorization::Outdated(None) | Authorization::Withdrawn | Authorization::Unavailable(..) => {
                State::Missed(Miss::Unconfirmed { old })
            }
            Authorization::Allowed(_) | Authorization::Missing => State::Missed(Miss::NotCached),
        }
    }
}
