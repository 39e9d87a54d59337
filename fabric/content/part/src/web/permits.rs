//! The recent permissions of one origin. They spare a revalidation (`remember_s`, `honor_max_age`), or bridge an outage (`grace_s`).

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use axum::http::{HeaderMap, Method, header};
use fabric_content::Object;
use fabric_web::decision::{Confirmation, Selection};
use fabric_web::fields::{self, directive, has_directive};
use fabric_web::{Record, Request, Rules};
use naming::{Digest, Name};
use quick_cache::sync::Cache;

/// Entries of each table. The least used ones are evicted.
const MAX_PERMITS: usize = 16_384;
const MAX_CONFIRMATIONS: usize = 100_000;
/// The initial size in bytes of the buffer in which a request is hashed.
const USUAL_REQUEST: usize = 1024;

pub(super) struct Permits {
    remember: Duration,
    /// By the client's address and the digest of its request. `None` without `remember_s`.
    permits: Option<Cache<(IpAddr, Digest), Arc<Permit>>>,
    /// By the [fingerprint](Request::fingerprint) of a request. `None` if no setting uses them.
    confirmations: Option<Cache<Digest, Confirmed>>,
    /// Rises with each write through this node, which ends all earlier permissions.
    generation: AtomicU64,
}

/// The moment before a request went to the origin. A permission counts from then, not from the response.
#[derive(Clone, Copy)]
pub(super) struct Stamp {
    time: Instant,
    generation: u64,
}

/// A response that the same client gets again for the same request.
pub(super) struct Permit {
    pub(super) selection: Selection,
    pub(super) verified: Option<Object>,
    pub(super) headers: HeaderMap,
    stamp: Stamp,
}

#[derive(Clone)]
struct Confirmed {
    object: Name,
    lifetime: Duration,
    stamp: Stamp,
}

impl Permits {
    pub(super) fn new(remember: Duration, rules: &Rules) -> Self {
        let is_used = rules.honor_max_age || !rules.grace.is_zero();
        Self {
            remember,
            permits: (!remember.is_zero()).then(|| Cache::new(MAX_PERMITS)),
            confirmations: is_used.then(|| Cache::new(MAX_CONFIRMATIONS)),
            generation: AtomicU64::new(0),
        }
    }

    pub(super) fn now(&self) -> Stamp {
        Stamp { time: Instant::now(), generation: self.generation.load(Ordering::SeqCst) }
    }

    /// Ends all permissions.
    pub(super) fn invalidate(&self) {
        self.generation.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns the permit for a request, if `remember_s` has not passed.
    pub(super) fn permit(&self, request: &Request, client: IpAddr, now: Stamp) -> Option<Arc<Permit>> {
        let permit = self.permits.as_ref()?.get(&(client, key(request)?))?;
        (now.since(permit.stamp)? < self.remember).then_some(permit)
    }

    /// Returns the origin's last confirmation of a record for the same credentials.
    pub(super) fn confirmation(
        &self,
        request: &Request,
        record: &Record,
        now: Stamp,
    ) -> Option<Confirmation> {
        let last = self.confirmations.as_ref()?.get(&request.fingerprint())?;
        (last.object == record.object.name)
            .then_some(Confirmation { age: now.since(last.stamp)?, lifetime: last.lifetime })
    }

    /// Notes that the origin has confirmed a record for a request, in a response with this freshness `lifetime`.
    pub(super) fn confirm(&self, request: &Request, record: &Record, lifetime: Duration, stamp: Stamp) {
        if let Some(confirmations) = &self.confirmations {
            let confirmed = Confirmed { object: record.object.name.clone(), lifetime, stamp };
            confirmations.insert(request.fingerprint(), confirmed);
        }
    }

    /// Ends the grace period and the freshness lifetime of this URL for the request's credentials.
    pub(super) fn revoke(&self, request: &Request) {
        self.confirmations.iter().for_each(|confirmations| _ = confirmations.remove(&request.fingerprint()));
    }

    /// Remembers a response for its client, unless it is meant for one use.
    pub(super) fn remember(
        &self,
        request: &Request,
        client: IpAddr,
        (selection, verified): (&Selection, &Option<Object>),
        fresh: &HeaderMap,
        stamp: Stamp,
    ) -> Option<()> {
        let (permits, key) = (self.permits.as_ref()?, key(request)?);
        // Copies the headers: the originals point into the connection's read buffer, and would keep all of it alive.
        let mut headers = fields::decode(fields::encode(&selection.headers(fresh)))?;
        headers.remove(fabric_web::outcome::CACHE_STATUS);
        let is_reusable =
            !headers.contains_key(header::SET_COOKIE) && !has_directive(&headers, &["no-cache", "no-store"]);
        let permit = Permit { selection: selection.clone(), verified: verified.clone(), headers, stamp };
        is_reusable.then(|| permits.insert((client, key), Arc::new(permit)))
    }
}

impl Stamp {
    /// Returns the time since an earlier stamp. `None` if a write lies between them.
    fn since(self, earlier: Self) -> Option<Duration> {
        (self.generation == earlier.generation).then(|| self.time.saturating_duration_since(earlier.time))
    }
}

/// Returns the digest of a whole request. `None` if the request must reach the origin.
fn key(request: &Request) -> Option<Digest> {
    let reloads = has_directive(&request.headers, &["no-cache"])
        || directive(&request.headers, "max-age") == Some(Duration::ZERO);
    if reloads || request.method != Method::GET {
        return None;
    }
    let texts = [&request.node, &request.front, &request.path, request.query()].map(str::as_bytes);
    let headers =
        request.headers.iter().flat_map(|(name, value)| [name.as_str().as_bytes(), value.as_bytes()]);
    let mut lines = Vec::with_capacity(USUAL_REQUEST);
    for line in texts.into_iter().chain(headers) {
        lines.extend_from_slice(line);
        lines.push(b'\n');
    }
    Some(Digest::of(&lines))
}
