//! The view of the fleet for a terminal. The caller escapes each line.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use indicatif::HumanBytes;
use node_part::report::Traffic;
use node_part::terminal::Escaped;

use super::tree::{Branch, Tree};
use super::upstreams::SharedUpstream;
use super::{Fleet, Health, Member};
use crate::sharing::rollout;

/// The most rows of a table or a tree. A larger fleet lists only its unwell nodes.
const MAX_ROWS: usize = 30;
/// The most versions and reasons in a line.
const MAX_COUNTS: usize = 8;
/// Maximum number of transfers that are shown.
const MAX_TREES: usize = 4;
/// Maximum number of nodes that are named for an upstream that fails.
const MAX_NAMED_NODES: usize = 5;

/// Returns the lines of the whole view.
pub(crate) fn summary(fleet: &Fleet) -> Vec<String> {
    let mut total = Traffic::default();
    fleet.traffic.values().for_each(|traffic| total.add(traffic));
    let tally = |of: fn(&Member) -> Option<&str>| {
        let mut tally = BTreeMap::<String, u64>::new();
        fleet.nodes.iter().filter_map(of).for_each(|key| *tally.entry(key.to_owned()).or_default() += 1);
        counts(&tally)
    };
    let mut lines =
        Vec::from_iter(fleet.upstreams.iter().take(MAX_ROWS).flat_map(|upstream| outage(fleet, upstream)));
    lines.extend([
        format!("nodes: {}", tally(|node| Some(health(node)))),
        format!("versions: {}", tally(version)),
        format!(
            "bytes by source: {} from the cache, {} from peers, {} from origins",
            HumanBytes(total.cache_bytes()),
            HumanBytes(total.peer_bytes),
            HumanBytes(total.origin_bytes)
        ),
        format!(
            "origins were spared {} of {}",
            HumanBytes(total.spared_bytes()),
            HumanBytes(total.served_bytes)
        ),
    ]);
    lines.extend((!total.bypasses.is_empty()).then(|| format!("bypasses: {}", counts(&total.bypasses))));
    lines.extend(fleet.notes.iter().map(|note| format!("NOTE: {note}")));
    let blocks = [
        services(&fleet.traffic),
        upstreams(&Vec::from_iter(&fleet.upstreams)),
        zones(fleet),
        notable_nodes(fleet),
        rollout::summary(fleet, MAX_ROWS),
    ];
    let trees = fleet.transfers.iter().take(MAX_TREES).map(|transfer| tree(fleet, transfer));
    paragraphs(std::iter::once(lines).chain(blocks).chain(trees))
}

/// Returns the nodes whose id, name, rack, health or version contains `text`, in any case. `unhealthy` finds all that are not healthy.
pub(crate) fn find_nodes<'a>(fleet: &'a Fleet, text: &str) -> Vec<&'a Member> {
    let is_wanted = |node: &&Member| {
        let fields = [&*node.id, &node.name, &node.rack, health(node), version(node).unwrap_or_default()];
        fields.iter().any(|field| contains(field, text))
            || node.health.is_unwell() && text.eq_ignore_ascii_case("unhealthy")
    };
    fleet.nodes.iter().filter(is_wanted).collect()
}

/// Returns the lines of the upstreams, nodes and transfers that match `text`.
pub(crate) fn search(fleet: &Fleet, text: &str) -> Vec<String> {
    let is_wanted =
        |upstream: &&SharedUpstream| contains(&format!("{} {}", upstream.kind, upstream.name), text);
    let found = Vec::from_iter(fleet.upstreams.iter().filter(is_wanted));
    let outages = found.iter().take(MAX_ROWS).flat_map(|upstream| outage(fleet, upstream)).collect();
    let transfers = fleet.transfers.iter().filter(|transfer| contains(&transfer.label, text));
    let trees = transfers.take(MAX_TREES).map(|transfer| tree(fleet, transfer));
    paragraphs([outages, upstreams(&found), nodes(&find_nodes(fleet, text))].into_iter().chain(trees))
}

fn contains(field: &str, text: &str) -> bool {
    field.to_lowercase().contains(&text.to_lowercase())
}

/// Joins blocks of lines, with an empty line between them.
fn paragraphs(blocks: impl Iterator<Item = Vec<String>>) -> Vec<String> {
    Vec::from_iter(blocks.filter(|block| !block.is_empty())).join(&String::new())
}

/// Returns the problem of an upstream and the nodes that have it, or nothing if it works.
fn outage(fleet: &Fleet, upstream: &SharedUpstream) -> Vec<String> {
    let SharedUpstream { problem: Some(problem), failing_nodes, nodes, .. } = upstream else {
        return Vec::new();
    };
    let named = Vec::from_iter(failing_nodes.iter().take(MAX_NAMED_NODES).map(|id| name_of(fleet, id)));
    let more = if failing_nodes.len() > named.len() { " and others" } else { "" };
    vec![
        format!("OUTAGE: {problem}"),
        format!("  at {} of {nodes} nodes: {}{more}", failing_nodes.len(), named.join(", ")),
    ]
}

fn upstreams(upstreams: &[&SharedUpstream]) -> Vec<String> {
    let rows = upstreams.iter().take(MAX_ROWS).map(|upstream| {
        let state = if upstream.problem.is_some() { "fails" } else { "ok" };
        let texts = vec![upstream.kind.clone(), upstream.name.clone(), state.to_owned()];
        [texts, figures(&upstream.traffic)].concat()
    });
    let mut lines = table(&["UPSTREAM", "NAME", "STATE"], rows);
    if upstreams.len() > MAX_ROWS {
        lines.push(format!(
            "{} upstreams are not listed: use --find TEXT, or --json",
            upstreams.len() - MAX_ROWS
        ));
    }
    lines
}

fn name_of<'a>(fleet: &'a Fleet, id: &'a str) -> &'a str {
    fleet.nodes.iter().find(|node| node.id == id).map_or(id, |node| node.name.as_str())
}

/// Returns a table of nodes, with the problems of each below it.
pub(crate) fn nodes(nodes: &[&Member]) -> Vec<String> {
    let row = |node: &&Member| {
        let mut traffic = Traffic::default();
        node.traffic.values().for_each(|service| traffic.add(service));
        let texts = [&*node.name, &node.id, &node.rack, health(node), version(node).unwrap_or("-")];
        let figures = if node.version.is_some() { figures(&traffic) } else { Vec::new() };
        texts.map(str::to_owned).into_iter().chain(figures).collect()
    };
    let mut rows = table(&["NODE", "ID", "RACK", "HEALTH", "VERSION"], nodes.iter().map(row)).into_iter();
    let mut lines = Vec::from_iter(rows.next());
    for (row, node) in rows.zip(nodes) {
        lines.push(row);
        lines.extend(node.problems.iter().map(|problem| format!("  {problem}")));
    }
    lines
}

fn notable_nodes(fleet: &Fleet) -> Vec<String> {
    let is_listed = |node: &&Member| fleet.nodes.len() <= MAX_ROWS || node.health.is_unwell();
    let listed: Vec<&Member> = fleet.nodes.iter().filter(is_listed).take(MAX_ROWS).collect();
    let (mut lines, more) = (nodes(&listed), fleet.nodes.len() - listed.len());
    lines.extend((more > 0).then(|| format!("{more} nodes are not listed: use --find TEXT, or --json")));
    lines
}

/// Returns a table with the traffic of each service.
pub(crate) fn services(traffic: &BTreeMap<String, Traffic>) -> Vec<String> {
    let row = |(name, traffic): (&String, &Traffic)| [vec![name.clone()], figures(traffic)].concat();
    table(&["SERVICE"], traffic.iter().take(MAX_ROWS).map(row))
}

fn zones(fleet: &Fleet) -> Vec<String> {
    if fleet.zones.len() < 2 {
        return Vec::new();
    }
    let rows = fleet.zones.iter().take(MAX_ROWS).map(|zone| {
        let name = if zone.name.is_empty() { "-" } else { &zone.name };
        [vec![name.to_owned(), zone.nodes.to_string(), zone.unwell.to_string()], figures(&zone.traffic)]
            .concat()
    });
    let (mut lines, more) =
        (table(&["ZONE", "NODES", "UNWELL"], rows), fleet.zones.len().saturating_sub(MAX_ROWS));
    lines.extend((more > 0).then(|| format!("{more} zones are not listed")));
    lines
}

/// Returns the upper levels of a tree: as many as fit, but at least the first readers.
fn tree(fleet: &Fleet, tree: &Tree) -> Vec<String> {
    let name = |id: &str| name_of(fleet, id).to_owned();
    let mut depths: Vec<usize> = tree.branches.iter().map(|branch| branch.depth).collect();
    depths.sort_unstable();
    let last = depths.get(MAX_ROWS).map_or(MAX_ROWS, |depth| depth.saturating_sub(1).max(1));
    let line = |branch: &Branch| {
        let mut line =
            "  ".repeat(branch.depth + 1) + &branch.node.as_deref().map_or("origin".to_owned(), name);
        if let Some(progress) = &branch.progress {
            let position = percent(progress.position, tree.length);
            line += &format!(": {position} at {}/s", HumanBytes(progress.bytes_per_s));
            line.extend(progress.second_source.as_deref().map(|id| format!(", half from {}", name(id))));
        }
        line.extend((branch.depth == last && branch.below > 0).then(|| format!(", {} below", branch.below)));
        line
    };
    let readers = tree.branches.iter().filter(|branch| branch.progress.is_some()).count();
    let head = format!("transfer of {} ({}), readers: {readers}", tree.label, HumanBytes(tree.length));
    let shown = tree.branches.iter().filter(|branch| branch.depth <= last).take(MAX_ROWS);
    std::iter::once(head).chain(shown.map(line)).collect()
}

/// Aligns rows that have the columns `texts`, and then those of [`figures`]. Returns nothing without rows.
fn table(texts: &[&str], rows: impl Iterator<Item = Vec<String>>) -> Vec<String> {
    let head = texts
        .iter()
        .chain(&["REQUESTS", "HIT RATIO", "SERVED", "SPARED", "FAILED", "WAIT"])
        .map(|&text| text.to_owned());
    let escaped = rows.map(|row| row.iter().map(|cell| Escaped(cell).to_string()).collect());
    let rows: Vec<Vec<String>> = std::iter::once(head.collect()).chain(escaped).collect();
    let width = |column: usize| rows.iter().filter_map(|row| Some(row.get(column)?.chars().count())).max();
    let widths: Vec<usize> = (0..rows[0].len()).filter_map(width).collect();
    let line = |row: &Vec<String>| {
        let cells = row.iter().zip(&widths).enumerate().map(|(column, (cell, &width))| {
            if column < texts.len() { format!("{cell:<width$}") } else { format!("{cell:>width$}") }
        });
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    rows.iter().filter(|_| rows.len() > 1).map(line).collect()
}

fn figures(traffic: &Traffic) -> Vec<String> {
    let mut figures = vec![traffic.requests.to_string(), hit_ratio(traffic)];
    match traffic.served_bytes {
        0 => figures.extend(["-".to_owned(), "-".to_owned()]),
        served => figures.extend([served, traffic.spared_bytes()].map(|bytes| HumanBytes(bytes).to_string())),
    }
    figures.extend([traffic.failures.to_string(), wait(traffic.waits.mean())]);
    figures
}

/// Formats a waiting time, or a dash for none.
pub(crate) fn wait(wait: Option<Duration>) -> String {
    let Some(wait) = wait else { return "-".to_owned() };
    let us = wait.as_secs_f64() * 1e6;
    match us {
        ..999.5 => format!("{us:.0} µs"),
        ..9_950.0 => format!("{:.1} ms", us / 1e3),
        _ => format!("{:.0} ms", us / 1e3),
    }
}

/// Returns the hit ratio of bytes or of keys. The sum of several services can have both.
fn hit_ratio(traffic: &Traffic) -> String {
    let of_bytes = percent(traffic.hit_bytes(), traffic.served_bytes);
    let of_keys = percent(traffic.hits, traffic.lookups);
    match (traffic.served_bytes, traffic.lookups) {
        (0, _) => of_keys,
        (_, 0) => of_bytes,
        _ => format!("{of_bytes} of bytes, {of_keys} of keys"),
    }
}

fn health(node: &Member) -> &'static str {
    match node.health {
        Health::Down => "down",
        Health::Silent => "silent",
        Health::Degraded => "degraded",
        Health::Healthy => "healthy",
    }
}

fn version(node: &Member) -> Option<&str> {
    node.version.as_deref()
}

/// Returns the largest counts, as in `healthy (3), down (1)`.
fn counts(counts: &BTreeMap<String, u64>) -> String {
    let mut counts: Vec<_> = counts.iter().collect();
    counts.sort_by_key(|(_, count)| Reverse(**count));
    let shown = counts.iter().take(MAX_COUNTS).map(|(key, count)| format!("{key} ({count})"));
    shown.chain((counts.len() > MAX_COUNTS).then(|| "and others".to_owned())).collect::<Vec<_>>().join(", ")
}

fn percent(part: u64, whole: u64) -> String {
    if whole == 0 {
        "-".to_owned()
    } else {
        format!("{:.1} %", 100.0 * part.min(whole) as f64 / whole as f64)
    }
}
