//! The most memory that a node can take, how it fits into a memory limit, and the state of its budget for buffers.

use std::path::Path;
use std::{env, fs};

use node_budget::{Budget, cgroup, limit, machine};
use node_part::config::{ByteSize, Document};
use node_part::footprint::Footprint;
use node_part::metrics::Metrics;
use node_part::node::Node;
use serde_json::{Value, json};

use crate::parts;

/// The code, the stacks of threads, and the admin server's connections.
const PROCESS_BYTES: u64 = 128 << 20;
/// The allocator rounds sizes up, and keeps freed pages for some seconds. It is allowed this fraction of all other memory.
const ALLOCATOR_DIVISOR: u64 = 8;
/// The defaults leave this fraction of a memory limit to connections. Their worst case, in which all are stalled, would leave nothing.
const CONNECTIONS_DIVISOR: u64 = 8;
/// The part of [`PROCESS_BYTES`] that does not shrink under a memory limit.
const MIN_PROCESS_BYTES: u64 = 24 << 20;
/// The memory that a busy node needs beside its caches and buffers, even with empty tables.
const WORKING_BYTES: u64 = 48 << 20;
/// A budget with which a node caches up to 18 downloads at a time.
const MIN_BUDGET_BYTES: u64 = 32 << 20;
/// A budget with which a node caches up to 27 downloads at a time.
const SMALL_BUDGET_BYTES: u64 = 48 << 20;
/// The environment variable that replaces the limit of the cgroup.
const LIMIT_VARIABLE: &str = "SMARTSWITCH_MEMORY_LIMIT";
/// The smallest value of [`LIMIT_VARIABLE`]. A smaller one probably lacks its unit.
const MIN_LIMIT: ByteSize = ByteSize(16 << 20);

/// Sets the [`limit`] of this process from the environment. With `reads_machine`, the cgroup is the second source, and the [`machine`] is
/// measured too.
pub(crate) fn detect_limit(reads_machine: bool) -> Result<(), String> {
    let read = |path: &Path| Some(String::from_utf8_lossy(&fs::read(path).ok()?).into_owned());
    if reads_machine {
        machine::detect(read);
    }
    let bytes = match &*env::var_os(LIMIT_VARIABLE).unwrap_or_default().to_string_lossy() {
        "" if reads_machine => cgroup::memory_limit(read),
        "" | "none" => None,
        text => match text.parse::<ByteSize>() {
            Ok(size) if size >= MIN_LIMIT => Some(size.0),
            _ => {
                return Err(format!(
                    "{LIMIT_VARIABLE} is `{text}`; give a size of at least {MIN_LIMIT}, or `none`"
                ));
            }
        },
    };
    bytes.into_iter().for_each(limit::set);
    Ok(())
}

/// Returns the footprint of a node with this configuration, which must have no errors.
pub(crate) fn footprint(document: &Document<'_>) -> Footprint {
    let parts = footprint_of_parts(document);
    with_overhead(Footprint { caches: parts.caches.saturating_add(cache_growth(document)), ..parts })
}

/// Returns the sum of the parts' footprints with the node's `buffers`, before the file cache has [grown](cache_growth).
fn footprint_of_parts(document: &Document<'_>) -> Footprint {
    let sum: Footprint = parts::all().iter().map(|kind| kind.footprint(document)).sum();
    Footprint { buffers: Node::read(document).buffers.unwrap_or(default_buffers(sum)), ..sum }
}

/// Returns the bytes that the file cache adds to its default size: those that all other shares leave of a memory limit.
pub(crate) fn cache_growth(document: &Document<'_>) -> u64 {
    let Some((limit, content)) = limit::get().zip(content_part::Config::read(document)) else { return 0 };
    let parts = footprint_of_parts(document);
    let connections = parts.connections.min(limit / CONNECTIONS_DIVISOR);
    unused(limit, Footprint { connections, ..parts }).min(content.max_growth) >> 20 << 20
}

/// Returns the bytes that the parts can take beyond their footprint, until the process reaches `limit`.
fn unused(limit: u64, parts: Footprint) -> u64 {
    limit.saturating_sub(with_overhead(parts).total()) / (ALLOCATOR_DIVISOR + 1) * ALLOCATOR_DIVISOR
}

/// Adds the process and its allocator to the footprint of the parts.
fn with_overhead(parts: Footprint) -> Footprint {
    let process = MIN_PROCESS_BYTES + limit::scaled(PROCESS_BYTES - MIN_PROCESS_BYTES);
    Footprint { other: parts.other.saturating_add(process + parts.total() / ALLOCATOR_DIVISOR), ..parts }
}

/// Returns the buffers that the parts ask for, or as much of them as the limit leaves.
fn default_buffers(parts: Footprint) -> u64 {
    let Some(limit) = limit::get() else { return parts.buffers };
    let left_beside = |connections| unused(limit, Footprint { buffers: 0, connections, ..parts });
    // A small budget comes before the connections, and the least one even before full tables, which are rare.
    let least = MIN_BUDGET_BYTES.clamp(limit / 32, limit / 4);
    let small = left_beside(0).min(SMALL_BUDGET_BYTES);
    let large = left_beside(parts.connections.min(limit / CONNECTIONS_DIVISOR));
    parts.buffers.min(least.max(small).max(large) >> 20 << 20)
}

/// Returns the footprint while the connections are idle, and so have no buffers to speak of.
fn without_connections(footprint: Footprint) -> Footprint {
    let other = footprint.other.saturating_sub(footprint.connections / ALLOCATOR_DIVISOR);
    Footprint { connections: 0, other, ..footprint }
}

/// Warns of caches and buffers that cannot fit into the limit. That is no error, because a node may never fill them.
pub(crate) fn check(document: &Document<'_>) {
    let Some(limit) = limit::get().filter(|_| document.errors() == 0) else { return };
    let Footprint { caches, buffers, .. } = footprint(document);
    let needed = caches.saturating_add(buffers).saturating_add(WORKING_BYTES);
    if needed > limit {
        let [limit, needed, caches, buffers] = [limit, needed, caches, buffers].map(mebibytes);
        let message = format!(
            "the memory limit is {limit} MiB, but the node needs at least {needed} MiB once its caches ({caches} MiB) \
             and buffers ({buffers} MiB) are full, so the kernel may kill it"
        );
        let remedy =
            "raise the limit, or lower `memory`, `cache` and `buffers`; their defaults follow the limit";
        document.warn(&(0..0), message, remedy);
    }
}

/// Returns whether the [`footprint`] differs between machines, because the file cache has its default size and no limit.
pub(crate) fn depends_on_machine(document: &Document<'_>) -> bool {
    let is_default = document.values().get("content").is_some_and(|content| content.get("memory").is_none());
    is_default && limit::get().is_none()
}

/// Describes a footprint for `check` and the log, beginning with "at most".
pub(crate) fn describe(footprint: Footprint) -> String {
    let shown = if limit::get().is_some() { without_connections(footprint) } else { footprint };
    let [total, caches, buffers, connections, other] =
        [shown.total(), shown.caches, shown.buffers, shown.connections, shown.other].map(mebibytes);
    let Some(limit) = limit::get().map(mebibytes) else {
        return format!(
            "at most {total} MiB (caches {caches}, buffers {buffers}, connections {connections}, tables and code {other})"
        );
    };
    format!(
        "at most {total} MiB (caches {caches}, buffers {buffers}, tables and code {other}), {} the limit of {limit} MiB; \
         stalled connections can add up to {} MiB",
        if total <= limit { "within" } else { "which exceeds" },
        mebibytes(footprint.total() - shown.total())
    )
}

fn mebibytes(bytes: u64) -> u64 {
    bytes.div_ceil(1 << 20)
}

/// Returns the field `memory` of `check --json`.
pub(crate) fn to_json(footprint: Footprint, assumes_small_machine: bool) -> Value {
    let mut fields = json!(footprint);
    fields["total"] = footprint.total().into();
    fields["limit"] = limit::get().into();
    fields["assumes_small_machine"] = assumes_small_machine.into();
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
    let help = "Buffer requests over the memory budget. The work was slower, waited or bypassed the cache.";
    metrics.counter("smartswitch_buffers_refusals_total", help, &[], budget.refusals());
}
