//! `smartswitch get --nodes` and `smartswitch forget`: give orders to many nodes, and show their reports.

use std::collections::BTreeSet;
use std::error::Error;
use std::time::{Duration, Instant};

use clap::Args;
use indicatif::HumanBytes;
use node_part::admin::{Admin, NodeNames};
use parking_lot::Mutex;

use super::collections::{self, Collection, File};
use super::progress::Progress;
use super::{GetOptions, Location, NodeOptions, encode};
use crate::jobs::describe::Description;
use crate::jobs::{Report, UNCACHEABLE};

/// Files that are ordered at a time. All nodes work on the same few, so that each spreads from node to node.
const CONCURRENCY: usize = 4;
/// Credentials that are this old may have expired. A registry's token may last for only a minute.
const EXPIRY: Duration = Duration::from_secs(30);
/// The longest pin: a year.
const MAX_PIN_S: u64 = 365 * 24 * 3600;

/// Options of `forget`.
#[derive(Debug, Args)]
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

/// Reads a time such as `90m`, and returns its seconds.
pub(super) fn seconds(text: &str) -> Result<u64, &'static str> {
    let read = |(unit, seconds)| text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(seconds);
    let seconds = [('s', 1), ('m', 60), ('h', 3600), ('d', 24 * 3600)].into_iter().find_map(read);
    seconds.filter(|seconds| (1..=MAX_PIN_S).contains(seconds)).ok_or("give 1s to 365d, such as 90m or 24h")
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
fn resolve_nodes(admin: &Admin, nodes: &str) -> Result<String, Box<dyn Error>> {
    if nodes == "all" || nodes.starts_with("zone:") {
        return Ok(nodes.to_owned());
    }
    let names = NodeNames::fetch(admin)?;
    let ids = nodes.split(',').map(|node| names.resolve(node.trim()).map(|id| id.to_string()));
    Ok(ids.collect::<Result<Vec<_>, _>>()?.join(","))
}

/// Brings a file, or all files of a collection, to `nodes`.
pub(super) fn prefetch(options: &GetOptions, location: &Location, nodes: &str) -> Result<(), Box<dyn Error>> {
    let nodes = &resolve_nodes(&options.node.admin.client(), nodes)?;
    let description = options.node.describe(&location.path)?;
    if description.is_none() && (options.pin.is_some() || !options.headers.is_empty()) {
        // Tells if the node has no [content].
        options.node.listener()?;
        return Err(
            "the node at --admin is of an earlier release: ask a newer node, or use that release's binary"
                .into(),
        );
    }
    let collection =
        collections::expand(options, location, description).map_err(|error| error.to_string())?;
    let progress = Mutex::new(Progress::new(&collection.files)?);
    let job = Job { options, nodes, collection: &collection, progress };
    let files = Mutex::new(collection.files.iter());
    let files = || files.lock();
    let work = || {
        let result = std::iter::from_fn(|| files().next()).try_for_each(|file| job.fetch(file));
        // After an error, the other threads find no more files.
        *files() = [].iter();
        result.map_err(|error| error.to_string())
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..CONCURRENCY).map(|_| scope.spawn(work)).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().unwrap_or_else(|_| Err("a thread has failed".into())))
    })?;
    collection.lists.iter().try_for_each(|list| job.fetch_list(list))?;
    let files = match collection.files.len() {
        1 => String::new(),
        count => format!(" in {count} files"),
    };
    let pinned = if options.pin.is_some() { ", pinned" } else { "" };
    let progress = job.progress.into_inner();
    let what = if progress.is_pooled { "a share of it" } else { "it" };
    progress.conclude(|bytes, is_one| {
        format!("{} {what}, {}{files}{pinned}", if is_one { "has" } else { "have" }, HumanBytes(bytes))
    })
}

struct Job<'a> {
    options: &'a GetOptions,
    nodes: &'a str,
    collection: &'a Collection,
    progress: Mutex<Progress>,
}

impl Job<'_> {
    /// Brings one file to all nodes. Those that fail late get a second attempt with new credentials.
    fn fetch(&self, file: &File) -> Result<(), Box<dyn Error>> {
        let (began, mut late) = (Instant::now(), BTreeSet::new());
        self.order(file, self.nodes, |report| {
            let is_late = self.collection.credentials.expire() && began.elapsed() >= EXPIRY;
            is_late && late.insert(report.node.clone())
        })?;
        if !late.is_empty() {
            self.order(file, &Vec::from_iter(late).join(","), |_| false)?;
        }
        self.progress.lock().count_file(file);
        Ok(())
    }

    /// Brings a list to all nodes. It adds nothing to the progress, and may be uncacheable.
    fn fetch_list(&self, list: &File) -> Result<(), Box<dyn Error>> {
        self.send(list, self.nodes, |report| {
            if report.error.as_ref().is_some_and(|error| !error.starts_with(UNCACHEABLE)) {
                self.progress.lock().finish(list, report);
            }
        })
    }

    /// Sends an order, and passes each report to `handle`.
    fn send(&self, file: &File, nodes: &str, mut handle: impl FnMut(Report)) -> Result<(), Box<dyn Error>> {
        let headers =
            self.collection.credentials.headers("GET", &file.path).map_err(|error| error.to_string())?;
        let headers = headers.iter().map(|(name, value)| format!("{name}: {value}\n")).collect();
        let mut query = vec![("path", file.path.clone()), ("nodes", nodes.to_owned())];
        query.extend(self.options.pin.map(|seconds| ("pin_s", seconds.to_string())));
        let route = if self.options.pin.is_some() { "/api/content/pin" } else { "/api/content/get" };
        self.options.node.admin.client().post_text(route, &query, headers, |line| {
            handle(serde_json::from_str(line)?);
            Ok(())
        })
    }

    /// Gives one order. A failure counts unless the node `retries`.
    fn order(
        &self,
        file: &File,
        nodes: &str,
        mut retries: impl FnMut(&Report) -> bool,
    ) -> Result<(), Box<dyn Error>> {
        self.send(file, nodes, |mut report| {
            let mut progress = self.progress.lock();
            if !report.is_last {
                progress.advance(file, &report);
            } else if report.error.is_none() || !retries(&report) {
                if self.options.pin.is_some() && !report.is_pinned {
                    report
                        .error
                        .get_or_insert_with(|| "it is fetched, but not pinned: upgrade the node".to_owned());
                }
                progress.finish(file, report);
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_has_a_unit_and_a_limit() {
        assert_eq!(["1s", "90m", "24h", "365d"].map(seconds), [1, 5400, 86_400, MAX_PIN_S].map(Ok));
        for text in ["", "24", "0s", "h", "1.5h", "-1h", "366d", "1h30m", "999999999999999999d"] {
            assert!(seconds(text).is_err(), "{text}");
        }
    }
}
