//! Three members of Debian's etcd, with the election timeout of SmartSwitch. A copy is a pair of key and value.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cluster_tests::fleet::{Fleet, PATIENCE, address};
use cluster_tests::loopback::tied;
use cluster_tests::rack::{Process, find_program};
use etcd_client::{ConnectOptions, KvClient, StatusResponse, Txn, TxnOp};
use naming::{Digest, Name};
use naming_directory_client::client::Copy;

use crate::Failure;
use crate::failover::RETRY;
use crate::system::{Client, MEMBERS, System};

/// How long one try may take while members fail. SmartSwitch's client waits as long.
const TRY: Duration = Duration::from_secs(1);

pub(crate) struct Etcd {
    members: BTreeMap<u64, Process>,
    /// The network namespace and the folder. No node runs in it.
    fleet: Fleet,
}

impl Etcd {
    pub(crate) fn found() -> Result<Self, Failure> {
        let mut etcd = Self { members: BTreeMap::new(), fleet: Fleet::prepare("bench-etcd", &[]) };
        MEMBERS.into_iter().try_for_each(|member| etcd.start(member))?;
        Ok(etcd)
    }
}

impl System for Etcd {
    const NAME: &'static str = "etcd";
    type Client = KvClient;

    async fn leader(&self) -> Result<u64, Failure> {
        let (mut committed, mut leader) = (0, None);
        for member in MEMBERS {
            committed = committed.max(status(member, 0).await?.raft_index());
        }
        for member in MEMBERS {
            let status = status(member, committed).await?;
            if status.header().is_some_and(|header| header.member_id() == status.leader()) {
                leader = Some(member);
            }
        }
        Ok(leader.ok_or("etcd has no leader")?)
    }

    async fn connect(&mut self, count: usize, leader: Option<u64>) -> Result<Vec<KvClient>, Failure> {
        let (members, timeout) =
            if leader.is_some() { (leader.as_slice(), PATIENCE) } else { (&MEMBERS[..], TRY) };
        let mut clients = Vec::new();
        for _ in 0..count {
            clients.push(connect(members, timeout).await?.kv_client());
        }
        Ok(clients)
    }

    fn kill(&mut self, member: u64) {
        self.members.remove(&member);
    }

    fn start(&mut self, member: u64) -> Result<(), Failure> {
        let peer_url = |member| format!("http://{}:2380", address(member));
        let arguments = [
            format!("--name={member}"),
            format!("--data-dir={}", self.fleet.data(member).display()),
            format!("--listen-client-urls={}", url(member)),
            format!("--advertise-client-urls={}", url(member)),
            format!("--listen-peer-urls={}", peer_url(member)),
            format!("--initial-advertise-peer-urls={}", peer_url(member)),
            format!(
                "--initial-cluster={}",
                MEMBERS.map(|peer| format!("{peer}={}", peer_url(peer))).join(",")
            ),
            // etcd refuses writes beyond 2 GiB by default.
            format!("--quota-backend-bytes={}", 32_u64 << 30),
        ];
        let mut command = tied(&find_program("etcd")?, &arguments)?;
        command.args(["--log-level=error", "--heartbeat-interval=50", "--election-timeout=250"]);
        self.members
            .insert(member, Process::start(&format!("etcd-{member}"), &self.fleet.path(""), &mut command)?);
        Ok(())
    }
}

impl Client for KvClient {
    async fn publish(&self, copies: Vec<Copy>) -> Result<(), Failure> {
        // The value has what SmartSwitch keeps: the digest, the length, and eight bytes for the holder.
        let value = |copy: &Copy| [&copy.digest.as_bytes()[..], &copy.length.to_le_bytes(), &[0; 8]].concat();
        if let [copy] = &copies[..] {
            self.clone().put(copy.name.as_bytes(), value(copy), None).await?;
        } else {
            let puts: Vec<_> =
                copies.iter().map(|copy| TxnOp::put(copy.name.as_bytes(), value(copy), None)).collect();
            self.clone().txn(Txn::new().and_then(puts)).await?;
        }
        Ok(())
    }

    async fn resolve(&self, name: &Name) -> Result<Option<Digest>, Failure> {
        let got = self.clone().get(name.as_bytes(), None).await?;
        Ok(got.kvs().first().and_then(|pair| pair.value().first_chunk().copied()).map(Digest::from_bytes))
    }
}

fn url(member: u64) -> String {
    format!("http://{}:2379", address(member))
}

async fn connect(members: &[u64], timeout: Duration) -> Result<etcd_client::Client, Failure> {
    let urls: Vec<String> = members.iter().copied().map(url).collect();
    Ok(etcd_client::Client::connect(urls, Some(ConnectOptions::new().with_timeout(timeout))).await?)
}

/// Returns the status of a member, once it knows a leader and has applied the log up to `index`.
async fn status(member: u64, index: u64) -> Result<StatusResponse, Failure> {
    let began = Instant::now();
    loop {
        match connect(&[member], TRY).await?.status().await {
            Ok(status) if status.leader() != 0 && status.raft_applied_index() >= index => return Ok(status),
            last if began.elapsed() > PATIENCE => {
                return Err(format!("etcd {member} is not ready: {last:?}").into());
            }
            _ => tokio::time::sleep(RETRY).await,
        }
    }
}
