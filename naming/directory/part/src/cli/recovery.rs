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
use node_part::config;
use node_part::node::{ID_FILE, Node};
use node_part::terminal::{counted, say_error};
use serde_json::json;

use super::{RecoverOptions, RestoreOptions, StoreOptions, print};
use crate::{OpenError, left_marker, store};

/// The configuration of the package's service.
pub const SERVICE_CONFIG: &str = "/etc/smartswitch/node.toml";

/// Returns the path of this machine's configuration, for commands without `--config`. The file need not exist.
pub fn default_config() -> Option<PathBuf> {
    if nix::unistd::geteuid().is_root() {
        return Some(SERVICE_CONFIG.into());
    }
    let folder = |variable| std::env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
    let folder = folder("XDG_CONFIG_HOME").or_else(|| Some(folder("HOME")?.join(".config")))?;
    Some(folder.join("smartswitch/node.toml"))
}

pub(super) fn restore(options: &RestoreOptions, json: bool) -> Result<(), Box<dyn Error>> {
    let unreadable = |error| format!("cannot read {}: {error}", options.file.display());
    let file = File::open(&options.file).map_err(unreadable)?;
    let (node, data, shards) =
        change_store(&options.store, |data, node| backup::restore(data, node, &mut BufReader::new(file)))?;
    if json {
        return print(&json!({ "data": data, "node": node.to_string(), "shards": shards }));
    }
    say(format_args!("{}: node {node}, {}", data.display(), counted(shards, "shard")));
    Ok(())
}

pub(super) fn recover(options: &RecoverOptions, json: bool) -> Result<(), Box<dyn Error>> {
    let (node, data, recovered) = change_store(&options.store, |data, node| {
        if options.empty { recovery::found_empty(data, node) } else { recovery::recover(data, node) }
    })?;
    let Recovered { directory, shards, missing, old_store } = recovered;
    if let Some(old_store) = &old_store {
        give_to_owner(old_store);
    }
    let missing: Vec<String> = missing.iter().map(ToString::to_string).collect();
    if json {
        return print(&json!({
            "data": data, "node": node.to_string(), "directory": directory.to_string(), "shards": shards,
            "missing": missing, "old_store": old_store,
        }));
    }
    if options.empty {
        say(format_args!("node {node} is the only voter of the empty directory {directory}"));
    } else {
        let shards = counted(shards, "recovered shard");
        say(format_args!("node {node} is the only voter of directory {directory}, with {shards}"));
        for range in missing {
            say(format_args!("it had no replica of the names {range}: the nodes will publish them again"));
        }
    }
    match old_store {
        Some(old) => {
            say(format_args!("Start the node now. Once the fleet is healthy, delete {}", old.display()))
        }
        None => {
            say(format_args!("Start the node now. Then restart each node that reports another directory."))
        }
    }
    Ok(())
}

/// Runs `change` on the node's store. Returns the node's id, the folder of the store, and the result.
fn change_store<T, E: Error + 'static>(
    options: &StoreOptions,
    change: impl FnOnce(&Path, NodeId) -> Result<T, E>,
) -> Result<(NodeId, PathBuf, T), Box<dyn Error>> {
    let data = options.data.as_ref().map(std::path::absolute).transpose()?;
    let mut file = match &options.config {
        Some(path) => config::File::open(path)?,
        None => machine_config(data.as_deref())?,
    };
    file.options.extend(data.map(|data| ("node", "data", data.display().to_string())));
    let node = read_node(&file)?;
    let data = node.data().ok_or(OpenError::NoPlace)?;
    if left_marker(&data).exists() {
        return Err(OpenError::Left(left_marker(&data)).into());
    }
    let id_file = data.join(ID_FILE);
    let is_new_id = node.has_auto_id && !id_file.exists();
    // Without a stored id, `id = "auto"` would give the store another id than the node's next start.
    node.create_id()?;
    let id = read_node(&file)?.id;
    let folder = store(data);
    let changed = change(&folder, id);
    give_to_owner(&folder);
    if changed.is_err() && is_new_id {
        _ = fs::remove_file(id_file);
    }
    Ok((id, folder, changed?))
}

/// Returns this machine's configuration. Returns an empty one if there is none, or if `data` is not its node's folder.
fn machine_config(data: Option<&Path>) -> Result<config::File, Box<dyn Error>> {
    let empty = config::File::new("", "");
    let Some(path) = default_config().filter(|path| path.exists()) else { return Ok(empty) };
    let file = config::File::open(&path)?;
    let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    if data.is_some() && data.map(real) != read_node(&file)?.data().as_deref().map(real) {
        return Ok(empty);
    }
    Ok(file)
}

fn read_node(file: &config::File) -> Result<Node, Box<dyn Error>> {
    let document = file.document();
    let node = Node::read(&document);
    if document.errors() > 0 {
        let name = file.texts().next().map_or("", |(name, _)| name);
        return Err(format!("{name} has errors; `smartswitch check` shows them").into());
    }
    Ok(node)
}

/// Gives a store to the owner of the data folder. The command may run as root, while the service has a user of its own.
fn give_to_owner(store: &Path) {
    let is_root = fs::metadata("/proc/self").is_ok_and(|process| process.uid() == 0);
    let owner = store.parent().and_then(|data| fs::metadata(data).ok());
    let Some(owner) = owner.filter(|owner| is_root && owner.uid() != 0 && store.exists()) else { return };
    // `chown -R` follows no symbolic link, even one that appears while it runs.
    match Command::new("chown").args(["-R", "--", &owner.uid().to_string()]).arg(store).status() {
        Ok(status) if status.success() => {}
        _ => say_error(format_args!(
            "warning: make sure that the node's user may write to {}",
            store.display()
        )),
    }
}
