//! Brings the records of a drive up to date after it was out of use: stalled, failed, or loading its index.
//!
//! Lookups treat such a drive as empty, so an invalidation cannot find the records on it. Each invalidation in that time is therefore
//! [noted](Records::note_missed), and later lookups apply it to the records that they find. When the drive is back in use, the invalidation is
//! written to it. The note is dropped once a check with all drives in use finds nothing left to invalidate. Notes are in memory only.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use fabric_store::{DriveState, Keep};
use fabric_web::record::missed::{Invalidation, Missed, version_of};
use fabric_web::{Access, Record, record};
use naming::{Digest, Name, NameRef};

use super::{Decoded, Known, Records, chunk_of};

/// The number of names that a scan of the drives lists at once.
const SCAN_PAGE: usize = 4096;

impl Records {
    /// Whether a drive has been out of use at any time since the drives had the state `before`.
    pub(in crate::http) fn may_have_missed_drive(&self, before: DriveState) -> bool {
        !before.are_all_in_use || self.store.drive_state() != before
    }

    /// Notes an invalidation of all records that a key has now, so that it later reaches those on a drive that is out of use.
    /// Records with the body version `spared` are exempt, because the origin still serves that version to everybody.
    pub(in crate::http) fn note_missed(&self, key: &Name, spared: Option<Digest>) {
        let until = self.next_version(&mut self.writing.lock());
        let changes = self.store.drive_state().changes;
        self.change_missed(|missed| missed.insert(key, Invalidation { until, spared }, changes));
    }

    /// Whether peers may still offer an outdated version of a URL, because only this node has seen it change.
    /// That is so after a write request for the URL, or while the URL has a [noted invalidation](Self::note_missed) that spares no version.
    pub(in crate::http) fn may_be_outdated_at_peers(&self, key: &Name) -> bool {
        self.was_written(key)
            || self.has_missed.load(Ordering::Acquire)
                && self.missed.read().in_table(key).is_some_and(|missed| missed.spared.is_none())
    }

    /// Returns the invalidation that [`Self::note_missed`] has noted for a key.
    /// Call it before reading the records. Otherwise a repair could drop the note between the two reads, and outdated records would look valid.
    pub(super) fn missed(&self, key: &Name) -> Option<Invalidation> {
        if self.has_missed.load(Ordering::Acquire) { self.missed.read().get(key) } else { None }
    }

    fn change_missed(&self, change: impl FnOnce(&mut Missed)) {
        let mut missed = self.missed.write();
        change(&mut missed);
        self.has_missed.store(!missed.is_empty(), Ordering::Release);
    }

    /// Writes the noted invalidations to the drives that are back in use.
    /// Call it regularly, because a note is dropped only when a later call finds nothing left to write for it.
    pub(in crate::http) async fn repeat_invalidations(&self) {
        if !self.has_missed.load(Ordering::Acquire) || !self.store.has_healthy_drive() {
            return;
        }
        let drives = self.store.drive_state();
        if !drives.are_all_in_use && self.repaired.load(Ordering::Relaxed) == drives.changes {
            return;
        }
        let is_table_done = self.repair_table(drives).await;
        if self.repair_filter(drives).await && is_table_done {
            self.repaired.store(drives.changes, Ordering::Relaxed);
            tracing::info!(
                "the URLs that have changed while a drive was out of use are invalidated on the working drives"
            );
        }
    }

    /// Repairs each key in the table of [`Missed`]. Returns `true` if no key needed a change, and the drives still have the state `drives`.
    async fn repair_table(&self, drives: DriveState) -> bool {
        let next_after = |key: &Name| self.missed.read().next_after(key);
        let mut is_done = true;
        let mut last = Name::root();
        while let Some((key, invalidation)) = next_after(&last) {
            let is_clean = self.repair(&key).await;
            if self.store.drive_state() != drives {
                return false;
            }
            if is_clean && drives.are_all_in_use {
                self.change_missed(|missed| missed.remove(&key, invalidation));
            }
            is_done &= is_clean;
            last = key;
        }
        is_done
    }

    /// Like [`Self::repair_table`], for the keys that did not fit into the table of [`Missed`] and went into its overflow filter.
    /// The filter cannot list its keys, so all names on the drives are scanned.
    async fn repair_filter(&self, drives: DriveState) -> bool {
        let Some(overflows) = self.missed.read().overflows() else { return true };
        let root = Name::root();
        let mut is_done = true;
        let mut last = Name::root();
        loop {
            let Some(mut page) = self.store.list_after(root.as_name(), &last, SCAN_PAGE).await else {
                return false;
            };
            for stored in &page {
                if let Some(key) = self.key_in_filter(stored.name.as_name()) {
                    is_done &= self.repair(&key).await;
                }
            }
            if self.store.drive_state() != drives {
                return false;
            }
            let Some(stored) = page.pop() else { break };
            last = stored.name;
        }
        if is_done && drives.are_all_in_use {
            self.change_missed(|missed| missed.remove_filter(overflows));
        }
        is_done
    }

    /// Returns the cache key of the chunk `name`, if that chunk is a record that the overflow filter of [`Missed`] may invalidate.
    fn key_in_filter(&self, name: NameRef<'_>) -> Option<Name> {
        let version = version_of(name)?;
        let key = name.parent()?.parent()?.to_name();
        let until = self.missed.read().in_filter(&key)?.until;
        (version <= until && name.starts_with(record::prefix(&key).ok()?.as_name())).then_some(key)
    }

    /// Writes a key's noted invalidation to its stored records. Returns `true` if no record needed a change.
    async fn repair(&self, key: &Name) -> bool {
        let known = self.decoded(key).await;
        self.reload(key, &known).await
    }

    /// Loads a key's records from the drives again, merges them with those in `known`, and writes the key's noted invalidation to them.
    /// Returns `false` if the invalidation has changed a record, or if `known` is no longer the key's entry in memory.
    pub(super) async fn reload(&self, key: &Name, known: &Known) -> bool {
        let missed = self.missed(key);
        let stored = self.load(key).await;
        let mut version = self.writing.lock();
        // Give up if the entry was replaced or dropped meanwhile, because the load may have read records that have since been removed.
        if !self.known.peek(key).is_some_and(|current| Arc::ptr_eq(&current, known)) {
            return false;
        }
        let keep = if stored.variants.is_empty() { known.value.keep } else { Keep::Disk };
        let may_rewrite = self.may_rewrite(key, &known.value);
        let mut variants = stored.variants.to_vec();
        for (name, record) in &*known.value.variants {
            if stored.variants.iter().all(|(stored, _)| stored != name) {
                // This record is in memory, but the load did not find it. Write it again, because the store may have lost it while no drive was in
                // use.
                if keep == Keep::Disk && stored.partial_in.is_none() && may_rewrite {
                    self.store.restore(name, chunk_of(record));
                }
                variants.push((name.clone(), Arc::clone(record)));
            }
        }
        variants.sort_by(|one, other| one.0.cmp(&other.0));
        self.remove_replaced(&mut variants);

        let is_covered =
            |(name, record): &(Name, Arc<Record>)| missed.is_some_and(|missed| missed.covers(name, record));
        let first = variants.iter().position(is_covered);
        // Rewrite the first invalidated record and all newer ones, so that their new versions keep their order.
        for variant in variants.split_off(first.unwrap_or(variants.len())) {
            self.store.remove(variant.0.as_name());
            let record =
                if is_covered(&variant) { variant.1.with_access(Access::Withdrawn) } else { variant.1 };
            if may_rewrite {
                variants.extend(self.put(key, &record, keep, &mut version));
            }
        }
        let decoded = Decoded::new(variants.into(), keep, stored.partial_in, known.value.purge_epoch());
        self.known.insert(key.clone(), decoded.tracked());
        first.is_none()
    }

    /// Removes each record that has a newer one of the same variant, from `variants` and from the store.
    /// Such duplicates arise if the older record's drive was out of use when the newer one was stored.
    pub(super) fn remove_replaced(&self, variants: &mut Vec<(Name, Arc<Record>)>) {
        for index in (0..variants.len()).rev() {
            if variants[index + 1..].iter().any(|(_, newer)| newer.is_same_variant(&variants[index].1)) {
                self.store.remove(variants.remove(index).0.as_name());
            }
        }
    }
}
