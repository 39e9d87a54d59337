//! Leases of nodes.
//!
//! The owner counts a lease from before its request, and the directory from when it granted the lease. So the
//! owner gives up first, as long as the clocks run at similar rates.

use std::time::Duration;

use naming::{Location, NodeId, space};
use naming_directory::catalog::Event;
use naming_directory::proto;
use naming_directory::proto::command::Action;
use naming_directory::proto::reply::Outcome;
use naming_directory_transport::wire::Freshness;
use tokio::time::{Instant, sleep};

use super::{Client, Target, unexpected};
use crate::Error;

/// The lease of a node's registration. It is long enough for an election and a restart of the node.
pub const LEASE: Duration = Duration::from_secs(10);

/// A node's registration. It must be renewed.
#[derive(Debug)]
pub struct Liveness {
    node: NodeId,
    epoch: u64,
    until: Instant,
    lease: Duration,
}

impl Client {
    /// Registers a node with its location and a lease. `incarnation` identifies this run of the node: another
    /// number begins a new epoch.
    ///
    /// # Errors
    /// If the directory refuses the command or does not answer.
    pub async fn register(
        &self,
        location: &Location,
        incarnation: u64,
        lease: Duration,
    ) -> Result<Liveness, Error> {
        let (node, asked) = (location.node, Instant::now());
        let register = proto::RegisterNode {
            node: node.get(),
            rack: location.rack.as_str().to_owned(),
            addresses: location.addresses.iter().map(ToString::to_string).collect(),
            incarnation,
            lease_ms: millis(lease),
        };
        let name = space::node(node);
        match self.execute(Target::Name(name.as_name()), Action::RegisterNode(register)).await? {
            Outcome::Registered(registered) => {
                Ok(Liveness { node, epoch: registered.epoch, until: asked + lease, lease })
            }
            _ => Err(unexpected()),
        }
    }

    /// Registers a node and renews its lease, and registers it again whenever the lease is lost. Calls
    /// `registered` with the epoch after each registration, and `extended` after each registration and
    /// renewal. Never returns.
    pub async fn stay_registered(
        &self,
        location: &Location,
        incarnation: u64,
        lease: Duration,
        mut registered: impl FnMut(u64),
        mut extended: impl FnMut(&Liveness),
    ) {
        let mut failing = Instant::now();
        loop {
            match self.register(location, incarnation, lease).await {
                Ok(liveness) => {
                    registered(liveness.epoch);
                    liveness.keep_and_report(self, &mut extended).await;
                    failing = Instant::now();
                }
                Err(error) => tracing::warn!(%error, "the node is not registered in the directory yet"),
            }
            sleep(self.backoff(failing)).await;
        }
    }

    /// Removes a node that will not return.
    ///
    /// # Errors
    /// If the node is not registered, or if the directory refuses the command or does not answer.
    pub async fn remove_node(&self, node: NodeId) -> Result<(), Error> {
        let (name, remove) = (space::node(node), proto::RemoveNode { node: node.get() });
        self.execute(Target::Name(name.as_name()), Action::RemoveNode(remove)).await.map(drop)
    }

    /// The registered nodes, as events.
    ///
    /// # Errors
    /// If the directory does not answer.
    pub async fn nodes(&self) -> Result<Vec<Event>, Error> {
        Ok(self.list(space::nodes().as_name(), Freshness::Linearizable).await?.0)
    }
}

impl Liveness {
    /// The node's epoch.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The end of the lease by this node's clock. The directory does not end it earlier.
    pub fn until(&self) -> Instant {
        self.until
    }

    /// Renews the lease, even after its end. Returns `false` if the node was removed or has a new epoch: then
    /// it must register again.
    ///
    /// # Errors
    /// If the directory refuses the command or does not answer. The caller may retry until the lease ends.
    pub async fn renew(&mut self, client: &Client) -> Result<bool, Error> {
        let asked = Instant::now();
        let renew = proto::RenewNodes {
            nodes: vec![proto::NodeEpoch { node: self.node.get(), epoch: self.epoch }],
            lease_ms: millis(self.lease),
        };
        let name = space::node(self.node);
        match client.execute(Target::Name(name.as_name()), Action::RenewNodes(renew)).await? {
            Outcome::Renewed(renewed) if renewed.stale.is_empty() => {
                self.until = asked + self.lease;
                Ok(true)
            }
            Outcome::Renewed(_) => Ok(false),
            _ => Err(unexpected()),
        }
    }

    /// Renews the lease three times per period. Returns when the lease is lost.
    pub async fn keep(self, client: Client) {
        self.keep_and_report(&client, |_| ()).await;
    }

    async fn keep_and_report(mut self, client: &Client, mut extended: impl FnMut(&Self)) {
        let mut pause = self.lease / 3;
        extended(&self);
        loop {
            sleep(pause).await;
            match self.renew(client).await {
                Ok(true) => {
                    pause = self.lease / 3;
                    extended(&self);
                }
                Ok(false) => return,
                Err(error) if Instant::now() < self.until => {
                    tracing::warn!(%error, node = %self.node, "cannot renew the node's lease in the directory; trying again");
                    pause = client.backoff(self.until - self.lease).min(self.lease / 10);
                }
                Err(error) => {
                    tracing::warn!(%error, node = %self.node, "the node's lease in the directory has expired");
                    return;
                }
            }
        }
    }
}

fn millis(lease: Duration) -> u64 {
    u64::try_from(lease.as_millis()).unwrap_or(u64::MAX)
}
