//! `smartswitch reload`: asks a running node to read its configuration again.

use std::error::Error;
use std::path::PathBuf;

use clap::Args;
use node_part::admin::AdminOption;
use node_part::config::difference::TakesEffect;
use node_part::terminal::{say, say_lines};

use super::{Report, socket};

const EXAMPLES: &str = "\
Examples:
  smartswitch reload --dry-run   shows each change, and when it takes effect
  smartswitch reload
  kill -HUP PID                  reloads too, and logs the changes

The marks are `+` for added, `-` for removed, and `~` for changed. If the file has errors, nothing changes, and the command exits with 1.

Manual: docs/operations.md#reload";

/// Options of `reload`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct ReloadOptions {
    /// The node's admin server.
    #[command(flatten)]
    pub admin: AdminOption,
    /// Ask at this Unix socket of the service if it exists, and not at the admin server.
    #[arg(long, value_name = "PATH", conflicts_with = "dry_run")]
    pub socket: Option<PathBuf>,
    /// Show what would change, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Print JSON: {"applied": ..., "changes": [{"path", "before", "after", "takes_effect"}], "problems": [...]}.
    #[arg(long)]
    pub json: bool,
}

/// Asks the node and prints what it says.
///
/// # Errors
/// If the node cannot be asked, or its file has errors.
pub fn reload(options: &ReloadOptions) -> Result<(), Box<dyn Error>> {
    let dry_run = [("dry_run", options.dry_run.to_string())];
    let report: Report = match &options.socket {
        Some(path) if path.exists() => socket::ask::<Result<Report, String>>(path, socket::RELOAD)??,
        _ => options.admin.client().post("/api/reload", &dry_run)?,
    };
    if options.json {
        say(format_args!("{}", serde_json::to_string(&report)?));
    } else {
        show(&report, options.dry_run);
    }
    match report.applied || options.dry_run && report.is_good() {
        true => Ok(()),
        false => Err("the configuration has errors; the node keeps its current one".into()),
    }
}

fn show(report: &Report, dry_run: bool) {
    report.problems.iter().for_each(say_lines);
    report.changes.iter().for_each(|change| say(format_args!("{change}")));
    report.notes.iter().for_each(|note| say(format_args!("note: {note}")));
    if !report.is_good() {
        return;
    }
    let waiting = report.changes.iter().filter(|change| change.takes_effect == TakesEffect::Restart).count();
    let now = report.changes.len() - waiting;
    let verb = if dry_run { "would take" } else { "took" };
    match waiting {
        _ if report.changes.is_empty() && dry_run => say(format_args!("nothing has changed")),
        _ if report.changes.is_empty() => {
            say(format_args!("nothing has changed in the configuration; its files were read again"))
        }
        0 => say(format_args!("changes that {verb} effect: {now}")),
        _ => say(format_args!("changes that {verb} effect: {now}, that wait for a restart: {waiting}")),
    }
}
