//! `smartswitch forget`, and the arguments that it shares with `get --nodes`.

use std::error::Error;

use clap::Args;
use node_part::admin::{Admin, NodeNames};

use super::collections::{self, File};
use super::progress::Progress;
use super::{Location, NodeOptions, encode};
use crate::jobs::describe::Description;

/// Options of `forget`.
#[derive(Debug, Args)]
#[command(after_help = "Manual: docs/content.md#purge")]
pub struct ForgetOptions {
    /// A file such as models/llama/weights.bin, a folder, a model, the repository of an image, or a whole origin.
    /// A URL at a node or at the origin works too.
    #[arg(value_name = "PATH")]
    pub path: String,
    /// The nodes that forget it: `all`, a zone such as zone:fra/row1, or ids or names such as 1,2a,cache-3.
    #[arg(long, value_name = "NODES", default_value = "all")]
    pub nodes: String,
    #[command(flatten)]
    node: NodeOptions,
}

/// Removes the copies of files from nodes.
///
/// # Errors
/// If the origin is unknown, or a node may still have a copy.
pub fn forget(options: &ForgetOptions) -> Result<(), Box<dyn Error>> {
    let admin = options.node.admin.client();
    let nodes = resolve_nodes(&admin, &options.nodes)?;
    let mut paths = Vec::new();
    for location in Location::find_all(&admin, &options.path)? {
        paths.extend(paths_to_purge(&options.node, &location.path)?);
    }
    let mut progress = Progress::hidden();
    for path in paths {
        let file = File { path: encode(&path), length: None };
        let query = [("path", file.path.clone()), ("nodes", nodes.clone())];
        admin.post_lines("/api/content/forget", &query, |line| {
            progress.finish(&file, serde_json::from_str(line)?);
            Ok(())
        })?;
    }
    progress.conclude(|chunks, is_one| match (chunks, is_one) {
        (0, _) => "had no copy".to_owned(),
        (_, true) => "has forgotten it".to_owned(),
        (_, false) => "have forgotten it".to_owned(),
    })
}

/// Returns the paths that `forget` purges for `ORIGIN/PATH`.
fn paths_to_purge(node: &NodeOptions, whole: &str) -> Result<Vec<String>, Box<dyn Error>> {
    // A purge covers all queries of a path.
    let (path, query) = whole.split_once('?').unwrap_or((whole, ""));
    let description = node.describe(path)?;
    // The `?` may also belong to the name of a file. But parameters may be credentials, which must not reach the log of purges.
    let has_parameters = query.contains('=') && matches!(description, Some(Description::Http(_)));
    let mut paths = collections::prefixes(path, description)?;
    if path != whole && !has_parameters {
        paths.push(whole.to_owned());
    }
    Ok(paths)
}

/// Replaces the names in the value of `--nodes` with ids.
pub(super) fn resolve_nodes(admin: &Admin, nodes: &str) -> Result<String, Box<dyn Error>> {
    if nodes == "all" || nodes.starts_with("zone:") {
        return Ok(nodes.to_owned());
    }
    let names = NodeNames::fetch(admin)?;
    let ids = nodes.split(',').map(|node| names.resolve(node.trim()).map(|id| id.to_string()));
    Ok(ids.collect::<Result<Vec<_>, _>>()?.join(","))
}
