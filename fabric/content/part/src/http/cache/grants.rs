//! The downloads that have begun at this node. Peers may continue them after the token has expired or the file was replaced.

use std::sync::Arc;
use std::time::Duration;

use fabric_content::chunk::CHUNK_LEN;
use fabric_web::{Record, Request};
use naming::Digest;
use quick_cache::sync::Cache;
use tokio::time::Instant;

/// Maximum number of grants. The least used ones are evicted, and their downloads revalidate if they move to this node.
const MAX_GRANTS: usize = 2048;
/// How long a grant lasts.
const TTL: Duration = Duration::from_secs(3600);

/// The record of each download and the time of its start, by its [`reader`] and its version.
pub(crate) struct Grants(Cache<(Digest, Digest), (Arc<Record>, Instant)>);

impl Grants {
    pub(crate) fn new() -> Self {
        Self(Cache::new(MAX_GRANTS))
    }

    /// Notes that a request gets a body. The use of a grant does not extend it.
    pub(crate) fn insert(&self, request: &Request, record: &Arc<Record>) {
        // A single chunk never moves to another peer.
        if record.body.length > CHUNK_LEN && self.find(request, record.body.version()).is_none() {
            self.0.insert((reader(request), record.body.version()), (Arc::clone(record), Instant::now()));
        }
    }

    /// Returns the record with which a download of this version began.
    pub(crate) fn find(&self, request: &Request, version: Digest) -> Option<Arc<Record>> {
        let (record, began) = self.0.get(&(reader(request), version))?;
        (began.elapsed() < TTL && record.is_variant_for(request)).then_some(record)
    }
}

/// Returns a digest of the URL and the credentials. With `trust_peers` the credentials do not count.
fn reader(request: &Request) -> Digest {
    if request.rules.trust_peers { Digest::of(request.key.as_bytes()) } else { request.fingerprint() }
}
