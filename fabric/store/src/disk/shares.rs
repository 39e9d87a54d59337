//! Limits origins to shares of the disk. An origin may fill free space, but beyond its share it evicts only its own chunks.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;

use naming::{Name, NameRef};

use super::Disk;
use super::row::RegionId;
use crate::policy::Key;

/// A region leaves for origins beyond their shares only if they take this much of it. All its other chunks are copied.
const MIN_PERCENT: u64 = 25;

/// Percentages of the disk, by the first two components of the chunks' names.
pub type Shares = BTreeMap<Name, u8>;

/// The space that the limited origins take. Pinned chunks do not count, because they have a limit of their own.
#[derive(Default)]
pub(super) struct Usage {
    shares: Shares,
    /// The bytes of each limited origin, by the sequence of a full region.
    regions: HashMap<u64, HashMap<Name, u64>>,
    /// The origins that are beyond their shares.
    exceeding: HashSet<Name>,
}

impl Usage {
    /// Returns the full regions that may leave for origins beyond their shares, the oldest first.
    pub(super) fn excess(&mut self, disk: &Disk) -> io::Result<Vec<RegionId>> {
        let shares = disk.shares.lock().clone();
        if shares != self.shares {
            *self = Self { shares, ..Self::default() };
        }
        if self.shares.is_empty() {
            return Ok(Vec::new());
        }
        let full = disk.regions.full();
        self.regions
            .retain(|sequence, _| full.binary_search_by_key(sequence, |region| region.sequence).is_ok());
        for region in &full {
            if !self.regions.contains_key(&region.sequence) {
                self.regions.insert(region.sequence, self.measure(disk, *region)?);
            }
        }
        let one_percent = full.len() as u64 * disk.tuning.region / 100;
        let used = |origin| self.regions.values().filter_map(|region| region.get(origin)).sum::<u64>();
        let exceeding =
            self.shares.iter().filter(|(origin, share)| used(*origin) > u64::from(**share) * one_percent);
        self.exceeding = exceeding.map(|(origin, _)| origin.clone()).collect();
        let is_candidate = |region: &RegionId| {
            let bytes = self.exceeding.iter().filter_map(|origin| self.regions[&region.sequence].get(origin));
            bytes.sum::<u64>() * 100 >= disk.tuning.region * MIN_PERCENT
        };
        Ok(full.iter().copied().filter(is_candidate).collect())
    }

    /// Returns the chunks of a region whose origins are within their shares.
    pub(super) fn bystanders(&self, disk: &Disk, region: RegionId) -> io::Result<HashSet<Key>> {
        let mut keys = HashSet::new();
        for page in disk.pages(region.sequence) {
            let page = page?;
            let names = page.iter().map(|chunk| chunk.name.as_name());
            keys.extend(
                names.filter(|name| !self.exceeding.contains(origin_of(*name).as_bytes())).map(Key::of),
            );
        }
        Ok(keys)
    }

    fn measure(&self, disk: &Disk, region: RegionId) -> io::Result<HashMap<Name, u64>> {
        let mut bytes = HashMap::new();
        for page in disk.pages(region.sequence) {
            for chunk in page? {
                let (name, origin) = (chunk.name.as_name(), origin_of(chunk.name.as_name()));
                if self.shares.contains_key(origin.as_bytes()) && disk.pinned_until(name).is_none() {
                    *bytes.entry(origin.to_name()).or_default() += chunk.space();
                }
            }
        }
        Ok(bytes)
    }
}

fn origin_of(name: NameRef<'_>) -> NameRef<'_> {
    name.prefix(2)
}
