//! Status and metrics.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use hdfs_bridge::bypass::Bypass;
use node_budget::limit;
use node_part::ending::Endings;
use node_part::limits::Admission;
use node_part::metrics::{Histogram, Metrics};
use node_part::report::{Traffic, Upstream};
use quick_cache::sync::Cache;
use serde::{Deserialize, Serialize};

use crate::HdfsPart;

/// Files whose reads are counted. Those that are read seldom are forgotten first.
const MAX_FILES: usize = 10_000;
/// Files in the status.
const SHOWN: usize = 10;

/// Counters since the start.
pub(crate) struct Counts {
    /// Replies of NameNodes with locations.
    pub(crate) located: AtomicU64,
    /// Connections to NameNodes that failed.
    pub(crate) lost_namenodes: AtomicU64,
    /// Requests for blocks that were refused.
    pub(crate) refused_requests: AtomicU64,
    /// All requests for reads, also the refused ones.
    pub(crate) endings: Endings,
    /// The time until a read has its first bytes.
    pub(crate) waits: Histogram,
    served_bytes: AtomicU64,
    /// Traffic that is not cached, by its reason.
    bypassed: [AtomicU64; Bypass::ALL.len()],
    /// Bytes that were read, by file.
    files: Cache<Arc<str>, Arc<AtomicU64>>,
}

/// The bridge, in `/api/status` under `hdfs`. Counters count from the node's start.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HdfsStatus {
    /// Name of the cluster.
    pub cluster: String,
    /// Addresses for calls, in the order of the NameNodes.
    pub listen: Vec<String>,
    /// Address for reads of blocks.
    pub data: String,
    /// Address for WebHDFS.
    pub web: Option<SocketAddr>,
    /// The NameNodes.
    pub namenodes: Vec<NameNodeStatus>,
    /// Connections from addresses that are not in `clients`.
    pub refused_clients: u64,
    /// The last of these addresses.
    pub last_refused: Option<IpAddr>,
    /// Connections beyond the limits.
    pub excess_connections: u64,
    /// Open client connections.
    pub connections: usize,
    /// Replies of NameNodes with locations.
    pub located: u64,
    /// Connections to NameNodes that failed.
    pub lost_namenodes: u64,
    /// Bytes of blocks that clients read here.
    pub served_bytes: u64,
    /// Bytes that DataNodes sent to this node. All others came from copies.
    pub origin_bytes: u64,
    /// Bytes that other nodes sent to this one.
    #[serde(default)]
    pub peer_bytes: u64,
    /// Bytes that were fetched ahead of readers.
    pub ahead_bytes: u64,
    /// Bytes of prefetched blocks that were later read.
    pub ahead_used_bytes: u64,
    /// Requests for blocks that were refused. The clients then read from a DataNode.
    pub refused_requests: u64,
    /// Reads that a DataNode did not answer.
    pub failed_reads: u64,
    /// Replicas with wrong checksums.
    pub corrupt_replicas: u64,
    /// Blocks, reads or connections that were not cached, by the name of the reason.
    pub uncached: BTreeMap<String, u64>,
    /// The files that are read most.
    pub files: Vec<FileStatus>,
}

/// A NameNode behind the bridge.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct NameNodeStatus {
    /// Host and port.
    pub address: String,
    /// The error of the last attempt to connect, if that failed.
    pub error: Option<String>,
}

/// A file that is read here.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct FileStatus {
    /// The path in HDFS.
    pub path: String,
    /// Bytes that were read here.
    pub bytes: u64,
}

impl Default for Counts {
    fn default() -> Self {
        Self {
            located: AtomicU64::new(0),
            lost_namenodes: AtomicU64::new(0),
            refused_requests: AtomicU64::new(0),
            endings: Endings::default(),
            waits: Histogram::default(),
            served_bytes: AtomicU64::new(0),
            bypassed: Default::default(),
            files: Cache::new(limit::scaled_len(MAX_FILES)),
        }
    }
}

impl Counts {
    /// Counts bytes that a client got.
    pub(crate) fn served(&self, bytes: u64, file: Option<&Arc<str>>) {
        self.served_bytes.fetch_add(bytes, Ordering::Relaxed);
        let Some(file) = file else { return };
        let counter = self.files.get_or_insert_with(file, || Ok::<_, ()>(Arc::default()));
        _ = counter.map(|counter| counter.fetch_add(bytes, Ordering::Relaxed));
    }

    /// Counts a block, a read or a connection that is not cached.
    pub(crate) fn bypassed(&self, reason: Bypass) {
        self.bypassed[reason as usize].fetch_add(1, Ordering::Relaxed);
    }

    fn most_read(&self) -> Vec<FileStatus> {
        let file = |(path, bytes): (Arc<str>, Arc<AtomicU64>)| FileStatus {
            path: path.to_string(),
            bytes: bytes.load(Ordering::Relaxed),
        };
        let mut files: Vec<FileStatus> = self.files.iter().map(file).collect();
        files.sort_by_key(|file| Reverse(file.bytes));
        files.truncate(SHOWN);
        files
    }
}

impl HdfsPart {
    /// Returns the addresses for calls.
    pub(crate) fn listen(&self) -> Vec<String> {
        self.config.namenodes.iter().map(|namenode| namenode.listen.to_string()).collect()
    }

    /// Returns the cluster for the view of the fleet.
    pub(crate) fn upstream(&self) -> Upstream {
        let name = self.config.cluster.clone();
        Upstream { kind: "hdfs".to_owned(), name, traffic: self.traffic(), problem: self.silent_namenodes() }
    }

    /// Names the NameNodes that do not answer, with a remedy.
    fn silent_namenodes(&self) -> Option<String> {
        let namenodes = self.config.namenodes.iter().enumerate();
        let silent = Vec::from_iter(namenodes.filter_map(|(index, namenode)| {
            Some(format!("{} ({})", namenode.address, self.faults.of_namenode(index)?))
        }));
        if silent.is_empty() {
            return None;
        }
        Some(format!(
            "HDFS cluster {} has {} of {} NameNodes down: {}; start them, or check `namenodes` in [hdfs] and the network to them",
            self.config.cluster,
            silent.len(),
            self.config.namenodes.len(),
            silent.join(", ")
        ))
    }

    /// A client whose request is refused reads from a DataNode, so that is a bypass.
    fn traffic(&self) -> Traffic {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let refused = read(&self.counts.refused_requests);
        let bypassed =
            Bypass::ALL.map(|reason| (reason.name(), read(&self.counts.bypassed[reason as usize])));
        let bypasses = bypassed.into_iter().chain([("refused", refused)]).filter(|&(_, count)| count > 0);
        Traffic {
            waits: self.counts.waits.waits(),
            fetched_bytes: read(&self.data_nodes.bytes),
            served_bytes: read(&self.counts.served_bytes),
            peer_bytes: self.content.fetched_bytes("hdfs").nodes,
            origin_bytes: read(&self.data_nodes.bytes),
            bypasses: bypasses
                .map(|(name, count)| (format!("hdfs-{}", name.replace('_', "-")), count))
                .collect(),
            ..self.counts.endings.traffic()
        }
    }

    pub(crate) fn describe(&self) -> HdfsStatus {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let (counts, data_nodes) = (&self.counts, &self.data_nodes);
        let namenodes = self.config.namenodes.iter().enumerate();
        let namenodes = namenodes.map(|(index, node)| NameNodeStatus {
            address: node.address.clone(),
            error: self.faults.of_namenode(index),
        });
        let ports = [&self.admission, self.web.admission()].into_iter();
        HdfsStatus {
            cluster: self.config.cluster.clone(),
            listen: self.listen(),
            data: self.config.data.to_string(),
            web: self.config.web,
            namenodes: namenodes.collect(),
            refused_clients: ports.clone().map(|port| read(&port.refused_clients)).sum(),
            last_refused: ports.clone().filter_map(Admission::last_refused).max().map(|(_, client)| client),
            excess_connections: ports
                .clone()
                .map(|port| read(&port.crowded_clients) + read(&port.rejected_connections))
                .sum(),
            connections: ports.map(Admission::open).sum(),
            located: read(&counts.located),
            lost_namenodes: read(&counts.lost_namenodes),
            served_bytes: read(&counts.served_bytes),
            origin_bytes: read(&data_nodes.bytes),
            peer_bytes: self.content.fetched_bytes("hdfs").nodes,
            ahead_bytes: read(&self.ahead.fetched),
            ahead_used_bytes: read(&self.ahead.used),
            refused_requests: read(&counts.refused_requests),
            failed_reads: read(&data_nodes.failed),
            corrupt_replicas: read(&data_nodes.corrupt),
            uncached: Bypass::ALL
                .map(|reason| (reason.name().to_owned(), read(&counts.bypassed[reason as usize])))
                .into(),
            files: counts.most_read(),
        }
    }

    pub(crate) fn collect(&self, metrics: &mut Metrics) {
        let status = self.describe();
        self.admission.metrics(metrics, "smartswitch_hdfs", &[]);
        if status.web.is_some() {
            self.web.metrics(metrics);
        }
        for NameNodeStatus { address, error } in &status.namenodes {
            let (help, is_up) = ("Whether a NameNode accepts connections.", error.is_none().into());
            metrics.gauge("smartswitch_hdfs_namenode_up", help, &[("namenode", address)], is_up);
        }
        let help = "Reads of blocks, and of files over WebHDFS, by how they ended.";
        self.counts.endings.collect(metrics, "smartswitch_hdfs_reads_total", help, &[]);
        let help = "Time that clients waited for the first bytes of a read, or for its refusal.";
        self.counts.waits.collect(metrics, "smartswitch_hdfs_wait_seconds", help, &[]);
        for (reason, count) in &status.uncached {
            let help = "Blocks, reads or connections that were not cached.";
            metrics.counter("smartswitch_hdfs_uncached_total", help, &[("reason", reason)], *count);
        }
        for (name, help, value) in [
            ("located", "Replies of NameNodes with locations of blocks.", status.located),
            ("lost_namenodes", "Connections to NameNodes that failed.", status.lost_namenodes),
            ("served_bytes", "Bytes of blocks that clients read here.", status.served_bytes),
            ("origin_bytes", "Bytes of blocks that DataNodes sent to this node.", status.origin_bytes),
            ("ahead_bytes", "Bytes that were fetched ahead of readers.", status.ahead_bytes),
            ("ahead_used_bytes", "Bytes of prefetched blocks that were later read.", status.ahead_used_bytes),
            ("refused_requests", "Requests for blocks that were refused.", status.refused_requests),
            ("failed_reads", "Reads that a DataNode did not answer.", status.failed_reads),
            ("corrupt_replicas", "Replicas with wrong checksums.", status.corrupt_replicas),
        ] {
            metrics.counter(&format!("smartswitch_hdfs_{name}_total"), help, &[], value);
        }
    }
}
