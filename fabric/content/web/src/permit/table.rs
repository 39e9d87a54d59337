//! The permissions that an origin has given recently. They spare a revalidation (`remember_s`), or bridge an outage (`grace_s`).

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use http::{HeaderMap, header};
use naming::{Digest, Name};
use node_budget::limit;
use parking_lot::Mutex;
use quick_cache::sync::Cache;

use crate::decision::{Cached, Coverage, Selection};
use crate::evidence::{Effects, Evidence, Grant};
use crate::list::{self, List};
use crate::outcome::CACHE_STATUS;
use crate::permit::lists::{Listed, Lists};
use crate::permit::{self, Class};
use crate::{Request, Rules, fields, folder, name, proof, registry};

/// Entries of each table. The least used ones are evicted.
const MAX_PERMITS: usize = 16_384;
const MAX_CONFIRMATIONS: usize = 100_000;
/// The time for which a permission for a folder holds, unless `remember_s` is set.
const FOLDER_TTL: Duration = Duration::from_secs(60);
/// Maximum number of classes for which one scope has permissions. A further one replaces the oldest.
const MAX_CLASSES: usize = 8;
/// The number of slots that note writes. A write also ends the permits of the other paths in its slot.
const WRITE_SLOTS: usize = 16_384;

type PermitTable = Cache<(IpAddr, Digest), Arc<Permit>>;
type ScopeTable = Cache<Scope, Arc<Mutex<Vec<ClassPermit>>>>;

/// The client for which a request is made.
#[derive(Clone, Copy, Debug)]
pub struct Reader {
    /// The client's address.
    pub address: IpAddr,
    /// The number of the client's connection, if it is connected to this node.
    pub connection: Option<u64>,
    /// Whether the request gets and uses permits. A node does not keep them for the clients of its peers.
    pub uses_permits: bool,
}

/// The recent permissions of one origin.
pub struct Permits {
    remember: Duration,
    /// By the client's address and the [key](permit::key) of its request. `None` without `remember_s`.
    permits: Option<PermitTable>,
    /// The permissions for repositories and folders. `None` if the origin has neither, and for a registry without `remember_s`.
    scopes: Option<ScopeTable>,
    lists: Lists,
    /// By the [fingerprint](Request::fingerprint) of a request. `None` without `grace_s`.
    confirmations: Option<Cache<Digest, Confirmed>>,
    /// Rises with each write through this node, and with each purge. Either ends all grace periods.
    generation: AtomicU64,
    /// The generation that began with the last purge.
    purged: AtomicU64,
    /// The generation that began with the last write, by a hash of the path. Unlike a table of paths, it forgets no write.
    /// It is empty if no permission is remembered.
    written: Box<[AtomicU64]>,
}

/// One reader in one repository or folder.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Scope {
    client: IpAddr,
    /// The result of [`permit::scope`].
    fingerprint: Digest,
}

/// The origin's permission to read one class of the files in a [`Scope`].
struct ClassPermit {
    class: Class,
    stamp: Stamp,
    ttl: Duration,
}

/// The moment before a request went to the origin. A permission counts from then, not from the response.
#[derive(Clone, Copy)]
pub struct Stamp {
    pub(super) time: Instant,
    generation: u64,
}

/// The origin's permission for one client to read one version, in any ranges.
pub struct Permit {
    object: Name,
    /// The headers that the origin sent for this client. A record lacks those that are for one user, such as the ones for CORS.
    pub headers: HeaderMap,
    stamp: Stamp,
    ttl: Duration,
}

#[derive(Clone)]
struct Confirmed {
    object: Name,
    stamp: Stamp,
}

impl Permits {
    /// Creates empty tables. `remember_s` is zero if the key is not set.
    pub fn new(remember_s: Duration, rules: &Rules) -> Self {
        let is_implied = remember_s.is_zero() && !rules.permission_folders.is_empty();
        let remember = if is_implied { FOLDER_TTL } else { remember_s };
        let remembers = !remember.is_zero();
        let slots = if remembers { WRITE_SLOTS } else { 0 };
        Self {
            remember,
            // A permit gives hits for files that may have changed, so only the key itself allows it.
            permits: (!remember_s.is_zero()).then(|| Cache::new(limit::scaled_len(MAX_PERMITS))),
            lists: Lists::default(),
            scopes: (remembers && rules.has_scopes()).then(|| Cache::new(limit::scaled_len(MAX_PERMITS))),
            confirmations: (!rules.grace.is_zero()).then(|| Cache::new(limit::scaled_len(MAX_CONFIRMATIONS))),
            generation: AtomicU64::new(0),
            purged: AtomicU64::new(0),
            written: (0..slots).map(|_| AtomicU64::new(0)).collect(),
        }
    }

    /// Returns the stamp for a request that begins now.
    pub fn stamp(&self, now: Instant) -> Stamp {
        Stamp { time: now, generation: self.generation.load(Ordering::SeqCst) }
    }

    /// Ends all permissions.
    pub fn invalidate(&self) {
        self.purged.fetch_max(self.next_generation(), Ordering::SeqCst);
    }

    /// Ends all grace periods, and the permissions for the path of a cache key, with any query.
    pub fn note_write(&self, key: &Name) {
        let generation = self.next_generation();
        if let Some(slot) = self.write_slot(key) {
            slot.fetch_max(generation, Ordering::SeqCst);
        }
    }

    /// Notes a page of a reader's list. `stamp` is from before its request.
    pub fn note_list(&self, request: &Request, reader: Reader, list: &List, stamp: Stamp) {
        self.lists.insert((reader.address, list::account(request)), list, stamp);
    }

    /// Compares the version in the headers of a response with the reader's last list.
    pub fn listed(&self, request: &Request, reader: Reader, response: &HeaderMap, now: Instant) -> Listed {
        if !request.rules.reads_lists() || request.query().contains("versionId") {
            return Listed::Unknown;
        }
        let lister = (reader.address, list::account(request));
        let tag = response.get(header::ETAG).map_or(&[][..], |tag| tag.as_bytes());
        match self.lists.compare(lister, &list::path_of(request), tag) {
            Some((false, _)) => Listed::Other,
            Some((true, stamp)) if self.holds(request, stamp, self.remember, now) => Listed::Same,
            _ => Listed::Unknown,
        }
    }

    /// Whether a permission or a list still holds. A purge ends it, and so does a write to the request's path.
    fn holds(&self, request: &Request, stamp: Stamp, ttl: Duration, now: Instant) -> bool {
        let is_earlier = |change: &AtomicU64| change.load(Ordering::SeqCst) <= stamp.generation;
        now - stamp.time < ttl
            && is_earlier(&self.purged)
            && self.write_slot(&request.key).is_some_and(is_earlier)
    }

    fn next_generation(&self) -> u64 {
        self.generation.fetch_add(1, Ordering::SeqCst) + 1
    }

    fn write_slot(&self, key: &Name) -> Option<&AtomicU64> {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(name::path_of(key.as_name()));
        self.written.get(hash as usize % WRITE_SLOTS)
    }

    /// Returns all that the node remembers about the reader of a selection, and its permit. `time` is the time of day at `now`.
    pub fn recall(
        &self,
        request: &Request,
        reader: Reader,
        (selection, coverage): (Selection, Coverage),
        (now, time): (Instant, SystemTime),
    ) -> (Cached, Option<Arc<Permit>>) {
        let record = &selection.record;
        let holds = |stamp, ttl| self.holds(request, stamp, ttl, now);
        let permit =
            self.permits_of(reader).and_then(|permits| permits.get(&(reader.address, permit::key(request))));
        let permit = permit.filter(|permit| {
            permit.object == record.object.name && holds(permit.stamp, permit.ttl) && permit::may_use(request)
        });
        let scope = if permit.is_some() { None } else { self.scope(request, reader) };
        let classes = scope.and_then(|(scopes, scope)| scopes.get(&scope));
        let has_scope = classes.is_some_and(|classes| {
            let needed = permit::needed_class(request, &selection, time);
            classes.lock().iter().any(|known| Some(known.class) == needed && holds(known.stamp, known.ttl))
        });
        let last =
            self.confirmations.as_ref().and_then(|confirmations| confirmations.get(&request.fingerprint()));
        // Any write or purge ends all grace periods.
        let last = last.filter(|last| {
            last.object == record.object.name
                && last.stamp.generation == self.generation.load(Ordering::SeqCst)
        });
        let cached = Cached {
            confirmed: last.map(|last| now - last.stamp.time),
            freshness: record.freshness.and_then(|freshness| freshness.at(time)),
            has_permit: permit.is_some(),
            has_scope,
            listed: self.listed(request, reader, &record.headers, now),
            is_borrowed: false,
            selection,
            coverage,
        };
        (cached, permit)
    }

    /// Ends and begins the permissions of a reader, as a response has proved. `stamp` is from before the request.
    pub fn apply(
        &self,
        request: &Request,
        reader: Reader,
        effects: &Effects,
        response: Evidence<'_>,
        stamp: Stamp,
    ) {
        if effects.revokes {
            self.revoke(request, reader);
        }
        let Some(Grant { selection, gives_permit, classes, begins_grace }) = &effects.grant else { return };
        let object = || selection.record.object.name.clone();
        // A permission ends with the request's token.
        let left = |expiry: SystemTime| expiry.duration_since(response.requested).unwrap_or_default();
        let ttl = || registry::token_expiry(&request.headers).map_or(Duration::MAX, left).min(self.remember);
        if *begins_grace && let Some(confirmations) = &self.confirmations {
            confirmations.insert(request.fingerprint(), Confirmed { object: object(), stamp });
        }
        if *gives_permit
            && let Some(permits) = self.permits_of(reader)
            && let Some(headers) = reusable_headers(response.headers)
        {
            let permit = Permit { object: object(), headers, stamp, ttl: ttl() };
            permits.insert((reader.address, permit::key(request)), Arc::new(permit));
        }
        if !classes.is_empty()
            && let Some((scopes, scope)) = self.scope(request, reader)
        {
            let Ok(known) = scopes.get_or_insert_with(&scope, || Ok::<_, !>(Arc::default()));
            let mut known = known.lock();
            for &class in classes {
                known.retain(|known| known.class != class);
                known.truncate(MAX_CLASSES - 1);
                known.insert(0, ClassPermit { class, stamp, ttl: ttl() });
            }
        }
    }

    /// Ends the request's permit. For its credentials, also ends the grace period of the URL and all permissions of its scope.
    fn revoke(&self, request: &Request, reader: Reader) {
        if let Some(permits) = &self.permits {
            permits.remove(&(reader.address, permit::key(request)));
        }
        if let Some(confirmations) = &self.confirmations {
            confirmations.remove(&request.fingerprint());
        }
        if let Some((scopes, scope)) = self.scope(request, reader) {
            scopes.remove(&scope);
        }
    }

    /// Whether a revalidation of this request would give a permit to other ranges of the same client.
    pub fn would_share(&self, request: &Request, reader: Reader, cached: &Cached) -> bool {
        let selection = &cached.selection;
        self.permits_of(reader).is_some()
            && cached.listed != Listed::Other
            && (!folder::has_file(request) || proof::current(request, cached).is_some())
            && selection.is_range
            && permit::may_use(request)
            && !request.is_signed()
            && permit::is_reusable(&selection.headers(&HeaderMap::new()))
    }

    /// Whether a reader has had a permission for the request's scope that no refusal has ended. It may have expired.
    pub fn has_had_scope(&self, request: &Request, reader: Reader) -> bool {
        self.scope(request, reader).is_some_and(|(scopes, scope)| scopes.contains_key(&scope))
    }

    /// Returns the table of permits, if a reader uses it.
    fn permits_of(&self, reader: Reader) -> Option<&PermitTable> {
        if reader.uses_permits { self.permits.as_ref() } else { None }
    }

    /// Returns the table of scopes, and the request's key in it.
    fn scope(&self, request: &Request, reader: Reader) -> Option<(&ScopeTable, Scope)> {
        let scopes = self.scopes.as_ref()?;
        Some((
            scopes,
            Scope { client: reader.address, fingerprint: permit::scope(request, reader.connection)? },
        ))
    }
}

/// Returns the headers of a response that later ones for the same client get too.
fn reusable_headers(response: &HeaderMap) -> Option<HeaderMap> {
    // The originals point into the connection's read buffer, and would keep all of it alive.
    let mut headers = fields::decode(fields::encode(response))?;
    headers.remove(CACHE_STATUS);
    // Azure's clients reject a response with the id of another request.
    headers.remove("x-ms-client-request-id");
    Some(headers)
}
