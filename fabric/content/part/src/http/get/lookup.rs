//! The first two phases: finds the entry for a request, and takes the cache lock after a miss.

use std::sync::Arc;

use axum::http::Method;
use fabric_content::Object;
use fabric_web::decision::{self, MAX_UNSHARED_BYTES};
use fabric_web::{Body, Reason, Record, fields};

use super::Phase;
use super::fetch::Fetch;
use super::revalidate::Candidate;
use crate::http::access::CacheEntry;
use crate::http::cache::Cache;
use crate::http::cache::lock::{CLIENT_TIMEOUT, Turn};
use crate::http::earlier;
use crate::http::locator::lookahead;
use crate::http::request::ClientRequest;

/// Maximum number of misses after which one request may still wait for another reader or take a body by name.
/// Both can yield an outdated version and so another miss; the limit ends that loop.
const MAX_SHARED_MISSES: usize = 2;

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
    pub(super) fn reason(&self) -> Reason {
        match self {
            Self::NotCached => Reason::NotCached,
            Self::Replaced { .. } | Self::Unconfirmed { .. } => Reason::Changed,
        }
    }

    /// Whether `entry` has the very object that the origin failed to confirm in the revalidation that caused this miss.
    pub(super) fn rules_out(&self, entry: &CacheEntry) -> bool {
        matches!(self, Self::Replaced { old, .. } | Self::Unconfirmed { old } if *old == entry.cached.selection.record.object)
    }
}

/// A miss, and the result of its attempt to take the cache lock.
pub(super) struct Wait {
    pub(super) miss: Miss,
    pub(super) turn: Turn,
}

/// Returns the cached entry for a request: from its URL's record, or else from a body with the same digest under another URL.
pub(super) async fn lookup(cache: &Cache, request: &ClientRequest) -> Option<CacheEntry> {
    match stored_record(cache, request).await {
        Some(record) => entry(cache, request, record).await,
        None => Box::pin(borrowed_entry(cache, request)).await,
    }
}

/// Returns the record of the request's URL that matches its variant. If there is none, tries the cache keys of earlier releases.
pub(super) async fn stored_record(cache: &Cache, request: &ClientRequest) -> Option<Arc<Record>> {
    match cache.records.lookup(&request.http).await {
        Some(record) => Some(record),
        None => Box::pin(earlier::migrate(&*cache.store, &cache.records, request)).await,
    }
}

/// Selects the requested range of `record`, and looks up how much of it is cached. Returns `None` if only the origin can answer the request.
pub(super) async fn entry(cache: &Cache, request: &ClientRequest, record: Arc<Record>) -> Option<CacheEntry> {
    let selection = decision::select(&request.http, &record.rebased(&request.http))?;
    let ranges = cache.locator.locate(request, &selection, lookahead(&selection)).await;
    Some(cache.access.entry(request, selection, ranges))
}

/// Returns an entry with a body that was cached under another URL, if the request's body is known to have the same digest.
pub(super) async fn borrowed_entry(cache: &Cache, request: &ClientRequest) -> Option<CacheEntry> {
    let http = &request.http;
    if http.method != Method::GET {
        return None;
    }
    let verified = cache.locator.verified(request, cache.records.expected(http)).await?;
    let mut record = verified.borrowed_by(http)?;
    // Let a blob inherit the public flag of the cached copy. Images share layers, and a client pulls each layer from only one repository.
    record.is_public = http.rules.is_blob(&http.path) && cache.records.is_public(&verified.object).await;
    let mut entry = entry(cache, request, Arc::new(record)).await?;
    entry.cached.is_borrowed = true;
    Some(entry)
}

/// Returns the phase after a lookup. After a `wait`, another reader may have cached the entry.
pub(super) fn next_phase(
    cache: &Cache,
    request: &ClientRequest,
    entry: Option<CacheEntry>,
    wait: Option<Wait>,
) -> Phase {
    let Some(Wait { miss, turn }) = wait else {
        return entry
            .map_or(Phase::Lock(Miss::NotCached), |entry| Candidate::from(entry).check_or_miss(request));
    };
    match entry.filter(|entry| !miss.rules_out(entry)) {
        Some(entry) if decision::is_usable(&request.http, &entry.cached) => Phase::Check(entry.into()),
        None if matches!(turn, Turn::Released) && request.origin.is_own() => {
            Phase::FetchDirectly(miss.reason())
        }
        _ => Phase::Fetch(Fetch::new(cache, request, &miss, turn.into_lock())),
    }
}

/// Takes the cache lock or waits for its holder. A request that cannot share a response skips the lock and is sent upstream at once.
/// `misses` is the number of times that this request has missed, including this time.
pub(super) async fn lock(cache: &Cache, request: &ClientRequest, miss: Miss, misses: usize) -> Phase {
    let http = &request.http;
    // From the request's second miss on, go straight to the origin if the body is small and the request has credentials. The origin may send each
    // user a different body, so waiting for another reader would not help.
    let may_be_personal = matches!(&miss, Miss::Replaced { new, .. } if new.length <= MAX_UNSHARED_BYTES)
        && !http.is_anonymous();
    if misses > 1 && may_be_personal && request.origin.is_own() {
        return Phase::FetchDirectly(miss.reason());
    }
    if misses > MAX_SHARED_MISSES {
        return Phase::Fetch(Fetch::new(cache, request, &miss, None).revalidated());
    }
    if http.method != Method::GET || request.login_stand_in().is_some() || !cache.records.may_collapse(http) {
        return Phase::Fetch(Fetch::new(cache, request, &miss, None));
    }
    let turn = cache.locks.acquire(&http.key, fields::range(&http.headers), CLIENT_TIMEOUT).await;
    earlier::adopt_object(&*cache.store, &cache.upstream, request).await;
    Phase::Lookup(Some(Wait { miss, turn }))
}
