//! `smartswitch hdfs`: asks a running node about its bridge for HDFS.

use std::error::Error;

use clap::{Args, Subcommand};
use content_part::cli::hdfs::default_user;
use hdfs_bridge::bypass::Bypass;
use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use node_part::admin::{Admin, AdminOption, say};
use node_part::report::Traffic;
use node_part::terminal::{Escaped, counted};
use serde::Deserialize;

use crate::prefetch::Progress;
use crate::status::{HdfsStatus, NameNodeStatus};

/// Options of `hdfs`.
#[derive(Debug, Args)]
#[command(after_help = "Manual: docs/hdfs.md")]
#[command(mut_arg("url", |admin| admin.global(true)))]
pub struct HdfsOptions {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    admin: AdminOption,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show how much the node saves, and the files that are read most.
    Status {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Fetch a file, or all files in a folder, before anybody reads them.
    ///
    /// Goes on until all files are on the node, or this command is ended.
    Prefetch {
        /// A path in HDFS, such as /data/today.
        path: String,
        /// The HDFS user who may read the files. Default: your name here.
        #[arg(long)]
        user: Option<String>,
    },
}

#[derive(Deserialize)]
struct NodeStatus {
    hdfs: Option<HdfsStatus>,
}

/// Runs `smartswitch hdfs`.
///
/// # Errors
/// If no node answers, or it has no bridge for HDFS.
pub fn hdfs(options: &HdfsOptions) -> Result<(), Box<dyn Error>> {
    let admin = options.admin.client();
    match &options.command {
        Command::Status { json } => status(&admin, *json),
        Command::Prefetch { path, user } => prefetch(&admin, path, user.clone().unwrap_or_else(default_user)),
    }
}

fn prefetch(admin: &Admin, path: &str, user: String) -> Result<(), Box<dyn Error>> {
    let style = "{bar:30} {bytes}/{total_bytes}  {bytes_per_sec}  {eta}  {msg}";
    let bar = ProgressBar::new(0).with_style(ProgressStyle::with_template(style)?);
    let mut last = Progress::default();
    admin.post_lines("/api/hdfs/prefetch", &[("path", path.to_owned()), ("user", user)], |line| {
        last = serde_json::from_str(line)?;
        bar.set_length(last.listed);
        bar.set_position(last.bytes);
        bar.set_message(Escaped(&last.file).to_string());
        Ok(())
    })?;
    bar.finish_and_clear();
    if !last.is_done {
        return Err("the node ended the prefetch early: has it stopped?".into());
    }
    let Progress { files, bytes, fetched, listed, failed, error, .. } = last;
    let left_out = listed.saturating_sub(bytes);
    let [bytes, fetched] = [bytes, fetched].map(HumanBytes);
    let files = counted(files, "file");
    say(format_args!("{path}: {files} cached, {bytes}, of which {fetched} were fetched now"));
    if left_out > 0 && error.is_none() {
        say(format_args!("{} are not cached: `smartswitch hdfs status` says why", HumanBytes(left_out)));
    }
    error.map_or(Ok(()), |error| {
        Err(format!("{failed} files or folders could not be fetched; the first: {error}").into())
    })
}

fn status(admin: &Admin, json: bool) -> Result<(), Box<dyn Error>> {
    let status: NodeStatus = admin.get("/api/status", &[])?;
    let status = status.hdfs.ok_or("this node does not serve HDFS: add [hdfs] to its configuration")?;
    if json {
        say(format_args!("{}", serde_json::to_string(&status)?));
        return Ok(());
    }
    let HdfsStatus { served_bytes, origin_bytes, peer_bytes, .. } = status;
    let traffic = Traffic { served_bytes, origin_bytes, peer_bytes, ..Traffic::default() };
    say(format_args!("cluster {}: {}", status.cluster, counted(status.connections, "connection")));
    say(format_args!("  read here        {:>12}", HumanBytes(status.served_bytes).to_string()));
    say(format_args!("  from DataNodes   {:>12}", HumanBytes(status.origin_bytes).to_string()));
    say(format_args!("  from other nodes {:>12}", HumanBytes(status.peer_bytes).to_string()));
    say(format_args!("  from the cache   {:>12}", HumanBytes(traffic.cache_bytes()).to_string()));
    say(format_args!("{}", balance(served_bytes, origin_bytes)));
    if status.ahead_bytes > 0 {
        let [fetched, used] =
            [status.ahead_bytes, status.ahead_used_bytes].map(|bytes| HumanBytes(bytes).to_string());
        say(format_args!("  read ahead       {fetched:>12}  {used} of it was read later"));
    }
    for (name, count) in [
        ("refused requests", status.refused_requests),
        ("failed reads", status.failed_reads),
        ("corrupt replicas", status.corrupt_replicas),
        ("lost NameNodes", status.lost_namenodes),
        ("over the limits", status.excess_connections),
    ] {
        if count > 0 {
            say(format_args!("  {name:<16} {count:>12}"));
        }
    }
    for reason in Bypass::ALL {
        if let Some(count) = status.uncached.get(reason.name()).filter(|count| **count > 0) {
            say(format_args!("  not cached       {count:>12}  {}", reason.description()));
        }
    }
    if let Some(last) = status.last_refused {
        let count = status.refused_clients;
        say(format_args!("  refused clients  {count:>12}  the last was {last}: it is not in `clients`"));
    }
    for NameNodeStatus { address, error } in &status.namenodes {
        match error {
            Some(error) => say(format_args!("NameNode {address} does not answer: {error}")),
            None => say(format_args!("NameNode {address} accepts connections")),
        }
    }
    if !status.files.is_empty() {
        say(format_args!("files that are read most:"));
    }
    for file in &status.files {
        say(format_args!("  {:>12}  {}", HumanBytes(file.bytes).to_string(), file.path));
    }
    Ok(())
}

/// Returns the line that compares the bytes that clients read with those that DataNodes sent.
fn balance(served_bytes: u64, origin_bytes: u64) -> String {
    let difference = served_bytes.abs_diff(origin_bytes);
    let size = HumanBytes(difference).to_string();
    if origin_bytes > served_bytes {
        return format!(
            "  lost             {size:>12}  DataNodes sent that much more than clients have read"
        );
    }
    let percent = u128::from(difference) * 100 / u128::from(served_bytes.max(1));
    format!("  saved            {size:>12}  {percent} %")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_is_shown_as_a_loss() {
        let words =
            |served, fetched| balance(served, fetched).split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(words(0, 0), "saved 0 B 0 %");
        assert_eq!(words(4 << 20, 1 << 20), "saved 3.00 MiB 75 %");
        assert!(words(4 << 20, 31 << 20).starts_with("lost 27.00 MiB "));
    }
}
