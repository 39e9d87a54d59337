//! `smartswitch get --nodes`: orders each file of a collection at many nodes, while its list is still being read.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::error::Error;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use indicatif::HumanBytes;
use node_part::BoxError;
use node_part::admin::Admin;
use parking_lot::Mutex;

use super::client::Headers;
use super::collections::{self, Collection, Credentials, ExpandOptions, File, Page};
use super::jobs::resolve_nodes;
use super::pacer::{Limited, Pacer};
use super::progress::Progress;
use super::queue::{Queue, SLOTS};
use super::retries::{self, FailedFiles};
use super::{GetOptions, Location, given_headers};
use crate::jobs::{Report, UNCACHEABLE};

/// Credentials that are this old may have expired. A registry's token may last for only a minute.
const EXPIRY: Duration = Duration::from_secs(30);
/// A job ends if a rate limit lets no request pass for so long.
const RATE_LIMIT_TIMEOUT: Duration = Duration::from_secs(3600);

/// Brings a file, or all files of a collection, to `nodes`.
pub(super) fn prefetch(options: &GetOptions, location: &Location, nodes: &str) -> Result<(), Box<dyn Error>> {
    let admin = options.node.admin.client();
    let nodes = resolve_nodes(&admin, nodes)?;
    let description = options.node.describe(&location.path)?;
    let progress = Progress::new()?;
    let pacer = Arc::new(Pacer::new(RATE_LIMIT_TIMEOUT, progress.bar()));
    let expand_options = ExpandOptions {
        node: &options.node,
        headers: given_headers(&options.headers),
        platforms: &options.platforms,
        files_from: options.files_from.as_deref(),
        pacer: Arc::clone(&pacer),
    };
    let Collection { pages, credentials } =
        collections::expand(&expand_options, location, description).map_err(|error| error.to_string())?;
    let job = Job {
        admin,
        nodes,
        pin_s: options.pin,
        credentials,
        queue: Queue::new(),
        pacer,
        failed_files: Mutex::default(),
        progress: Mutex::new(progress),
    };
    let result = job.run(pages);
    let progress = job.progress.into_inner();
    if let Err(error) = result {
        progress.print_failures();
        return Err(error.to_string().into());
    }
    let files = match progress.files() {
        0 => return Err(format!("{} has no files", location.path).into()),
        1 => String::new(),
        count => format!(" in {count} files"),
    };
    let pinned = if options.pin.is_some() { ", pinned" } else { "" };
    let what = if progress.is_pooled { "a share of it" } else { "it" };
    progress.conclude(|bytes, is_one| {
        format!("{} {what}, {}{files}{pinned}", if is_one { "has" } else { "have" }, HumanBytes(bytes))
    })
}

struct Job {
    admin: Admin,
    nodes: String,
    pin_s: Option<u64>,
    credentials: Box<dyn Credentials>,
    queue: Queue,
    pacer: Arc<Pacer>,
    failed_files: Mutex<FailedFiles>,
    progress: Mutex<Progress>,
}

/// The result of an order that no rate limit has cut short.
struct Delivery {
    /// The bytes of the file, as far as a node has told them.
    length: u64,
    /// The last reports of the nodes that have failed.
    failures: Vec<Report>,
    /// The time since the credentials of the last attempt were made.
    credentials_age: Duration,
}

impl Job {
    /// Lists the files on this thread, and orders them on others. If the listing fails, the files before that are still fetched.
    fn run(&self, pages: impl Iterator<Item = Result<Page, BoxError>>) -> Result<(), BoxError> {
        let lists = thread::scope(|scope| {
            let work = || self.work().inspect_err(|error| self.abort(error));
            let workers: Vec<_> = (0..SLOTS).map(|_| scope.spawn(work)).collect();
            let lists = self.list(pages);
            self.queue.close();
            for worker in workers {
                worker.join().map_err(|_| "a thread has failed")??;
            }
            lists
        })?;
        lists.iter().try_for_each(|list| self.fetch_list(list))
    }

    fn abort(&self, error: &BoxError) {
        self.queue.abort();
        self.pacer.stop(error.to_string());
    }

    /// Queues the files of all pages, and returns their lists.
    fn list(&self, pages: impl Iterator<Item = Result<Page, BoxError>>) -> Result<Vec<File>, BoxError> {
        let mut all_lists = Vec::new();
        for page in pages {
            let Page { files, lists } = page?;
            all_lists.extend(lists);
            // The first listed file decides whether the files are public. Probe it here, because the workers run in no fixed order.
            if let Some(first) = files.first() {
                self.credentials.probe(&first.path);
            }
            self.progress.lock().add_files(&files);
            if !self.queue.push(files) {
                break;
            }
        }
        self.progress.lock().end_listing();
        Ok(all_lists)
    }

    fn work(&self) -> Result<(), BoxError> {
        while let Some(taken) = self.queue.take() {
            let bytes = self.fetch(&taken.file)?;
            self.queue.finish(&taken, bytes);
            self.progress.lock().count_file(&taken.file, bytes);
        }
        Ok(())
    }

    /// Brings one file to all nodes, and returns its length. If the file is probably public, only nodes that fail get credentials.
    fn fetch(&self, file: &File) -> Result<u64, BoxError> {
        let Some(headers) = self.credentials.public_headers(&file.path) else {
            return self.fetch_with_credentials(file, self.nodes.clone());
        };
        let Delivery { length, failures, .. } =
            self.deliver(file, &self.nodes, || Ok(headers.clone()), |report| self.note(file, report))?;
        if failures.is_empty() {
            return Ok(length);
        }
        Ok(length.max(self.fetch_with_credentials(file, nodes_of(&failures))?))
    }

    /// Brings one file to `nodes`, and returns its length. Nodes get the order again if their error may pass.
    fn fetch_with_credentials(&self, file: &File, mut nodes: String) -> Result<u64, BoxError> {
        let mut pauses = retries::pauses();
        let mut is_first = true;
        let mut length = 0;
        loop {
            let headers = || self.credentials.headers("GET", &file.path);
            let delivery = self.deliver(file, &nodes, headers, |report| self.note(file, report))?;
            length = length.max(delivery.length);
            // A second order has new credentials.
            let has_expired = is_first && self.credentials.expire() && delivery.credentials_age >= EXPIRY;
            let pause = pauses.next();
            let mut again = Vec::new();
            for report in delivery.failures {
                if pause.is_some() && (has_expired || self.failed_files.lock().allows_retry(&report)) {
                    again.push(report);
                } else {
                    self.note(file, report);
                }
            }
            let Some(pause) = pause.filter(|_| !again.is_empty()) else { return Ok(length) };
            thread::sleep(pause);
            nodes = nodes_of(&again);
            is_first = false;
        }
    }

    /// Notes a report that causes no retry.
    fn note(&self, file: &File, mut report: Report) {
        if !report.is_last {
            return self.progress.lock().advance(file, &report);
        }
        self.failed_files.lock().note(&report);
        if self.pin_s.is_some() && !report.is_pinned {
            report.error.get_or_insert_with(|| "it is fetched, but not pinned: upgrade the node".to_owned());
        }
        self.progress.lock().finish(file, report);
    }

    /// Brings a list to all nodes. It adds nothing to the progress, and may be uncacheable.
    fn fetch_list(&self, list: &File) -> Result<(), BoxError> {
        let headers = || self.credentials.headers("GET", &list.path);
        for report in self.deliver(list, &self.nodes, headers, drop)?.failures {
            if report.error.as_ref().is_some_and(|error| !error.starts_with(UNCACHEABLE)) {
                self.progress.lock().finish(list, report);
            }
        }
        Ok(())
    }

    /// Sends an order until none of its nodes meets a rate limit. Passes the reports without an error to `handle`.
    fn deliver(
        &self,
        file: &File,
        nodes: &str,
        headers: impl Fn() -> Result<Headers, BoxError>,
        mut handle: impl FnMut(Report),
    ) -> Result<Delivery, BoxError> {
        let mut nodes = nodes.to_owned();
        let mut length = 0;
        let mut most_bytes = HashMap::<String, u64>::new();
        let mut finished = HashSet::new();
        self.pacer.run(|| {
            let began = Instant::now();
            let mut failures = Vec::new();
            self.send(file, &nodes, &headers()?, |report| {
                // An order for one node of a pool goes to all its nodes.
                if finished.contains(&report.node) {
                    return;
                }
                length = length.max(report.length);
                let most = most_bytes.entry(report.node.clone()).or_default();
                if report.done > *most {
                    *most = report.done;
                    self.pacer.note_progress();
                }
                if report.error.is_some() {
                    return failures.push(report);
                }
                if report.is_last {
                    finished.insert(report.node.clone());
                }
                handle(report);
            })?;
            let Some(limited) = longest_limit(&failures) else {
                return Ok(Delivery { length, failures, credentials_age: began.elapsed() });
            };
            // A node that is down gets the order again too, because its pin is logged only once another node has succeeded.
            nodes = nodes_of(&failures);
            Err(limited.into())
        })
    }

    /// Sends an order, and passes each report to `handle`.
    fn send(
        &self,
        file: &File,
        nodes: &str,
        headers: &Headers,
        mut handle: impl FnMut(Report),
    ) -> Result<(), BoxError> {
        let headers = headers.iter().map(|(name, value)| format!("{name}: {value}\n")).collect();
        let mut query = vec![("path", file.path.clone()), ("nodes", nodes.to_owned())];
        query.extend(self.pin_s.map(|seconds| ("pin_s", seconds.to_string())));
        let route = if self.pin_s.is_some() { "/api/content/pin" } else { "/api/content/get" };
        let sent = self.admin.post_text(route, &query, headers, |line| {
            handle(serde_json::from_str(line)?);
            Ok(())
        });
        sent.map_err(|error| error.to_string().into())
    }
}

/// Returns the nodes of some reports, as an order names them.
fn nodes_of(reports: &[Report]) -> String {
    let nodes: BTreeSet<&str> = reports.iter().map(|report| report.node.as_str()).collect();
    Vec::from_iter(nodes).join(",")
}

/// Returns the rate limit with the longest pause that a node has met.
fn longest_limit(failures: &[Report]) -> Option<Limited> {
    let limited = failures.iter().filter(|report| report.is_rate_limited());
    let Report { node, error, retry_after_s, .. } = limited.max_by_key(|report| report.retry_after_s)?;
    let reason = format!("node {node}: {}", error.as_ref()?);
    Some(Limited { reason, pause: retry_after_s.map(Duration::from_secs) })
}
