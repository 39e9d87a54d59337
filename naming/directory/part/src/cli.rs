//! `smartswitch directory`: asks a running node, by its admin server; restores without one.

mod backup;
pub(crate) mod leave;
mod recovery;
mod show;

use std::error::Error;
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueHint};
use naming::Name;
use node_part::admin::{Admin, AdminOption, NodeNames, say};
use node_part::terminal::{counted, output_error};
use serde::Serialize;
use serde_json::{Value, json};

pub use recovery::{SERVICE_CONFIG, default_config};

use crate::split::Split;
use crate::view::{Entry, Overview, Resolved, Told};

/// The place in the help of the commands that operators do not need: after all others.
const RARELY_NEEDED: usize = 100;

const EXAMPLES: &str = "\
Examples:
  smartswitch directory status       the shards, their leaders and members
  smartswitch directory members      the nodes, also dead ones
  smartswitch directory add-node 2   gives node 2 a vote in each shard
  smartswitch directory add-node 4 --replace 3
  smartswitch directory backup /backup/monday

Manual: docs/joining.md#the-directory, docs/recovery.md";

const RESTORE_EXAMPLES: &str = "\
Examples:
  smartswitch directory recover                  on a voter that has survived
  smartswitch directory restore /backup/monday   if all voters are lost
  smartswitch directory recover --empty          without a voter and a backup

These commands replace the directory of the whole fleet, even a healthy one. Read the manual first.

Manual: docs/recovery.md";

/// Options of `directory`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
#[command(mut_arg("url", |admin| admin.global(true)))]
pub struct DirectoryOptions {
    /// What to do.
    #[command(subcommand)]
    pub command: DirectoryCommand,
    /// The node's admin server.
    #[command(flatten)]
    pub admin: AdminOption,
    /// Print JSON.
    #[arg(long, global = true)]
    pub json: bool,
}

/// What to do with the directory.
#[derive(Debug, Subcommand)]
pub enum DirectoryCommand {
    /// Show the shards, who leads them, and how far their members are. Exits with 1 if a shard has no leader.
    Status,
    /// Show the nodes, also dead ones: where they are, and which shards they lead, vote in or catch up with.
    Members,
    /// For debugging: show which nodes have copies of a name.
    #[command(display_order = RARELY_NEEDED)]
    Resolve(NameOptions),
    /// For debugging: list everything under a prefix.
    #[command(display_order = RARELY_NEEDED)]
    Ls(NameOptions),
    /// For debugging: show everything under a prefix, and then every change, until interrupted.
    #[command(display_order = RARELY_NEEDED)]
    Watch {
        /// The prefix, such as /node.
        prefix: Name,
    },
    /// Make a running node a member of all shards. Ends once it has caught up and votes.
    AddNode {
        /// The node's id or name. It has to run, with a member among its [[fabric.peer]].
        #[arg(value_name = "ID")]
        node: String,
        /// A member whose place it takes, in one step: at no time do fewer members decide. That one may be dead.
        #[arg(long, value_name = "ID")]
        replace: Option<String>,
    },
    /// Remove a stopped node from all shards and from the node list. For a running node, use `smartswitch leave`.
    #[command(after_help = "Manual: docs/joining.md#removing-nodes")]
    RemoveNode {
        /// The node's id or name. It may be dead.
        #[arg(value_name = "ID")]
        node: String,
        /// Accept an id that the directory does not list. Releases before 0.3.0 left the cached objects of removed nodes behind.
        #[arg(long)]
        force: bool,
    },
    /// For debugging: split a shard by hand. Shards that grow split by themselves.
    ///
    /// The names from the prefix on become a shard of their own, with the same members. Shorter components come first, so /mc is before
    /// /hdfs. There is no way back.
    #[command(display_order = RARELY_NEEDED)]
    Split {
        /// The first name of the new shard, such as /hdfs.
        #[arg(value_name = "PREFIX")]
        at: Name,
    },
    /// Write the whole directory to a file, while it serves.
    #[command(after_help = "Manual: docs/recovery.md#restore-a-backup")]
    Backup {
        /// Where to; nothing is overwritten. It is written as FILE.part, and has its name once it is whole.
        #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
        file: PathBuf,
    },
    /// Make the data of a node that is not running from a backup.
    #[command(after_help = RESTORE_EXAMPLES)]
    Restore(RestoreOptions),
    /// Start over from the replicas of a node that is not running, after the quorum is lost for good. Needs no backup.
    #[command(after_help = RESTORE_EXAMPLES)]
    Recover(RecoverOptions),
}

/// Options of `directory resolve` and `directory ls`.
#[derive(Debug, Args)]
pub struct NameOptions {
    /// The name or prefix, such as /node.
    #[arg(value_name = "NAME")]
    pub name: Name,
    /// What the node's own replica has, without asking whether it is the latest: answered without a majority, too.
    #[arg(long)]
    pub local: bool,
}

/// Options of `directory restore`.
#[derive(Debug, Args)]
pub struct RestoreOptions {
    /// The backup.
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub file: PathBuf,
    #[command(flatten)]
    store: StoreOptions,
}

/// Options of `directory recover`.
#[derive(Debug, Args)]
pub struct RecoverOptions {
    /// Start an empty directory, which the nodes fill again. The node need not have been a voter.
    #[arg(long)]
    pub empty: bool,
    #[command(flatten)]
    store: StoreOptions,
}

/// Options that find the store of a node that is not running.
#[derive(Debug, Args)]
pub struct StoreOptions {
    /// The configuration that the node is to run with: it says which node it is, and where its data is. Default: that of
    /// `init` and `join`, if it exists and --data names no other folder.
    #[arg(long, short, value_name = "CONFIG", value_hint = ValueHint::FilePath)]
    pub config: Option<PathBuf>,
    /// Where the node keeps its data. Overrides `data` in `[node]`.
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub data: Option<PathBuf>,
}

/// Does what was asked.
///
/// # Errors
/// If it cannot be done; the message says what to do.
pub fn directory(options: &DirectoryOptions) -> Result<(), Box<dyn Error>> {
    let admin = options.admin.client();
    let json = options.json;
    match &options.command {
        DirectoryCommand::Status => {
            let overview: Overview = admin.get("/api/directory", &[])?;
            output(json, &overview, show::status)?;
            overview.trouble().map_or(Ok(()), |trouble| Err(trouble.into()))
        }
        DirectoryCommand::Members => {
            let members = show::members_of(&admin.get("/api/directory", &[])?);
            output(json, &members[..], show::members)
        }
        DirectoryCommand::Resolve(options) => {
            let resolved: Resolved = admin.get("/api/directory/resolve", &asked("name", options))?;
            output(json, &resolved, show::resolved)
        }
        DirectoryCommand::Ls(options) => {
            let entries: Vec<Entry> = admin.get("/api/directory/ls", &asked("prefix", options))?;
            output(json, &entries, |entries| entries.iter().for_each(|entry| show::entry("", entry)))
        }
        DirectoryCommand::Watch { prefix } => watch(&admin, prefix, json),
        DirectoryCommand::AddNode { node, replace } => add(&admin, node, replace.as_deref(), json),
        DirectoryCommand::RemoveNode { node, force } => remove(&admin, node, *force, json),
        DirectoryCommand::Split { at } => {
            let split: Split = admin.post("/api/directory/split", &[("prefix", at.to_string())])?;
            output(json, &split, show::split)
        }
        DirectoryCommand::Backup { file } => backup::take(&admin, file, json),
        DirectoryCommand::Restore(options) => recovery::restore(options, json),
        DirectoryCommand::Recover(options) => recovery::recover(options, json),
    }
}

/// Prints a value as JSON, or as text with `show`.
fn output<T: Serialize + ?Sized>(json: bool, value: &T, show: impl FnOnce(&T)) -> Result<(), Box<dyn Error>> {
    if json {
        return print(&value);
    }
    show(value);
    Ok(())
}

fn asked(key: &'static str, options: &NameOptions) -> [(&'static str, String); 2] {
    [(key, options.name.to_string()), ("local", options.local.to_string())]
}

fn watch(admin: &Admin, prefix: &Name, json: bool) -> Result<(), Box<dyn Error>> {
    admin.lines("/api/directory/watch", &[("prefix", prefix.to_string())], |line| {
        if json {
            say(format_args!("{line}"));
        } else {
            show::told(&serde_json::from_str::<Told>(line)?);
        }
        if output_error().is_some() {
            return Err("the watch ended, because its output is lost".into());
        }
        Ok(())
    })?;
    Err("the watch ended: the node is stopping, or changes arrived faster than they were read".into())
}

fn add(admin: &Admin, node: &str, replace: Option<&str>, json: bool) -> Result<(), Box<dyn Error>> {
    let names = NodeNames::fetch(admin)?;
    let node = names.resolve(node)?;
    let replace = replace.map(|replaced| names.resolve(replaced)).transpose()?;
    let mut query = vec![("node", node.to_string())];
    query.extend(replace.map(|replaced| ("replace", replaced.to_string())));
    let shards: Vec<String> = admin.post("/api/directory/add-node", &query)?;
    if json {
        return print(&json!({ "node": node.to_string(), "shards": shards }));
    }
    let place = replace.map(|replaced| format!(", in place of {replaced}")).unwrap_or_default();
    say(format_args!("node {node} is a member of {}{place}", counted(shards.len(), "shard")));
    Ok(())
}

fn remove(admin: &Admin, node: &str, force: bool, json: bool) -> Result<(), Box<dyn Error>> {
    let node = NodeNames::fetch(admin)?.resolve(node)?;
    let query = [("node", node.to_string()), ("force", force.to_string())];
    let shards: Vec<String> = admin.post("/api/directory/remove-node", &query)?;
    if json {
        return print(&json!({ "node": node.to_string(), "shards": shards }));
    }
    say(format_args!("node {node} is not a member of any shard, out of {}", shards.len()));
    Ok(())
}

fn print(value: &impl Serialize) -> Result<(), Box<dyn Error>> {
    let value: Value = serde_json::to_value(value)?;
    say(format_args!("{value}"));
    Ok(())
}
