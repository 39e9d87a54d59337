//! The directory as lines of text.

use std::collections::BTreeMap;

use node_part::admin::say;
use node_part::terminal::counted;
use serde::Serialize;

use crate::registry::{Registered, age};
use crate::split::Split;
use crate::view::{Entry, Node, Overview, Resolved, Role, Shard, Told, What};

/// A node, and what it is in which shards.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(super) struct MemberOfShards {
    id: String,
    /// Whether it answers, if it is a member or a peer.
    silent: bool,
    /// Its registration, if it lives.
    node: Option<Registered>,
    /// Its last registration, if its lease has expired.
    down: Option<Registered>,
    leads: Vec<String>,
    votes: Vec<String>,
    learns: Vec<String>,
}

pub(super) fn status(overview: &Overview) {
    for shard in &overview.shards {
        let until =
            shard.until.as_ref().map_or_else(|| "the end".to_owned(), |until| format!("before {until}"));
        let leader =
            shard.leader.as_ref().map_or_else(|| "no leader".to_owned(), |leader| format!("led by {leader}"));
        let Shard { id, from, term, committed, .. } = shard;
        let moving = if shard.moving { ", members change" } else { "" };
        let names = counted(shard.names, "name");
        say(format_args!(
            "shard {id}  {from} to {until}  {names}  {leader}  term {term}, entry {committed}{moving}"
        ));
        for member in &shard.members {
            let state =
                member.applied.map_or_else(|| "no answer".to_owned(), |applied| format!("entry {applied}"));
            say(format_args!("  node {}  {:<8} {state}", member.node, role(member.role)));
        }
        let items = shard.items.iter().filter(|(_, items)| **items > 0);
        let items: Vec<String> = items.map(|(table, items)| format!("{table} {items}")).collect();
        say(format_args!(
            "  knows {}",
            if items.is_empty() { "nothing".to_owned() } else { items.join(", ") }
        ));
    }
}

pub(super) fn members_of(overview: &Overview) -> Vec<MemberOfShards> {
    let mut members: BTreeMap<&str, MemberOfShards> = BTreeMap::new();
    for shard in &overview.shards {
        for member in &shard.members {
            let known = members.entry(&member.node).or_default();
            match member.role {
                Role::Leader => known.leads.push(shard.id.clone()),
                Role::Voter | Role::Leaving => known.votes.push(shard.id.clone()),
                Role::Learner => known.learns.push(shard.id.clone()),
            }
        }
    }
    for node in &overview.nodes {
        members.entry(&node.node.id).or_default().node = Some(node.clone());
    }
    for node in &overview.down {
        members.entry(&node.node.id).or_default().down = Some(node.clone());
    }
    for node in &overview.silent {
        members.entry(node).or_default().silent = true;
    }
    let named = |(id, member): (&str, MemberOfShards)| MemberOfShards { id: id.to_owned(), ..member };
    members.into_iter().map(named).collect()
}

pub(super) fn members(members: &[MemberOfShards]) {
    for member in members {
        let part =
            [("leads", &member.leads), ("votes in", &member.votes), ("catches up with", &member.learns)];
        let part = part.iter().filter(|(_, shards)| !shards.is_empty());
        let part: Vec<String> =
            part.map(|(verb, shards)| format!("{verb} {}", counted(shards.len(), "shard"))).collect();
        let part = if part.is_empty() { "has no vote".to_owned() } else { part.join(", ") };
        let place = member
            .node
            .as_ref()
            .or(member.down.as_ref())
            .map_or_else(|| "not registered".to_owned(), registration);
        let silent = if member.silent { "  no answer" } else { "" };
        say(format_args!("node {}  {part}  {place}{silent}", member.id));
    }
}

fn registration(Registered { node, name, down_for_s }: &Registered) -> String {
    let mut text = format!("rack {}  {}", node.rack, addresses(node));
    text.extend(name.as_ref().map(|name| format!("  {name}")));
    text.extend(down_for_s.map(|seconds| format!("  down for {}", age(seconds))));
    text
}

pub(super) fn resolved(resolved: &Resolved) {
    say(format_args!("{}", resolved.name));
    match &resolved.copies {
        Some(copies) => {
            say(format_args!("  content    {} bytes, BLAKE3 {}", copies.length, copies.digest));
            say(format_args!("  copies     {}", copies.holders.join(", ")));
        }
        None => say(format_args!("  copies     none")),
    }
}

/// One line, with `mark` before it.
pub(super) fn entry(mark: &str, entry: &Entry) {
    let what = match &entry.what {
        What::Node(node) => format!("node, rack {}, {}, epoch {}", node.rack, addresses(node), node.epoch),
        What::NodeDown { epoch, .. } => format!("node down, epoch {epoch}"),
        What::Copy { node, digest, length } => format!("copy at {node}, {length} bytes, BLAKE3 {digest}"),
        What::CopyGone { node } => format!("no copy any more at {node}"),
        What::HolderRetired { node } => format!("no copies at all any more at {node}"),
        What::Record { key, version, length } => {
            format!("{}, version {version}, {length} bytes", key.escape_debug())
        }
        What::Split => "the names from here on have moved to another shard".to_owned(),
    };
    say(format_args!("{mark}{}  {what}", entry.name));
}

pub(super) fn told(told: &Told) {
    match told {
        Told::Listing { entries, .. } => entries.iter().for_each(|listed| entry("  ", listed)),
        Told::Changes(entries) => entries.iter().for_each(|changed| entry("~ ", changed)),
    }
}

pub(super) fn split(Split { at, shard, new, leader }: &Split) {
    say(format_args!(
        "shard {shard} keeps the names before {at}; those from it on are shard {new}, led by {leader}"
    ));
}

fn addresses(node: &Node) -> String {
    if node.addresses.is_empty() { "alone".to_owned() } else { node.addresses.join(" ") }
}

fn role(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Voter => "voter",
        Role::Learner => "learner",
        Role::Leaving => "leaving",
    }
}
