//! `smartswitch upgrade`: asks a running node to hand over to a new process.

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use node_part::admin::AdminOption;
use node_part::terminal::{say, say_error};

use super::{Outcome, UpgradeError, Upgraded};
use crate::reload::socket;
use crate::sharing::compatibility::{self, Versions};

const EXAMPLES: &str = "\
Example:
  install smartswitch /usr/local/bin/ && smartswitch upgrade

Exit codes:
  0   The new process serves, and is as healthy as the old one was.
  1   The upgrade has failed, or a node of the fleet is too old for it.
      The message says which process serves.
  3   Nothing has changed, because this node can only be restarted.

Manual: docs/upgrading.md#upgrade-without-downtime";

/// The exit code for [`UpgradeError::NeedsRestart`].
const NEEDS_RESTART: u8 = 3;

/// Options of `upgrade`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct UpgradeOptions {
    /// The node's admin server.
    #[command(flatten)]
    pub admin: AdminOption,
    /// Ask for the upgrade at this Unix socket of the service if it exists, and not at the admin server.
    #[arg(long, value_name = "PATH")]
    pub socket: Option<PathBuf>,
    /// Print JSON: {"pid": ..., "version": ...}.
    #[arg(long)]
    pub json: bool,
}

/// Asks the node, and prints the outcome.
///
/// # Errors
/// If the node cannot be asked, the fleet has a node that is too old, or the upgrade fails.
pub fn upgrade(options: &UpgradeOptions) -> Result<ExitCode, Box<dyn Error>> {
    let admin = options.admin.client();
    let socket = options.socket.as_ref().filter(|path| path.exists());
    let warning = match admin.get::<Versions>("/api/fleet", &[]) {
        Ok(versions) => compatibility::check_upgrade(&versions)?,
        // The package does not know where the admin server is, or whom it allows.
        Err(error) if socket.is_some() => Some(compatibility::unchecked_upgrade(&error.to_string())),
        Err(error) => return Err(error),
    };
    if let Some(warning) = warning {
        say_error(format_args!("smartswitch: warning: {warning}"));
    }
    let outcome: Outcome = match socket {
        Some(path) => socket::ask(path, socket::UPGRADE)?,
        None => admin.post("/api/upgrade", &[])?,
    };
    match outcome {
        Ok(upgraded) if options.json => say(format_args!("{}", serde_json::to_string(&upgraded)?)),
        Ok(Upgraded { pid, version }) => say(format_args!(
            "smartswitch {version} serves as process {pid}; the old process finishes its transfers"
        )),
        Err(error @ UpgradeError::NeedsRestart(_)) => {
            say_error(format_args!("smartswitch: {error}"));
            return Ok(NEEDS_RESTART.into());
        }
        Err(error) => return Err(error.into()),
    }
    Ok(ExitCode::SUCCESS)
}
