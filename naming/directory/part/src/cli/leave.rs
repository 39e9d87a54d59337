//! `smartswitch leave`

use std::error::Error;

use clap::Args;
use node_part::admin::{AdminOption, say};

use crate::leave::Left;

const DETAILS: &str = "\
For a dead node, use `smartswitch directory remove-node`.

Manual: docs/joining.md#removing-nodes";

/// Options of `leave`.
#[derive(Debug, Args)]
#[command(after_help = DETAILS)]
#[command(mut_arg("url", |admin| admin.help("The admin server of the node that leaves")))]
pub(crate) struct LeaveOptions {
    #[command(flatten)]
    admin: AdminOption,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) fn leave(options: &LeaveOptions) -> Result<(), Box<dyn Error>> {
    let left: Left = options.admin.client().post("/api/directory/leave", &[])?;
    super::output(options.json, &left, |Left { node, marker, warnings }| {
        say(format_args!("node {node} has left the fleet, and stops"));
        say(format_args!("it does not start again until you run `smartswitch join`, or delete {marker}"));
        warnings.iter().for_each(|warning| say(format_args!("warning: {warning}")));
    })
}
