//! `smartswitch config apply`, `diff`, `show` and `rollback`.

use std::error::Error;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use node_part::admin::{Admin, AdminOption};
use node_part::terminal::{say, say_lines};
use serde_json::json;

use super::api::{APPLY, Outcome, ROLLBACK, SHOW, Shown};
use super::rollout::{self, Progress};
use crate::status::fleet::{Fleet, Member};

/// How long a command waits for the nodes to apply a version.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const APPLY_HELP: &str = "\
Exits with 1 if the change is refused, or if a running node fails to apply it.

Manual: docs/shared-configuration.md";

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Share this node's sections that have `fleet = true` with all nodes, and report the result of each node.
    #[command(after_help = APPLY_HELP)]
    Apply(ApplyOptions),
    /// Check the sections that have `fleet = true`, and show what `apply` would change.
    Diff(ApplyOptions),
    /// Print the shared sections.
    Show {
        /// A stored version. Default: the newest.
        #[arg(value_name = "VERSION")]
        number: Option<u64>,
        #[command(flatten)]
        target: Target,
    },
    /// Return all nodes to an earlier version of the shared sections.
    Rollback {
        /// The version. Default: the one before the newest.
        #[arg(long, value_name = "VERSION")]
        to: Option<u64>,
        /// Show what would change, and change nothing.
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        target: Target,
    },
}

#[derive(Debug, Args)]
pub(crate) struct ApplyOptions {
    /// Also remove a section that another node has applied, such as `pool.web`.
    #[arg(long, value_name = "SECTION")]
    remove: Vec<String>,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
pub(crate) struct Target {
    #[command(flatten)]
    admin: AdminOption,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

type Parameters = Vec<(&'static str, String)>;

impl ConfigCommand {
    pub(crate) fn execute(self) -> Result<(), Box<dyn Error>> {
        let version =
            |number: Option<u64>| Vec::from_iter(number.map(|number| ("version", number.to_string())));
        let apply = |options: ApplyOptions, dry_run| {
            change(&options.target, APPLY, vec![("remove", options.remove.join(","))], dry_run)
        };
        match self {
            Self::Apply(options) => apply(options, false),
            Self::Diff(options) => apply(options, true),
            Self::Show { number, target } => show(&target, &version(number)),
            Self::Rollback { to, dry_run, target } => change(&target, ROLLBACK, version(to), dry_run),
        }
    }
}

fn show(target: &Target, query: &Parameters) -> Result<(), Box<dyn Error>> {
    let shown: Shown = target.admin.client().get(SHOW, query)?;
    if target.json {
        say(format_args!("{}", json!(shown)));
        return Ok(());
    }
    say(format_args!("# Version {}. Stored versions: {:?}.", shown.version, shown.versions));
    shown.authors.iter().for_each(|(key, node)| say(format_args!("# {key} was applied at node {node}.")));
    say_lines(&shown.text);
    Ok(())
}

fn change(target: &Target, path: &str, mut query: Parameters, dry_run: bool) -> Result<(), Box<dyn Error>> {
    let admin = target.admin.client();
    query.push(("dry_run", dry_run.to_string()));
    let outcome: Outcome = admin.post(path, &query)?;
    if !target.json {
        print_difference(&outcome, dry_run);
    }
    let version = outcome.version;
    let nodes = if dry_run { Vec::new() } else { await_rollout(&admin, version)? };
    if target.json {
        let result = |node: &Member| {
            let (result, detail) = (Progress::of(node, version), rollout::describe(node, version));
            json!({ "id": node.id, "name": node.name, "result": result, "detail": detail })
        };
        let mut fields = json!(outcome);
        fields["nodes"] = nodes.iter().map(result).collect();
        say(format_args!("{fields}"));
    } else {
        nodes.iter().for_each(|node| say(format_args!("{}", rollout::line(node, version))));
    }
    let lacks_it =
        |node: &&Member| matches!(Progress::of(node, version), Progress::Failed | Progress::Behind);
    match nodes.iter().filter(lacks_it).count() {
        0 => Ok(()),
        count => Err(format!("running nodes that lack version {version}: {count} of {}", nodes.len()).into()),
    }
}

fn print_difference(Outcome { changed, version, changes, kept, warning }: &Outcome, dry_run: bool) {
    changes.iter().for_each(|change| say(format_args!("{change}")));
    if *changed && changes.is_empty() {
        say(format_args!("~ the order of servers"));
    }
    for key in kept {
        say(format_args!("{key} stays, because another node has applied it; `--remove {key}` removes it"));
    }
    if let Some(warning) = warning {
        say(format_args!("warning: {warning}"));
    }
    match (changed, dry_run) {
        (false, _) => say(format_args!("nothing differs from version {version}")),
        (true, true) => say(format_args!("this would replace version {version}")),
        (true, false) => say(format_args!("version {version} is stored in the directory")),
    }
}

/// Waits until the node knows the fleet and each node that answers has tried `version`, or until the timeout.
fn await_rollout(admin: &Admin, version: u64) -> Result<Vec<Member>, Box<dyn Error>> {
    let deadline = Instant::now() + ROLLOUT_TIMEOUT;
    loop {
        // Waiting first usually saves a second, for which the node would reuse a view that came too early.
        std::thread::sleep(POLL_INTERVAL);
        let fleet: Fleet = admin.get("/api/fleet", &[])?;
        let is_late = Instant::now() > deadline;
        let is_done = fleet.nodes.iter().all(|node| Progress::of(node, version) != Progress::Behind);
        if fleet.is_complete() && (is_done || is_late) {
            return Ok(fleet.nodes);
        }
        if is_late {
            let remedy = "`smartswitch status --all` on another node shows who has applied it";
            return Err(format!(
                "version {version} is stored, but this node has lost the directory; {remedy}"
            )
            .into());
        }
    }
}
