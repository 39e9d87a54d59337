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
/// Maximum number of files that are named for one error.
const MAX_FAILED_FILES: usize = 1000;
/// The time between two lines of progress, if there is no terminal for the bar.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Progress {
    /// Shows the bytes of an average node.
    bar: ProgressBar,
    logged: Instant,
    /// The files that are listed so far.
    files: usize,
    /// Whether more files may be listed.
    is_listing: bool,
    files_done: usize,
    /// The bytes of the files, as far as their lengths are known.
    length: u64,
    nodes: BTreeMap<String, Node>,
    /// The bytes of all nodes, with those of unfinished files.
    bytes: u64,
    /// By the path of the file.
    unfinished: HashMap<String, Unfinished>,
    /// By the text of the error.
    errors: BTreeMap<String, Failure>,
    /// Short files of a collection that are uncacheable. They cost readers little, so they fail no job.
    skipped: Files,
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
    /// Whether the files so far are larger than its cache.
    is_overfull: bool,
}

/// A file that some nodes are still working on.
#[derive(Default)]
struct Unfinished {
    /// The bytes of each node.
    done: HashMap<String, u64>,
    /// The errors under which the file is counted already.
    errors: BTreeSet<String>,
}

/// The nodes and the files that have had one error.
#[derive(Default)]
struct Failure {
    nodes: BTreeSet<String>,
    files: Files,
}

/// Any number of files, of which only the first are remembered.
#[derive(Default)]
struct Files {
    first: Vec<String>,
    count: usize,
}

impl Files {
    fn add(&mut self, file: &File) {
        self.count += 1;
        if self.first.len() < MAX_FAILED_FILES {
            self.first.push(file.path.clone());
        }
    }
}

impl Progress {
    /// Returns the progress of a job whose files are still to be listed.
    pub(super) fn new() -> Result<Self, Box<dyn Error>> {
        let bar = ProgressBar::new(0).with_style(ProgressStyle::with_template(PROGRESS)?);
        Ok(Self { bar, is_listing: true, ..Self::hidden() })
    }

    /// Returns a summary without a bar.
    pub(super) fn hidden() -> Self {
        Self {
            bar: ProgressBar::hidden(),
            logged: Instant::now(),
            files: 0,
            is_listing: false,
            files_done: 0,
            length: 0,
            nodes: BTreeMap::new(),
            bytes: 0,
            unfinished: HashMap::new(),
            errors: BTreeMap::new(),
            skipped: Files::default(),
            warning: None,
            is_pooled: false,
        }
    }

    pub(super) fn bar(&self) -> ProgressBar {
        self.bar.clone()
    }

    /// Returns the number of listed files.
    pub(super) fn files(&self) -> usize {
        self.files
    }

    /// Notes further files of the job.
    pub(super) fn add_files(&mut self, files: &[File]) {
        self.files += files.len();
        self.length = files.iter().filter_map(|file| file.length).fold(self.length, u64::saturating_add);
    }

    pub(super) fn end_listing(&mut self) {
        self.is_listing = false;
    }

    /// Notes how far a node is with a file.
    pub(super) fn advance(&mut self, file: &File, report: &Report) {
        self.nodes.entry(report.node.clone()).or_default();
        let unfinished = self.unfinished.entry(file.path.clone()).or_default();
        let before = unfinished.done.insert(report.node.clone(), report.done);
        self.bytes = self.bytes.saturating_sub(before.unwrap_or(0)).saturating_add(report.done);
        let length = self.length.saturating_add(if file.length.is_none() { report.length } else { 0 });
        if self.bar.length() < Some(length) {
            self.bar.set_length(length);
        }
        let (average, nodes) = (self.bytes / self.nodes.len() as u64, self.nodes.len());
        let bound = if self.is_listing { "at least " } else { "" };
        let message = format!("{} of {bound}{} files on {nodes} nodes", self.files_done, self.files);
        if self.files > 0 && self.bar.is_hidden() && self.logged.elapsed() >= LOG_INTERVAL {
            self.logged = Instant::now();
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
        let counted = &mut self.unfinished.entry(file.path.clone()).or_default().errors;
        let length = file.length.or((report.length > 0).then_some(report.length));
        let is_short = self.files > 1 && length.is_some_and(|length| length < CHUNK_LEN);
        let error = match report.error {
            Some(error) if is_short && error.starts_with(UNCACHEABLE) => {
                if counted.insert(UNCACHEABLE.to_owned()) {
                    self.skipped.add(file);
                }
                return;
            }
            Some(error) => error,
            // This error is about the whole job, so only the file at which it begins is named.
            None if report.capacity.is_some_and(|capacity| node.done > capacity) && !node.is_overfull => {
                node.is_overfull = true;
                "the files are larger than the cache, and evict each other: raise `capacity` in [content]"
                    .to_owned()
            }
            None => return,
        };
        node.has_failed = true;
        let is_known = self.errors.len() < MAX_ERRORS || self.errors.contains_key(&error);
        let error = if is_known { error } else { "other errors".to_owned() };
        let failure = self.errors.entry(error.clone()).or_default();
        failure.nodes.insert(report.node);
        if counted.insert(error) {
            failure.files.add(file);
        }
    }

    /// Notes that all nodes are done with a file, which has turned out to have so many `bytes`.
    pub(super) fn count_file(&mut self, file: &File, bytes: u64) {
        self.files_done += 1;
        self.unfinished.remove(&file.path);
        if file.length.is_none() {
            self.length = self.length.saturating_add(bytes);
        }
    }

    /// Prints the result. `outcome` describes what is done, at one node or at several.
    pub(super) fn conclude(self, outcome: impl Fn(u64, bool) -> String) -> Result<(), Box<dyn Error>> {
        self.bar.finish_and_clear();
        if self.skipped.count < self.files.max(1) {
            self.successes(outcome).iter().for_each(|line| say(format_args!("{line}")));
        }
        self.print_failures();
        let failed: Vec<&str> =
            self.nodes.iter().filter(|(_, node)| node.has_failed).map(|(id, _)| id.as_str()).collect();
        match failed.len() {
            0 if self.nodes.is_empty() => Err("none of these nodes has [content]".into()),
            0 if self.skipped.count == self.files.max(1) => Err("none of the files can be cached".into()),
            0 => Ok(()),
            count => {
                let all = self.nodes.len();
                let ids = failed.join(",");
                Err(format!("{count} of {all} nodes have failed ({ids}); it is safe to repeat the command")
                    .into())
            }
        }
    }

    /// Prints the errors of the nodes, and the files that have failed.
    pub(super) fn print_failures(&self) {
        self.bar.finish_and_clear();
        self.failures().iter().map(Escaped).for_each(say_error);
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
        let mut lines = Vec::new();
        for (error, Failure { nodes, files }) in &self.errors {
            let plural = if nodes.len() > 1 { "s" } else { "" };
            let line = format!("node{plural} {}: {error}", some_of(nodes, nodes.len()));
            match &files.first[..] {
                [first, ..] if self.files > 1 && files.count == self.files => {
                    lines.push(format!("{line} (all files, first at {first})"));
                }
                [first, further @ ..] if self.files > 1 => {
                    lines.push(format!("{line} (first at {first})"));
                    lines.extend(further.iter().map(|path| format!("  also at {path}")));
                    let unnamed = files.count - files.first.len();
                    lines.extend((unnamed > 0).then(|| format!("  and at {unnamed} more files")));
                }
                _ => lines.push(line),
            }
        }
        let Files { first, count } = &self.skipped;
        if *count > 0 {
            lines.push(format!(
                "uncacheable, so readers get them from the origin: {}",
                some_of(first, *count)
            ));
        }
        lines.extend(self.warning.iter().map(|warning| format!("warning: {warning}")));
        lines
    }
}

/// Returns the first `names`, and how many more of `count` there are.
fn some_of<'a>(names: impl IntoIterator<Item = &'a String>, count: usize) -> String {
    let first = names.into_iter().take(MAX_NAMES).map(String::as_str).collect::<Vec<_>>().join(", ");
    match count.saturating_sub(MAX_NAMES) {
        0 => first,
        more => format!("{first} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_failed_file_is_named_once_up_to_a_limit() {
        let files: Vec<_> =
            (0..2010).map(|index| File { path: format!("/a/{index}"), length: None }).collect();
        let mut progress = Progress::new().unwrap();
        progress.add_files(&files);
        for (index, file) in files.iter().enumerate() {
            for node in ["1", "2"] {
                let error = (index % 2 == 1).then(|| "it is gone".to_owned());
                progress.finish(file, Report { node: node.to_owned(), error, ..Report::default() });
            }
            progress.count_file(file, 0);
        }
        let failures = progress.failures();
        assert_eq!(failures[..2], ["nodes 1, 2: it is gone (first at /a/1)", "  also at /a/3"]);
        assert_eq!(failures[MAX_FAILED_FILES..], ["  and at 5 more files"]);
        assert!(progress.unfinished.is_empty());
    }

    #[test]
    fn a_thousand_nodes_and_many_files_take_a_few_lines() {
        let files: Vec<_> =
            (0..20).map(|index| File { path: format!("/a/{index}"), length: Some(10) }).collect();
        let mut progress = Progress::new().unwrap();
        progress.add_files(&files);
        for (index, file) in files.iter().enumerate() {
            for node in 0..1000 {
                let error = match (node, index) {
                    (0..50, _) => Some("it is down".to_owned()),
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
            progress.count_file(file, 10);
        }
        assert_eq!(progress.successes(|bytes, _| format!("have {bytes}")), ["949 nodes have 190"]);
        let failures = progress.failures();
        assert_eq!(failures[0], "nodes 000, 001, 002 and 47 more: it is down (all files, first at /a/0)");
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
