//! `smartswitch get --nodes`: orders each file of a collection at many nodes, while its list is still being read.

use std::collections::BTreeSet;
use std::error::Error;
use std::thread;
use std::time::{Duration, Instant};

use indicatif::HumanBytes;
use node_part::BoxError;
use node_part::admin::Admin;
use parking_lot::Mutex;

use super::client::Headers;
use super::collections::{self, Collection, Credentials, ExpandOptions, File, Page};
use super::jobs::resolve_nodes;
use super::progress::Progress;
use super::queue::{Queue, SLOTS};
use super::retries::{self, FailedFiles};
use super::{GetOptions, Location, given_headers};
use crate::jobs::{Report, UNCACHEABLE};

/// Credentials that are this old may have expired. A registry's token may last for only a minute.
const EXPIRY: Duration = Duration::from_secs(30);

/// Brings a file, or all files of a collection, to `nodes`.
pub(super) fn prefetch(options: &GetOptions, location: &Location, nodes: &str) -> Result<(), Box<dyn Error>> {
    let admin = options.node.admin.client();
    let nodes = resolve_nodes(&admin, nodes)?;
    let description = options.node.describe(&location.path)?;
    if description.is_none() && (options.pin.is_some() || !options.headers.is_empty()) {
        // Tells if the node has no [content].
        options.node.listener()?;
        return Err(
            "the node at --admin is of an earlier release: ask a newer node, or use that release's binary"
                .into(),
        );
    }
    let expand_options = ExpandOptions {
        node: &options.node,
        headers: given_headers(&options.headers),
        platforms: &options.platforms,
        files_from: options.files_from.as_deref(),
    };
    let Collection { pages, credentials } =
        collections::expand(&expand_options, location, description).map_err(|error| error.to_string())?;
    let job = Job {
        admin,
        nodes,
        pin_s: options.pin,
        credentials,
        queue: Queue::new(),
        failed_files: Mutex::default(),
        progress: Mutex::new(Progress::new()?),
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
    failed_files: Mutex<FailedFiles>,
    progress: Mutex<Progress>,
}

impl Job {
    /// Lists the files on this thread, and orders them on others. If the listing fails, the files before that are still fetched.
    fn run(&self, pages: impl Iterator<Item = Result<Page, BoxError>>) -> Result<(), BoxError> {
        let lists = thread::scope(|scope| {
            let work = || self.work().inspect_err(|_| self.queue.abort());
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

    /// Queues the files of all pages, and returns their lists.
    fn list(&self, pages: impl Iterator<Item = Result<Page, BoxError>>) -> Result<Vec<File>, BoxError> {
        let mut all_lists = Vec::new();
        for page in pages {
            let Page { files, lists } = page?;
            all_lists.extend(lists);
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
        let mut failed = BTreeSet::new();
        let mut length = 0;
        self.send(file, &self.nodes, &headers, |report| {
            length = length.max(report.length);
            if report.error.is_some() {
                failed.insert(report.node);
            } else {
                self.note(file, report);
            }
        })?;
        if failed.is_empty() {
            return Ok(length);
        }
        Ok(length.max(self.fetch_with_credentials(file, Vec::from_iter(failed).join(","))?))
    }

    /// Brings one file to `nodes`, and returns its length. Nodes get the order again if their error may pass.
    fn fetch_with_credentials(&self, file: &File, mut nodes: String) -> Result<u64, BoxError> {
        let mut pauses = retries::pauses();
        let mut is_first = true;
        let mut length = 0;
        loop {
            let mut pause = pauses.next();
            let mut again = BTreeSet::new();
            let began = Instant::now();
            let headers = self.credentials.headers("GET", &file.path)?;
            self.send(file, &nodes, &headers, |report| {
                length = length.max(report.length);
                // A second order has new credentials.
                let has_expired = is_first && self.credentials.expire() && began.elapsed() >= EXPIRY;
                let retry_after = match report.error {
                    Some(_) if has_expired => Some(Duration::ZERO),
                    _ => self.failed_files.lock().retry_after(&report),
                };
                if let Some((pause, retry_after)) = pause.as_mut().zip(retry_after) {
                    *pause = retry_after.max(*pause);
                    again.insert(report.node);
                } else {
                    self.note(file, report);
                }
            })?;
            let Some(pause) = pause.filter(|_| !again.is_empty()) else { return Ok(length) };
            thread::sleep(pause);
            nodes = Vec::from_iter(again).join(",");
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
        let headers = self.credentials.headers("GET", &list.path)?;
        self.send(list, &self.nodes, &headers, |report| {
            if report.error.as_ref().is_some_and(|error| !error.starts_with(UNCACHEABLE)) {
                self.progress.lock().finish(list, report);
            }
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
