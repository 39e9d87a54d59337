//! Other nodes that serve the same clients.
//!
//! Some clients forget `bootstrap.servers` after their first answer, and stand still if that node dies. The node names its peers to
//! them as brokers without partitions. Peers are configured, or meet as the members of a group in Kafka.

use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::metadata_response::MetadataResponseBroker;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    BrokerId, FindCoordinatorRequest, GroupId, HeartbeatRequest, JoinGroupRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::StrBytes;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::address::Address;
use crate::cluster::Cluster;
use crate::{BoxError, codes};

/// The versions of the group's requests.
const FIND_COORDINATOR: i16 = 2;
const JOIN_GROUP: i16 = 5;
const SYNC_GROUP: i16 = 3;
const HEARTBEAT: i16 = 3;
const PROTOCOL: &str = "smartswitch";
/// Pause between two heartbeats, and the longest pause after failures.
const BEAT: Duration = Duration::from_millis(500);
const MAX_PAUSE: Duration = Duration::from_secs(60);
/// How long a dead node stays a member, and how long a rebalance waits for it.
const SESSION: Duration = Duration::from_secs(45);
const REBALANCE: Duration = Duration::from_secs(3);
/// Heartbeats without a rebalance, after which nodes that started together have met.
const QUIET_BEATS: u32 = 3;
/// How long after the node's start clients wait for that.
const SETTLE: Duration = Duration::from_secs(8);
/// The first id that peers get as brokers. Real brokers have lower ones, because each needs a port.
const FIRST_ID: i32 = 1 << 20;
/// Java's client goes back to `bootstrap.servers` by itself since it asks for metadata in this version (KIP-1102).
const REBOOTSTRAP: i16 = 13;

/// The library of a client. Only those that need peers hear of them: others would take them for brokers to no use.
#[derive(Clone, Copy)]
pub(crate) enum Library {
    Java,
    /// kafka-python or aiokafka.
    Python,
    Other,
}

impl Library {
    /// Recognises a library by its `ApiVersions`. aiokafka does not name its software, but its default client id tells.
    pub(crate) fn of(software: &str, client_id: &str) -> Self {
        match software {
            "apache-kafka-java" => Self::Java,
            "kafka-python" => Self::Python,
            "" if client_id.starts_with("aiokafka") => Self::Python,
            _ => Self::Other,
        }
    }

    /// Returns whether a client that asks for metadata in this version forgets `bootstrap.servers`.
    pub(crate) fn needs_peers(self, version: i16) -> bool {
        match self {
            Self::Java => version < REBOOTSTRAP,
            Self::Python => true,
            Self::Other => false,
        }
    }
}

pub(crate) struct Peers {
    own: Option<Address>,
    known: Mutex<Vec<Address>>,
    is_settled: watch::Sender<bool>,
    started: Instant,
}

/// The node as a member of a group.
struct Member {
    group: GroupId,
    id: StrBytes,
}

impl Peers {
    /// Peers of the node at `own`. Without `configured` ones, [`Peers::meet`] finds them.
    pub(crate) fn new(own: Option<Address>, configured: Option<Vec<Address>>) -> Self {
        let is_settled = watch::Sender::new(own.is_none() || configured.is_some());
        Self { own, known: Mutex::new(configured.unwrap_or_default()), is_settled, started: Instant::now() }
    }

    /// Returns the other nodes.
    pub(crate) fn addresses(&self) -> Vec<Address> {
        self.known.lock().iter().filter(|peer| Some(*peer) != self.own.as_ref()).cloned().collect()
    }

    /// Returns the other nodes as brokers.
    pub(crate) fn as_brokers(&self) -> impl Iterator<Item = MetadataResponseBroker> {
        self.addresses().into_iter().zip(FIRST_ID..).map(|(Address { host, port }, id)| {
            MetadataResponseBroker::default()
                .with_node_id(BrokerId(id))
                .with_host(host.into())
                .with_port(port.into())
        })
    }

    /// Waits until a node that has just started knows its peers. Clients ask again only after five minutes.
    pub(crate) async fn settle(&self) {
        let mut is_settled = self.is_settled.subscribe();
        _ = timeout_at(self.started + SETTLE, is_settled.wait_for(|is_settled| *is_settled)).await;
    }

    /// Stays a member of the group with the name that `group` returns. Ends at once if peers are configured.
    pub(crate) async fn meet(&self, cluster: &Cluster, group: impl Fn() -> GroupId) {
        let Some(own) = self.own.as_ref().filter(|_| !*self.is_settled.borrow()) else { return };
        let (mut member, mut pause) = (Member { group: group(), id: StrBytes::new() }, BEAT);
        loop {
            if member.group != group() {
                member = Member { group: group(), id: StrBytes::new() };
                self.known.lock().clear();
            }
            match self.take_part(cluster, own, &mut member, &group).await {
                Ok(codes::UNKNOWN_MEMBER) => member.id = StrBytes::new(),
                Ok(0 | codes::REBALANCE | codes::MEMBER_ID_REQUIRED) => pause = BEAT,
                failure => {
                    tracing::debug!(?failure, "the node cannot discover its peers through Kafka");
                    sleep(pause).await;
                    pause = MAX_PAUSE.min(pause + pause / 8);
                }
            }
        }
    }

    /// Takes part in one generation of the group. Returns the error code that ends it.
    async fn take_part(
        &self,
        cluster: &Cluster,
        own: &Address,
        member: &mut Member,
        group: &impl Fn() -> GroupId,
    ) -> Result<i16, BoxError> {
        let find = FindCoordinatorRequest::default().with_key(member.group.0.clone());
        let found = cluster.ask_any(FIND_COORDINATOR, &find).await?;
        codes::check(found.error_code)?;
        let coordinator = format!("{}:{}", found.host, found.port);
        let joined = cluster.ask(&coordinator, JOIN_GROUP, &member.join(own), REBALANCE).await?;
        if !joined.member_id.is_empty() {
            member.id = joined.member_id;
        }
        if joined.error_code != 0 {
            return Ok(joined.error_code);
        }
        // Only the group's leader gets the members. It hands the list of their addresses to each.
        let all: Bytes =
            joined.members.iter().map(|other| &other.metadata[..]).collect::<Vec<_>>().join(&b' ').into();
        let list = SyncGroupRequestAssignment::default().with_assignment(all);
        let sync = SyncGroupRequest::default()
            .with_group_id(member.group.clone())
            .with_member_id(member.id.clone())
            .with_generation_id(joined.generation_id)
            .with_assignments(
                joined
                    .members
                    .into_iter()
                    .map(|other| list.clone().with_member_id(other.member_id))
                    .collect(),
            );
        let synced = cluster.ask(&coordinator, SYNC_GROUP, &sync, REBALANCE).await?;
        if synced.error_code != 0 {
            return Ok(synced.error_code);
        }
        *self.known.lock() =
            String::from_utf8_lossy(&synced.assignment).split(' ').flat_map(str::parse).collect();
        let beat = HeartbeatRequest::default()
            .with_group_id(sync.group_id)
            .with_member_id(sync.member_id)
            .with_generation_id(sync.generation_id);
        let (mut code, quiet) = (0, Instant::now() + QUIET_BEATS * BEAT);
        while code == 0 && member.group == group() {
            if Instant::now() >= quiet {
                self.is_settled.send_replace(true);
            }
            // A coordinator that is cut off goes on accepting heartbeats, while new peers meet at its successor.
            if timeout(BEAT, cluster.wait_until_expelled(&coordinator)).await.is_ok() {
                return Err(format!("broker {coordinator} is cut off from its cluster").into());
            }
            code = cluster.ask(&coordinator, HEARTBEAT, &beat, Duration::ZERO).await?.error_code;
        }
        Ok(code)
    }
}

impl Member {
    fn join(&self, own: &Address) -> JoinGroupRequest {
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(PROTOCOL.into())
            .with_metadata(own.to_string().into());
        JoinGroupRequest::default()
            .with_group_id(self.group.clone())
            .with_member_id(self.id.clone())
            .with_session_timeout_ms(SESSION.as_millis() as i32)
            .with_rebalance_timeout_ms(REBALANCE.as_millis() as i32)
            .with_protocol_type(PROTOCOL.into())
            .with_protocols(vec![protocol])
    }
}
