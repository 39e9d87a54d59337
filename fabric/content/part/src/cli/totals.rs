//! `smartswitch where` for a folder, an image, a model or a prefix of a bucket: sums the cached bytes of its files for each node.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use indicatif::{HumanBytes, ProgressBar};
use node_part::BoxError;
use node_part::admin::Admin;
use node_part::terminal::say;
use serde::Serialize;

use super::collections::{self, Collection, ExpandOptions, File};
use super::pacer::Pacer;
use super::whereabouts::{file_name, node_names};
use super::{Location, WhereOptions, given_headers};
use crate::jobs::describe::Description;
use crate::status::Whereabouts;

/// Maximum number of files that are summed. Each file costs one call to every node.
const MAX_FILES: usize = 10_000;
/// Maximum number of concurrent lookups. A lookup of an uncached file waits for the origin.
const MAX_LOOKUPS: usize = 8;
/// How long a list waits for the end of a rate limit.
const RATE_LIMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The sums over the files of a collection. `where --json` prints them.
#[derive(Default, Serialize)]
struct Totals {
    /// The number of files.
    files: usize,
    /// The length of all files in bytes.
    length: u64,
    /// The cached bytes, by the id of the node that has them.
    cached_bytes: BTreeMap<String, u64>,
    /// The nodes in `cached_bytes` that have no disk.
    in_memory: BTreeSet<String>,
    /// The nodes with the origin.
    origins: BTreeSet<String>,
    /// The paths of the files that the node could not look up. They count as not cached.
    unknown: Vec<String>,
    /// Whether the collection has more than [`MAX_FILES`] files.
    is_truncated: bool,
}

/// Shows how much of a collection each node has.
pub(super) fn copies_of_collection(
    options: &WhereOptions,
    location: &Location,
    description: Option<Description>,
) -> Result<(), Box<dyn Error>> {
    let admin = options.node.admin.client();
    let expand_options = ExpandOptions {
        node: &options.node,
        headers: given_headers(&options.headers),
        platforms: &options.platforms,
        files_from: None,
        pacer: Arc::new(Pacer::new(RATE_LIMIT_TIMEOUT, ProgressBar::hidden())),
    };
    let totals = collections::expand(&expand_options, location, description)
        .and_then(|collection| sum(&admin, collection))
        .map_err(|error| error.to_string())?;
    if totals.files == 0 {
        return Err(format!("{} has no files", location.path).into());
    }
    if options.json {
        say(format_args!("{}", serde_json::to_string(&totals)?));
    } else {
        totals.show(&location.path, &node_names(&admin));
    }
    Ok(())
}

fn sum(admin: &Admin, collection: Collection) -> Result<Totals, BoxError> {
    let mut totals = Totals::default();
    let mut files = Vec::new();
    for page in collection.pages {
        files.extend(page?.files);
        if files.len() > MAX_FILES {
            files.truncate(MAX_FILES);
            totals.is_truncated = true;
            break;
        }
    }
    for batch in files.chunks(MAX_LOOKUPS) {
        thread::scope(|scope| -> Result<(), BoxError> {
            let lookups: Vec<_> = batch.iter().map(|file| scope.spawn(move || lookup(admin, file))).collect();
            for (file, handle) in batch.iter().zip(lookups) {
                totals.add(file, handle.join().map_err(|_| "a thread has failed")??);
            }
            Ok(())
        })?;
    }
    Ok(totals)
}

/// Returns the copies of a file. Returns `None` if the node cannot tell, as for a private file that it has not cached.
fn lookup(admin: &Admin, file: &File) -> Result<Option<Whereabouts>, String> {
    let query = [("name", file_name(&file.path))];
    let found: Option<Whereabouts> =
        admin.get_optional("/api/content/where", &query).map_err(|error| error.to_string())?;
    // An object of another length is a redirect, or another version than the listed one.
    Ok(found.filter(|found| file.length.is_none_or(|listed| listed == found.length)))
}

impl Totals {
    fn add(&mut self, file: &File, found: Option<Whereabouts>) {
        self.files += 1;
        let Some(found) = found else {
            self.length = self.length.saturating_add(file.length.unwrap_or(0));
            self.unknown.push(file.path.trim_start_matches('/').to_owned());
            return;
        };
        self.length = self.length.saturating_add(found.length);
        for (node, chunks) in found.copies {
            let bytes = self.cached_bytes.entry(node).or_default();
            *bytes = bytes.saturating_add(scale(found.length, chunks, found.chunks));
        }
        self.in_memory.extend(found.in_memory);
        self.origins.extend(found.origins);
    }

    /// `names` has the name of each node, by its id.
    fn show(&self, path: &str, names: &BTreeMap<String, String>) {
        let noun = if self.files == 1 { "file" } else { "files" };
        say(format_args!("{path}  {} in {} {noun}", HumanBytes(self.length), self.files));
        for node in &self.origins {
            say(format_args!("  origin at  {}", names.get(node).unwrap_or(node)));
        }
        for (node, &bytes) in &self.cached_bytes {
            let tier = if self.in_memory.contains(node) { "in memory" } else { "on disk  " };
            let name = names.get(node).unwrap_or(node);
            say(format_args!("  {tier}  {name}: {} %", scale(100, bytes, self.length)));
        }
        if let Some(first) = self.unknown.first() {
            let count = self.unknown.len();
            say(format_args!("this node cannot look up {count} of the files, such as {first}"));
            say(format_args!("they count as not cached, but other nodes may have them"));
        }
        if self.is_truncated {
            say(format_args!("the path has more files; these are the first {MAX_FILES}"));
        }
    }
}

/// Returns `value * part / whole`, but at most `value`.
fn scale(value: u64, part: u64, whole: u64) -> u64 {
    (u128::from(value) * u128::from(part.min(whole)) / u128::from(whole.max(1))) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_weigh_by_their_length_and_unknown_ones_count_as_not_cached() {
        let mut totals = Totals::default();
        for (length, chunks, cached) in [(4000, 4, 1), (10, 1, 1), (0, 0, 0)] {
            let found = Whereabouts {
                name: String::new(),
                length,
                chunks,
                copies: BTreeMap::from([("1".to_owned(), cached)]),
                in_memory: BTreeSet::new(),
                origins: vec!["2".to_owned()],
            };
            totals.add(&File { path: "/web/known".to_owned(), length: None }, Some(found));
        }
        totals.add(&File { path: "/web/private".to_owned(), length: Some(990) }, None);
        assert_eq!((totals.files, totals.length, totals.cached_bytes["1"]), (4, 5000, 1010));
        assert_eq!(totals.unknown, ["web/private"]);
        assert_eq!(totals.origins.len(), 1);
    }
}
