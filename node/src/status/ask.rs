//! `smartswitch status`: what each part of a running node serves, and what it waits for.

use std::error::Error;

use clap::Args;
use node_part::admin::{Admin, say};
use serde::{Deserialize, Serialize};

use super::{NodeStatus, PartStatus};

/// Options of `status`.
#[derive(Debug, Args)]
#[command(after_help = "Ends with 1 if a part waits for something, or has a fault such as a failed disk.")]
pub struct StatusOptions {
    /// The node's admin server.
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:9311")]
    admin: String,
    /// Print JSON: {"node": {...}, "parts": [{"name", "runs", "serves", "troubles", "faults"}]}.
    #[arg(long)]
    json: bool,
}

#[derive(Deserialize, Serialize)]
struct Status {
    node: NodeStatus,
    /// A node of the first release does not list its parts.
    #[serde(default)]
    parts: Vec<PartStatus>,
}

/// Asks the node and prints what it says.
///
/// # Errors
/// If the node cannot be asked, or a part waits or has a fault.
pub fn status(options: &StatusOptions) -> Result<(), Box<dyn Error>> {
    let status: Status = Admin::new(&options.admin).get("/api/status", &[])?;
    if options.json {
        say(format_args!("{}", serde_json::to_string(&status)?));
    } else {
        say(format_args!("node {}, version {}", status.node.name, status.node.version));
        status.parts.iter().flat_map(PartStatus::lines).for_each(|line| say(format_args!("{line}")));
    }
    let named = |what: &str, has: fn(&PartStatus) -> bool| {
        let names: Vec<&str> = status.parts.iter().filter(|part| has(part)).map(|part| &*part.name).collect();
        (!names.is_empty()).then(|| format!("parts {what}: {}", names.join(", ")))
    };
    let unwell = named("that wait", |part| !part.troubles.is_empty())
        .or_else(|| named("with a fault", |part| !part.faults.is_empty()));
    unwell.map_or(Ok(()), |message| Err(message.into()))
}
