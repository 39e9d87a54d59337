//! Loads the records of a key from the store, and protects them from eviction while the key is in use.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use fabric_content::{Object, chunk};
use fabric_store::{Keep, Stored};
use fabric_web::Record;
use fabric_web::record::{self, DecodeError};
use naming::Name;

use super::{Decoded, Known, Records, Variants, chunk_of};

/// Maximum number of chunk names that [`Records::read`] lists below a key at first. It lists again if there may be more records.
/// One listing is enough for most keys, because records sort before the body's chunks.
const FIRST_LISTING: usize = 4;

impl Records {
    /// Returns the records of a key as they are stored. The caller must still apply the key's [pending invalidation](Self::missed), if any.
    pub(super) async fn variants(&self, key: &Name) -> Variants {
        let known = self.decoded(key).await;
        known.note_use();
        let Decoded { variants, keep, refreshed, .. } = &known.value;
        if !variants.is_empty()
            && *keep == Keep::Disk
            && refreshed.load(Ordering::Relaxed) != self.store.epoch()
        {
            self.refresh(key);
        }
        Arc::clone(variants)
    }

    /// Returns the entry of a key, with the records of all drives that are in use.
    pub(super) async fn decoded(&self, key: &Name) -> Known {
        loop {
            let load = async { Ok::<_, !>(Box::pin(self.load(key)).await.tracked()) };
            let Ok(known) = self.known.get_or_insert_async(key, load).await;
            if self.is_purged(key, &known.value) {
                self.known.remove_if(key, |current| Arc::ptr_eq(current, &known));
                continue;
            }
            if known.value.partial_in.is_none_or(|changes| changes == self.store.drive_state().changes) {
                return known;
            }
            Box::pin(self.reload(key, &known)).await;
        }
    }

    /// Whether a purge of a key has ended since its entry was loaded. A `false` is cached in the entry until the purge epoch changes.
    fn is_purged(&self, key: &Name, decoded: &Decoded) -> bool {
        let epoch = self.purges.epoch();
        if decoded.purge_epoch() == epoch {
            return false;
        }
        if self.purges.has_ended_since(key, decoded.purge_epoch()) {
            return true;
        }
        decoded.purge_epoch.store(epoch, Ordering::Relaxed);
        false
    }

    /// Whether the records in `decoded` may be written to the store again.
    /// Returns `false` if a purge of the key is running, or has ended since they were loaded, because the write would undo the purge.
    pub(super) fn may_rewrite(&self, key: &Name, decoded: &Decoded) -> bool {
        !self.purges.has_run_since(key, decoded.purge_epoch())
    }

    /// Protects `record` from eviction. `key` is its cache key, and `name` names the chunk in which it is stored.
    ///
    /// The store retains a record as long as it has body chunks below the same key. That does not protect a record without a body, such as a
    /// redirect, or one with a digest, whose body may be below another key. So these records are marked as hot.
    pub(super) fn protect(&self, key: &Name, name: &Name, record: &Record) {
        let Object { name: object, length } = &record.object;
        if *length == 0 || record.body.digest().is_some() || !object.as_name().starts_with(key.as_name()) {
            self.store.make_hot(name.as_name());
        }
    }

    /// Keeps the records of a requested key on disk: protects them from eviction, and rewrites any that were already evicted.
    fn refresh(&self, key: &Name) {
        let _writing = self.writing.lock();
        let (Some(known), epoch) = (self.known.peek(key), self.store.epoch()) else { return };
        let may_restore = epoch > 0 && self.may_rewrite(key, &known.value);
        for (name, record) in &*known.value.variants {
            self.protect(key, name, record);
            if may_restore {
                self.store.restore(name, chunk_of(record));
            }
        }
        known.value.refreshed.store(epoch, Ordering::Relaxed);
    }

    /// Reads the records of a key from the drives that are in use.
    pub(super) async fn load(&self, key: &Name) -> Decoded {
        let drives = self.store.drive_state();
        let purge_epoch = self.purges.epoch();
        match self.read(key, purge_epoch).await {
            Some(decoded) if !self.may_have_missed_drive(drives) => decoded,
            partial => {
                let variants = partial.map(|decoded| decoded.variants).unwrap_or_default();
                Decoded::new(variants, Keep::Disk, Some(drives.changes), purge_epoch)
            }
        }
    }

    /// Reads the records of a key from the store. Returns `None` if no drive answers.
    /// Deletes records that a newer one has replaced, and those that fail to decode. After [`DecodeError::Unsafe`] it deletes the body too.
    async fn read(&self, key: &Name, purge_epoch: u64) -> Option<Decoded> {
        let prefix = record::prefix(key).ok()?;
        let is_record = |stored: &Stored| stored.name.as_name().starts_with(prefix.as_name());
        // For a small file, this one job also reads the record and the body.
        let mut listed = self.store.list_and_preload(key.as_name(), FIRST_LISTING).await?;
        let is_new = listed.is_empty();
        if listed.len() == FIRST_LISTING
            && listed.last().is_some_and(|last| last.name < prefix || is_record(last))
        {
            listed = self.store.list(prefix.as_name(), usize::MAX).await?;
        }
        let mut variants = Vec::new();
        let (records, bodies): (Vec<_>, Vec<_>) = listed.into_iter().partition(is_record);
        for stored in records {
            let Some((chunk, _)) = self.store.get(stored.name.as_name()).await else { continue };
            match chunk::data(&chunk.bytes).map_or(Err(DecodeError::Damaged), |data| Record::decode(&data)) {
                Ok(record) => variants.push((stored.name, Arc::new(record))),
                Err(error) => {
                    tracing::warn!(%error, "a record of the HTTP cache is removed");
                    if let DecodeError::Unsafe(object) = error {
                        self.store.remove_below(object.as_name()).await?;
                    }
                    self.store.remove(stored.name.as_name());
                }
            }
        }
        self.remove_replaced(&mut variants);
        let has_listed_body = AtomicBool::new(match &variants[..] {
            [(_, record)] => is_whole_body(&record.object, &bodies),
            _ => false,
        });
        Some(Decoded {
            is_new,
            has_listed_body,
            ..Decoded::new(variants.into(), Keep::Disk, None, purge_epoch)
        })
    }
}

/// Whether an object is a single chunk, which is among the `listed` ones.
fn is_whole_body(object: &Object, listed: &[Stored]) -> bool {
    object.chunks() == 1 && object.chunk(0).is_ok_and(|name| listed.iter().any(|stored| stored.name == name))
}
