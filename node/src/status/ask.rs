//! `smartswitch status`: what each part of a running node serves, and what it waits for. With `--all`, the whole fleet.

use std::collections::BTreeMap;
use std::error::Error;

use clap::Args;
use node_part::admin::{AdminOption, say};
use node_part::report::Traffic;
use serde::{Deserialize, Serialize};

use super::fleet::{Fleet, text};
use super::{NodeStatus, PartStatus};

const DETAILS: &str = "\
Exits with 1 if a part waits for something, or has a fault such as a failed disk. With --all, it also does so if a node is down or \
silent, or disagrees with others about a pool, but not for an origin, a server or a cluster that fails.

Manual: docs/operations.md#when-a-part-has-trouble";

/// Options of `status`.
#[derive(Debug, Args)]
#[command(after_help = DETAILS)]
pub struct StatusOptions {
    #[command(flatten)]
    admin: AdminOption,
    /// Print JSON: {"node": {...}, "parts": [{"name", "runs", "serves", "troubles", "faults"}]}. With --all:
    /// {"node", "nodes", "zones", "traffic", "upstreams", "transfers", "notes"}.
    #[arg(long)]
    json: bool,
    /// Show all nodes, origins, pools and clusters, with their health and traffic, and the transfers under way.
    #[arg(long)]
    all: bool,
    /// With --all: list only the nodes, origins, pools and transfers that contain this text.
    #[arg(long, value_name = "TEXT", requires = "all", conflicts_with = "json")]
    find: Option<String>,
}

#[derive(Deserialize, Serialize)]
struct Status {
    node: NodeStatus,
    /// A node of the first release does not list its parts.
    #[serde(default)]
    parts: Vec<PartStatus>,
    #[serde(default, skip_serializing)]
    traffic: BTreeMap<String, Traffic>,
}

/// Asks the node and prints what it says.
///
/// # Errors
/// If the node cannot be asked, or a part waits or has a fault.
pub fn status(options: &StatusOptions) -> Result<(), Box<dyn Error>> {
    if options.all {
        return status_of_all(options);
    }
    let status: Status = options.admin.client().get("/api/status", &[])?;
    if options.json {
        say(format_args!("{}", serde_json::to_string(&status)?));
    } else {
        say(format_args!("node {}, version {}", status.node.name, status.node.version));
        status.parts.iter().flat_map(PartStatus::lines).for_each(|line| say(format_args!("{line}")));
        if !status.traffic.is_empty() {
            say(format_args!(""));
            text::services(&status.traffic).iter().for_each(|line| say(format_args!("{line}")));
        }
    }
    let named = |what: &str, has: fn(&PartStatus) -> bool| {
        let names: Vec<&str> = status.parts.iter().filter(|part| has(part)).map(|part| &*part.name).collect();
        (!names.is_empty()).then(|| format!("parts {what}: {}", names.join(", ")))
    };
    let unwell = named("that wait", |part| !part.troubles.is_empty())
        .or_else(|| named("with a fault", |part| !part.faults.is_empty()));
    unwell.map_or(Ok(()), |message| Err(message.into()))
}

fn status_of_all(options: &StatusOptions) -> Result<(), Box<dyn Error>> {
    let fleet: Fleet = options.admin.client().get("/api/fleet", &[])?;
    let nodes = text::find_nodes(&fleet, options.find.as_deref().unwrap_or_default());
    let lines = match &options.find {
        Some(find) => text::search(&fleet, find),
        None if options.json => vec![serde_json::to_string(&fleet)?],
        None => text::summary(&fleet),
    };
    if let Some(find) = &options.find
        && lines.is_empty()
    {
        return Err(format!("no node matches `{find}`, and no origin, pool or transfer").into());
    }
    lines.iter().for_each(|line| say(format_args!("{line}")));
    match nodes.iter().filter(|node| node.health.is_unwell()).count() {
        0 => Ok(()),
        unwell => Err(format!("nodes that are down, silent or degraded: {unwell} of {}", nodes.len()).into()),
    }
}
