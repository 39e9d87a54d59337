//! `GET` and `HEAD`: takes a request through its phases. [`step`] lists them in their order.
//!
//! | module | contents |
//! |---|---|
//! | `lookup` | finds the entry for a request, and takes the cache lock after a miss |
//! | `revalidate` | gets the permission for an entry: by a proof, or from the origin |
//! | `gap` | requests the first missing bytes of an entry, which revalidates it too |
//! | `fetch` | sends the client's own request to a peer or the origin |
//! | `adopt` | takes a body that a peer sends by name |
//! | `store`, `index` | caches a new response while it passes |
//! | `respond` | makes the response |
//! | `peer` | the entry point for the requests of other nodes |
//! | `background` | revalidations that no client waits for |
//! | `repeat` | repeats a failed request before stale content stands in |
//! | `running_time` | a timeout that a freeze of the node does not use up |

mod adopt;
mod background;
mod fetch;
mod gap;
mod index;
mod lookup;
mod peer;
pub(super) mod repeat;
mod respond;
mod revalidate;
mod running_time;
mod store;

use std::sync::Arc;

use fabric_content::read::ReadError;
use fabric_content::sources::{AttemptError, Remedy};
use fabric_web::{Outcome, Reason};

use super::cache::Cache;
use super::cache::lock::CacheLock;
use super::message::answer::{Answer, CacheResponse};
use super::message::error::UpstreamError;
use super::message::fetched::Fetched;
use super::request::ClientRequest;
use super::retry_policy::remedy_of_status;
use fetch::Fetch;
use lookup::{Miss, Wait};
use respond::Serve;
use revalidate::Candidate;

/// The next step in answering a `GET` or `HEAD`.
enum Phase {
    /// Find the entry for the request. A [`Wait`] means that the request has missed before, and holds the cache lock or has waited for it.
    Lookup(Option<Wait>),
    /// Take the cache lock, or wait for its holder, which is a request for the same URL and range.
    Lock(Miss),
    /// Look for a proof that lets the client have the entry without a request to the origin.
    Check(Candidate),
    /// Ask the origin whether the client may have an entry.
    Revalidate(Candidate),
    /// Request the first missing bytes of an entry. If the origin answers, that is the revalidation.
    FetchGap(Candidate),
    /// Send the request to the nearest source: a peer, or the origin.
    Fetch(Fetch),
    /// Send the request to the origin, bypassing the peers' caches. The [`Reason`] is reported as the cause of the miss.
    FetchDirectly(Reason),
    /// Cache a new response. The [`Reason`] is reported as the cause of the miss.
    /// The cache lock is held until the requests that wait for it can find the new record.
    Store(Box<Fetched>, Reason, Option<CacheLock>),
    /// Answer from the cache, once the request has a permission to read the bytes.
    Serve(Serve),
    /// Pass on a response that cannot be cached. The [`Reason`] says why.
    Pass(Box<Fetched>, Reason),
    /// Reading the body failed before the status line was sent. Relay the request to the origin, or answer 502 after a digest mismatch.
    Recover(ReadError),
    Done(Answer),
}

/// Takes a request from one phase to the next. `misses` counts its visits to [`Phase::Lock`].
async fn step(cache: &Arc<Cache>, request: &Arc<ClientRequest>, phase: Phase, misses: &mut usize) -> Phase {
    // The futures of a miss are large. They are boxed so that they do not enlarge the future of a hit.
    match phase {
        Phase::Lookup(wait) => lookup::next_phase(cache, request, lookup::lookup(cache, request).await, wait),
        Phase::Lock(miss) => {
            *misses += 1;
            Box::pin(lookup::lock(cache, request, miss, *misses)).await
        }
        Phase::Check(candidate) => revalidate::check(cache, request, candidate).await,
        Phase::Revalidate(candidate) => Box::pin(revalidate::revalidate(cache, request, candidate)).await,
        Phase::FetchGap(candidate) => Box::pin(gap::fetch(cache, request, candidate)).await,
        Phase::Fetch(fetch) => Box::pin(fetch::fetch(cache, request, fetch)).await,
        Phase::FetchDirectly(reason) => Box::pin(fetch::fetch_directly(cache, request, reason, None)).await,
        Phase::Store(fetched, reason, lock) => {
            Box::pin(store::store(cache, request, *fetched, reason, lock)).await
        }
        Phase::Serve(serve) => respond::serve(cache, request, serve).await,
        Phase::Pass(fetched, reason) => {
            Phase::Done(Box::pin(respond::pass(cache, request, *fetched, reason)).await)
        }
        Phase::Recover(error) => Phase::Done(Box::pin(respond::recover(cache, request, error)).await),
        done @ Phase::Done(_) => done,
    }
}

/// Runs the phases of a client's request, from `phase` on.
async fn run(cache: &Arc<Cache>, request: &Arc<ClientRequest>, mut phase: Phase) -> Answer {
    let mut misses = 0;
    loop {
        phase = match step(cache, request, phase, &mut misses).await {
            Phase::Done(answer) => return answer,
            next => next,
        };
    }
}

/// Runs the phases from `phase` on, with the loop for peers or the one for clients.
async fn enter(cache: &Arc<Cache>, request: &Arc<ClientRequest>, phase: Phase) -> Answer {
    match request.caller.peer() {
        Some(peer) => Box::pin(peer::run(cache, request, peer, phase)).await,
        None => Box::pin(run(cache, request, phase)).await,
    }
}

/// Answers a request that may use the cache.
///
/// A transient failure is retried only if the origin has already answered this request, for example in a revalidation. Otherwise the client would
/// have met the same failure without the cache.
pub(super) async fn answer(cache: &Arc<Cache>, request: &Arc<ClientRequest>) -> Answer {
    let attempt = || async move {
        let answer = enter(cache, request, Phase::Lookup(None)).await;
        let remedy = match &answer {
            _ if !request.retry_policy.is_answered() => Remedy::GiveUp,
            Err(UpstreamError::Transport(_)) => Remedy::Retry(None),
            Ok(CacheResponse {
                outcome: Outcome::Bypass(Reason::OriginError | Reason::Unreadable),
                response,
                ..
            }) => remedy_of_status(response, request.origin.clock),
            _ => Remedy::GiveUp,
        };
        match remedy {
            Remedy::GiveUp => Ok(answer),
            remedy => Err(AttemptError { error: Box::new(answer), remedy }),
        }
    };
    request.retries().run(attempt).await.unwrap_or_else(|last| *last)
}

/// Answers a request from the cache alone, because the origin is unavailable. Returns `None` if no entry may be served stale.
pub(super) async fn answer_stale(
    cache: &Arc<Cache>,
    request: &Arc<ClientRequest>,
    reason: Reason,
) -> Option<Answer> {
    let entry = lookup::lookup(cache, request).await?;
    let permission = cache.access.check_outage(request, &entry.cached).await?;
    if reason == Reason::Timeout {
        background::revalidate_later(cache, request, &entry.cached);
    }
    let phase =
        Phase::Serve(Candidate::from(entry).serve_by_proof(request, permission, Outcome::Stale(reason)));
    Some(enter(cache, request, phase).await)
}
