//! The cache's records. A [`Record`] is a cached response without its body, and its key stands for a URL or for a body's digest.
//! Records are kept in the store. The most used ones are also kept decoded in memory.
//!
//! | module | contents |
//! |---|---|
//! | `load` | reads and decodes the records of a key |
//! | `repair` | brings the records of a drive up to date after it was out of use |

mod load;
mod repair;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use fabric_content::tracked::Tracked;
use fabric_content::{Object, Store, chunk};
use fabric_store::{Chunk, Keep};
use fabric_web::evidence::Amendment;
use fabric_web::purge::{PurgeTiming, Purges, RunningPurge, Scope};
use fabric_web::record::missed::{Invalidation, MISSED_BYTES, Missed};
use fabric_web::write_times::WriteTimes;
use fabric_web::{Access, Record, Request, Sha256, record};
use naming::Name;
use naming::component::ComponentType;
use node_budget::{limit, unix_time};
use parking_lot::{Mutex, RwLock};
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use tokio::time::Instant;

use super::clock::{self, WallClock};
use crate::tables::{Fill, NameTable, name_table};

/// Maximum memory for decoded records. A record with ten short headers takes about 3 KB.
const KNOWN_BYTES: u64 = 152 << 20;
/// The estimated number of keys that fit in [`KNOWN_BYTES`]. It sizes the table of decoded records.
const USUAL_KNOWN: usize = 50_000;
/// Maximum memory for each of the tables [`Records::unshared`] and [`Records::expected`].
const HINT_BYTES: u64 = 12 << 20;
/// Maximum memory for [`Records::written`]. It holds about 20,000 URLs.
const WRITTEN_BYTES: u64 = 8 << 20;
/// The total memory of the tables in [`Records`] when they are full.
pub(crate) const RECORD_BYTES: u64 = KNOWN_BYTES + 2 * HINT_BYTES + WRITTEN_BYTES + MISSED_BYTES;
/// The fixed memory overhead of one entry in [`Records::known`], excluding its key, chunk names and records.
const ENTRY_BYTES: usize = 160;
/// Maximum number of variants of one URL, such as those of different users. A further one replaces the oldest.
const MAX_VARIANTS: usize = 64;

/// The records of one key, the newest last. Each is paired with the name of the chunk in the store that holds the encoded record.
type Variants = Arc<[(Name, Arc<Record>)]>;

/// How long [`Decoded::has_listed_body`] is trusted after the load. It is short, because the store may evict the body at any time.
const LISTING_LIFETIME: Duration = Duration::from_secs(1);

/// An entry in the table of decoded records.
type Known = Arc<Tracked<Decoded>>;

/// The decoded records of one key.
struct Decoded {
    variants: Variants,
    /// Whether new records of the key are stored on disk or only in memory.
    keep: Keep,
    /// The store's [epoch](Store::epoch) at the last [`Records::refresh`] of this entry. It is `u64::MAX` if there has been none.
    refreshed: AtomicU64,
    /// Whether [`Records::load`] found neither records nor body chunks below the key on disk.
    is_new: bool,
    /// Whether [`Records::load`] found exactly one record, and its whole body on disk. [`Records::take_listed_body`] resets it.
    has_listed_body: AtomicBool,
    decoded_at: Instant,
    /// `Some` if a drive was out of use while this entry was loaded, so that records may be missing. It holds the drives' [change
    /// count](fabric_store::DriveState::changes) at that time. The entry is reloaded once that count changes.
    partial_in: Option<u64>,
    /// An [epoch](Purges::epoch) up to which no purge has outdated this entry.
    purge_epoch: AtomicU64,
}

impl Decoded {
    fn new(variants: Variants, keep: Keep, partial_in: Option<u64>, purge_epoch: u64) -> Self {
        Self {
            variants,
            keep,
            refreshed: AtomicU64::new(u64::MAX),
            is_new: false,
            has_listed_body: AtomicBool::new(false),
            decoded_at: Instant::now(),
            partial_in,
            purge_epoch: AtomicU64::new(purge_epoch),
        }
    }

    fn purge_epoch(&self) -> u64 {
        self.purge_epoch.load(Ordering::Relaxed)
    }

    fn tracked(self) -> Known {
        Arc::new(Tracked::new(self))
    }
}

#[derive(Clone)]
struct ByMemory;

impl Weighter<Name, Known> for ByMemory {
    fn weight(&self, key: &Name, known: &Known) -> u64 {
        let records =
            known.value.variants.iter().map(|(name, record)| name.as_bytes().len() + record.memory_bytes());
        (ENTRY_BYTES + key.as_bytes().len() + records.sum::<usize>()) as u64
    }
}

pub(super) struct Records {
    store: Arc<dyn Store>,
    clock: WallClock,
    known: Cache<Name, Known, ByMemory>,
    /// Locked while the variants of a key change. Holds the version number of the last record written, so that versions only grow.
    writing: Mutex<u64>,
    /// URLs whose last response could not be shared between clients. The value says whether the request for that response was anonymous.
    unshared: NameTable<bool>,
    /// The digest in the last `HEAD` response for each URL.
    expected: NameTable<Sha256>,
    /// For each recently written URL, the time at which this node last saw a write request for it, such as a `PUT` or `DELETE`.
    written: NameTable<Instant>,
    pub(super) write_times: WriteTimes,
    pub(super) purges: Purges,
    /// The invalidations that were made while a drive was out of use, and that may still have to be written to it. See [`repair`].
    missed: RwLock<Missed>,
    /// Whether `missed` has entries. Lookups read this flag to avoid its lock.
    has_missed: AtomicBool,
    /// The drives' [change count](fabric_store::DriveState::changes) at the last repair that found nothing to do. It avoids repeated scans.
    repaired: AtomicU64,
}

impl Records {
    pub(super) fn new(store: Arc<dyn Store>, clock: WallClock) -> Self {
        Self {
            store,
            clock,
            known: Cache::with_weighter(limit::scaled_len(USUAL_KNOWN), limit::scaled(KNOWN_BYTES), ByMemory),
            writing: Mutex::default(),
            unshared: name_table(HINT_BYTES),
            expected: name_table(HINT_BYTES),
            written: name_table(WRITTEN_BYTES),
            write_times: WriteTimes::new(clock::now()),
            purges: Purges::default(),
            missed: RwLock::default(),
            has_missed: AtomicBool::new(false),
            repaired: AtomicU64::new(0),
        }
    }

    pub(super) fn fill(&self) -> Fill {
        let hints = self.unshared.weight() + self.expected.weight();
        let bytes = self.known.weight() + hints + self.written.weight() + self.missed.read().bytes();
        Fill { table: "records", bytes, capacity: limit::scaled(RECORD_BYTES) }
    }

    /// Returns the records of a URL or of a digest, the newest first.
    pub(super) async fn all(&self, key: &Name) -> impl Iterator<Item = Arc<Record>> + use<> {
        let missed = self.missed(key);
        let variants = self.variants(key).await;
        (0..variants.len()).rev().map(move |index| invalidated(&variants[index], missed))
    }

    /// Returns the newest record of the request's URL whose variant (secondary cache key) matches the request.
    pub(super) async fn lookup(&self, request: &Request) -> Option<Arc<Record>> {
        self.all(&request.key).await.find(|record| record.is_variant_for(request))
    }

    /// Whether the disk had neither records nor body chunks for a key when it was loaded, and no record has been stored since.
    /// Returns `false` if the key is not loaded.
    pub(super) fn is_new(&self, key: &Name) -> bool {
        self.known.peek(key).is_some_and(|known| known.value.is_new)
    }

    /// Whether the store had the whole body of `record` when the record was loaded, less than [`LISTING_LIFETIME`] ago.
    /// Returns `true` at most once for each load. That saves the request that caused the load two lookups on disk.
    pub(super) fn take_listed_body(&self, key: &Name, record: &Record) -> bool {
        self.known.peek(key).is_some_and(|known| {
            let Decoded { variants, has_listed_body, decoded_at, .. } = &known.value;
            has_listed_body.load(Ordering::Relaxed)
                && decoded_at.elapsed() < LISTING_LIFETIME
                && variants.iter().all(|(_, listed)| listed.object == record.object)
                && has_listed_body.swap(false, Ordering::Relaxed)
        })
    }

    /// Stores the record of a response. A registry's manifest is also stored under its digest, because clients may request it by tag or by digest.
    /// `began` is the time at which the request arrived. Nothing is stored if a purge of the key has begun since then.
    pub(super) async fn insert(&self, request: &Request, record: &Arc<Record>, began: Instant) {
        self.insert_in(None, request, record, began).await;
    }

    /// Like [`Self::insert`], but `keep` chooses between disk and memory for this record and later ones of its key.
    /// `keep` is ignored if the key already has records on disk.
    pub(super) async fn insert_in(
        &self,
        keep: Option<Keep>,
        request: &Request,
        record: &Arc<Record>,
        began: Instant,
    ) {
        if self.purges.has_begun_since(&request.key, began.into_std()) {
            return;
        }
        for key in keys(request, record) {
            let is_replaced = |older: &Record| record.replaces(older, request);
            self.replace_in(keep, &key, Some(record), is_replaced, Some(began)).await;
            self.invalidate_if_written(&key, began).await;
        }
    }

    /// Records whether an anonymous client can get a record's body. `began` is the time at which the request arrived.
    pub(super) async fn set_access(
        &self,
        request: &Request,
        record: &Record,
        access: Access,
        began: Instant,
    ) {
        let is_chosen = |known: &Record| known.body == record.body && known.is_variant_for(request);
        for key in keys(request, record) {
            match access {
                Access::Private | Access::Withdrawn => self.close(&key, access, is_chosen).await,
                Access::Public(_) => self.mark(&key, access, is_chosen, Some(began)).await,
            }
            self.invalidate_if_written(&key, began).await;
        }
    }

    /// Applies `amendment` to the request's record as it is stored now, provided that it still has the same body object as `record`.
    /// The record is looked up again, because another request may have changed its access. `began` is the time at which the request arrived.
    pub(super) async fn amend(
        &self,
        request: &Request,
        record: &Record,
        amendment: &Amendment,
        began: Instant,
    ) {
        if let Some(old) = self.lookup(request).await.filter(|old| old.object == record.object)
            && let Some(new) = amendment.apply(request, &old).map(Arc::new)
        {
            let is_replaced = |known: &Record| known.object == old.object && known.is_same_variant(&old);
            self.replace_in(None, &request.key, Some(&new), is_replaced, Some(began)).await;
            self.invalidate_if_written(&request.key, began).await;
        }
    }

    /// Whether the URL from which `object` was fetched has a public record for it, which means that anonymous clients may read it.
    pub(super) async fn is_public(&self, object: &Object) -> bool {
        let Some(key) = object.name.as_name().parent() else { return false };
        self.all(&key.to_name()).await.any(|record| record.is_public && record.object == *object)
    }

    /// Whether a record is known to be outdated. There are two cases:
    ///
    /// - The request's [expected](Self::expected) digest differs from the record's. The client would store the old bytes under the new digest.
    /// - The record is a tag's public manifest, but the record under the manifest's digest is not public, as after a `DELETE` by digest.
    pub(super) async fn is_superseded(&self, request: &Request, record: &Record) -> bool {
        let Some(digest) = record.body.digest() else { return false };
        if self.expected(request).is_some_and(|expected| expected != digest) {
            return true;
        }
        if !record.is_public {
            return false;
        }
        let Some(key) = request.key_by_digest(digest) else { return false };
        self.all(&key).await.next().is_some_and(|by_digest| !by_digest.is_public)
    }

    /// Invalidates a URL after a write request for it, such as a `PUT` or `DELETE`. Its records lose their public status and their
    /// [confirmations](Record::confirmations), so the origin must be asked before they are served again.
    pub(super) async fn invalidate(&self, key: &Name) {
        self.written.insert(key.clone(), Instant::now());
        self.close(key, Access::Withdrawn, |_| true).await;
    }

    /// Withdraws the access of each record of a URL that has [confirmations](Record::confirmations), because the origin's file may have changed.
    pub(super) async fn end_confirmations(&self, key: &Name) {
        self.mark(key, Access::Withdrawn, |known| !known.confirmations.is_empty(), None).await;
    }

    /// Marks the public records of `key` that have the same body as `record` as stale, so that the next request revalidates them.
    pub(super) async fn expire(&self, key: &Name, record: &Record) {
        let drives = self.store.drive_state();
        self.mark(key, Access::Public(None), |known| known.is_public && known.body == record.body, None)
            .await;
        if self.may_have_missed_drive(drives) && !self.all(key).await.any(|known| known.body == record.body) {
            self.note_missed(key, None);
        }
    }

    /// Marks all public records of a URL as stale, so that the next request revalidates them.
    pub(super) async fn expire_all(&self, key: &Name) {
        self.mark(key, Access::Public(None), |known| known.is_public, None).await;
    }

    /// Whether this node has seen a write request for a URL. It remembers only as many URLs as fit in [`WRITTEN_BYTES`].
    pub(super) fn was_written(&self, key: &Name) -> bool {
        self.written.contains_key(key)
    }

    /// Invalidates a URL again if a write request for it came after `began`, the arrival of the read request whose response was just recorded.
    /// That response may show the version from before the write.
    async fn invalidate_if_written(&self, key: &Name, began: Instant) {
        if self.written.peek(key).is_some_and(|written| written >= began) {
            Box::pin(self.mark(key, Access::Withdrawn, |_| true, None)).await;
        }
    }

    /// Sets a non-public `access` on the records of a key that `is_chosen` accepts.
    /// If a drive is out of use, `is_chosen` cannot see its records. So an invalidation of all the key's records is [noted](Self::note_missed) too.
    async fn close(&self, key: &Name, access: Access, is_chosen: impl Fn(&Record) -> bool) {
        let drives = self.store.drive_state();
        self.mark(key, access, is_chosen, None).await;
        if self.may_have_missed_drive(drives) {
            self.note_missed(key, None);
        }
    }

    /// Sets `access` on the records of a key that `is_chosen` accepts. `began` is as for [`Self::replace_in`].
    async fn mark(
        &self,
        key: &Name,
        access: Access,
        is_chosen: impl Fn(&Record) -> bool,
        began: Option<Instant>,
    ) {
        let missed = self.missed(key);
        for variant in &*self.variants(key).await {
            let stored = &variant.1;
            let old = invalidated(variant, missed);
            if !(old.has_access(access) && stored.has_access(access)) && is_chosen(&old) {
                let new = old.with_access(access);
                let is_replaced = |known: &Record| known == &**stored || *known == *new;
                self.replace_in(None, key, Some(&new), is_replaced, began).await;
            }
        }
    }

    /// Moves the records of `former`, a URL's cache key in an [earlier release](super::earlier), to today's `key`.
    /// Pinned records are copied instead, because the pin is on the former key.
    ///
    /// If the keys have different paths, as when the bucket moves from the host into the path, the records must be revalidated.
    /// The reason is that writes and purges of `/BUCKET/PATH` did not invalidate them under the former key.
    pub(super) async fn move_all(&self, former: &Name, key: &Name) {
        let began = Instant::now();
        if self.purges.has_run_since(former, self.purges.epoch()) {
            return;
        }
        let missed = self.missed(former);
        let earlier = self.variants(former).await;
        let is_pinned = earlier.iter().any(|(name, _)| self.store.pinned_until(name.as_name()).is_some());
        if is_pinned && !self.variants(key).await.is_empty() {
            return;
        }
        let path = |key| fabric_web::name::path_of(Name::as_name(key));
        let changes_path = path(former) != path(key);
        for variant in &*earlier {
            let mut record = invalidated(variant, missed);
            if changes_path {
                record = record.with_access(Access::Withdrawn);
            }
            self.replace_in(None, key, Some(&record), |_| false, Some(began)).await;
        }
        self.replace(former, None, |_| !is_pinned).await;
    }

    /// Removes the records of a key that are `outdated`, and adds a `new` one.
    pub(super) async fn replace(
        &self,
        key: &Name,
        new: Option<&Arc<Record>>,
        outdated: impl Fn(&Record) -> bool,
    ) {
        self.replace_in(None, key, new, outdated, None).await;
    }

    /// Like [`Self::replace`], but with `keep` as in [`Self::insert_in`], and with a choice of how to guard against purges:
    ///
    /// - If `new` comes from a response, `began` is the time at which its request arrived. Nothing changes if a purge of the key has begun since.
    /// - If `began` is `None`, `new` is derived from a stored record. It is added only if [`Self::may_rewrite`] allows it, so as not to undo a purge.
    async fn replace_in(
        &self,
        keep: Option<Keep>,
        key: &Name,
        new: Option<&Arc<Record>>,
        outdated: impl Fn(&Record) -> bool,
        began: Option<Instant>,
    ) {
        let loaded = self.decoded(key).await;
        let mut version = self.writing.lock();
        let known = self.known.get(key).unwrap_or(loaded);
        if began.is_some_and(|began| self.purges.has_begun_since(key, began.into_std())) {
            return;
        }
        let new = if began.is_some() || self.may_rewrite(key, &known.value) { new } else { None };
        let mut variants = known.value.variants.to_vec();
        let former = known.value.keep;
        // Ignore the requested `keep` if the key has records on disk, because the disk may also hold body chunks that need those records.
        let may_move = variants.is_empty() || former == Keep::Memory;
        let keep = if may_move { keep.unwrap_or(former) } else { former };
        // Do not write `new` again if it is already stored, unless `keep` changes or the store has evicted it from memory.
        // After such an eviction it may be gone from the disk too.
        let is_kept = |(name, known): &(Name, Arc<Record>)| {
            new.is_some_and(|new| Arc::ptr_eq(new, known))
                && keep == former
                && self.store.is_in_memory(name.as_name())
        };
        let is_stored = variants.iter().any(is_kept);
        let mut removed: Vec<_> =
            variants.extract_if(.., |entry| !is_kept(entry) && outdated(&entry.1)).collect();
        if !is_stored
            && let Some(record) = new
            && let Some((name, record)) = self.put(key, record, keep, &mut version)
        {
            // The replacement is stored under a new chunk name, so it does not inherit the old record's protection from eviction.
            if keep == Keep::Disk && !removed.is_empty() {
                self.protect(key, &name, &record);
            }
            variants.push((name, record));
        }
        removed.extend(variants.drain(..variants.len().saturating_sub(MAX_VARIANTS)));
        removed.iter().for_each(|(name, _)| self.store.remove(name.as_name()));
        let decoded = Decoded::new(variants.into(), keep, known.value.partial_in, known.value.purge_epoch());
        self.known.insert(key.clone(), decoded.tracked());
    }

    /// Stores a record as a chunk whose name has the next version number. `version` is the locked value of [`Self::writing`].
    fn put(
        &self,
        key: &Name,
        record: &Arc<Record>,
        keep: Keep,
        version: &mut u64,
    ) -> Option<(Name, Arc<Record>)> {
        let prefix = record::prefix(key).ok()?;
        let name = prefix.as_name().numbered(ComponentType::VERSION, self.next_version(version)).ok()?;
        self.store.put(name.clone(), chunk_of(record), keep);
        Some((name, Arc::clone(record)))
    }

    /// Advances `last` to the version for a new record's name, and returns it. It follows the clock, so that versions grow across restarts.
    fn next_version(&self, last: &mut u64) -> u64 {
        *last = (*last + 1).max(unix_time(self.clock.now()).as_nanos() as u64);
        *last
    }

    /// Registers the start of a purge. Call it before the purge lists the store: records written before this call are then in the listing, and
    /// requests that arrived before it can no longer store theirs.
    pub(super) fn begin_purge(&self, scope: Scope, timing: PurgeTiming) -> RunningPurge<'_> {
        let _writing = self.writing.lock();
        self.purges.begin(scope, timing, clock::now())
    }

    /// Drops the records of a key from memory.
    pub(super) fn forget(&self, key: &Name) {
        self.known.remove(key);
    }

    /// Drops all records from memory.
    pub(super) fn forget_all(&self) {
        self.known.retain(|_, _| false);
    }

    /// Drops the decoded records of keys that were not used since the last sweep.
    /// A key stays if the store has one of its records in memory, so that it can still be served without reading the disk.
    pub(super) fn sweep(&self) {
        self.known.retain(|_, known| {
            known.take_use()
                || known.value.variants.iter().any(|(name, _)| self.store.is_in_memory(name.as_name()))
        });
    }

    /// Notes whether the response to `request` could be shared with other clients. [`Self::may_collapse`] reads the result.
    pub(super) fn set_collapsible(&self, request: &Request, is_collapsible: bool) {
        if is_collapsible {
            self.unshared.remove(&request.key);
        } else {
            self.unshared.insert(request.key.clone(), request.is_anonymous());
        }
    }

    /// Whether it is worth collapsing `request` with concurrent ones for its URL, or asking a peer to fetch the URL.
    /// Returns `false` if the URL's last response could not be shared, and its request was of the same kind: both anonymous, or both not.
    pub(super) fn may_collapse(&self, request: &Request) -> bool {
        self.unshared.get(&request.key) != Some(request.is_anonymous())
    }

    /// Remembers the digest in a `HEAD` response, so that the following `GET` can find a body that is cached under another URL.
    pub(super) fn expect(&self, key: &Name, digest: Option<Sha256>) {
        if let Some(digest) = digest {
            self.expected.insert(key.clone(), digest);
        }
    }

    /// Returns the digest that the response's body is expected to have: the one in the request's path, or else that of the URL's last `HEAD`
    /// response.
    pub(super) fn expected(&self, request: &Request) -> Option<Sha256> {
        request.digest().or_else(|| self.expected.get(&request.key))
    }
}

/// Returns a stored record, with its access withdrawn if `missed` covers it. `missed` is an invalidation made while a drive was out of use.
fn invalidated((name, record): &(Name, Arc<Record>), missed: Option<Invalidation>) -> Arc<Record> {
    let record = Arc::clone(record);
    if missed.is_some_and(|missed| missed.covers(name, &record)) {
        record.with_access(Access::Withdrawn)
    } else {
        record
    }
}

fn chunk_of(record: &Record) -> Chunk {
    let encoded = record.encode();
    let mut bytes = chunk::empty(encoded.len());
    bytes.extend_from_slice(&encoded);
    Chunk::of(bytes.freeze())
}

fn keys(request: &Request, record: &Record) -> impl Iterator<Item = Name> + use<> {
    [request.key.clone()]
        .into_iter()
        .chain(record.body.digest().and_then(|digest| request.key_by_digest(digest)))
}
