//! The recent permissions of one origin. They spare a revalidation (`remember_s`), or bridge an outage (`grace_s`).

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use axum::http::{HeaderMap, Method, header};
use fabric_web::decision::Selection;
use fabric_web::fields::{self, has_directive};
use fabric_web::{Record, Request, Rules, Sha256, permit, registry};
use naming::{Digest, Name};
use node_budget::limit;
use quick_cache::sync::Cache;
use tokio::time::Instant;

use crate::http::clock::WallClock;

/// Entries of each table. The least used ones are evicted.
const MAX_PERMITS: usize = 16_384;
const MAX_CONFIRMATIONS: usize = 100_000;

pub(crate) struct Permits {
    remember: Duration,
    clock: WallClock,
    /// By the client's address and the [key](permit::key) of its request. `None` without `remember_s`.
    permits: Option<Cache<(IpAddr, Digest), Arc<Permit>>>,
    /// The permissions of a registry, each with its TTL. `None` without `remember_s`.
    repositories: Option<Cache<Scope, (Stamp, Duration)>>,
    /// By the [fingerprint](Request::fingerprint) of a request. `None` without `grace_s`.
    confirmations: Option<Cache<Digest, Confirmed>>,
    /// Rises with each write through this node, which ends all earlier permissions.
    generation: AtomicU64,
}

/// The content of a registry that a permission covers.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Scope {
    client: IpAddr,
    /// The [fingerprint](Request::repository_fingerprint) of the repository and the token.
    repository: Digest,
    /// `None` stands for all blobs. Each manifest counts alone, because a registry may block single images.
    manifest: Option<Sha256>,
}

impl Scope {
    fn of(request: &Request, client: IpAddr, digest: Option<Sha256>) -> Option<Self> {
        let manifest = request.manifest_of().is_some().then_some(digest?);
        Some(Self { client, repository: request.repository_fingerprint()?, manifest })
    }
}

/// The moment before a request went to the origin. A permission counts from then, not from the response.
#[derive(Clone, Copy)]
pub(crate) struct Stamp {
    time: Instant,
    generation: u64,
}

/// The origin's permission for one client to read one version, in any ranges.
pub(crate) struct Permit {
    object: Name,
    /// The headers that the origin sent for this client. A record lacks those that are for one user, such as the ones for CORS.
    pub(crate) headers: HeaderMap,
    stamp: Stamp,
    ttl: Duration,
}

#[derive(Clone)]
struct Confirmed {
    object: Name,
    stamp: Stamp,
}

impl Permits {
    pub(crate) fn new(remember: Duration, rules: &Rules, clock: WallClock) -> Self {
        Self {
            remember,
            clock,
            permits: (!remember.is_zero()).then(|| Cache::new(limit::scaled_len(MAX_PERMITS))),
            repositories: (rules.is_registry && !remember.is_zero())
                .then(|| Cache::new(limit::scaled_len(MAX_PERMITS))),
            confirmations: (!rules.grace.is_zero()).then(|| Cache::new(limit::scaled_len(MAX_CONFIRMATIONS))),
            generation: AtomicU64::new(0),
        }
    }

    pub(crate) fn now(&self) -> Stamp {
        Stamp { time: Instant::now(), generation: self.generation.load(Ordering::SeqCst) }
    }

    /// Ends all permissions.
    pub(crate) fn invalidate(&self) {
        self.generation.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns the permit for a request, if `remember_s` has not passed.
    pub(crate) fn permit(
        &self,
        request: &Request,
        client: IpAddr,
        record: &Record,
        now: Stamp,
    ) -> Option<Arc<Permit>> {
        let permit = self.permits.as_ref()?.get(&(client, permit::key(request)))?;
        let is_valid = permit.object == record.object.name && now.since(permit.stamp)? < permit.ttl;
        (is_valid && permit::may_use(request)).then_some(permit)
    }

    /// Whether a revalidation of this request would give a permit to other ranges of the same client.
    pub(crate) fn would_share(&self, request: &Request, selection: &Selection) -> bool {
        self.permits.is_some()
            && selection.is_range
            && permit::may_use(request)
            && !request.is_signed()
            && is_reusable(&selection.headers(&HeaderMap::new()))
    }

    /// Whether the registry has let this token read in the repository within `remember_s`. It must have served `record` there.
    pub(crate) fn covers(&self, request: &Request, client: IpAddr, record: &Record, now: Stamp) -> bool {
        let Some(repositories) = &self.repositories else { return false };
        let last =
            Scope::of(request, client, record.body.digest()).and_then(|scope| repositories.get(&scope));
        request.digest().is_some()
            && permit::may_use(request)
            && last.is_some_and(|(stamp, ttl)| now.since(stamp).is_some_and(|age| age < ttl))
    }

    /// Returns the time since the origin last confirmed a record for the same credentials.
    pub(crate) fn confirmed(&self, request: &Request, record: &Record, now: Stamp) -> Option<Duration> {
        let last = self.confirmations.as_ref()?.get(&request.fingerprint())?;
        now.since(last.stamp).filter(|_| last.object == record.object.name)
    }

    /// Notes that the origin has confirmed a record for a request.
    pub(crate) fn confirm(&self, request: &Request, client: IpAddr, record: &Record, stamp: Stamp) {
        if let Some(confirmations) = &self.confirmations {
            confirmations
                .insert(request.fingerprint(), Confirmed { object: record.object.name.clone(), stamp });
        }
        if let Some(repositories) = &self.repositories
            && let Some(scope) = Scope::of(request, client, record.body.digest())
        {
            let permission = (stamp, self.ttl(request));
            repositories.insert(scope, permission);
            repositories.insert(Scope { manifest: None, ..scope }, permission);
        }
    }

    /// Ends the request's permit. For its credentials, also ends the grace period of the URL and the permission for its repository.
    /// `digest` is that of the cached body.
    pub(crate) fn revoke(&self, request: &Request, client: IpAddr, digest: Option<Sha256>) {
        if let Some(permits) = &self.permits {
            permits.remove(&(client, permit::key(request)));
        }
        if let Some(confirmations) = &self.confirmations {
            confirmations.remove(&request.fingerprint());
        }
        if let Some(repositories) = &self.repositories
            && let Some(scope) = Scope::of(request, client, digest)
        {
            repositories.remove(&scope);
            repositories.remove(&Scope { manifest: None, ..scope });
        }
    }

    /// Returns `remember_s`, or the time until the request's token expires if that is shorter.
    fn ttl(&self, request: &Request) -> Duration {
        let left = |expiry: SystemTime| expiry.duration_since(self.clock.now()).unwrap_or_default();
        registry::token_expiry(&request.headers).map_or(Duration::MAX, left).min(self.remember)
    }

    /// Remembers a response for its client, unless it is meant for one use.
    pub(crate) fn remember(
        &self,
        request: &Request,
        client: IpAddr,
        selection: &Selection,
        fresh: &HeaderMap,
        stamp: Stamp,
    ) -> Option<()> {
        let permits = self.permits.as_ref()?;
        // An origin may answer a `HEAD` to clients that it gives no body.
        if request.method != Method::GET || !is_reusable(&selection.headers(fresh)) {
            return None;
        }
        // Copies the headers: the originals point into the connection's read buffer, and would keep all of it alive.
        let mut headers = fields::decode(fields::encode(fresh))?;
        headers.remove(fabric_web::outcome::CACHE_STATUS);
        // Azure's clients reject a response with the id of another request.
        headers.remove("x-ms-client-request-id");
        let permit =
            Permit { object: selection.record.object.name.clone(), headers, stamp, ttl: self.ttl(request) };
        permits.insert((client, permit::key(request)), Arc::new(permit));
        Some(())
    }
}

fn is_reusable(response: &HeaderMap) -> bool {
    !response.contains_key(header::SET_COOKIE) && !has_directive(response, &["no-cache", "no-store"])
}

impl Stamp {
    /// Returns the time since an earlier stamp. `None` if a write lies between them.
    fn since(self, earlier: Self) -> Option<Duration> {
        (self.generation == earlier.generation).then(|| self.time.saturating_duration_since(earlier.time))
    }
}
