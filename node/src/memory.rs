//! The most memory that a node can take, and the state of its budget for buffers.

use node_budget::Budget;
use node_part::config::Document;
use node_part::footprint::Footprint;
use node_part::metrics::Metrics;
use node_part::node::Node;
use serde_json::{Value, json};

use crate::parts;

/// The code, the stacks of threads, and the admin server's connections.
const PROCESS_BYTES: u64 = 128 << 20;
/// The allocator rounds sizes up, and keeps freed pages for some seconds. It is allowed this fraction of all other memory.
const ALLOCATOR_DIVISOR: u64 = 8;

/// Returns the footprint of a node with this configuration, which must have no errors.
pub(crate) fn footprint(document: &Document<'_>) -> Footprint {
    let mut sum: Footprint = parts::all().iter().map(|kind| kind.footprint(document)).sum();
    sum.buffers = Node::read(document).buffers.unwrap_or(sum.buffers);
    sum.other = sum.other.saturating_add(PROCESS_BYTES + sum.total() / ALLOCATOR_DIVISOR);
    sum
}

/// Returns the line that `check` prints.
pub(crate) fn describe(footprint: Footprint) -> String {
    let Footprint { caches, buffers, connections, other } = footprint;
    let [total, caches, buffers, connections, other] =
        [footprint.total(), caches, buffers, connections, other].map(|bytes| bytes.div_ceil(1 << 20));
    format!(
        "memory: at most {total} MiB (caches {caches}, buffers {buffers}, connections {connections}, tables and code {other})"
    )
}

/// Returns the field `memory` of `check --json`.
pub(crate) fn to_json(footprint: Footprint) -> Value {
    let mut fields = json!(footprint);
    fields["total"] = footprint.total().into();
    fields
}

/// Returns the field `buffers` of the status.
pub(crate) fn status(budget: &Budget) -> Value {
    json!({ "capacity": budget.capacity(), "bytes": budget.used(), "refusals": budget.refusals() })
}

pub(crate) fn collect(budget: &Budget, metrics: &mut Metrics) {
    let help = "Bytes that the buffers of all parts may take.";
    metrics.gauge("smartswitch_buffers_capacity_bytes", help, &[], budget.capacity() as f64);
    metrics.gauge(
        "smartswitch_buffers_bytes",
        "Bytes that are reserved for buffers now.",
        &[],
        budget.used() as f64,
    );
    let help =
        "Times that the budget had no room for a buffer. The work was slower, waited or bypassed the cache.";
    metrics.counter("smartswitch_buffers_refusals_total", help, &[], budget.refusals());
}
