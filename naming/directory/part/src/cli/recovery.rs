//! `directory restore` and `directory recover`: begin a new generation of the directory in the store of a stopped node.

use std::error::Error;
use std::fs::{self, File};
use std::io::BufReader;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use naming::NodeId;
use naming_directory_server::backup;
use naming_directory_server::recovery::{self, Recovered};
use node_part::admin::say;
use node_part::node::Node;
use serde_json::json;

use super::{RestoreOptions, StoreOptions, print, show};
use crate::{OpenError, store};

pub(super) fn restore(options: &RestoreOptions, json: bool) -> Result<(), Box<dyn Error>> {
    let unreadable = |error| format!("cannot read {}: {error}", options.file.display());
    let file = File::open(&options.file).map_err(unreadable)?;
    let (node, data) = locate(&options.store)?;
    let shards = backup::restore(&data, node, &mut BufReader::new(file));
    give_to_owner(&data);
    let shards = shards?;
    if json {
        return print(&json!({ "data": data, "node": node.to_string(), "shards": shards }));
    }
    say(format_args!("{}: node {node}, {}", data.display(), show::count(shards as usize, "shard")));
    Ok(())
}

pub(super) fn recover(options: &StoreOptions, json: bool) -> Result<(), Box<dyn Error>> {
    let (node, data) = locate(options)?;
    let recovered = recovery::recover(&data, node);
    give_to_owner(&data);
    let Recovered { directory, shards, missing, old_store } = recovered?;
    give_to_owner(&old_store);
    let missing: Vec<String> = missing.iter().map(ToString::to_string).collect();
    if json {
        return print(&json!({
            "data": data, "node": node.to_string(), "directory": directory.to_string(), "shards": shards,
            "missing": missing, "old_store": old_store,
        }));
    }
    say(format_args!(
        "node {node} is the only voter of directory {directory}, with {}",
        show::count(shards, "recovered shard")
    ));
    for range in missing {
        say(format_args!("it had no replica of the names {range}: the nodes will publish them again"));
    }
    say(format_args!(
        "Start the node now. Once the fleet is healthy, delete the old replicas in {}",
        old_store.display()
    ));
    Ok(())
}

/// Returns the node's id and the folder of its store.
fn locate(options: &StoreOptions) -> Result<(NodeId, PathBuf), Box<dyn Error>> {
    let mut node = match &options.config {
        Some(path) => {
            let file = node_part::config::File::open(path)?;
            let document = file.document();
            let node = Node::read(&document);
            if document.errors() > 0 {
                return Err(format!("{} has errors; `smartswitch check` shows them", path.display()).into());
            }
            node
        }
        None => Node::default(),
    };
    node.data = options.data.clone().or(node.data);
    Ok((node.id, store(node.data().ok_or(OpenError::NoPlace)?)))
}

/// Gives a store to the owner of the data folder. The command may run as root, while the service has a user of its own.
fn give_to_owner(store: &Path) {
    let is_root = fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0);
    let owner = store.parent().and_then(|data| fs::metadata(data).ok());
    let Some(owner) = owner.filter(|owner| is_root && owner.uid() != 0 && store.exists()) else { return };
    // `chown -R` follows no symbolic link, even one that appears while it runs.
    match Command::new("chown").args(["-R", "--", &owner.uid().to_string()]).arg(store).status() {
        Ok(status) if status.success() => {}
        _ => eprintln!("warning: make sure that the node's user may write to {}", store.display()),
    }
}
