//! `smartswitch leave`

use std::error::Error;

use clap::Args;
use node_part::admin::{AdminOption, say};

use crate::leave::Left;

const DETAILS: &str = "\
Other nodes take over the node's votes in the directory. If there are none, its shards shrink. The node then waits up to
10 s for its lease to end, removes its names, and stops. It does not start again until you run `smartswitch join`, or
delete the file `left` in its data folder. The command refuses if the directory has no quorum, or would lose it.

For a node that is dead already, run `smartswitch directory remove-node ID` on another one.";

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
