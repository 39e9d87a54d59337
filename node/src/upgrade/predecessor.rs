//! The old process, as the new one sees it.

use std::ffi::CString;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use node_part::config::{File, Problem, Severity};
use node_part::kind::Handover;
use node_part::listen::handover;
use node_part::{BoxError, systemd};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::channel::{self, Offer, Progress};
use super::process::{self, Stage};
use super::{DPDK_PORTS, UpgradeError, Upgrader, has_dpdk_ports, preflight};
use crate::capabilities;
use crate::reload::Reloader;
use crate::status::Registry;

/// How long inherited listeners wait for their part. Kafka opens the ports of its brokers only when it has reached one.
const LATE_LISTENERS: Duration = Duration::from_secs(5);
/// Maximum time in which this process must become as healthy as the old one. It covers an election and the expiry of a peer's lease.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(15);
/// The time before the first check of this process's health. Parts first try their servers in the background.
const SETTLING_TIME: Duration = Duration::from_millis(500);
/// The pause between two checks of this process's health.
const RECOVERY_POLL: Duration = Duration::from_millis(100);

pub(crate) struct Predecessor {
    channel: Arc<UnixStream>,
    offer: Arc<Offer>,
}

/// Carries out [`Stage::Detach`].
pub(crate) fn detach() -> io::Result<()> {
    let pid = process::command(Path::new(process::OWN_BINARY), &process::name(), Stage::Serve).spawn()?.id();
    channel::send(&channel::inherited()?, &Progress::Started { pid })
}

impl Predecessor {
    /// Receives the offer of the old process. Must be called before there are other threads.
    pub(crate) fn meet() -> io::Result<Self> {
        systemd::set_main(false);
        // `ps` and the journal would call this process `exe`.
        nix::sys::prctl::set_name(&CString::new(
            process::name().file_name().unwrap_or_default().as_encoded_bytes(),
        )?)?;
        let channel = Arc::new(channel::inherited()?);
        Ok(Self { offer: Arc::new(channel::receive(&channel)?), channel })
    }

    pub(super) fn binary(&self) -> &Path {
        &self.offer.binary
    }

    /// Returns the configuration of the old process, if this process replaces one that has failed.
    pub(crate) fn rollback(&self) -> Option<File> {
        self.offer.rollback.clone().map(File::from_texts)
    }

    /// Returns the interface at which the old process has its packet path.
    pub(crate) fn interface(&self) -> Option<String> {
        self.offer.interface.clone()
    }

    /// Returns the step that tells the old process that this one is ready, and waits until the node is free.
    pub(crate) fn handover(&self, version: &'static str) -> Handover {
        let channel = Arc::clone(&self.channel);
        Box::new(move || {
            channel::send(&channel, &Progress::Checked { version: version.to_owned() })?;
            Ok(handover::receive(&channel)
                .map_err(|error| format!("the old process has sent no listeners: {error}"))?)
        })
    }

    /// Checks that this process can serve the configuration, which has these `problems`.
    pub(crate) fn check(&self, file: &File, problems: &[Problem]) -> Result<(), BoxError> {
        if self.offer.rollback.is_some() {
            return Ok(());
        }
        if has_dpdk_ports(&file.document()) {
            return Err(UpgradeError::NeedsRestart(DPDK_PORTS.to_owned()).into());
        }
        if fabric_switch::Config::read(&file.document()).is_some_and(|switch| switch.lacks_huge_pages()) {
            let cause = "too few huge pages are free for a second process with `huge_pages = \"require\"`";
            return Err(UpgradeError::NeedsRestart(cause.to_owned()).into());
        }
        if self.offer.lacks_ebpf && capabilities::needs_ebpf(&file.document()) {
            let cause = "the configuration now loads eBPF programs, and the node has dropped the capabilities for them";
            return Err(UpgradeError::NeedsRestart(cause.to_owned()).into());
        }
        let is_known = |problem: &Problem| {
            self.offer.known_problems.iter().any(|known| known.contains(&problem.message))
        };
        let errors =
            problems.iter().filter(|problem| problem.severity == Severity::Error && !is_known(problem));
        let errors = Vec::from_iter(errors.map(ToString::to_string));
        if !errors.is_empty() {
            return Err(format!("the configuration has errors\n{}", errors.join("\n")).into());
        }
        preflight::check_ports(&file.document(), &self.offer.condition.ports)?;
        preflight::check_disks(&file.document(), &self.offer)
    }

    /// Fails if this process could not open a part that was running in the old process.
    pub(crate) fn check_parts(&self, registry: &Registry) -> Result<(), BoxError> {
        let is_needed = |name| self.offer.rollback.is_none() && self.offer.running_parts.contains(name);
        let parts = registry.describe();
        let lost = parts.iter().find(|part| !part.runs && is_needed(&part.name));
        lost.map_or(Ok(()), |part| Err(part.lines().join("\n").into()))
    }

    /// Begins this process's probation, in which it serves and refuses further upgrades.
    ///
    /// The returned future reports success once this process is as healthy as the old one was, and fails if that takes too long. This
    /// process becomes the main process when the old one then closes the channel, or dies.
    pub(crate) async fn begin_probation(
        &self,
        upgrader: &Upgrader,
    ) -> BoxFuture<'static, Result<(), BoxError>> {
        let upgrading = Arc::clone(&upgrader.prepared).lock_owned().await;
        let node = Arc::clone(&upgrader.reloader);
        let channel = Arc::clone(&self.channel);
        let offer = Arc::clone(&self.offer);
        handover::close_surplus();
        tokio::spawn(async {
            sleep(LATE_LISTENERS).await;
            handover::close_unused();
        });
        Box::pin(async move {
            if offer.rollback.is_none() {
                await_recovery(offer, node).await?;
            }
            _ = channel::send(&channel, &Progress::Serving);
            spawn_blocking(move || {
                _ = io::copy(&mut &*channel, &mut io::sink());
                systemd::set_main(true);
                systemd::ready();
                drop(upgrading);
            });
            Ok(())
        })
    }

    /// Tells the old process why this one ends, if it still listens.
    pub(crate) fn report_failure(&self, error: &BoxError) {
        let error = match error.downcast_ref() {
            Some(UpgradeError::NeedsRestart(cause)) => UpgradeError::NeedsRestart(cause.clone()),
            _ => UpgradeError::Failed(format!("the new process has failed: {error}")),
        };
        _ = channel::send(&self.channel, &Progress::Failed(error));
    }
}

/// Waits until everything works that has worked in the old process.
async fn await_recovery(offer: Arc<Offer>, node: Arc<Reloader>) -> Result<(), BoxError> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    sleep(SETTLING_TIME).await;
    loop {
        let offer = Arc::clone(&offer);
        let node = Arc::clone(&node);
        let Some(regression) = spawn_blocking(move || offer.regression(&node)).await? else { return Ok(()) };
        if Instant::now() >= deadline {
            return Err(regression.into());
        }
        sleep(RECOVERY_POLL).await;
    }
}
