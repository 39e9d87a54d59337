//! `smartswitch functions`

use std::collections::BTreeMap;
use std::error::Error;

use node_part::admin::{AdminOption, say};
use serde::{Deserialize, Serialize};

/// Options of `functions`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Manual: docs/functions.md")]
pub struct FunctionsOptions {
    #[command(flatten)]
    admin: AdminOption,
    /// Print JSON: [{"name", "served_by", "runs_on", "if_gone", "rules", "packets"}].
    #[arg(long)]
    json: bool,
}

/// A function in the node's status.
#[derive(Deserialize, Serialize)]
pub(super) struct FunctionStatus {
    pub(super) name: String,
    /// The id of the node that gets this node's packets. `None` while the function is gone.
    pub(super) served_by: Option<String>,
    /// The rack of each node that has published the function, by the node's id.
    pub(super) runs_on: BTreeMap<String, String>,
    pub(super) if_gone: String,
    pub(super) rules: Vec<String>,
    pub(super) packets: BTreeMap<String, u64>,
}

#[derive(Deserialize)]
struct Status {
    #[serde(default)]
    external_functions: Vec<FunctionStatus>,
}

/// Prints the functions of a node.
///
/// # Errors
/// If the node cannot be asked.
pub fn functions(options: &FunctionsOptions) -> Result<(), Box<dyn Error>> {
    let functions = options.admin.client().get::<Status>("/api/status", &[])?.external_functions;
    if options.json {
        say(format_args!("{}", serde_json::to_string(&functions)?));
    } else if functions.is_empty() {
        say(format_args!("the node has no [[function]]"));
    } else {
        functions.iter().for_each(print);
    }
    Ok(())
}

fn print(FunctionStatus { name, served_by, runs_on, if_gone, rules, packets }: &FunctionStatus) {
    match served_by {
        Some(node) => say(format_args!("{name}: served by node {node}")),
        None => say(format_args!("{name}: GONE (if_gone = \"{if_gone}\")")),
    }
    runs_on.iter().for_each(|(node, rack)| say(format_args!("  runs on  node {node} in rack {rack}")));
    rules.iter().for_each(|rule| say(format_args!("  handles  {rule}")));
    let counted = packets.iter().filter(|(counter, count)| **count > 0 || *counter == "sent");
    let counted: Vec<String> = counted.map(|(counter, count)| format!("{count} {counter}")).collect();
    say(format_args!("  packets  {}", counted.join(", ")));
}
