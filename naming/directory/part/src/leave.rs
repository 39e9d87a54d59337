//! `smartswitch leave`: the node hands over its votes, removes itself from the directory, and stops.
//!
//! The node lets its lease run out instead of ending it. Its pools rely on the lease.
//! Meanwhile it tells nodes that still take it for a voter who the new voters are.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use fabric_quic::pki::files::{self, Readers};
use naming_directory_client::Error;
use naming_directory_client::balance::{HandOverError, hand_over};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use node_part::BoxError;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::liveness::{self, LEASE};
use crate::members::{self, CHANGE_TIMEOUT};
use crate::{Directory, OpenError};

/// The file in the data folder that keeps a node from starting after it has left.
const MARKER: &str = "left";
const MARKER_TEXT: &str = "This node has left its fleet by `smartswitch leave`. To let it rejoin, run `smartswitch join` or delete this file.\n";
/// The pause between two checks whether the lease has expired.
const POLL: Duration = Duration::from_millis(250);

/// The progress of this node's departure.
pub(super) struct Leaving {
    marker: PathBuf,
    phase: watch::Sender<Phase>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Staying,
    HandingOver,
    Unregistering,
}

/// The result of a departure.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Left {
    pub(super) node: String,
    /// The file that keeps the node from starting.
    pub(super) marker: String,
    /// The consequences that the operator must know, each with a remedy.
    pub(super) warnings: Vec<String>,
}

/// The reason why a node has not left.
#[derive(Debug, thiserror::Error)]
pub(super) enum LeaveError {
    #[error(
        "it has no working [fabric], so it reaches no fleet; stop it, and run `smartswitch directory remove-node` on another node if there is one"
    )]
    Alone,
    #[error("an earlier `leave` is still running; the node stops when that has ended")]
    InProgress,
    #[error("its lease is still being renewed; stop the other machine that has this node's identity")]
    StillRegistered,
    #[error("{0}")]
    Marker(String),
    #[error(transparent)]
    HandOver(#[from] HandOverError),
    #[error(transparent)]
    Directory(#[from] Error),
}

/// Returns the file that keeps the node with this data folder from starting, after it has left.
pub fn left_marker(data: &Path) -> PathBuf {
    data.join(MARKER)
}

impl Leaving {
    /// Fails if the node with this data folder has left.
    pub(super) fn open(data: &Path) -> Result<Self, OpenError> {
        let marker = left_marker(data);
        if marker.is_file() {
            return Err(OpenError::Left(marker));
        }
        Ok(Self { marker, phase: watch::Sender::new(Phase::Staying) })
    }
}

/// Keeps the node registered, except while it removes itself.
pub(super) async fn stay_registered(directory: Arc<Directory>) {
    let mut phase = directory.leaving.phase.subscribe();
    // The sender lives as long as the directory.
    loop {
        tokio::select! {
            () = liveness::keep(Arc::clone(&directory)) => return,
            _ = phase.wait_for(|phase| *phase == Phase::Unregistering) => {}
        }
        _ = phase.wait_for(|phase| *phase != Phase::Unregistering).await;
    }
}

/// Takes the node out of its fleet, and tells the process to stop. After a failure the node stays, perhaps with fewer votes.
/// The future must not be cancelled.
pub(super) async fn leave(directory: Arc<Directory>) -> Result<Left, LeaveError> {
    let Leaving { marker, phase } = &directory.leaving;
    let fabric = directory.fabric.borrow().clone().ok_or(LeaveError::Alone)?;
    let begin = |phase: &mut Phase| {
        let is_first = *phase == Phase::Staying;
        if is_first {
            *phase = Phase::HandingOver;
        }
        is_first
    };
    if !phase.send_if_modified(begin) {
        return Err(LeaveError::InProgress);
    }
    directory.server.set_leaving(true);
    let voters = depart(&directory).await.inspect_err(|error| {
        tracing::warn!(%error, "the node has not left the fleet");
        // The marker may not exist yet.
        _ = std::fs::remove_file(marker);
        _ = std::fs::remove_file(draft_of(marker));
        directory.server.set_leaving(false);
        phase.send_replace(Phase::Staying);
    })?;
    // A node that signs for itself is not the only one with the CA's key.
    let ca_key = fabric.place.signs_for.is_none().then(|| fabric.place.files.ca.with_file_name("ca.key"));
    let warnings = warnings(voters, directory.shards.replicas, ca_key.as_deref());
    warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    tracing::info!("the node has left the fleet");
    // The node drains as for any stop. A process may always signal itself.
    _ = kill(Pid::this(), Signal::SIGTERM);
    Ok(Left { node: directory.node.to_string(), marker: marker.display().to_string(), warnings })
}

/// Returns the number of voters that remain in the smallest shard.
async fn depart(directory: &Directory) -> Result<usize, LeaveError> {
    let (client, node, marker) = (&directory.client, directory.node, directory.leaving.marker.clone());
    // A full disk must show before any vote has moved. The marker itself must not exist while the node votes.
    let draft = draft_of(&marker);
    on_disk(move || Ok(files::replace(&draft, MARKER_TEXT, Readers::All)?)).await?;
    hand_over(client, node, CHANGE_TIMEOUT).await?;
    // Renaming the draft needs no space.
    on_disk(move || Ok(files::rename(&draft_of(&marker), &marker)?)).await?;

    directory.leaving.phase.send_replace(Phase::Unregistering);
    let deadline = Instant::now() + 3 * LEASE;
    while members::down_at(client, node).await?.is_none() {
        if Instant::now() > deadline {
            return Err(LeaveError::StillRegistered);
        }
        sleep(POLL).await;
    }
    // The balancer may have chosen this node just before it began to refuse shards.
    let voters = hand_over(client, node, CHANGE_TIMEOUT).await?;
    members::forget(client, node).await?;
    Ok(voters)
}

fn draft_of(marker: &Path) -> PathBuf {
    marker.with_extension("draft")
}

async fn on_disk(work: impl FnOnce() -> Result<(), BoxError> + Send + 'static) -> Result<(), LeaveError> {
    let outcome = tokio::task::spawn_blocking(work).await.unwrap_or_else(|panic| Err(panic.into()));
    outcome.map_err(|error| LeaveError::Marker(error.to_string()))
}

fn warnings(voters: usize, replicas: usize, ca_key: Option<&Path>) -> Vec<String> {
    let mut warnings = Vec::new();
    if voters < replicas.min(3) {
        warnings.push(
            "the directory has fewer than three voters, and cannot survive the loss of a voter; add a node"
                .to_owned(),
        );
    }
    if let Some(ca_key) = ca_key.filter(|path| path.exists()) {
        warnings.push(format!(
            "this machine has the CA's key, {}; copy its folder before you erase the machine. Until another node has that folder \
             and issues certificates, no node can join or renew its certificate (see docs/joining.md#move-the-issuer)",
            ca_key.display()
        ));
    }
    warnings
}
