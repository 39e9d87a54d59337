//! The downloads that have begun at this node. Peers may continue them after the token has expired or the file was replaced.

use std::sync::Arc;
use std::time::{Duration, Instant};

use fabric_content::chunk::CHUNK_LEN;
use naming::Digest;
use quick_cache::sync::Cache;

use crate::{Record, Request};

/// Maximum number of downloads. The least used ones are evicted, and revalidate if they move to this node.
const MAX_DOWNLOADS: usize = 2048;
/// How long a download may be continued by name.
const TTL: Duration = Duration::from_secs(3600);

/// The record of each download and the time of its start, by its reader and its version.
pub struct Downloads(Cache<(Digest, Digest), (Arc<Record>, Instant)>);

impl Default for Downloads {
    fn default() -> Self {
        Self(Cache::new(MAX_DOWNLOADS))
    }
}

impl Downloads {
    /// Notes that a request gets a body. A further request does not extend the time.
    pub fn insert(&self, request: &Request, record: &Arc<Record>, now: Instant) {
        // A single chunk never moves to another peer.
        if record.body.length > CHUNK_LEN && self.find(request, record.body.version(), now).is_none() {
            self.0.insert((reader(request), record.body.version()), (Arc::clone(record), now));
        }
    }

    /// Returns the record with which a download of this version began.
    pub fn find(&self, request: &Request, version: Digest, now: Instant) -> Option<Arc<Record>> {
        let (record, began) = self.0.get(&(reader(request), version))?;
        (now - began < TTL && record.is_variant_for(request)).then_some(record)
    }
}

/// Returns a digest of the URL and the credentials. With `trust_peers` the credentials do not count.
fn reader(request: &Request) -> Digest {
    if request.rules.trust_peers { Digest::of(request.key.as_bytes()) } else { request.fingerprint() }
}
