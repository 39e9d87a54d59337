//! The most memory that the file cache can take.

use fabric_content::arbiter::TREE_BYTES;
use fabric_content::content::lane_bytes;
use fabric_content::read::EXTENT_BYTES;
use node_budget::limit;
use node_part::footprint::{Footprint, TLS_BYTES};
use node_part::http::CONNECTION_BYTES;

use crate::config::{Config, Place};
use crate::folder::files::DESCRIPTION_BYTES;
use crate::http::RECORD_BYTES;

/// The file cache adds [`Config::memory_for_buffers`] and these bytes to the default of `buffers` in `[node]`.
const BUFFER_BYTES: u64 = 128 << 20;
/// The full tables. The last term is for the smaller ones, such as those of a folder's versions.
const TABLE_BYTES: u64 = RECORD_BYTES + EXTENT_BYTES + DESCRIPTION_BYTES + TREE_BYTES + (64 << 20);
/// Buffers outside the budget: those that keep transfers with peers going when it is used up, and the empty chunks of an idle store.
const SPARE_BYTES: u64 = 96 << 20;
/// The part of [`SPARE_BYTES`] that does not shrink under a memory limit.
const MIN_SPARE_BYTES: u64 = 16 << 20;
/// The full tables of an HTTP origin's permissions.
const ORIGIN_BYTES: u64 = 48 << 20;

pub(crate) fn of(config: &Config) -> Footprint {
    let servers = || {
        config
            .origins
            .values()
            .filter_map(|place| match place {
                Place::Web(web) => Some(&**web),
                Place::Folder(_) => None,
            })
            .chain(config.registries.values().map(|many| &many.template))
    };
    let to_clients = config.tls.is_some() || servers().any(|web| web.tls.is_some());
    // An origin may redirect to HTTPS, whatever its URL.
    let to_origins = servers().next().is_some();
    let connection = CONNECTION_BYTES + TLS_BYTES * (u64::from(to_clients) + u64::from(to_origins));
    let disk = config.store().disk_memory();
    let tables = limit::scaled(TABLE_BYTES + ORIGIN_BYTES * servers().count() as u64);
    let spare = MIN_SPARE_BYTES + limit::scaled(SPARE_BYTES - MIN_SPARE_BYTES);
    Footprint {
        caches: config.memory,
        buffers: config.memory_for_buffers.saturating_add(BUFFER_BYTES),
        connections: config.max_connections as u64 * connection,
        other: disk + lane_bytes() + tables + spare,
    }
}
