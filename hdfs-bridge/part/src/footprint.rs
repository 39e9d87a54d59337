//! The most memory that the bridge can take, beside that of the file cache.

use node_budget::limit;
use node_part::footprint::Footprint;
use node_part::http::CONNECTION_BYTES;

use crate::admission::CONNECTIONS;
use crate::{Config, web};

/// The part's share of the budget. It is for large replies of NameNodes.
const BUFFER_BYTES: u64 = 256 << 20;
/// The memory of a connection for calls or reads: its buffers, and a packet or a short reply.
const STREAM_BYTES: u64 = 128 << 10;
/// The full tables of blocks, keys and placements.
const TABLE_BYTES: u64 = 256 << 20;

pub(crate) fn of(config: &Config) -> Footprint {
    let web = config.web.map_or(0, |_| web::LIMITS.connections as u64 * CONNECTION_BYTES);
    let connections = CONNECTIONS.all as u64 * STREAM_BYTES + web;
    Footprint { caches: 0, buffers: BUFFER_BYTES, connections, other: limit::scaled(TABLE_BYTES) }
}
