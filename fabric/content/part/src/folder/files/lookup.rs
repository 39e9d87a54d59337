//! Finds the current version of a file. The node with the folder confirms each request, unless a key of its `[[origin]]` spares that.
//!
//! | key | other nodes use a description | they learn the key from |
//! |---|---|---|
//! | `remember_s` | for so many seconds | the description |
//! | `stale_if_error` | while the origin is unavailable | the directory. A node that starts without it uses the copy in its [`StoredFile`]. |

use std::sync::Arc;
use std::time::Duration;

use naming::NameRef;
use tokio::time::{Instant, timeout};

use super::{Files, JOINING};
use crate::peer::wire::{Failure, File, Kind, Thing};

/// Maximum age of a description for a caller that needs no revalidation of its own.
pub(crate) const RECENT: Duration = Duration::from_secs(5);
/// How long an origin may take to describe a file.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long an origin may take to confirm a version that may be served without its confirmation.
pub(crate) const STALE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a stale description is used before the origin is tried again.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// Follows the cause of an outage in the error that the client gets.
const STALE_HINT: &str =
    "a folder's cached files outlast an outage only with `stale_if_error = true` in its [[origin]]";

/// The result of the last request to the origin for one name.
#[derive(Default)]
pub(super) enum Seen {
    /// There was no request, or its result is not cached. That holds for listings, and for the folders of this node.
    #[default]
    Nothing,
    /// The origin has described a file, in response to a request that began at `asked`. The disk got `stored` in its `epoch`.
    Confirmed { asked: Instant, thing: Arc<Thing>, stored: StoredFile, epoch: u64 },
    /// The origin was unavailable at `failed`, and its `stale_if_error` allows the last known version.
    Stale { failed: Instant, file: File },
    /// The request to the origin has failed. A lookup that began no later than `shared_until` gets this failure, and sends no request.
    Failed { shared_until: Instant, failure: Failure },
}

impl Seen {
    pub(super) fn is_file(&self) -> bool {
        self.file().is_some()
    }

    fn file(&self) -> Option<File> {
        match self {
            Self::Confirmed { thing, .. } => thing.file,
            Self::Stale { file, .. } => Some(*file),
            Self::Nothing | Self::Failed { .. } => None,
        }
    }

    /// Returns the result for a lookup that began at `began`, if it needs no new request to the origin.
    fn reuse(&self, began: Instant, max_age: MaxAge) -> Option<Result<Arc<Thing>, Failure>> {
        match self {
            Self::Confirmed { asked, thing, .. }
                if *asked >= began || asked.elapsed() < max_age.of(thing) =>
            {
                Some(Ok(Arc::clone(thing)))
            }
            Self::Stale { failed, file } if failed.elapsed() < RETRY_PAUSE => {
                Some(Ok(Arc::new((*file).into())))
            }
            Self::Failed { shared_until, failure } if *shared_until >= began => Some(Err(failure.clone())),
            _ => None,
        }
    }
}

/// The age up to which a lookup accepts a confirmed description.
#[derive(Clone, Copy)]
enum MaxAge {
    Zero,
    /// The origin's `remember_s`.
    Remember,
    /// The origin's `remember_s`, but at least [`RECENT`].
    Recent,
}

impl MaxAge {
    fn of(self, thing: &Thing) -> Duration {
        let remember = Duration::from_secs(thing.remember_s);
        match self {
            Self::Zero => Duration::ZERO,
            Self::Remember => remember,
            Self::Recent => remember.max(RECENT),
        }
    }
}

/// A description on this node's disk. The first four fields are those of [`File`].
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct StoredFile {
    #[prost(fixed64, tag = "1")]
    version: u64,
    #[prost(uint64, tag = "2")]
    length: u64,
    #[prost(uint64, tag = "3")]
    modified: u64,
    #[prost(uint64, tag = "4")]
    number: u64,
    /// Whether the origin had `stale_if_error` at the last confirmation.
    #[prost(bool, tag = "5")]
    stale_if_error: bool,
}

impl StoredFile {
    fn new(File { version, length, modified, number }: File, stale_if_error: bool) -> Self {
        Self { version, length, modified, number, stale_if_error }
    }

    fn file(self) -> File {
        File { version: self.version, length: self.length, modified: self.modified, number: self.number }
    }
}

impl Files {
    /// Describes a file, or lists a folder. The result is that of a request to the origin that began after this call, unless the
    /// origin's `remember_s` or `stale_if_error` allows an older one. Concurrent calls share one request, also if it fails.
    pub(crate) async fn find(&self, name: NameRef<'_>) -> Result<Arc<Thing>, Failure> {
        self.lookup(name, MaxAge::Remember).await
    }

    /// Like [`Self::find`], but accepts a [`RECENT`] description. The file may have changed since, so do not use the result
    /// to answer a request for the current version.
    pub(crate) async fn find_recent(&self, name: NameRef<'_>) -> Result<Arc<Thing>, Failure> {
        self.lookup(name, MaxAge::Recent).await
    }

    /// Like [`Self::find`], but ignores `remember_s`.
    pub(crate) async fn revalidate(&self, name: NameRef<'_>) -> Result<Arc<Thing>, Failure> {
        self.lookup(name, MaxAge::Zero).await
    }

    /// Returns the last version of another node's file that this node has stored. It may be of any age.
    pub(crate) async fn last_known(&self, name: NameRef<'_>) -> Option<File> {
        self.descriptions.find(name).await.map(StoredFile::file)
    }

    async fn lookup(&self, name: NameRef<'_>, max_age: MaxAge) -> Result<Arc<Thing>, Failure> {
        let began = Instant::now();
        let Ok(seen) = self.seen.get_or_insert_with(&name.to_name(), || Ok::<_, !>(Arc::default()));
        let mut seen = seen.lock().await;
        if let Some(result) = seen.reuse(began, max_age) {
            return result;
        }
        let is_own = self.is_own(name);
        let allows_stale = !is_own && self.listed_origin(name).is_some_and(|origin| origin.stale_if_error);
        let asked = Instant::now();
        let request = async {
            let (origin, path) = self.origin(name)?;
            origin.find(path).await
        };
        let limit = if allows_stale && seen.is_file() { STALE_TIMEOUT } else { TIMEOUT };
        let late = |_| Err(Failure::unavailable("the origin does not answer"));
        match timeout(limit, request).await.unwrap_or_else(late) {
            Ok(thing) => {
                let thing = Arc::new(thing);
                // Listings are not cached, because they may be long.
                *seen = match thing.file {
                    Some(file) if !is_own => {
                        let stored = StoredFile::new(file, allows_stale);
                        let epoch = self.store(name, stored, &seen).await;
                        Seen::Confirmed { asked, thing: Arc::clone(&thing), stored, epoch }
                    }
                    _ => Seen::Nothing,
                };
                Ok(thing)
            }
            Err(mut failure) if failure.kind() == Kind::Unavailable => {
                if !is_own && let Some(file) = self.stale_file(name, &seen, allows_stale).await {
                    *seen = Seen::Stale { failed: Instant::now(), file };
                    return Ok(Arc::new(file.into()));
                }
                if !is_own && self.lacks_stale_if_error(name, allows_stale).await {
                    failure.text = format!("{}; {STALE_HINT}", failure.text);
                }
                // All waiting lookups share an outage, so that none of them waits for a second timeout.
                *seen = Seen::Failed { shared_until: Instant::now(), failure: failure.clone() };
                Err(failure)
            }
            Err(failure) => {
                *seen = Seen::Failed { shared_until: asked, failure: failure.clone() };
                self.descriptions.keep::<StoredFile>(name, None).await;
                Err(failure)
            }
        }
    }

    /// Writes a confirmed description to the disk, unless it is there already. Returns the disk's epoch.
    async fn store(&self, name: NameRef<'_>, file: StoredFile, seen: &Seen) -> u64 {
        let now = self.descriptions.epoch();
        match seen {
            Seen::Confirmed { stored, epoch, .. } if *stored == file => {
                if *epoch != now {
                    self.descriptions.restore(name, &file);
                }
            }
            _ => self.descriptions.keep(name, Some(file)).await,
        }
        now
    }

    /// Whether this node knows a version of the file, and only the lack of `stale_if_error` keeps it from serving that version.
    async fn lacks_stale_if_error(&self, name: NameRef<'_>, allows_stale: bool) -> bool {
        if allows_stale || self.awaits_origins() {
            return false;
        }
        self.descriptions.find::<StoredFile>(name).await.is_some()
    }

    /// Returns the version that may be served while the origin is unavailable. `allows_stale` is the directory's `stale_if_error`.
    async fn stale_file(&self, name: NameRef<'_>, seen: &Seen, allows_stale: bool) -> Option<File> {
        if allows_stale && seen.is_file() {
            return seen.file();
        }
        if self.started.elapsed() < JOINING {
            return None;
        }
        let stored: StoredFile = self.descriptions.find(name).await?;
        let is_allowed = if self.neighbours.is_waiting() { stored.stale_if_error } else { allows_stale };
        is_allowed.then(|| stored.file())
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    const FILE: File = File { version: 1, length: 2, modified: 3, number: 4 };

    #[test]
    fn a_stored_file_without_the_fifth_field_allows_no_stale_service() {
        assert_eq!(StoredFile::decode(&FILE.encode_to_vec()[..]), Ok(StoredFile::new(FILE, false)));
        assert_eq!(File::decode(&StoredFile::new(FILE, true).encode_to_vec()[..]), Ok(FILE));
    }

    #[tokio::test(start_paused = true)]
    async fn a_lookup_shares_only_a_request_that_began_after_it() {
        let before = Instant::now();
        tokio::time::advance(Duration::from_millis(1)).await;
        let stored = StoredFile::new(FILE, false);
        let seen = Seen::Confirmed { asked: Instant::now(), thing: Arc::new(FILE.into()), stored, epoch: 0 };
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(seen.reuse(before, MaxAge::Remember).is_some());
        assert!(seen.reuse(Instant::now(), MaxAge::Remember).is_none());
        assert!(seen.reuse(Instant::now(), MaxAge::Recent).is_some());
    }
}
