//! The jobs of all simulated nodes.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, Method};
use content_simulation::disk::Disk;
use content_simulation::world::id;
use fabric_content::Store as _;
use fabric_content::job_log::Purge;
use futures_util::future::BoxFuture;
use naming::NameRef;
use node_part::barrier::Barrier;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::directory::{Directory, NodeLog};
use crate::http::simulation::fleet::{Fleet, ORIGIN};
use crate::http::{Caller, ClientRequest, Web};
use crate::jobs::outside::{Drives, Origins};
use crate::jobs::{Jobs, Outside};
use crate::server::frontend::THIS_NODE;

pub(super) struct Nodes<'a> {
    fleet: &'a Fleet,
    directory: Arc<Directory>,
    processes: Vec<Process>,
}

/// The [`Jobs`] of one running node, and its task that executes the purges in the fleet's log.
struct Process {
    jobs: Arc<Jobs>,
    barrier: Barrier,
    _task: JoinSet<()>,
}

impl<'a> Nodes<'a> {
    /// Starts the jobs of all nodes, and connects them to the directory.
    pub(super) fn start(fleet: &'a Fleet) -> Self {
        let count = fleet.world.nodes().len();
        let mut nodes = Self { fleet, directory: Arc::new(Directory::new(count)), processes: Vec::new() };
        for node in 0..count {
            nodes.processes.push(nodes.spawn(node, Duration::ZERO));
            nodes.connect(node);
        }
        nodes
    }

    fn spawn(&self, node: usize, list_delay: Duration) -> Process {
        let web = self.fleet.cache(node);
        let outside = Outside {
            store: Arc::clone(&self.fleet.world.nodes()[node].disk) as _,
            origins: Arc::new(OwnOrigins { web: Arc::clone(&web), listed_at: Instant::now() + list_delay }),
            log: Some(Box::new(NodeLog { directory: Arc::clone(&self.directory), node })),
        };
        let barrier = Barrier::new(BTreeSet::new());
        let jobs = Arc::new(Jobs::new(id(node), web, outside, barrier.clone()));
        let follower = Arc::clone(&jobs);
        let task = JoinSet::from_iter([async move { follower.follow_log(true).await }]);
        Process { jobs, barrier, _task: task }
    }

    /// Starts a node again with its disk, its mirror and its cursor. It has no contact with the directory yet, and gets the list of
    /// origins after `list_delay`.
    pub(super) fn restart(&mut self, node: usize, list_delay: Duration) {
        self.disconnect(node);
        self.fleet.restart_closed(node);
        self.processes[node] = self.spawn(node, list_delay);
    }

    /// Gives a node the current records and all later changes. That opens the barrier of the whole node.
    pub(super) fn connect(&self, node: usize) {
        self.directory.connect(node);
        self.processes[node].barrier.open();
    }

    /// Keeps further changes of the records from a node. Its peers still reach it.
    pub(super) fn disconnect(&self, node: usize) {
        self.directory.disconnect(node);
    }

    /// Lets a node log the purge of one of the server's paths for all nodes.
    pub(super) async fn log_purge(&self, node: usize, path: &str) -> Purge {
        let purge = new_purge(path);
        self.processes[node].jobs.log_purge(purge.clone()).await.unwrap();
        purge
    }

    /// Gives a node a purge as an order. Returns the number of chunks that it has removed.
    pub(super) async fn order(&self, node: usize, purge: &Purge) -> u64 {
        self.processes[node].jobs.purge(purge.id, &purge.path).await.unwrap()
    }
}

/// Returns a purge of one of the server's paths for all nodes. It is in no log.
pub(super) fn new_purge(path: &str) -> Purge {
    Purge { id: fastrand::u64(1..), path: format!("/{ORIGIN}{path}"), nodes: Vec::new() }
}

/// The HTTP origins in the configuration of a node. It has no folders.
struct OwnOrigins {
    web: Arc<Web>,
    /// The time at which the directory's list of origins arrives.
    listed_at: Instant,
}

impl Origins for OwnOrigins {
    fn request_for<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Option<ClientRequest>> {
        Box::pin(async move {
            let target = self.web.origins.by_path(&path.parse().ok()?, |_| false)?;
            ClientRequest::new(Method::GET, target, HeaderMap::new(), THIS_NODE, Caller::Node)
        })
    }

    fn forget_descriptions(&self, _: NameRef<'_>) {}

    fn awaits_list(&self) -> bool {
        Instant::now() < self.listed_at
    }
}

impl Drives for Disk {
    fn loaded(&self) -> BoxFuture<'_, ()> {
        Box::pin(ready(()))
    }

    fn all_drives_work(&self) -> bool {
        self.drive_state().are_all_in_use
    }
}
