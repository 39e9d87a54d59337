//! The new process, as the old one sees it. All functions block.

use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use node_part::listen::handover::Listeners;
use node_part::systemd;

use super::channel::{self, Offer, Progress};
use super::process::{self, Stage};
use super::{Outcome, UpgradeError, Upgraded};

/// Maximum time for each step of the new process. The package's unit allows a start as much.
const STEP: Duration = Duration::from_secs(60);
/// The time for which the new process must serve before the upgrade counts as done.
const PROBATION: Duration = Duration::from_secs(1);
/// The exit code of clap for an unknown option.
const USAGE: i32 = 2;

/// A process that has passed its check. It exits if this is dropped before its [start](Self::start).
pub(super) struct Successor {
    channel: UnixStream,
    pid: u32,
    version: String,
}

impl Successor {
    /// Starts `program`, and waits until it has checked the configuration.
    pub(super) fn check(program: &Path, offer: &Offer) -> Result<Self, UpgradeError> {
        let (channel, pid) = spawn(program, &offer.binary)?;
        // The process has one thread until it gets the offer.
        fabric_switch::cores::restore_for(Pid::from_raw(pid.cast_signed()));
        let successor = Self { channel, pid, version: String::new() };
        match channel::send(&successor.channel, offer).and_then(|()| successor.next(STEP)) {
            Ok(Progress::Checked { version }) => Ok(Self { version, ..successor }),
            other => Err(successor.end(other)),
        }
    }

    /// Lets the process open its parts, and makes it the main process once it serves.
    pub(super) fn start(self, listeners: &Listeners) -> Outcome {
        match listeners.send(&self.channel).and_then(|()| self.next(STEP)) {
            Ok(Progress::Serving) => {}
            other => return Err(self.end(other)),
        }
        match self.next(PROBATION) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            other => return Err(self.end(other)),
        }
        // The process learns of this when the channel closes.
        systemd::appoint(self.pid);
        Ok(Upgraded { pid: self.pid, version: self.version })
    }

    fn next(&self, within: Duration) -> io::Result<Progress> {
        self.channel.set_read_timeout(Some(within))?;
        channel::receive(&self.channel)
    }

    /// Ends a process that has not made the expected progress, and returns the reason.
    fn end(self, progress: io::Result<Progress>) -> UpgradeError {
        let has_ended = |progress: &io::Result<Progress>| {
            let kind = progress.as_ref().err().map(io::Error::kind);
            matches!(
                kind,
                Some(ErrorKind::UnexpectedEof | ErrorKind::BrokenPipe | ErrorKind::ConnectionReset)
            )
        };
        if has_ended(&progress) {
            return UpgradeError::failed("the new process has died; see the node's log");
        }
        // The id cannot belong to another process while the channel is open.
        if !has_ended(&self.next(PROBATION)) {
            _ = kill(Pid::from_raw(self.pid.cast_signed()), Signal::SIGKILL);
            _ = self.next(STEP);
        }
        match progress {
            Ok(Progress::Failed(error)) => error,
            _ => UpgradeError::Failed(format!("the new process has not become ready within {STEP:?}")),
        }
    }
}

/// Starts a process that is no child of this one. Returns the channel to it, and its id.
fn spawn(program: &Path, name: &Path) -> Result<(UnixStream, u32), UpgradeError> {
    let shown = program.display();
    let failed = |error| UpgradeError::Failed(format!("{shown} cannot be started: {error}"));
    let (channel, theirs) = UnixStream::pair().map_err(failed)?;
    channel.set_read_timeout(Some(STEP)).and(channel.set_write_timeout(Some(STEP))).map_err(failed)?;
    let mut child = process::command(program, name, Stage::Detach)
        .stdin(OwnedFd::from(theirs))
        .spawn()
        .map_err(failed)?;
    let started = channel::receive(&channel);
    // The child has done its work, or has ended, or hangs.
    _ = child.kill();
    match (started, child.wait().map_err(failed)?) {
        (Ok(Progress::Started { pid }), _) => Ok((channel, pid)),
        (_, status) if status.code() == Some(USAGE) => {
            Err(UpgradeError::NeedsRestart(format!("{shown} is of a release that cannot take a node over")))
        }
        (_, status) => {
            Err(UpgradeError::Failed(format!("{shown} has started no node ({status}); see the node's log")))
        }
    }
}
