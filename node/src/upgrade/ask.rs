//! `smartswitch upgrade`: asks a running node to hand over to a new process.

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use node_part::admin::AdminOption;
use node_part::terminal::{say, say_error};

use super::{Outcome, UpgradeError, Upgraded};
use crate::reload::socket;

const EXAMPLES: &str = "\
Example:
  install smartswitch /usr/local/bin/ && smartswitch upgrade

Exit codes:
  0   The new process serves, and is as healthy as the old one was.
  1   The upgrade has failed. The message says which process serves.
  3   Nothing has changed, because this node can only be restarted.

Manual: docs/upgrading.md#upgrade-without-downtime";

/// The exit code for [`UpgradeError::NeedsRestart`].
const NEEDS_RESTART: u8 = 3;
/// The warning before the restart of a node whose release cannot hand over.
const OUTDATED_PEERS_WARNING: &str = "this version refuses peers before 0.5.0; if the fleet has any, \
    upgrade it in steps (docs/upgrading.md#fleets-with-040-or-older)";
/// The beginning of the answer of earlier releases to an unknown route.
const UNKNOWN_ROUTE: &str = "this node has no part in";

/// Options of `upgrade`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct UpgradeOptions {
    /// The node's admin server.
    #[command(flatten)]
    pub admin: AdminOption,
    /// Ask at this Unix socket of the service if it exists, and not at the admin server.
    #[arg(long, value_name = "PATH")]
    pub socket: Option<PathBuf>,
    /// Print JSON: {"pid": ..., "version": ...}.
    #[arg(long)]
    pub json: bool,
}

/// Asks the node, and prints the outcome.
///
/// # Errors
/// If the node cannot be asked, or the upgrade fails.
pub fn upgrade(options: &UpgradeOptions) -> Result<ExitCode, Box<dyn Error>> {
    let outcome = match ask(options)? {
        Some(outcome) => outcome,
        None => {
            // Only releases before 0.4.0 lack the request, so the peers may be too old for this binary.
            say_error(format_args!("smartswitch: {OUTDATED_PEERS_WARNING}"));
            Err(UpgradeError::NeedsRestart(
                "the running release cannot hand over to a new process".to_owned(),
            ))
        }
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

/// Returns `None` if the node does not know the request.
fn ask(options: &UpgradeOptions) -> Result<Option<Outcome>, Box<dyn Error>> {
    match &options.socket {
        Some(path) if path.exists() => socket::ask(path, socket::UPGRADE),
        _ => match options.admin.client().post("/api/upgrade", &[]) {
            Err(error) if error.to_string().starts_with(UNKNOWN_ROUTE) => Ok(None),
            answer => answer,
        },
    }
}
