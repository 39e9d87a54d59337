//! `smartswitch where`: the nodes that have a file or a collection, or the memcached server that has a key.

use std::collections::BTreeMap;
use std::error::Error;

use indicatif::HumanBytes;
use node_part::admin::Admin;
use node_part::terminal::say;
use percent_encoding::utf8_percent_encode;
use serde::Deserialize;
use serde_json::Value;

use super::list::list;
use super::location::{Location, parse_url};
use super::{ListOptions, NAMED, WhereOptions, collections, hdfs, totals};
use crate::status::Whereabouts;

/// The part of `/api/fleet` that names the nodes.
#[derive(Default, Deserialize)]
struct Fleet {
    nodes: Vec<Member>,
}

#[derive(Deserialize)]
struct Member {
    id: String,
    name: String,
    rack: String,
}

/// Shows where the copies of a file or a collection are, or which server has a key of memcached.
///
/// # Errors
/// If there is no such file.
pub fn whereabouts(options: &WhereOptions) -> Result<(), Box<dyn Error>> {
    if options.path.is_empty() {
        return list(&ListOptions { path: String::new(), node: options.node.clone(), json: options.json });
    }
    if let Some(path) = hdfs::path_of_url(&options.path) {
        return hdfs::copies_of_blocks(options, path);
    }
    let Err(error) = file_or_key(options) else { return Ok(()) };
    if !options.path.starts_with('/') || !has_hdfs(&options.node.admin.client()) {
        return Err(error);
    }
    hdfs::copies_of_blocks(options, &options.path)
        .map_err(|second| format!("{error}\nas a path in HDFS: {second}").into())
}

fn has_hdfs(admin: &Admin) -> bool {
    admin.get::<Value>("/api/status", &[]).is_ok_and(|status| status["hdfs"].is_object())
}

fn file_or_key(options: &WhereOptions) -> Result<(), Box<dyn Error>> {
    let location = Location::find(&options.node.admin.client(), &options.path)?;
    let as_path = || copies(options, &location);
    let path = location.path.trim_start_matches('/');
    let Some((root @ ("mc" | "files"), rest)) = path.split_once('/') else { return as_path() };
    if parse_url(&options.path).is_some() {
        return as_path();
    }
    // An origin may be called `files` or `mc`, as the roots of names are. Names begin with a slash, so that decides which is tried first.
    let as_name = || match root {
        "mc" => server_of_key(options, format!("/{}", utf8_percent_encode(path, NAMED))),
        _ => copies(options, &Location { path: rest.to_owned(), query: None }),
    };
    if options.path.starts_with('/') {
        as_name().or_else(|error| as_path().map_err(|_| error))
    } else {
        as_path().or_else(|first| {
            as_name().map_err(|second| match first.to_string() == second.to_string() {
                true => first,
                false => format!("{first}\nas the name /{path}: {second}").into(),
            })
        })
    }
}

fn copies(options: &WhereOptions, location: &Location) -> Result<(), Box<dyn Error>> {
    let description = options.node.describe(&location.path)?;
    if collections::is_collection(location, description.as_ref()) {
        totals::copies_of_collection(options, location, description)
    } else {
        copies_of_file(options, location)
    }
}

/// Returns the name of the file at `ORIGIN/PATH`.
pub(super) fn file_name(path: &str) -> String {
    format!("/files/{}", utf8_percent_encode(path.trim_start_matches('/'), NAMED))
}

fn copies_of_file(options: &WhereOptions, location: &Location) -> Result<(), Box<dyn Error>> {
    let admin = options.node.admin.client();
    let mut parameters = vec![("name", file_name(&location.path))];
    parameters.extend(location.query.clone().map(|query| ("query", query)));
    let found: Whereabouts = admin.get("/api/content/where", &parameters)?;
    if options.json {
        say(format_args!("{}", serde_json::to_string(&found)?));
        return Ok(());
    }
    let (listen, has_tls) = options.node.listener()?;
    let scheme = if has_tls { "https" } else { "http" };
    say(format_args!("{scheme}://{listen}{}  {}", location.target(), HumanBytes(found.length)));
    let names = node_names(&admin);
    let name_of = |node: &String| names.get(node).unwrap_or(node).clone();
    for node in &found.origins {
        say(format_args!("  origin at  {}", name_of(node)));
    }
    for (node, chunks) in &found.copies {
        let tier = if found.in_memory.contains(node) { "in memory" } else { "on disk  " };
        say(format_args!("  {tier}  {}: {} %", name_of(node), chunks * 100 / found.chunks.max(1)));
    }
    Ok(())
}

/// Returns the name and the rack of each node, by its id. The result is empty if the node does not tell them.
pub(super) fn node_names(admin: &Admin) -> BTreeMap<String, String> {
    let fleet: Fleet = admin.get("/api/fleet", &[]).unwrap_or_default();
    fleet.nodes.into_iter().map(|Member { id, name, rack }| (id, format!("{name} ({rack})"))).collect()
}

/// Shows which memcached server has a key. Its part of the node answers.
fn server_of_key(options: &WhereOptions, name: String) -> Result<(), Box<dyn Error>> {
    let server: Value = options.node.admin.client().get("/api/memcached/where", &[("name", name)])?;
    if options.json {
        say(format_args!("{server}"));
        return Ok(());
    }
    let text = |key: &str| server[key].as_str().unwrap_or_default().to_owned();
    let state = if server["alive"] == true { "up".to_owned() } else { format!("down: {}", text("down")) };
    say(format_args!("{} {} {state}", text("name"), text("address")));
    Ok(())
}
