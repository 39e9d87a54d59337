//! The recent permissions of one origin. They spare a revalidation (`remember_s`), or bridge an outage (`grace_s`).

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use axum::http::{HeaderMap, Method};
use fabric_web::decision::Selection;
use fabric_web::permit::{self, Class, is_reusable};
use fabric_web::{Record, Request, Rules, fields, name, registry};
use naming::{Digest, Name};
use node_budget::limit;
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use tokio::time::Instant;

use crate::http::clock::WallClock;

/// Entries of each table. The least used ones are evicted.
const MAX_PERMITS: usize = 16_384;
const MAX_CONFIRMATIONS: usize = 100_000;
/// Maximum number of classes for which one scope has permissions. A further one replaces the oldest.
const MAX_CLASSES: usize = 8;
/// The number of slots that note writes. A write also ends the permits of the other paths in its slot.
const WRITE_SLOTS: usize = 16_384;

pub(crate) struct Permits {
    remember: Duration,
    clock: WallClock,
    /// By the client's address and the [key](permit::key) of its request. `None` without `remember_s`.
    permits: Option<Cache<(IpAddr, Digest), Arc<Permit>>>,
    /// The permissions for repositories and folders. `None` without `remember_s`, or if the origin has neither.
    scopes: Option<Cache<Scope, Arc<Mutex<Vec<Permission>>>>>,
    /// By the [fingerprint](Request::fingerprint) of a request. `None` without `grace_s`.
    confirmations: Option<Cache<Digest, Confirmed>>,
    /// Rises with each write through this node, and with each purge. Either ends all grace periods.
    generation: AtomicU64,
    /// The generation that began with the last purge.
    purged: AtomicU64,
    /// The generation that began with the last write, by a hash of the path. Unlike a table of paths, it forgets no write.
    /// It is empty without `remember_s`.
    written: Box<[AtomicU64]>,
}

/// One reader in one repository or folder.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Scope {
    client: IpAddr,
    /// The result of [`permit::scope`].
    fingerprint: Digest,
}

/// The origin's permission to read one class of the files in a [`Scope`].
struct Permission {
    class: Class,
    stamp: Stamp,
    ttl: Duration,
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
        let remembers = !remember.is_zero();
        let has_scopes = rules.is_registry || !rules.permission_folders.is_empty();
        let slots = if remembers { WRITE_SLOTS } else { 0 };
        Self {
            remember,
            clock,
            permits: remembers.then(|| Cache::new(limit::scaled_len(MAX_PERMITS))),
            scopes: (remembers && has_scopes).then(|| Cache::new(limit::scaled_len(MAX_PERMITS))),
            confirmations: (!rules.grace.is_zero()).then(|| Cache::new(limit::scaled_len(MAX_CONFIRMATIONS))),
            generation: AtomicU64::new(0),
            purged: AtomicU64::new(0),
            written: (0..slots).map(|_| AtomicU64::new(0)).collect(),
        }
    }

    pub(crate) fn now(&self) -> Stamp {
        Stamp { time: Instant::now(), generation: self.generation.load(Ordering::SeqCst) }
    }

    /// Ends all permissions.
    pub(crate) fn invalidate(&self) {
        self.purged.fetch_max(self.next_generation(), Ordering::SeqCst);
    }

    /// Ends all grace periods, and the permissions for the path of a cache key, with any query.
    pub(crate) fn note_write(&self, key: &Name) {
        let generation = self.next_generation();
        if let Some(slot) = self.write_slot(key) {
            slot.fetch_max(generation, Ordering::SeqCst);
        }
    }

    fn next_generation(&self) -> u64 {
        self.generation.fetch_add(1, Ordering::SeqCst) + 1
    }

    fn write_slot(&self, key: &Name) -> Option<&AtomicU64> {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(name::path_of(key.as_name()));
        self.written.get(hash as usize % WRITE_SLOTS)
    }

    /// Whether a permission that began at `stamp` holds for a request. Its `ttl`, a purge and a write to the request's path end it.
    fn holds(&self, request: &Request, stamp: Stamp, ttl: Duration, now: Stamp) -> bool {
        let is_earlier = |change: &AtomicU64| change.load(Ordering::SeqCst) <= stamp.generation;
        now.time.saturating_duration_since(stamp.time) < ttl
            && is_earlier(&self.purged)
            && self.write_slot(&request.key).is_some_and(is_earlier)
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
        let is_valid =
            permit.object == record.object.name && self.holds(request, permit.stamp, permit.ttl, now);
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

    /// Returns the scope of a request. `connection` is as for [`permit::scope`].
    pub(crate) fn scope(&self, request: &Request, client: IpAddr, connection: Option<u64>) -> Option<Scope> {
        self.scopes.as_ref()?;
        Some(Scope { client, fingerprint: permit::scope(request, connection)? })
    }

    /// Whether a scope has had a permission that no refusal has ended. It may have expired.
    pub(crate) fn has_any(&self, scope: Scope) -> bool {
        self.scopes.as_ref().is_some_and(|scopes| scopes.contains_key(&scope))
    }

    /// Whether the origin has let the reader of a scope read files like the selected one within `remember_s`.
    pub(crate) fn covers(&self, request: &Request, scope: Scope, selection: &Selection, now: Stamp) -> bool {
        let Some(permissions) = self.scopes.as_ref().and_then(|scopes| scopes.get(&scope)) else {
            return false;
        };
        let Some(needed) = permit::needed_class(request, selection, self.clock.now()) else { return false };
        let permissions = permissions.lock();
        permissions
            .iter()
            .any(|known| known.class == needed && self.holds(request, known.stamp, known.ttl, now))
    }

    /// Notes that the origin has let the reader of a scope read files of these classes.
    pub(crate) fn allow(&self, request: &Request, scope: Scope, classes: &[Class], stamp: Stamp) {
        let Some(scopes) = self.scopes.as_ref().filter(|_| !classes.is_empty()) else { return };
        let Ok(permissions) = scopes.get_or_insert_with(&scope, || Ok::<_, !>(Arc::default()));
        let ttl = self.ttl(request);
        let mut permissions = permissions.lock();
        for &class in classes {
            permissions.retain(|known| known.class != class);
            permissions.truncate(MAX_CLASSES - 1);
            permissions.insert(0, Permission { class, stamp, ttl });
        }
    }

    /// Returns the time since the origin last confirmed a record for the same credentials.
    pub(crate) fn confirmed(&self, request: &Request, record: &Record, now: Stamp) -> Option<Duration> {
        let last = self.confirmations.as_ref()?.get(&request.fingerprint())?;
        now.since(last.stamp).filter(|_| last.object == record.object.name)
    }

    /// Notes that the origin has confirmed a record for a request. That begins a grace period.
    pub(crate) fn confirm(&self, request: &Request, record: &Record, stamp: Stamp) {
        if let Some(confirmations) = &self.confirmations {
            confirmations
                .insert(request.fingerprint(), Confirmed { object: record.object.name.clone(), stamp });
        }
    }

    /// Ends the request's permit. For its credentials, also ends the grace period of the URL and all permissions of its scope.
    pub(crate) fn revoke(&self, request: &Request, client: IpAddr, scope: Option<Scope>) {
        if let Some(permits) = &self.permits {
            permits.remove(&(client, permit::key(request)));
        }
        if let Some(confirmations) = &self.confirmations {
            confirmations.remove(&request.fingerprint());
        }
        if let Some((scopes, scope)) = self.scopes.as_ref().zip(scope) {
            scopes.remove(&scope);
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

impl Stamp {
    /// Returns the time since an earlier stamp. `None` if a write or a purge lies between them.
    fn since(self, earlier: Self) -> Option<Duration> {
        (self.generation == earlier.generation).then(|| self.time.saturating_duration_since(earlier.time))
    }
}
