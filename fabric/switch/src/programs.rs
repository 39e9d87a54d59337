//! Runs the system's network programs, such as `ip` and `nft`.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// A call of `ip` has failed.
#[derive(Debug, thiserror::Error)]
#[error("`ip {arguments}` failed: {reason}; the node needs CAP_NET_ADMIN, and the package iproute2")]
pub struct IpError {
    arguments: String,
    reason: String,
}

/// Runs `ip`. The arguments are split at spaces, so none may contain one.
///
/// # Errors
/// If `ip` is not installed, or fails.
pub fn ip(arguments: &str) -> Result<(), IpError> {
    let failed = |reason: &str| IpError { arguments: arguments.to_owned(), reason: reason.trim().to_owned() };
    let mut program = command("ip");
    // In a group of its own, it gets no signal from the terminal.
    program.args(arguments.split(' ')).process_group(0);
    let output = program.output().map_err(|error| failed(&error.to_string()))?;
    if output.status.success() { Ok(()) } else { Err(failed(&String::from_utf8_lossy(&output.stderr))) }
}

/// Returns a command that also finds programs in `sbin`. It has no home, where `nft` would write its history.
pub(crate) fn command(name: &str) -> Command {
    let mut path = std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin".into());
    path.push(":/usr/sbin:/sbin");
    let mut command = Command::new(name);
    command.env_clear().env("PATH", path).env("HOME", "/nonexistent");
    command
}
