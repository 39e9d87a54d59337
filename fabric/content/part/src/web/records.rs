//! The records of URLs and digests: in the store, and the most used ones decoded in memory.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use fabric_content::chunk;
use fabric_store::{Chunk, Keep, Store};
use fabric_web::{Record, Sha256, record};
use naming::Name;
use naming::component::ComponentType;
use quick_cache::sync::Cache;

use super::Request;

/// URLs that are remembered without asking the disk.
const MAX_KNOWN: usize = 50_000;

pub(super) struct Records {
    store: Store,
    /// Each record with the name of its chunk. `None`: the disk has no record either.
    known: Cache<Name, Option<(Name, Arc<Record>)>>,
    /// URLs whose last body had no certain name, and whether that reader was anonymous.
    nameless: Cache<Name, bool>,
    /// The digest that the last `HEAD` told for a URL.
    expected: Cache<Name, Sha256>,
}

impl Records {
    pub(super) fn new(store: Store) -> Self {
        Self {
            store,
            known: Cache::new(MAX_KNOWN),
            nameless: Cache::new(MAX_KNOWN),
            expected: Cache::new(MAX_KNOWN),
        }
    }

    /// Returns the record of a URL or of a digest.
    pub(super) async fn find(&self, url: &Name) -> Option<Arc<Record>> {
        let known = self.known.get_or_insert_async(url, async { Box::pin(self.load(url)).await }).await;
        Some(known.ok()??.1)
    }

    /// Reads the newest record from the disk. Fails if the disk does not answer.
    async fn load(&self, url: &Name) -> Result<Option<(Name, Arc<Record>)>, ()> {
        let prefix = record::prefix(url).map_err(drop)?;
        let Some(stored) = self.store.try_list(prefix.as_name(), usize::MAX).await.ok_or(())?.pop() else {
            return Ok(None);
        };
        let (chunk, _) = self.store.get(stored.name.as_name()).await.ok_or(())?;
        let record = chunk::data(&chunk.bytes).and_then(|data| Record::decode(&data));
        Ok(record.map(|record| (stored.name, Arc::new(record))))
    }

    /// Notes which body a URL has now. A body that was open to everybody stays so when a client with credentials reads it.
    pub(super) fn keep(&self, url: &Name, record: &Arc<Record>) {
        self.nameless.remove(url);
        match self.known.get(url).flatten() {
            Some((name, known)) if known.covers(record) => {
                // The record may have left the disk together with its body.
                if self.store.in_memory(name.as_name()).is_none() {
                    self.put(name, &known);
                }
            }
            _ => self.replace(url, Arc::clone(record)),
        }
    }

    /// Notes whether the origin gives a body of a URL to clients without credentials.
    pub(super) fn set_open(&self, url: &Name, asked: &Record, is_open: bool) {
        if let Some((_, mut record)) = self
            .known
            .get(url)
            .flatten()
            .filter(|(_, known)| known.object == asked.object && known.is_open != is_open)
        {
            Arc::make_mut(&mut record).is_open = is_open;
            self.replace(url, record);
        }
    }

    fn replace(&self, url: &Name, record: Arc<Record>) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64;
        let name =
            record::prefix(url).and_then(|prefix| prefix.as_name().numbered(ComponentType::VERSION, now));
        let Ok(name) = name else { return };
        self.put(name.clone(), &record);
        self.set(url, Some((name, record)));
    }

    fn put(&self, name: Name, record: &Record) {
        let encoded = record.encode();
        let mut bytes = chunk::empty(encoded.len());
        bytes.extend_from_slice(&encoded);
        self.store.put(name, Chunk::of(bytes.freeze()), Keep::Disk);
    }

    /// Removes a record. Call [`find`](Self::find) first: it loads the name of the stored chunk.
    pub(super) fn remove(&self, url: &Name) {
        self.set(url, None);
    }

    fn set(&self, url: &Name, new: Option<(Name, Arc<Record>)>) {
        if let Some((old, _)) = self.known.get(url).flatten() {
            self.store.remove(old.as_name());
        }
        self.known.insert(url.clone(), new);
    }

    /// Drops the records below some prefixes from memory.
    pub(super) fn forget(&self, prefixes: &[Name]) {
        self.known
            .retain(|url, _| !prefixes.iter().any(|prefix| url.as_name().starts_with(prefix.as_name())));
    }

    /// Notes that a URL had a body without a certain name. A record stays: this may have been a login page for a stranger.
    pub(super) fn set_nameless(&self, request: &Request) {
        self.nameless.insert(request.url.clone(), request.is_anonymous());
    }

    /// Whether the readers of a URL gain nothing by waiting for each other, or by asking other nodes.
    pub(super) fn is_nameless(&self, request: &Request) -> bool {
        self.nameless.get(&request.url) == Some(request.is_anonymous())
    }

    /// Notes the digest in the reply to a `HEAD`. The `GET` after it then looks for a copy that another URL has brought.
    pub(super) fn expect(&self, url: &Name, digest: Option<Sha256>) {
        if let Some(digest) = digest {
            self.expected.insert(url.clone(), digest);
        }
    }

    pub(super) fn expected(&self, url: &Name) -> Option<Sha256> {
        self.expected.get(url)
    }
}
