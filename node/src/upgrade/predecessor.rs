//! The old process, as the new one sees it.

use std::ffi::CString;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use node_part::config::{File, Problem, Severity};
use node_part::listen::handover;
use node_part::{BoxError, systemd};

use super::channel::{self, Offer, Progress};
use super::process::{self, Stage};
use super::{PACKET_PATH, UpgradeError, Upgrader, has_packet_path};
use crate::capabilities;
use crate::status::Registry;

/// How long inherited listeners wait for their part. Kafka opens the ports of its brokers only when it has reached one.
const LATE_LISTENERS: Duration = Duration::from_secs(5);

pub(crate) struct Predecessor {
    channel: Arc<UnixStream>,
    offer: Offer,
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
        Ok(Self { offer: channel::receive(&channel)?, channel })
    }

    pub(super) fn binary(&self) -> &Path {
        &self.offer.binary
    }

    /// Returns the configuration of the old process, if this process replaces one that has failed.
    pub(crate) fn rollback(&self) -> Option<File> {
        self.offer.rollback.clone().map(File::from_texts)
    }

    /// Checks that this process can serve the configuration, which has these `problems`. Then waits until the node is free.
    pub(crate) fn take_over(&self, file: &File, problems: &[Problem], version: &str) -> Result<(), BoxError> {
        if self.offer.rollback.is_none() {
            self.check(file, problems)?;
        }
        channel::send(&self.channel, &Progress::Checked { version: version.to_owned() })?;
        Ok(handover::receive(&self.channel)
            .map_err(|error| format!("the old process has sent no listeners: {error}"))?)
    }

    fn check(&self, file: &File, problems: &[Problem]) -> Result<(), BoxError> {
        if has_packet_path(&file.document()) {
            return Err(UpgradeError::NeedsRestart(PACKET_PATH.to_owned()).into());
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
        if errors.is_empty() {
            Ok(())
        } else {
            Err(format!("the configuration has errors\n{}", errors.join("\n")).into())
        }
    }

    /// Fails if this process could not open a part that was running in the old process.
    pub(crate) fn check_parts(&self, registry: &Registry) -> Result<(), BoxError> {
        let is_needed = |name| self.offer.rollback.is_none() && self.offer.running_parts.contains(name);
        let parts = registry.describe();
        let lost = parts.iter().find(|part| !part.runs && is_needed(&part.name));
        lost.map_or(Ok(()), |part| Err(part.lines().join("\n").into()))
    }

    /// Reports that this process serves. It becomes the main process when the old one closes the channel, or dies.
    pub(crate) async fn report_serving(&self, upgrader: &Upgrader) {
        let (upgrading, channel) =
            (Arc::clone(&upgrader.prepared).lock_owned().await, Arc::clone(&self.channel));
        handover::close_surplus();
        _ = channel::send(&channel, &Progress::Serving);
        tokio::task::spawn_blocking(move || {
            _ = io::copy(&mut &*channel, &mut io::sink());
            systemd::set_main(true);
            systemd::ready();
            drop(upgrading);
        });
        tokio::spawn(async {
            tokio::time::sleep(LATE_LISTENERS).await;
            handover::close_unused();
        });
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
