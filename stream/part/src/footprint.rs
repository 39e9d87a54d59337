//! The most memory that the Kafka proxy can take.

use node_part::footprint::{Footprint, TLS_BYTES};

use crate::{Config, filter_threads};

/// The memory of a client without TLS: four buffers for it and its broker, a short response, and its tasks.
const CONNECTION_BYTES: u64 = 112 << 10;
/// Responses of brokers that are being received, schemas, and the instances of modules.
const WORKING_BYTES: u64 = 256 << 20;

pub(crate) fn of(config: &Config) -> Footprint {
    let connection = CONNECTION_BYTES + if config.tls.is_some() { TLS_BYTES } else { 0 };
    Footprint {
        caches: config.memory,
        // Responses have their full size while they take less than half of the budget.
        buffers: config.memory.saturating_mul(2),
        connections: config.max_connections as u64 * connection,
        other: WORKING_BYTES + filter_threads::memory_bytes(),
    }
}
