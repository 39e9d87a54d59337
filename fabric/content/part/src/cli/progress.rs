//! Sums up the reports of a job: one bar while it runs, and a few lines at its end, however many nodes and files it has.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::error::Error;
use std::time::{Duration, Instant};

use fabric_content::chunk::CHUNK_LEN;
use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use node_part::terminal::{Escaped, say, say_error};

use super::PROGRESS;
use super::collections::File;
use crate::jobs::{Report, UNCACHEABLE};

/// Nodes that get a line each. More nodes share a line if their outcome is the same.
const MAX_LINES: usize = 16;
/// Different errors that are shown.
const MAX_ERRORS: usize = 10;
/// Nodes or files that a line names.
const MAX_NAMES: usize = 3;
/// The time between two lines of progress, if there is no terminal for the bar.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Progress {
    /// Shows the bytes of an average node.
    bar: ProgressBar,
    logged: Instant,
    files: usize,
    files_done: usize,
    nodes: BTreeMap<String, Node>,
    /// The bytes of all nodes, with those of unfinished files.
    bytes: u64,
    /// The bytes of unfinished files, by file and node.
    partial: HashMap<String, HashMap<String, u64>>,
    /// The nodes with each error, and the first file that had it.
    errors: BTreeMap<String, (BTreeSet<String>, String)>,
    /// Short files of a collection that are uncacheable. They cost readers little, so they fail no job.
    skipped: BTreeSet<String>,
    /// The first remark about the whole job.
    warning: Option<String>,
    /// Whether the nodes have fetched only their own slices of some files.
    pub(super) is_pooled: bool,
}

#[derive(Default)]
struct Node {
    /// Bytes that are fetched, or chunks that are removed.
    done: u64,
    has_failed: bool,
}

impl Progress {
    pub(super) fn new(files: &[File]) -> Result<Self, Box<dyn Error>> {
        let length = files.iter().filter_map(|file| file.length).fold(0, u64::saturating_add);
        let bar = ProgressBar::new(length).with_style(ProgressStyle::with_template(PROGRESS)?);
        Ok(Self { bar, files: files.len(), ..Self::hidden() })
    }

    /// Returns a summary without a bar.
    pub(super) fn hidden() -> Self {
        Self {
            bar: ProgressBar::hidden(),
            logged: Instant::now(),
            files: 0,
            files_done: 0,
            nodes: BTreeMap::new(),
            bytes: 0,
            partial: HashMap::new(),
            errors: BTreeMap::new(),
            skipped: BTreeSet::new(),
            warning: None,
            is_pooled: false,
        }
    }

    /// Notes how far a node is with a file.
    pub(super) fn advance(&mut self, file: &File, report: &Report) {
        self.nodes.entry(report.node.clone()).or_default();
        let before =
            self.partial.entry(file.path.clone()).or_default().insert(report.node.clone(), report.done);
        self.bytes = self.bytes.saturating_sub(before.unwrap_or(0)).saturating_add(report.done);
        if self.bar.length() < Some(report.length) {
            self.bar.set_length(report.length);
        }
        let (average, nodes) = (self.bytes / self.nodes.len() as u64, self.nodes.len());
        let message = format!("{} of {} files on {nodes} nodes", self.files_done, self.files);
        if self.files > 0 && self.bar.is_hidden() && self.logged.elapsed() >= LOG_INTERVAL {
            self.logged = Instant::now();
            let length = self.bar.length().unwrap_or(0);
            say_error(format_args!("{} of {}, {message}", HumanBytes(average), HumanBytes(length)));
        }
        self.bar.set_position(average);
        self.bar.set_message(message);
    }

    /// Notes a node's last report about a file.
    pub(super) fn finish(&mut self, file: &File, report: Report) {
        self.advance(file, &report);
        self.is_pooled |= report.is_share;
        self.warning = self.warning.take().or(report.warning);
        let node = self.nodes.entry(report.node.clone()).or_default();
        node.done = node.done.saturating_add(report.done);
        let is_short = self.files > 1 && file.length.is_some_and(|length| length < CHUNK_LEN);
        let error = match report.error {
            Some(error) if is_short && error.starts_with(UNCACHEABLE) => {
                self.skipped.insert(file.path.clone());
                return;
            }
            Some(error) => error,
            None if report.capacity.is_some_and(|capacity| node.done > capacity) => {
                "the files are larger than the cache, and evict each other: raise `capacity` in [content]"
                    .to_owned()
            }
            None => return,
        };
        node.has_failed = true;
        let is_known = self.errors.len() < MAX_ERRORS || self.errors.contains_key(&error);
        let error = if is_known { error } else { "other errors".to_owned() };
        self.errors
            .entry(error)
            .or_insert_with(|| (BTreeSet::new(), file.path.clone()))
            .0
            .insert(report.node);
    }

    /// Notes that all nodes are done with a file.
    pub(super) fn count_file(&mut self, file: &File) {
        self.files_done += 1;
        self.partial.remove(&file.path);
    }

    /// Prints the result. `outcome` describes what is done, at one node or at several.
    pub(super) fn conclude(self, outcome: impl Fn(u64, bool) -> String) -> Result<(), Box<dyn Error>> {
        self.bar.finish_and_clear();
        if self.skipped.len() < self.files.max(1) {
            self.successes(outcome).iter().for_each(|line| say(format_args!("{line}")));
        }
        self.failures().iter().map(Escaped).for_each(say_error);
        let failed: Vec<&str> =
            self.nodes.iter().filter(|(_, node)| node.has_failed).map(|(id, _)| id.as_str()).collect();
        match failed.len() {
            0 if self.nodes.is_empty() => Err("none of these nodes has [content]".into()),
            0 if self.skipped.len() == self.files.max(1) => Err("none of the files can be cached".into()),
            0 => Ok(()),
            count => {
                let all = self.nodes.len();
                let ids = failed.join(",");
                Err(format!("{count} of {all} nodes have failed ({ids}); it is safe to repeat the command")
                    .into())
            }
        }
    }

    fn successes(&self, outcome: impl Fn(u64, bool) -> String) -> Vec<String> {
        let sound = self.nodes.iter().filter(|(_, node)| !node.has_failed);
        if self.nodes.len() <= MAX_LINES {
            return sound.map(|(id, node)| format!("node {id} {}", outcome(node.done, true))).collect();
        }
        let mut counts = BTreeMap::<String, (usize, &str, u64)>::new();
        sound.for_each(|(id, node)| {
            counts.entry(outcome(node.done, false)).or_insert((0, id, node.done)).0 += 1
        });
        let line = |(text, (count, id, done))| match count {
            1 => format!("node {id} {}", outcome(done, true)),
            _ => format!("{count} nodes {text}"),
        };
        counts.into_iter().map(line).collect()
    }

    fn failures(&self) -> Vec<String> {
        let line = |(error, (nodes, file)): (&String, &(BTreeSet<String>, String))| {
            let file = if self.files > 1 { format!(" (first at {file})") } else { String::new() };
            format!("node{} {}: {error}{file}", if nodes.len() > 1 { "s" } else { "" }, some_of(nodes))
        };
        let skipped = (!self.skipped.is_empty())
            .then(|| format!("uncacheable, so readers get them from the origin: {}", some_of(&self.skipped)));
        let warning = self.warning.iter().map(|warning| format!("warning: {warning}"));
        self.errors.iter().map(line).chain(skipped).chain(warning).collect()
    }
}

fn some_of(names: &BTreeSet<String>) -> String {
    let first = names.iter().take(MAX_NAMES).map(String::as_str).collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(MAX_NAMES) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thousand_nodes_and_many_files_take_a_few_lines() {
        let files: Vec<_> =
            (0..20).map(|index| File { path: format!("/a/{index}"), length: Some(10) }).collect();
        let mut progress = Progress::new(&files).unwrap();
        for (index, file) in files.iter().enumerate() {
            for node in 0..1000 {
                let error = match (node, index) {
                    (0..50, 3..) => Some("it is down".to_owned()),
                    (_, 19) => Some(UNCACHEABLE.to_owned()),
                    _ => None,
                };
                let (done, capacity) =
                    (if error.is_none() { 10 } else { 0 }, Some(if node == 50 { 100 } else { 200 }));
                progress.finish(
                    file,
                    Report { node: format!("{node:03}"), done, error, capacity, ..Report::default() },
                );
            }
            progress.count_file(file);
        }
        assert_eq!(progress.successes(|bytes, _| format!("have {bytes}")), ["949 nodes have 190"]);
        let failures = progress.failures();
        assert_eq!(failures[0], "nodes 000, 001, 002 and 47 more: it is down (first at /a/3)");
        assert!(
            failures[1].starts_with("node 050: the files are larger") && failures[2].ends_with(": /a/19")
        );
        let ids: Vec<String> = (0..=50).map(|node| format!("{node:03}")).collect();
        assert_eq!(
            progress.conclude(|_, _| String::new()).unwrap_err().to_string(),
            format!("51 of 1000 nodes have failed ({}); it is safe to repeat the command", ids.join(","))
        );
    }
}
