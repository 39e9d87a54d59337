//! Compares the digests of the nodes' settings. A node that reports no digest for an aspect is not compared in it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use naming::{NodeId, Rack};
use node_part::report::Setting;

use super::{Answer, label};

/// Maximum number of nodes, and of aspects, that a message names.
const MAX_NAMED: usize = 3;
/// Maximum number of differences that are shown for one node, and of notes for the fleet.
const MAX_SHOWN: usize = 8;

/// The kind and the name of a section, such as `("pool", "web")`.
type Section = (String, String);

/// The aspects of a section in which a node differs, and the nodes that it differs from in the first aspect.
struct Difference {
    aspects: Vec<String>,
    others: String,
}

/// Adds a problem to the report of each node that differs in a pool or a route. Returns notes about origins that differ. Those are no
/// problems, because a local section may replace a shared one on purpose. A further note names the nodes with too many settings.
pub(super) fn compare(answers: &mut [(NodeId, Rack, Answer)]) -> Vec<String> {
    let mut differences = differences(answers);
    let mut origins = BTreeMap::<(String, String, String), Vec<String>>::new();
    let mut incomplete = Vec::new();
    for (node, _, answer) in answers {
        let Answer::Report(report) = answer else { continue };
        incomplete.extend(report.omits_settings.then(|| label(*node, &report.name)));
        let mut problems = Vec::new();
        for ((kind, name), Difference { aspects, others }) in differences.remove(node).unwrap_or_default() {
            let aspects = list(&aspects, "; ");
            let separate = match kind.as_str() {
                "pool" => "give it another name, or `coherence = \"node\"`",
                "route" => "give it another name",
                _ => {
                    origins
                        .entry((format!("{kind} `{name}`"), others, aspects))
                        .or_default()
                        .push(label(*node, &report.name));
                    continue;
                }
            };
            problems.push(format!(
                "{kind} `{name}` differs from that of {others} in: {aspects}. Clients may read overwritten \
                 values. Configure it identically on all nodes, and reload them; if it belongs to one rack, \
                 {separate}"
            ));
        }
        report.problems.extend(abridge(problems.into_iter()));
    }
    let mut notes = abridge(origins.iter().map(|((section, others, aspects), nodes)| {
        format!("{section} of {} differs from that of {others} in: {aspects}", list(nodes, ", "))
    }));
    if !incomplete.is_empty() {
        notes.push(format!(
            "not all pools, routes and origins of {} are compared, because there are too many; the metric \
             `smartswitch_setting_digest` covers all of them",
            list(&incomplete, ", ")
        ));
    }
    notes
}

/// Returns the first [`MAX_SHOWN`] messages, and a line that counts the rest.
fn abridge(mut messages: impl ExactSizeIterator<Item = String>) -> Vec<String> {
    let mut shown: Vec<String> = messages.by_ref().take(MAX_SHOWN).collect();
    shown.extend((messages.len() > 0).then(|| format!("{} more differences are not listed", messages.len())));
    shown
}

/// Returns the nodes that differ from the largest group of equal nodes. If two groups are the largest, all nodes differ.
fn differences(answers: &[(NodeId, Rack, Answer)]) -> BTreeMap<NodeId, BTreeMap<Section, Difference>> {
    let mut aspects = BTreeMap::<_, BTreeMap<u32, BTreeSet<(NodeId, &str)>>>::new();
    for (node, _, answer) in answers {
        let Answer::Report(report) = answer else { continue };
        for Setting { kind, name, aspect, digest } in &report.settings {
            aspects
                .entry((kind, name, aspect))
                .or_default()
                .entry(*digest)
                .or_default()
                .insert((*node, &report.name));
        }
    }
    let mut differences = BTreeMap::<NodeId, BTreeMap<Section, Difference>>::new();
    for ((kind, name, aspect), groups) in aspects {
        let mut groups: Vec<_> = groups.into_values().collect();
        groups.sort_by_key(|group| Reverse(group.len()));
        let [largest, second, ..] = &groups[..] else { continue };
        let names = [largest, second].map(|group| {
            list(&group.iter().map(|(node, name)| label(*node, name)).collect::<Vec<_>>(), ", ")
        });
        let minorities = groups[1..].iter().flatten().map(|(node, _)| (*node, &names[0]));
        let tied =
            largest.iter().filter(|_| largest.len() == second.len()).map(|(node, _)| (*node, &names[1]));
        for (node, others) in minorities.chain(tied) {
            let difference = differences.entry(node).or_default().entry((kind.clone(), name.clone()));
            let new = || Difference { aspects: Vec::new(), others: others.clone() };
            difference.or_insert_with(new).aspects.push(aspect.clone());
        }
    }
    differences
}

fn list(items: &[String], separator: &str) -> String {
    match items.split_at(items.len().min(MAX_NAMED)) {
        (named, []) => named.join(separator),
        (named, rest) => format!("{} and {} more", named.join(separator), rest.len()),
    }
}

#[cfg(test)]
mod tests {
    use node_part::report::Report;

    use super::super::Fleet;
    use super::*;

    /// Each letter is the value of a setting at one node. A node with `-` reports none.
    fn fleet(kind: &str, values: &str) -> Fleet {
        let answer = |(node, value)| {
            let settings = Vec::from_iter((value != '-').then(|| Setting::new(kind, "web", "x", &value)));
            (node, Rack::default(), Answer::Report(Report { settings, ..Report::default() }))
        };
        Fleet::new(NodeId::FIRST, (1..).filter_map(NodeId::new).zip(values.chars()).map(answer).collect())
    }

    #[test]
    fn nodes_outside_the_largest_group_are_degraded() {
        for (values, expected) in
            [("aa-", ""), ("aba--", "2"), ("ab-", "12"), ("abcc", "12"), ("aabbc", "12345")]
        {
            let unwell = fleet("pool", values).nodes.into_iter().filter(|node| node.health.is_unwell());
            assert_eq!(
                unwell.map(|node| node.name.replace("node ", "")).collect::<String>(),
                expected,
                "{values}"
            );
        }
        let problem = &fleet("route", "baaaaa").nodes[0].problems[0];
        assert!(
            problem.starts_with("route `web` differs from that of node 2, node 3, node 4 and 2 more in: x.")
        );
    }

    #[test]
    fn settings_and_differences_beyond_the_limits_are_mentioned() {
        let answer = |(node, pools): (NodeId, u32)| {
            let settings =
                (0..pools).map(|pool| Setting::new("pool", &pool.to_string(), "x", &pools)).collect();
            (node, Rack::default(), Answer::Report(Report { settings, ..Report::default() }.bounded()))
        };
        let fleet =
            Fleet::new(NodeId::FIRST, (1..).filter_map(NodeId::new).zip([10, 9999]).map(answer).collect());
        assert_eq!(fleet.nodes[0].problems[MAX_SHOWN..], ["2 more differences are not listed"]);
        assert!(fleet.notes[0].starts_with("not all pools, routes and origins of node 2 are compared"));
    }

    #[test]
    fn an_origin_that_differs_is_named_and_its_node_stays_healthy() {
        let fleet = fleet("origin", "aba");
        assert_eq!(fleet.notes, ["origin `web` of node 2 differs from that of node 1, node 3 in: x"]);
        assert!(fleet.nodes.iter().all(|node| !node.health.is_unwell()));
    }
}
