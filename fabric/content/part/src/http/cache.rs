//! The state that all requests share.

pub(super) mod lock;

use std::sync::Arc;

use fabric_content::{Content, Store};
use node_budget::{Priority, Reservation};

use super::access::AccessCache;
use super::locator::Locator;
use super::origins::HttpOrigins;
use super::records::Records;
use super::upstream::Forwarder;
use crate::tables::{NameTable, name_table};
use lock::CacheLocks;

/// Memory limit of [`Cache::commits`], enough for about 2,500 entries.
const COMMIT_BYTES: u64 = 1 << 20;

pub(super) struct Cache {
    pub(super) content: Content,
    pub(super) store: Arc<dyn Store>,
    pub(super) origins: Arc<HttpOrigins>,
    pub(super) records: Arc<Records>,
    pub(super) locator: Locator,
    pub(super) access: AccessCache,
    pub(super) locks: Arc<CacheLocks>,
    pub(super) upstream: Forwarder,
    /// Commit hashes that were parsed from the JSON descriptions of Hugging Face revisions, keyed by the name of the cached JSON object.
    pub(super) commits: NameTable<Option<String>>,
    /// Maximum length of an object whose download continues after its readers have left.
    /// It also limits a cached index, which is a body without a length or a strong validator.
    pub(super) max_unattended: u64,
}

impl Cache {
    pub(super) fn new(
        content: Content,
        store: Arc<dyn Store>,
        origins: Arc<HttpOrigins>,
        records: Arc<Records>,
        upstream: Forwarder,
        config: &crate::Config,
    ) -> Self {
        let locator = Locator { content: content.clone(), records: Arc::clone(&records) };
        Self {
            upstream,
            access: AccessCache::new(Arc::clone(&records), locator.clone()),
            locator,
            locks: Arc::default(),
            commits: name_table(COMMIT_BYTES),
            max_unattended: config.capacity() / 4,
            content,
            store,
            origins,
            records,
        }
    }

    /// Reserves `bytes` of the memory budget for buffering a body. Returns `None` if the budget is used up.
    pub(super) fn reserve(&self, bytes: u64) -> Option<Reservation> {
        self.content.budget().try_reserve(bytes, Priority::Transfer)
    }
}
