//! Gives each block a version that depends on its content.
//!
//! After a rollback or a restore, a NameNode gives the same ids and generation stamps to other bytes. So the version in a block's name
//! includes its *digest*: the MD5 of its checksums, which a DataNode computes. The node remembers it until a NameNode restarts.
//!
//! The digest of a block without checksums says nothing. Such a block gets a version that only this process uses, and only until a NameNode
//! restarts.

pub(crate) mod earlier;

use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};

use fabric_content::{Object, OriginError};
use hdfs_bridge::locations::Served;
use hdfs_bridge::proto::Block;
use md5::{Digest as _, Md5};
use naming::space::{Version, hdfs_chunk};
use naming::{Digest, Name};
use node_budget::limit;
use quick_cache::sync::Cache;

use crate::HdfsPart;
use crate::login::Credentials;

/// Maximum number of remembered versions. A forgotten one costs a request to a DataNode.
const MAX_VERSIONS: usize = 200_000;

pub(crate) struct Versions {
    /// Rises whenever a NameNode may have restarted.
    epoch: AtomicU64,
    /// By a digest of the epoch, and of the block's identity and length.
    known: Cache<Digest, Version>,
    /// Derives the version of a block without checksums. Its seed is random, so no other process uses the same version.
    seeded_hasher: RandomState,
}

impl Default for Versions {
    fn default() -> Self {
        Self {
            epoch: AtomicU64::new(0),
            known: Cache::new(limit::scaled_len(MAX_VERSIONS)),
            seeded_hasher: RandomState::new(),
        }
    }
}

impl Versions {
    /// Returns a number that stays the same only as long as the ids of blocks keep their meaning.
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Relaxed)
    }

    /// Returns the key of a block in the current epoch.
    pub(crate) fn key(&self, block: &Block) -> Digest {
        let numbers = [self.epoch(), block.id, block.generation, block.length()].map(u64::to_be_bytes);
        Digest::of(&[numbers.as_flattened(), block.pool.as_bytes()].concat())
    }

    /// Whether the version of the block with this key is known without a request.
    pub(crate) fn knows(&self, key: &Digest) -> bool {
        self.known.contains_key(key)
    }

    /// Forgets all versions, because a NameNode may have restarted.
    pub(crate) fn forget(&self) {
        self.epoch.fetch_add(1, Ordering::Relaxed);
    }
}

impl HdfsPart {
    /// Returns the version under which this node caches a block.
    pub(crate) async fn version(
        &self,
        served: &Served,
        credentials: Option<&Credentials>,
    ) -> Result<Version, OriginError> {
        let block = &served.block;
        let key = self.versions.key(block);
        let find = async {
            let digest = self.data_nodes.digest(served, credentials).await?;
            // For a block without checksums, a DataNode returns the MD5 of no bytes.
            if digest[..] == Md5::digest([])[..] {
                return Ok(Version(self.versions.seeded_hasher.hash_one(key)));
            }
            if earlier::is_cached(self, block, &digest).await {
                return Ok(earlier::version(block));
            }
            let mixed = Digest::of(&[&block.generation.to_be_bytes(), &digest[..]].concat());
            Ok(Version(mixed.as_bytes().first_chunk().map_or(0, |first| u64::from_le_bytes(*first))))
        };
        self.versions.known.get_or_insert_async(&key, Box::pin(find)).await
    }

    /// Returns the name that all versions of a block begin with. `None` if it is too long for the fabric.
    pub(crate) fn unversioned_name(&self, block: &Block) -> Option<Name> {
        Some(self.object(block, Version(0))?.name.as_name().parent()?.to_name())
    }

    /// Returns `None` if the block's name is too long for the fabric.
    pub(crate) fn object(&self, block: &Block, version: Version) -> Option<Object> {
        let first = hdfs_chunk(&self.config.cluster, &block.pool, block.id, version, 0).ok()?;
        Some(Object { name: first.as_name().parent()?.to_name(), length: block.length() })
    }
}
