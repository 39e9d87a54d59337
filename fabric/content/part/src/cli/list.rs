//! `smartswitch ls`: the files of a folder, or the cached files of an HTTP origin.

use std::error::Error;
use std::io::BufReader;
use std::time::{Duration, UNIX_EPOCH};

use httpdate::fmt_http_date;
use indicatif::HumanBytes;
use node_part::admin::lacks_right;
use node_part::terminal::say;

use super::{ListOptions, Location, encode};
use crate::http::CachedEntry;
use crate::jobs::describe::Description;
use crate::server::frontend::Listed;

/// Lists a folder.
///
/// # Errors
/// If the node does not list it.
pub fn list(options: &ListOptions) -> Result<(), Box<dyn Error>> {
    let path = Location::find(&options.node.admin.client(), &options.path)?.path;
    match options.node.describe(&path) {
        Ok(Some(Description::Http(_))) => list_cached(options, &path),
        Ok(_) => list_folder(options, &path),
        // Each client of the node may list a folder.
        Err(refusal) if lacks_right(&*refusal) => list_folder(options, &path)
            .map_err(|error| format!("{error}\nas a path of an HTTP origin: {refusal}").into()),
        Err(error) => Err(error),
    }
}

fn list_folder(options: &ListOptions, path: &str) -> Result<(), Box<dyn Error>> {
    let folder = format!("{}/", encode(path).trim_end_matches('/'));
    let accept = vec![("accept".to_owned(), "application/json".to_owned())];
    let response = options.node.client()?.get(&folder, &accept)?;
    let url = response.url().clone();
    let entries: Vec<Listed> = serde_json::from_reader(BufReader::new(response))
        .map_err(|_| format!("{path} belongs to an HTTP server, whose lists are for browsers: open {url}"))?;
    if options.json {
        say(format_args!("{}", serde_json::to_string(&entries)?));
        return Ok(());
    }
    for entry in entries {
        let size = entry.size.map(|size| HumanBytes(size).to_string()).unwrap_or_default();
        say(format_args!("{size:>12}  {}", entry.name));
    }
    Ok(())
}

fn list_cached(options: &ListOptions, path: &str) -> Result<(), Box<dyn Error>> {
    let entries: Vec<CachedEntry> =
        options.node.admin.client().post("/api/content/cached", &[("path", encode(path))])?;
    if options.json {
        say(format_args!("{}", serde_json::to_string(&entries)?));
        return Ok(());
    }
    for CachedEntry { name, size, cached, pinned_until } in entries {
        let percent = if size == 0 { 100 } else { u128::from(cached) * 100 / u128::from(size) };
        // Dates end with the year 9999.
        let date =
            |seconds: u64| fmt_http_date(UNIX_EPOCH + Duration::from_secs(seconds.min(250_000_000_000)));
        let pin = pinned_until.map(|until| format!("  (pinned until {})", date(until))).unwrap_or_default();
        say(format_args!("{:>12}  {percent:>3} % cached  {name}{pin}", HumanBytes(size).to_string()));
    }
    Ok(())
}
