//! Status and metrics of the directory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use naming_directory::catalog::VERSION;
use naming_directory_client::ShardId;
use naming_directory_transport::wire;
use node_budget::unix_time;
use node_part::metrics::Metrics;
use serde::Serialize;

use crate::{Directory, view};

/// The node's part in the name directory.
#[derive(Serialize)]
pub(crate) struct DirectoryStatus {
    /// The node's id.
    pub node: String,
    /// Where other nodes reach it; nowhere, if it is alone.
    pub listen: Option<String>,
    /// What it waits for before it takes part in a directory, if it does.
    pub waits: Option<String>,
    /// Its replicas of shards.
    pub replicas: Vec<ReplicaStatus>,
    /// Its counters by name.
    pub counters: BTreeMap<String, u64>,
}

/// A node's replica of a shard.
#[derive(Serialize)]
pub(crate) struct ReplicaStatus {
    /// The shard's id.
    pub shard: String,
    /// Its first name.
    pub from: String,
    /// The first name behind it, if there is one.
    pub until: Option<String>,
    /// Whether this node leads it.
    pub leads: bool,
    /// Who leads it, if that is known.
    pub leader: Option<String>,
    /// The leader's term.
    pub term: u64,
    /// The last entry that is committed.
    pub committed: u64,
    /// The last entry that is executed here.
    pub applied: u64,
    /// What it knows: items by table.
    pub items: BTreeMap<String, u64>,
}

/// Between two looks at the replicas.
const LOOK: Duration = Duration::from_millis(500);

pub(super) async fn publish(directory: Arc<Directory>) {
    loop {
        let server = Arc::clone(&directory.server);
        if let Ok(shards) = tokio::task::spawn_blocking(move || server.status()).await {
            directory.replicas.send_replace(shards);
        }
        tokio::time::sleep(LOOK).await;
    }
}

impl Directory {
    pub(crate) fn describe(&self) -> DirectoryStatus {
        let counters = self.counters().map(|(name, _, value)| (name.to_owned(), value));
        DirectoryStatus {
            node: self.node.to_string(),
            listen: self.listen().map(|listen| listen.to_string()),
            waits: self.waits(),
            replicas: self.replicas.borrow().iter().map(replica).collect(),
            counters: counters.collect(),
        }
    }

    pub(crate) fn collect(&self, metrics: &mut Metrics) {
        for (name, help, value) in self.counters() {
            metrics.counter(&format!("smartswitch_directory_{name}_total"), help, &[], value);
        }
        for (name, help, value) in self.link.endpoint().iter().flat_map(|endpoint| endpoint.counters().all())
        {
            metrics.counter(&format!("smartswitch_fabric_{name}_total"), help, &[], value);
        }
        if let Some(endpoint) = self.link.endpoint() {
            let expires = unix_time(endpoint.certificate_expires());
            let help = "Unix time at which a certificate expires.";
            // The certificate in use has no file if the node has signed it itself.
            let labels = [("section", "fabric"), ("file", "")];
            metrics.gauge("smartswitch_certificate_expires_seconds", help, &labels, expires.as_secs_f64());
        }
        self.collect_health(metrics);
        let waits = self.waits().is_some();
        let help = "1 until the node has joined a directory.";
        metrics.gauge("smartswitch_directory_waits", help, &[], f64::from(u8::from(waits)));
        let help = "The newest version of the directory's commands that this node knows.";
        metrics.gauge("smartswitch_directory_known_version", help, &[], VERSION.into());
        self.replicas.borrow().iter().for_each(|shard| collect(shard, metrics));
        for fill in self.server.memory() {
            let (labels, help) = ([("table", fill.table)], "Estimated memory of a table in all replicas.");
            metrics.gauge("smartswitch_directory_table_bytes", help, &labels, fill.bytes as f64);
            let help = "Memory that a table may take in all replicas.";
            metrics.gauge("smartswitch_directory_table_capacity_bytes", help, &labels, fill.capacity as f64);
        }
    }

    /// Returns the counters of the server, and of replicas that this node moved.
    fn counters(&self) -> impl Iterator<Item = (&'static str, &'static str, u64)> {
        self.server.counters().all().chain(self.balanced.all())
    }
}

fn replica(shard: &wire::Shard) -> ReplicaStatus {
    ReplicaStatus {
        shard: ShardId(shard.shard).to_string(),
        from: view::name(&shard.from),
        until: shard.until.as_ref().map(|until| view::name(until)),
        leads: shard.leads,
        leader: (shard.leader != 0).then(|| view::id(shard.leader)),
        term: shard.term,
        committed: shard.committed,
        applied: shard.applied,
        items: shard.tables.iter().map(|fill| (fill.table.clone(), fill.items)).collect::<BTreeMap<_, _>>(),
    }
}

fn collect(shard: &wire::Shard, metrics: &mut Metrics) {
    let id = ShardId(shard.shard).to_string();
    let labels = [("shard", id.as_str())];
    let mut gauge = |name: &str, help: &str, value: u64| {
        metrics.gauge(&format!("smartswitch_directory_{name}"), help, &labels, value as f64);
    };
    gauge("leads", "1 if this node leads the shard.", shard.leads.into());
    gauge(
        "has_leader",
        "1 if the shard has a leader, as far as this node knows.",
        (shard.leader != 0).into(),
    );
    gauge("version", "The version of the commands that the shard accepts.", shard.version.into());
    gauge("term", "The term of the shard's leader.", shard.term);
    gauge("committed_entry", "The last entry of the shard's log that is committed.", shard.committed);
    gauge("applied_entry", "The last entry of the shard's log that this replica executed.", shard.applied);
    gauge("log_bytes", "Bytes of the shard's log since its last compaction.", shard.log_bytes);
    gauge("names", "Names in the shard, counted once for each table that has them.", shard.names);
    gauge("voters", "Members of the shard that vote.", shard.voters.len() as u64);
    gauge("learners", "Non-voting members that are catching up.", shard.learners.len() as u64);
    for fill in &shard.tables {
        let labels = [("shard", id.as_str()), ("table", fill.table.as_str())];
        let (items, capacity) = (fill.items as f64, fill.capacity as f64);
        metrics.gauge("smartswitch_directory_items", "Entries in a shard's table.", &labels, items);
        metrics.gauge(
            "smartswitch_directory_items_capacity",
            "Maximum number of entries in a shard's table.",
            &labels,
            capacity,
        );
    }
    for progress in &shard.progress {
        let node = view::id(progress.node);
        let behind = shard.last.saturating_sub(progress.matched) as f64;
        let labels = [("shard", id.as_str()), ("node", node.as_str())];
        let help = "Entries that a follower of this leader does not have yet.";
        metrics.gauge("smartswitch_directory_behind_entries", help, &labels, behind);
    }
}
