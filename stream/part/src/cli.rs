//! `smartswitch stream`: asks a running node about its topics and views, or tries a filter on a file.

mod summary;
mod try_file;

use std::error::Error;
use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use indicatif::HumanBytes;
use node_part::admin::{AdminOption, say};
use node_part::terminal::counted;
use serde::Deserialize;

use crate::filters::FilterStatus;
use crate::status::KafkaStatus;
use crate::trial::Trial;

const TRY_USAGE: &str = "smartswitch stream try [OPTIONS] --source <TOPIC> --where <PREDICATE>
       smartswitch stream try [OPTIONS] --file <FILE> --where <PREDICATE>";

/// Options of `stream`.
#[derive(Debug, Args)]
#[command(after_help = "Manual: docs/kafka.md, docs/filters.md")]
#[command(mut_arg("url", |admin| admin.global(true)))]
pub struct StreamOptions {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    admin: AdminOption,
    /// Print JSON.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show what consumers read of each topic and view.
    Status,
    /// Show which records a view would have, or which datagrams a filter would pass. Changes nothing.
    #[command(group(ArgGroup::new("input").args(["source", "file"]).required(true)))]
    #[command(override_usage = TRY_USAGE)]
    Try {
        /// The topic with the records.
        #[arg(long, value_name = "TOPIC")]
        source: Option<String>,
        /// A capture by tcpdump, or lines of text with one datagram each; - is standard input. Needs no node.
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// The predicate, such as 'value.status >= 500', or for syslog 'message.startsWith("ERROR")'.
        #[arg(long, value_name = "PREDICATE")]
        r#where: String,
        /// How many of the last records are looked at.
        #[arg(long, value_name = "RECORDS", default_value_t = 1000, conflicts_with = "file")]
        last: u64,
        #[command(flatten)]
        file_options: try_file::FileOptions,
    },
}

#[derive(Deserialize)]
struct NodeStatus {
    kafka: Option<KafkaStatus>,
    #[serde(default)]
    filters: Vec<FilterStatus>,
}

/// Runs `smartswitch stream`.
///
/// # Errors
/// If no node answers, or it has no Kafka, or the predicate cannot be tried, or the file cannot be read.
pub fn stream(options: &StreamOptions) -> Result<(), Box<dyn Error>> {
    if let Command::Try { file: Some(file), r#where, file_options, .. } = &options.command {
        return try_file::run(file, r#where, file_options, options.json);
    }
    let admin = options.admin.client();
    let NodeStatus { kafka, filters } = admin.get("/api/status", &[])?;
    if let (Command::Status, false) = (&options.command, options.json) {
        filters.iter().for_each(FilterStatus::show);
        if kafka.is_none() && !filters.is_empty() {
            return Ok(());
        }
    }
    let status = kafka.ok_or("this node does not serve Kafka: add [kafka] to its configuration")?;
    match &options.command {
        Command::Status if options.json => say(format_args!("{}", serde_json::to_string(&status)?)),
        Command::Status => show_status(&status),
        Command::Try { source, r#where, last, .. } => {
            let source = source.clone().ok_or("give --source or --file")?;
            let query = [("source", source), ("where", r#where.clone()), ("last", last.to_string())];
            let trial: Trial = admin.get("/api/kafka/try", &query)?;
            if options.json {
                say(format_args!("{}", serde_json::to_string(&trial)?));
            } else {
                show_trial(&trial);
            }
        }
    }
    Ok(())
}

fn show_status(status: &KafkaStatus) {
    let bytes = |bytes: u64| HumanBytes(bytes).to_string();
    let brokers = counted(status.brokers, "broker");
    let connections = counted(status.connections, "connection");
    say(format_args!("Kafka on {}: {brokers}, {connections}", status.listen));
    say(format_args!(
        "  from brokers {}, from other nodes {}",
        bytes(status.broker_bytes),
        bytes(status.node_bytes)
    ));
    if !status.peers.is_empty() {
        say(format_args!("  peers: {}", status.peers.join(", ")));
    }
    status.problems.iter().for_each(|problem| say(format_args!("  {problem}")));
    if status.topics.is_empty() {
        say(format_args!("  nobody has read a topic yet"));
        return;
    }
    let row = |cells: [&str; 7]| {
        let [topic, in_records, in_bytes, out_records, out_bytes, saved, lag] = cells;
        say(format_args!(
            "{topic:<30} {in_records:>12} {in_bytes:>12} {out_records:>12} {out_bytes:>12} {saved:>8} {lag:>10}"
        ));
    };
    row(["topic", "records in", "bytes in", "records out", "bytes out", "saved", "lag"]);
    for topic in &status.topics {
        let saved = topic.bytes_in.saturating_sub(topic.bytes_out) * 100 / topic.bytes_in.max(1);
        row([
            &topic.topic,
            &topic.records_in.to_string(),
            &bytes(topic.bytes_in),
            &topic.records_out.to_string(),
            &bytes(topic.bytes_out),
            &format!("{saved} %"),
            &topic.lag.to_string(),
        ]);
        if let Some(failure) = &topic.failure {
            say(format_args!("  error: {failure}"));
        }
        if let Some(reason) = &topic.undecodable {
            say(format_args!(
                "  {} records could not be evaluated; the last: {reason}",
                topic.records_failed
            ));
        }
    }
}

fn show_trial(trial: &Trial) {
    for found in &trial.matches {
        let key = found.key.as_ref().map_or_else(String::new, |key| format!("{key}: "));
        let value = found.value.as_deref().unwrap_or("(deleted)");
        say(format_args!("{}/{}  {key}{value}", found.partition, found.offset));
    }
    say(format_args!("{} of {} records match", trial.matching, trial.records));
    if let Some(failure) = &trial.failure {
        say(format_args!("{} records cannot be compared, so they do not match: {failure}", trial.failing));
    }
    if trial.stopping > 0 {
        say(format_args!("{} of them can stop a view that does not set `on_error`", trial.stopping));
    }
}
