//! Reads the files of folders for Interests, from the nearest copy.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fabric_content::{Directory as _, OriginError, chunk};
use fabric_dataplane::packet::MacAddr;
use fabric_interests::Wanted;
use fabric_interests::packet::MAX_DATA;
use fabric_interests::request::Form;
use naming::NameRef;
use tokio::time::{Instant, timeout};

use super::Station;
use super::host::Read;
use crate::folder::files::{Files, KnownVersion, RECENT, STALE_TIMEOUT};
use crate::folder::numbering::NUMBER_BITS;
use crate::peer::neighbours::Neighbours;
use crate::peer::wire::{File, Kind};

/// How long a replaced version stays readable after its last use. A folder keeps a replaced file open for as long.
const VERSION_LIFETIME: Duration = Duration::from_secs(600);
/// Attempts to read a file that changes all the time.
const ATTEMPTS: usize = 3;

pub(super) struct Folders {
    files: Arc<Files>,
    neighbours: Arc<Neighbours>,
    /// This node.
    station: Station,
}

impl Folders {
    pub(super) fn new(files: Arc<Files>, neighbours: Arc<Neighbours>, station: Station) -> Self {
        Self { files, neighbours, station }
    }

    /// Reads the wanted chunk. `None` if neither the origin nor a copy has it.
    pub(super) async fn read(&self, wanted: &Wanted<'_>) -> Option<Read> {
        for _ in 0..ATTEMPTS {
            let known = match wanted.version {
                Some(version) => self.find_version(wanted.file, version).await?,
                None => checked_now(self.files.find(wanted.file).await.ok()?.file?),
            };
            let file = known.file;
            let data = match self.fetch(wanted, file).await {
                // The next description has the new version.
                Err(OriginError::Changed) if wanted.version.is_none() => continue,
                data => data.ok()?,
            };
            let version = wanted.version.unwrap_or(number(file));
            self.files
                .versions
                .insert((wanted.file.to_name(), version), KnownVersion { used: Instant::now(), ..known });
            return Some(Read { version, file_length: file.length, data, is_reusable: true });
        }
        None
    }

    /// Finds the version that an Interest names. Its bytes never change, so an Interest needs no revalidation of its own.
    async fn find_version(&self, name: NameRef<'_>, version: u64) -> Option<KnownVersion> {
        let key = (name.to_name(), version);
        if let Some(known) = self.files.versions.get(&key)
            && known.used.elapsed() < VERSION_LIFETIME
        {
            if known.checked.elapsed() < RECENT && !self.files.is_own(name) {
                return Some(known);
            }
            if self.is_withdrawn(name).await {
                // A new file with the same name must not bring the version back.
                self.files.versions.remove(&key);
                return None;
            }
            return Some(checked_now(known.file));
        }
        let mut file = self.files.find_recent(name).await.ok()?.file?;
        if version > number(file) {
            // The client may have learned of a newer version at another node.
            file = self.files.revalidate(name).await.ok()?.file?;
        }
        (number(file) == version).then(|| checked_now(file))
    }

    /// Whether the origin says that a file is deleted, or closed to the node. That ends all its versions. An outage ends none.
    async fn is_withdrawn(&self, name: NameRef<'_>) -> bool {
        let found = timeout(STALE_TIMEOUT, self.files.find(name)).await;
        matches!(found, Ok(Err(failure)) if matches!(failure.kind(), Kind::Gone | Kind::Refused))
    }

    /// Returns the data of the wanted chunk, if it is needed. A folder does not keep a file of one chunk open. So that is fetched for
    /// its metadata too, and the copy outlasts the file.
    async fn fetch(&self, wanted: &Wanted<'_>, file: File) -> Result<Bytes, OriginError> {
        let is_needed = match wanted.form {
            Form::Whole => fits_packet(file),
            Form::Metadata => file.length <= chunk::CHUNK_LEN,
            Form::Segments => true,
        };
        if !is_needed || chunk::len_of(file.length, wanted.chunk) == 0 {
            return Ok(Bytes::new());
        }
        let fetched = self.files.fetch(&self.files.open(wanted.file, file)?, wanted.chunk).await?;
        chunk::data(&fetched).ok_or(OriginError::Gone)
    }

    /// Returns the MAC address of a node of this rack that answers Interests and has a small file, unless this node has it too.
    pub(super) async fn neighbour_with(&self, name: NameRef<'_>) -> Option<MacAddr> {
        if self.files.is_own(name) {
            return None;
        }
        let file = self.files.find_recent(name).await.ok()?.file.filter(|file| fits_packet(*file))?;
        let found = self.files.open(name, file).ok()?;
        if self.files.content.objects().read(&found.object, 0).await.is_some() {
            return None;
        }
        let holders = self.neighbours.holders(std::slice::from_ref(&found.object.name)).await;
        let copies = self.neighbours.living(holders.unwrap_or_default());
        let origins = self.files.nodes_with_origin(name).unwrap_or_default();
        for holder in copies.into_iter().chain(origins).filter(|holder| holder.near) {
            if let Some(mac) = self.neighbours.station(holder.node, &self.station).await {
                return Some(mac);
            }
        }
        None
    }
}

fn checked_now(file: File) -> KnownVersion {
    KnownVersion { file, used: Instant::now(), checked: Instant::now() }
}

fn fits_packet(file: File) -> bool {
    file.length <= MAX_DATA as u64
}

/// Returns the version in NDN names. A description that a release before 0.3.0 has stored has no number.
fn number(file: File) -> u64 {
    if file.number == 0 { file.version >> (u64::BITS - NUMBER_BITS) } else { file.number }
}
