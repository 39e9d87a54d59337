//! `pool_disks` and `disk_share_percent`, in `[[origin]]` and in `[hdfs]`.

use fabric_content::topology::Zone;
use node_part::config::Reader;

/// The use of the disks by one origin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskPolicy {
    /// The zone whose disks form one cache for the origin.
    pub pool: Option<Zone>,
    /// The percentage of a full disk beyond which the origin evicts only its own chunks.
    pub share: Option<u8>,
}

impl DiskPolicy {
    /// Reads both keys.
    pub fn read(table: &mut Reader<'_, '_>) -> Self {
        let zones = [("rack", Zone::Rack), ("row", Zone::Row), ("site", Zone::Site)];
        Self {
            pool: table.word("pool_disks", &zones).map(|zone| zone.value),
            share: table.integer("disk_share_percent", 1..=100).map(|share| share.value as u8),
        }
    }
}
