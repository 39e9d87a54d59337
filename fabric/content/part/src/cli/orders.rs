//! `smartswitch get --nodes` and `smartswitch forget`: give an order to many nodes, and show their reports.

use std::collections::BTreeMap;
use std::error::Error;

use clap::Args;
use indicatif::{HumanBytes, MultiProgress, ProgressBar, ProgressStyle};
use node_part::admin::{Admin, say};

use super::{GetOptions, NodeOptions, PROGRESS, encode};
use crate::orders::Report;

/// Options of `forget`.
#[derive(Debug, Args)]
pub struct ForgetOptions {
    /// The origin and the path of the file, such as models/llama/weights.bin.
    #[arg(value_name = "PATH")]
    pub path: String,
    /// The nodes that forget it: `all`, or ids such as 1,2a.
    #[arg(long, value_name = "NODES", default_value = "all")]
    pub nodes: String,
    #[command(flatten)]
    node: NodeOptions,
}

/// Removes the copies of a file from nodes.
///
/// # Errors
/// If a node may still have a copy.
pub fn forget(options: &ForgetOptions) -> Result<(), Box<dyn Error>> {
    let query = [("path", encode(&options.path)), ("nodes", options.nodes.clone())];
    let outcome = |chunks| if chunks == 0 { "had no copy" } else { "has forgotten it" }.to_owned();
    order(&options.node, "/api/content/forget", &query, outcome)
}

/// Brings a file to `nodes`.
pub(super) fn prefetch(options: &GetOptions, nodes: &str) -> Result<(), Box<dyn Error>> {
    let headers = options.headers.iter().map(|(name, value)| format!("{name}: {value}\n")).collect();
    let query = [("path", encode(&options.path)), ("nodes", nodes.to_owned()), ("headers", headers)];
    order(&options.node, "/api/content/get", &query, |bytes| format!("has it, {}", HumanBytes(bytes)))
}

/// Shows a bar for each node while it works, and then a line with its `outcome`.
fn order(
    node: &NodeOptions,
    route: &str,
    query: &[(&str, String)],
    outcome: impl Fn(u64) -> String,
) -> Result<(), Box<dyn Error>> {
    let (screen, style) = (MultiProgress::new(), ProgressStyle::with_template(PROGRESS)?);
    let (mut bars, mut failed) = (BTreeMap::new(), 0);
    Admin::new(&node.admin).post_lines(route, query, |line| {
        let Report { node, done, length, is_last, error } = serde_json::from_str(line)?;
        let new = || {
            screen
                .add(ProgressBar::new(length).with_style(style.clone()).with_message(format!("node {node}")))
        };
        let bar = bars.entry(node.clone()).or_insert_with(new);
        bar.set_position(done);
        if is_last {
            bar.finish_and_clear();
            failed += usize::from(error.is_some());
            screen.suspend(|| match error {
                Some(error) => eprintln!("node {node}: {error}"),
                None => say(format_args!("node {node} {}", outcome(done))),
            });
        }
        Ok(())
    })?;
    match failed {
        0 => Ok(()),
        _ => Err(format!("{failed} of {} nodes have failed", bars.len()).into()),
    }
}
