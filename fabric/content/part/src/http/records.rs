//! The records of URLs and digests: in the store, and the most used ones decoded in memory.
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

/// The memory for decoded records, and their usual number. A record with ten short headers takes about 3 KB.
const KNOWN_BYTES: u64 = 152 << 20;
const USUAL_KNOWN: usize = 50_000;
/// The memory for each of the two tables of hints about URLs: `unshared` and `expected`.
const HINT_BYTES: u64 = 12 << 20;
/// The memory for the URLs of recent writes: about 20,000.
const WRITTEN_BYTES: u64 = 8 << 20;
/// The memory of all tables when they are full.
pub(crate) const RECORD_BYTES: u64 = KNOWN_BYTES + 2 * HINT_BYTES + WRITTEN_BYTES + MISSED_BYTES;
/// The memory of a key's entry without names and records.
const ENTRY_BYTES: usize = 160;
/// Maximum number of variants of one URL, such as those of different users. A further one replaces the oldest.
const MAX_VARIANTS: usize = 64;

/// The records of one key, the newest last. Each has the name of its chunk.
type Variants = Arc<[(Name, Arc<Record>)]>;

/// How long a key's listing is trusted to show that its body is stored. The body may be evicted later.
const LISTING_LIFETIME: Duration = Duration::from_secs(1);

/// An entry in the table of decoded records.
type Known = Arc<Tracked<Decoded>>;

/// The decoded records of one key.
struct Decoded {
    variants: Variants,
    /// Whether new records of the key are stored on disk or only in memory.
    keep: Keep,
    /// The store's [epoch](Store::epoch) in which the stored records were last refreshed. It is `u64::MAX` before their first use.
    refreshed: AtomicU64,
    /// Whether the load found neither records nor bytes below the key on disk.
    is_new: bool,
    /// Whether the load found the whole body of the key's only record on disk. [`Records::take_listed_body`] resets it.
    has_listed_body: AtomicBool,
    decoded_at: Instant,
    /// Set if the load may have missed a drive: the drives' [change count](fabric_store::DriveState::changes) at that time. The entry is
    /// reloaded once that count differs.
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
    /// URLs whose last body could not be shared between readers, and whether that request was anonymous.
    unshared: NameTable<bool>,
    /// The digest in the last `HEAD` response for each URL.
    expected: NameTable<Sha256>,
    /// The time of the last write to a URL through this node.
    written: NameTable<Instant>,
    pub(super) write_times: WriteTimes,
    pub(super) purges: Purges,
    /// The invalidations that a drive may have missed.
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

    /// Returns the record that is the variant for a request.
    pub(super) async fn lookup(&self, request: &Request) -> Option<Arc<Record>> {
        self.all(&request.key).await.find(|record| record.is_variant_for(request))
    }

    /// Whether the last lookup of a key has found nothing on disk, not even bytes, and no record has been stored since.
    pub(super) fn is_new(&self, key: &Name) -> bool {
        self.known.peek(key).is_some_and(|known| known.value.is_new)
    }

    /// Whether the store had all of a record's body when the record was loaded. It is `true` only once, for the request that has
    /// caused that load, and saves it two lookups on disk.
    pub(super) fn take_listed_body(&self, key: &Name, record: &Record) -> bool {
        self.known.peek(key).is_some_and(|known| {
            let Decoded { variants, has_listed_body, decoded_at, .. } = &known.value;
            has_listed_body.load(Ordering::Relaxed)
                && decoded_at.elapsed() < LISTING_LIFETIME
                && variants.iter().all(|(_, listed)| listed.object == record.object)
                && has_listed_body.swap(false, Ordering::Relaxed)
        })
    }

    /// Stores the record of a response. A manifest is stored under its digest too, because clients may ask for it either way.
    /// `began` is the time at which the request arrived. Nothing is stored if a purge has overtaken the request.
    pub(super) async fn insert(&self, request: &Request, record: &Arc<Record>, began: Instant) {
        self.insert_in(None, request, record, began).await;
    }

    /// Like [`Self::insert`]. A `keep` tells where this record and later ones of its key are stored.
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

    /// Amends the stored version of a record, whose access may have changed meanwhile. `began` is the time at which the request arrived.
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

    /// Whether an object is public at the URL from which it was fetched.
    pub(super) async fn is_public(&self, object: &Object) -> bool {
        let Some(key) = object.name.as_name().parent() else { return false };
        self.all(&key.to_name()).await.any(|record| record.is_public && record.object == *object)
    }

    /// Whether a record is known to be outdated. Either a `HEAD` has returned another digest, under which its client would store the old
    /// bytes, or the manifest of a tag was deleted by its digest.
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

    /// Notes a write to a URL. Its records are neither public nor confirmed until the origin confirms them again.
    pub(super) async fn invalidate(&self, key: &Name) {
        self.written.insert(key.clone(), Instant::now());
        self.close(key, Access::Withdrawn, |_| true).await;
    }

    /// Ends the confirmations of all variants of a URL, because its file may have changed.
    pub(super) async fn end_confirmations(&self, key: &Name) {
        self.mark(key, Access::Withdrawn, |known| !known.confirmations.is_empty(), None).await;
    }

    /// Ends the lifetime of a record, so that the next request revalidates it.
    pub(super) async fn expire(&self, key: &Name, record: &Record) {
        let drives = self.store.drive_state();
        self.mark(key, Access::Public(None), |known| known.is_public && known.body == record.body, None)
            .await;
        if self.may_have_missed_drive(drives) && !self.all(key).await.any(|known| known.body == record.body) {
            self.note_missed(key, None);
        }
    }

    /// Ends the lifetimes of all variants of a URL.
    pub(super) async fn expire_all(&self, key: &Name) {
        self.mark(key, Access::Public(None), |known| known.is_public, None).await;
    }

    /// Whether a URL is among the last ones that were written through this node.
    pub(super) fn was_written(&self, key: &Name) -> bool {
        self.written.contains_key(key)
    }

    /// Invalidates a URL again if it was written after the request `began`, because that request's response may be the old version.
    async fn invalidate_if_written(&self, key: &Name, began: Instant) {
        if self.written.peek(key).is_some_and(|written| written >= began) {
            Box::pin(self.mark(key, Access::Withdrawn, |_| true, None)).await;
        }
    }

    /// Sets a non-public `access` on the chosen records of a key. On a drive that is out of use, all records of the key are invalidated later.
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

    /// Moves the records of a `former` key to `key`. Pinned ones are copied, because the pin is on the former key.
    ///
    /// A record that moves to another path needs a revalidation, because writes and purges in path style have not reached it.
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

    /// Like [`Self::replace`]. `began` is the arrival of the request whose response has confirmed the `new` record. Nothing changes if a
    /// purge has begun since. A record without such a response is a copy of a stored one, so it is left out while a purge runs.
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
        // Ignore the requested `keep` if the key has records on disk, because this node may have bytes for them.
        let may_move = variants.is_empty() || former == Keep::Memory;
        let keep = if may_move { keep.unwrap_or(former) } else { former };
        // Do not rewrite a known record, unless its `keep` changes or it has left the store's memory, and so perhaps the disk.
        let is_kept = |(name, known): &(Name, Arc<Record>)| {
            new.is_some_and(|new| Arc::ptr_eq(new, known))
                && keep == former
                && self.store.is_in_memory(name.as_name())
        };
        let is_stored = variants.iter().any(is_kept);
        let mut removed: Vec<_> =
            variants.extract_if(.., |entry| !is_kept(entry) && outdated(&entry.1)).collect();
        if !is_stored && let Some(record) = new {
            variants.extend(self.put(key, record, keep, &mut version));
        }
        removed.extend(variants.drain(..variants.len().saturating_sub(MAX_VARIANTS)));
        removed.iter().for_each(|(name, _)| self.store.remove(name.as_name()));
        let decoded = Decoded::new(variants.into(), keep, known.value.partial_in, known.value.purge_epoch());
        self.known.insert(key.clone(), decoded.tracked());
    }

    /// Stores a record under a new name. `version` is the content of [`Self::writing`].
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

    /// Notes the beginning of a purge. Call it before the store is listed, because the purge must find each record that is stored earlier.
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

    /// Drops idle records from memory. Those in the store's memory stay, because they can serve without a disk.
    pub(super) fn sweep(&self) {
        self.known.retain(|_, known| {
            known.take_use()
                || known.value.variants.iter().any(|(name, _)| self.store.is_in_memory(name.as_name()))
        });
    }

    /// Notes whether the body of a request could be shared between readers.
    pub(super) fn set_collapsible(&self, request: &Request, is_collapsible: bool) {
        if is_collapsible {
            self.unshared.remove(&request.key);
        } else {
            self.unshared.insert(request.key.clone(), request.is_anonymous());
        }
    }

    /// Whether the readers of a URL may gain by waiting for each other, or by asking a peer to fetch it.
    pub(super) fn may_collapse(&self, request: &Request) -> bool {
        self.unshared.get(&request.key) != Some(request.is_anonymous())
    }

    /// Remembers the digest in a `HEAD` response, so that the following `GET` can find a body that is cached under another URL.
    pub(super) fn expect(&self, key: &Name, digest: Option<Sha256>) {
        if let Some(digest) = digest {
            self.expected.insert(key.clone(), digest);
        }
    }

    /// Returns the digest that is known before the response: from the path, or from a `HEAD`.
    pub(super) fn expected(&self, request: &Request) -> Option<Sha256> {
        request.digest().or_else(|| self.expected.get(&request.key))
    }
}

/// Returns a stored record, with its access withdrawn if the invalidation that its drive has `missed` covers it.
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
