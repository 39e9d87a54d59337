//! Three nodes of SmartSwitch with one shard, as etcd has one group.

use std::sync::Arc;

use cluster_tests::fleet::{CLIENT, Fleet};
use fabric_quic::pki::{Authority, Validity};
use naming::{Digest, Name, NodeId};
use naming_directory_client::client::{self, Copy, Settings};
use naming_directory_transport::quic::{Link, Place};
use naming_directory_transport::wire::Freshness;

use crate::Failure;
use crate::system::{Client, MEMBERS, System};

/// The epoch of all copies. No client restarts.
const EPOCH: u64 = 1;

pub(crate) struct Nodes {
    fleet: Fleet,
    /// The id of the last client. Each needs its own: members answer only the newest connection of an id.
    last_client: u64,
}

/// A client, which publishes copies as its own.
#[derive(Clone)]
pub(crate) struct Holder(NodeId, Arc<client::Client>);

impl Nodes {
    pub(crate) fn found() -> Self {
        let mut fleet =
            Fleet::prepare_with("bench-directory", &MEMBERS, "rebalance = false\nsplit_names = 0");
        MEMBERS.into_iter().for_each(|member| fleet.start(member));
        Self { fleet, last_client: CLIENT }
    }
}

impl System for Nodes {
    const NAME: &'static str = "SmartSwitch";
    type Client = Holder;

    async fn leader(&self) -> Result<u64, Failure> {
        self.fleet.catch_up();
        Ok(self.fleet.leader())
    }

    /// These clients find the leader themselves.
    async fn connect(&mut self, count: usize, _: Option<u64>) -> Result<Vec<Holder>, Failure> {
        let authority = Authority::open(&self.fleet.path("pki"))?;
        let connect = |_| {
            self.last_client += 1;
            let node = NodeId::new(self.last_client).ok_or("no node has the id 0")?;
            let place =
                Place { files: authority.issue(node, &[], Validity::days(1)?)?, ..self.fleet.client() };
            let link = Link::open(node, Some(&place), fabric_quic::Services::default())?;
            let settings = Settings::new(MEMBERS.into_iter().filter_map(NodeId::new));
            let client = Arc::new(client::Client::new(node, link.transport(), settings));
            link.deliver_to(&client);
            Ok(Holder(node, client))
        };
        (0..count).map(connect).collect()
    }

    fn kill(&mut self, member: u64) {
        self.fleet.kill(member);
    }

    fn start(&mut self, member: u64) -> Result<(), Failure> {
        self.fleet.start(member);
        Ok(())
    }
}

impl Client for Holder {
    async fn publish(&self, copies: Vec<Copy>) -> Result<(), Failure> {
        match self.1.publish(self.0, EPOCH, copies).await?.refused {
            0 => Ok(()),
            refused => Err(format!("{refused} names were refused").into()),
        }
    }

    async fn resolve(&self, name: &Name) -> Result<Option<Digest>, Failure> {
        let resolved = self.1.resolve(&[name.as_name()], Freshness::Linearizable).await?;
        Ok(resolved.first().and_then(|known| Some(known.as_ref()?.digest)))
    }
}
