//! An upgrade without downtime: a new process takes the node over, while the old one finishes its transfers.
//!
//! ```text
//!  old process                                   new process
//!  starts the binary, and keeps serving ───────► checks the configuration, the disks and the ports,
//!                                                and prepares its packet path
//!  stops accepting, frees disks and ports ◄───── Checked
//!  sends its listeners ────────────────────────► opens the parts, and serves
//!  waits a moment for a crash ◄───────────────── Serving, once it works as well as the old one did
//!  appoints it the service's main process ─────► talks to systemd from now on
//! ```
//!
//! Parts cannot be reopened. So if the new process fails after the check, the old one repeats these steps with its own binary and the
//! configuration in force.
//!
//! | module | contents |
//! |---|---|
//! | [`ask`] | the command |
//! | `channel` | the messages between the two processes |
//! | `preflight` | the check of disks and ports before the handover |
//! | `condition` | compares the health of the two processes after the handover |
//! | `successor` | the new process, as the old one sees it |
//! | `predecessor` | the old process, as the new one sees it |
//! | `process` | the path of the binary, and the supervisors that allow no upgrade |

pub mod ask;
mod channel;
mod condition;
pub(crate) mod predecessor;
mod preflight;
mod process;
mod successor;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use node_part::BoxError;
use node_part::config::Document;
use node_part::listen::handover::{self, Listeners};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use crate::capabilities;
use crate::reload::{Frozen, Reloader};
use crate::run::Running;
use channel::Offer;
use condition::Condition;
use predecessor::Predecessor;
pub use process::Stage;
use successor::Successor;

/// Maximum wait for a moment in which no part [delays the upgrade](node_part::Part::delays_upgrade).
const MAX_DELAY: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(10);
/// Maximum wait for an earlier upgrade to end.
const TURN: Duration = Duration::from_millis(500);
/// Attempts to start the old binary again. The failed process may still hold a lock at the first.
const ROLLBACKS: usize = 3;
/// The pause before each of these attempts.
const ROLLBACK_PAUSE: Duration = Duration::from_millis(200);
const DPDK_PORTS: &str = "two processes cannot share the ports of [[dataplane.port]]";

/// The process that serves after an upgrade.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Upgraded {
    pub(crate) pid: u32,
    version: String,
}

/// Why the new binary does not serve.
#[derive(Debug, Deserialize, Serialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub(crate) enum UpgradeError {
    #[error("{0}; nothing has changed, so restart the node instead")]
    NeedsRestart(String),
    #[error("{0}")]
    Failed(String),
}

impl UpgradeError {
    fn failed(cause: impl ToString) -> Self {
        Self::Failed(cause.to_string())
    }
}

pub(crate) type Outcome = Result<Upgraded, UpgradeError>;

/// Prepares upgrades while the node serves. A request names no binary and no argument.
pub(crate) struct Upgrader {
    reloader: Arc<Reloader>,
    binary: PathBuf,
    /// The reason why this process can only be restarted.
    obstacle: Option<String>,
    lacks_ebpf: bool,
    /// The interface of the packet path, which no reload changes.
    interface: Option<String>,
    /// Leads to the node's main loop. Locked during an upgrade, also in the new process.
    prepared: Arc<Mutex<mpsc::UnboundedSender<Prepared>>>,
}

/// A new process that has passed its check, and waits for the node.
pub(crate) struct Prepared {
    successor: Successor,
    listeners: Listeners,
    frozen: Frozen,
    rollback: Offer,
    reply: oneshot::Sender<Outcome>,
}

impl Upgrader {
    /// Also returns the queue of upgrades that the node has to [complete](Prepared::complete).
    pub(crate) fn new(
        reloader: Arc<Reloader>,
        predecessor: Option<&Predecessor>,
    ) -> (Arc<Self>, mpsc::UnboundedReceiver<Prepared>) {
        let (file, (sender, receiver)) = (reloader.file_in_force(), mpsc::unbounded_channel());
        let supervisor = if predecessor.is_none() { process::hostile_supervisor() } else { None };
        let beside = fabric_switch::Config::read(&file.document()).and_then(|switch| switch.beside);
        let upgrader = Self {
            reloader,
            binary: predecessor.map_or_else(process::binary, |old| old.binary().to_owned()),
            obstacle: has_dpdk_ports(&file.document()).then(|| DPDK_PORTS.to_owned()).or(supervisor),
            lacks_ebpf: !capabilities::needs_ebpf(&file.document()),
            interface: beside.map(|beside| beside.interface),
            prepared: Arc::new(Mutex::new(sender)),
        };
        (Arc::new(upgrader), receiver)
    }

    /// Upgrades the node. Dropping the future cancels an upgrade that has not stopped any part yet.
    pub(crate) async fn upgrade(&self) -> Outcome {
        if let Some(obstacle) = &self.obstacle {
            return Err(UpgradeError::NeedsRestart(obstacle.clone()));
        }
        let queue = timeout(TURN, self.prepared.lock()).await.ok().filter(|queue| !queue.is_closed());
        let queue = queue.ok_or(UpgradeError::failed("another upgrade or a stop is under way"))?;
        let (reply, outcome) = oneshot::channel();
        match self
            .prepare(reply)
            .await
            .inspect_err(|error| tracing::warn!(%error, "the node is not upgraded"))
        {
            Ok(prepared) => _ = queue.send(prepared),
            Err(UpgradeError::Failed(cause)) => {
                return Err(UpgradeError::Failed(format!(
                    "the old process goes on serving, because {cause}"
                )));
            }
            Err(error) => return Err(error),
        }
        outcome.await.unwrap_or(Err(UpgradeError::failed("the node stops")))
    }

    async fn prepare(&self, reply: oneshot::Sender<Outcome>) -> Result<Prepared, UpgradeError> {
        let (reloader, registry) = (Arc::clone(&self.reloader), &self.reloader.registry);
        let reloaded = reloader.reloaded.subscribe();
        let running = registry.describe().into_iter().filter(|part| part.runs);
        let running_parts = running.map(|part| part.name).collect();
        let binary = self.binary.clone();
        let lacks_ebpf = self.lacks_ebpf;
        let interface = self.interface.clone();
        let check = move || {
            let file = reloader.file_in_force();
            let shared_version = reloader.shared_version();
            let offer = Offer {
                binary,
                lacks_ebpf,
                running_parts,
                known_problems: reloader.known_problems(),
                rollback: None,
                condition: Condition::of(&reloader).map_err(UpgradeError::failed)?,
                interface,
            };
            let texts = file.texts().map(|(name, text)| (name.to_owned(), text.to_owned())).collect();
            Ok((
                Successor::check(&offer.binary, &offer)?,
                Offer { rollback: Some(texts), ..offer },
                shared_version,
            ))
        };
        let checked: Result<_, UpgradeError> = spawn_blocking(check).await.map_err(UpgradeError::failed)?;
        let (successor, rollback, shared_version) = checked?;
        let deadline = Instant::now() + MAX_DELAY;
        while registry.parts().iter().any(|part| part.delays_upgrade()) && Instant::now() < deadline {
            sleep(POLL).await;
        }
        let reloader = Arc::clone(&self.reloader);
        let freeze = move || (reloader.freeze(), reloader.shared_version());
        let (frozen, frozen_version) = spawn_blocking(freeze).await.map_err(UpgradeError::failed)?;
        if reloaded.has_changed().unwrap_or(false) || frozen_version != shared_version {
            return Err(UpgradeError::failed("the configuration has changed after its check; try again"));
        }
        Ok(Prepared {
            successor,
            listeners: Listeners::duplicate().map_err(UpgradeError::failed)?,
            frozen,
            rollback,
            reply,
        })
    }
}

impl Prepared {
    /// Gives the node to the new process, or else to another process of the old binary. Returns the one that serves.
    pub(crate) async fn complete(self, running: &Running) -> Result<Upgraded, BoxError> {
        let Self { successor, listeners, frozen, rollback, reply } = self;
        tracing::info!("a new process takes the node over");
        handover::begin();
        running.hand_over().await;
        drop(frozen);
        let start = move || match successor.start(&listeners) {
            Ok(upgraded) => (Ok(upgraded.clone()), Ok(upgraded)),
            Err(cause) => {
                tracing::error!(%cause, "the upgrade has failed; the old binary is started again");
                let serving = roll_back(&rollback, &listeners);
                let state = match &serving {
                    Ok(Upgraded { pid, .. }) => {
                        format!("the old binary and configuration serve again, as process {pid}")
                    }
                    Err(error) => format!("the node is down, because the old binary failed too: {error}"),
                };
                (serving, Err(UpgradeError::Failed(format!("{cause}\n{state}"))))
            }
        };
        let (serving, outcome) = spawn_blocking(start).await?;
        _ = reply.send(outcome);
        Ok(serving?)
    }
}

fn roll_back(offer: &Offer, listeners: &Listeners) -> Outcome {
    let attempt = || {
        std::thread::sleep(ROLLBACK_PAUSE);
        Successor::check(Path::new(process::OWN_BINARY), offer)?.start(listeners)
    };
    (1..ROLLBACKS).find_map(|_| attempt().ok()).map_or_else(attempt, Ok)
}

fn has_dpdk_ports(document: &Document<'_>) -> bool {
    fabric_switch::Config::read(document).is_some_and(|switch| switch.beside.is_none())
}
