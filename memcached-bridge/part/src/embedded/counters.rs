//! Counters of the embedded server's sockets, its status and its metrics.

use std::sync::atomic::{AtomicU64, Ordering};

use fabric_dataplane::counters::Counters as _;
use memcached_server::store::StoreCounters;
use memcached_server::store::disk::DiskUsage;
use node_part::metrics::Metrics;

use super::Shared;
use crate::status::EmbeddedStatus;

/// Counters of the sockets. Those that memcached's `stats` shows, too, are in `ServerFacts`.
#[derive(Debug, Default)]
pub(super) struct Counters {
    /// Connections and datagrams refused by the allowlist.
    pub(super) refused_clients: AtomicU64,
    /// TCP connections rejected at the per-client limit.
    pub(super) crowded_clients: AtomicU64,
    /// TLS handshakes that succeeded.
    pub(super) handshakes: AtomicU64,
    /// Those that resumed an earlier session.
    pub(super) handshakes_resumed: AtomicU64,
    /// TLS handshakes that failed, or were not done in time.
    pub(super) handshakes_failed: AtomicU64,
    /// TCP connections cut because the client neither read its replies nor finished its command.
    pub(super) stalled_clients: AtomicU64,
    /// TCP connections cut because too much unfinished input was held for all of them.
    pub(super) input_full: AtomicU64,
    /// Datagrams received.
    pub(super) datagrams_received: AtomicU64,
    /// Datagrams sent.
    pub(super) datagrams_sent: AtomicU64,
    /// Datagrams that held no request.
    pub(super) datagrams_invalid: AtomicU64,
    /// Datagrams that could not be sent.
    pub(super) send_failed: AtomicU64,
}

pub(super) fn add(counter: &AtomicU64, count: u64) {
    counter.fetch_add(count, Ordering::Relaxed);
}

pub(super) fn read(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

impl Shared {
    pub(crate) fn describe(&self) -> EmbeddedStatus {
        let usage = self.server.store.usage();
        EmbeddedStatus {
            listen: self.listen.to_string(),
            curr_items: usage.curr_items as u64,
            bytes: usage.bytes as u64,
            limit_bytes: usage.limit_bytes as u64,
            hits: usage.counters.get_hits,
            misses: usage.counters.get_misses,
            evictions: usage.counters.evictions,
            disk: self.server.store.disk_usage(),
            connections: read(&self.server.facts.curr_connections),
            commands: usage.counters.commands().map(|(name, count)| (format!("cmd_{name}"), count)).into(),
        }
    }

    /// Says what is wrong with the disk.
    pub(crate) fn disk_fault(&self) -> Option<String> {
        self.disk_health.as_ref()?.fault()
    }

    /// Describes the fill of the disk, and what has happened to it since the start.
    pub(crate) fn disk_detail(&self) -> Option<String> {
        let DiskUsage { used_bytes, limit_bytes, items, evicted, lost, .. } =
            self.server.store.disk_usage()?;
        Some(format!(
            "disk: {} of {} MiB used, items: {items}, evicted: {evicted}, lost: {lost}, I/O errors: {}",
            used_bytes >> 20,
            limit_bytes >> 20,
            self.disk_health.as_ref()?.errors()
        ))
    }

    pub(crate) fn collect(&self, metrics: &mut Metrics) {
        let usage = self.server.store.usage();
        let mut gauge = |name: &str, help: &str, value: f64| {
            metrics.gauge(&format!("smartswitch_embedded_{name}"), help, &[], value);
        };
        gauge("items", "Items held.", usage.curr_items as f64);
        gauge("bytes", "Bytes in use.", usage.bytes as f64);
        gauge("limit_bytes", "Memory limit in bytes.", usage.limit_bytes as f64);
        let facts = &self.server.facts;
        gauge("connections", "TCP connections now.", read(&facts.curr_connections) as f64);

        let disk = self.server.store.disk_usage();
        if let Some(disk) = &disk {
            gauge("disk_items", "Items on disk.", disk.items as f64);
            gauge("disk_limit_bytes", "Disk capacity for items, in bytes.", disk.limit_bytes as f64);
            gauge("disk_used_bytes", "Bytes on disk that are in use.", disk.used_bytes as f64);
        }

        for (name, count) in usage.counters.commands() {
            let help = "Requests by command; `set` covers all storage commands.";
            metrics.counter("smartswitch_embedded_commands_total", help, &[("command", name)], count);
        }
        let mut counter = |name: &str, help: &str, value: u64| {
            metrics.counter(&format!("smartswitch_embedded_{name}_total"), help, &[], value);
        };
        usage
            .counters
            .values(|index, value| counter(StoreCounters::NAMES[index], StoreCounters::HELP[index], value));
        if let Some(disk) = disk {
            counter("disk_read", "Items read from disk.", disk.read);
            counter("disk_written", "Items written to disk.", disk.written);
            counter(
                "disk_not_kept",
                "Items that left memory and were lost, because the disk was behind or had no room for them.",
                disk.not_kept,
            );
            counter("disk_lost", "Items that were lost because the disk failed.", disk.lost);
            counter("disk_evicted", "Items evicted from disk.", disk.evicted);
        }
        if let Some(health) = &self.disk_health {
            counter("disk_errors", "Operations of the disk that failed or timed out.", health.errors());
        }
        let Counters {
            refused_clients,
            crowded_clients,
            handshakes,
            handshakes_resumed,
            handshakes_failed,
            stalled_clients,
            input_full,
            datagrams_received,
            datagrams_sent,
            datagrams_invalid,
            send_failed,
        } = &self.counters;
        counter("bytes_read", "Bytes received over TCP and UDP.", facts.bytes_read.get());
        counter("bytes_written", "Bytes sent over TCP and UDP.", facts.bytes_written.get());
        let nobody = AtomicU64::new(0);
        let credentials = self.server.credentials.as_ref();
        let auth_cmds = credentials.map_or(&nobody, |credentials| &credentials.auth_cmds);
        let auth_errors = credentials.map_or(&nobody, |credentials| &credentials.auth_errors);
        for (name, help, value) in [
            ("auth_cmds", "Attempts to authenticate.", auth_cmds),
            ("auth_errors", "Attempts to authenticate that failed.", auth_errors),
            ("connections_accepted", "TCP connections accepted.", &facts.total_connections),
            ("connections_rejected", "TCP connections beyond the limit.", &facts.rejected_connections),
            ("refused_clients", "Connections and datagrams refused by the allowlist.", refused_clients),
            ("crowded_clients", "TCP connections rejected at the per-client limit.", crowded_clients),
            ("handshakes", "TLS handshakes that succeeded.", handshakes),
            ("handshakes_resumed", "TLS handshakes that resumed an earlier session.", handshakes_resumed),
            ("handshakes_failed", "TLS handshakes that failed, or were not done in time.", handshakes_failed),
            (
                "stalled_clients",
                "TCP connections cut because the client neither read nor finished its command.",
                stalled_clients,
            ),
            ("input_full", "TCP connections closed because too much input was buffered.", input_full),
            ("datagrams_received", "Datagrams received.", datagrams_received),
            ("datagrams_sent", "Datagrams sent.", datagrams_sent),
            ("datagrams_invalid", "Datagrams that held no request.", datagrams_invalid),
            ("send_failed", "Datagrams that could not be sent.", send_failed),
        ] {
            counter(name, help, read(value));
        }
    }
}
