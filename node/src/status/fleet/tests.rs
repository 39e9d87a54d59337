use node_part::report::{MAX_BYTES, Transfer, Upstream};
use test_kit::random::Random;

use super::*;

fn id(number: u64) -> NodeId {
    NodeId::new(number).unwrap()
}

fn reader(sources: [u64; 2]) -> Report {
    let files = Traffic { requests: 1, served_bytes: 100, origin_bytes: 25, ..Traffic::default() };
    let transfer =
        Transfer { label: "/a".to_owned(), length: 100, position: 50, sources, ..Transfer::default() };
    Report { traffic: [("files".to_owned(), files)].into(), transfers: vec![transfer], ..Report::default() }
}

/// Returns the fleet of the nodes 1, 2, 3 and so on. Those with odd ids are in one zone.
fn fleet(answers: impl IntoIterator<Item = Answer>) -> Fleet {
    let rack = |number: u64| format!("site/row{}/r{number}", number % 2).parse().unwrap();
    Fleet::new(id(1), (1..).zip(answers).map(|(number, answer)| (id(number), rack(number), answer)).collect())
}

#[test]
fn unwell_nodes_and_their_zones_come_first() {
    let degraded = Report { problems: vec!["content: no disk".to_owned()], ..reader([0; 2]) };
    let answers =
        [Answer::Report(reader([0; 2])), Answer::Report(Report::default()), Answer::Report(degraded)];
    let fleet = fleet(answers.into_iter().chain([Answer::Silent("late".to_owned()), Answer::Down]));
    let names: Vec<&str> = fleet.nodes.iter().map(|node| &*node.name).collect();
    assert_eq!(names, ["node 5", "node 4", "node 3", "node 2", "node 1"]);
    let zones: Vec<_> = fleet.zones.iter().map(|zone| (&*zone.name, zone.nodes, zone.unwell)).collect();
    assert_eq!(zones, [("site/row1", 3, 2), ("site/row0", 2, 1)]);
    assert_eq!(fleet.traffic["files"].spared_bytes(), 150);
    assert_eq!(text::summary(&fleet)[0], "nodes: healthy (2), degraded (1), down (1), silent (1)");
}

#[test]
fn a_node_that_serves_bytes_and_keys_has_both_hit_ratios() {
    let mut report = reader([0; 2]);
    report.traffic.insert("memcached".to_owned(), Traffic { lookups: 10, hits: 9, ..Traffic::default() });
    let rows = text::nodes(&[&fleet([Answer::Report(report)]).nodes[0]]);
    assert!(rows[1].contains("75.0 % of bytes, 90.0 % of keys"), "{rows:?}");
}

#[test]
fn an_upstream_that_fails_comes_first_and_once_and_leaves_its_nodes_healthy() {
    let upstream = |name: &str, requests, problem: Option<&str>| Upstream {
        kind: "origin".to_owned(),
        name: name.to_owned(),
        traffic: Traffic { requests, ..Traffic::default() },
        problem: problem.map(node_part::right::private),
    };
    let report = |problem| Report {
        upstreams: vec![upstream("busy", 9, None), upstream("dead", 1, problem)],
        ..Report::default()
    };
    let fleet = fleet([Some("slow"), None, Some("gone"), Some("gone")].map(report).map(Answer::Report));
    let rows = Vec::from_iter(fleet.upstreams.iter().map(|row| (&*row.name, row.traffic.requests)));
    assert_eq!(rows, [("dead", 4), ("busy", 36)]);
    let lines = text::summary(&fleet.clone().redacted(Right::Change));
    assert_eq!(
        lines[..3],
        ["OUTAGE: gone", "  at 3 of 4 nodes: node 1, node 3, node 4", "nodes: healthy (4)"]
    );
    assert!(!serde_json::to_string(&fleet.redacted(Right::Monitor)).unwrap().contains("gone"));
}

#[test]
fn a_tree_has_the_origin_and_holders_as_roots() {
    let fleet = fleet([[0, 0], [1, 3], [2, 2], [9, 9]].map(reader).map(Answer::Report));
    let lines = text::summary(&fleet);
    let tree = [
        "transfer of /a (100 B), readers: 4",
        "  origin",
        "    node 1: 50.0 % at 0 B/s",
        "      node 2: 50.0 % at 0 B/s, half from node 3",
        "        node 3: 50.0 % at 0 B/s",
        "  0000000000000009",
        "    node 4: 50.0 % at 0 B/s",
    ];
    assert_eq!(lines[lines.len() - tree.len()..], tree);
}

#[test]
fn any_sources_give_a_tree_with_each_reader_once() {
    for seed in 1..200 {
        let mut random = Random::new(seed);
        let count = 1 + random.below(60);
        let mut source = || random.below(count + 3) as u64;
        let fleet = fleet((0..count).map(|_| Answer::Report(reader([source(), source()]))));
        let branches = &fleet.transfers[0].branches;
        assert_eq!(branches.iter().filter(|branch| branch.progress.is_some()).count(), count, "seed {seed}");
        for (index, branch) in branches.iter().enumerate() {
            let below = branches[index + 1..].iter().take_while(|next| next.depth > branch.depth).count();
            assert_eq!(branch.below, below, "seed {seed}");
        }
    }
}

#[test]
fn a_damaged_report_is_refused_or_shown() {
    let max = u64::MAX.to_string();
    let pieces = ["", "0", "-1", "1e999", &max, "\"", "\\u001b", "[", "}", "null", "é"];
    let valid = reader([0, 2]).encode();
    let mut accepted = 0;
    for seed in 1..3000 {
        let (mut random, mut bytes) = (Random::new(seed), valid.clone());
        let start = random.below(bytes.len() - 3);
        bytes.splice(start..start + random.below(4), random.choose(&pieces).bytes());
        let Ok(report) = Report::decode(&bytes) else { continue };
        assert!(report.clone().encode().len() <= MAX_BYTES, "seed {seed}");
        assert!(
            !text::summary(&fleet([report.clone(), report].map(Answer::Report))).is_empty(),
            "seed {seed}"
        );
        accepted += 1;
    }
    assert!(accepted > 100, "{accepted}");
}

#[test]
fn a_monitor_sees_no_data_of_other_nodes() {
    let problem = format!("content: the pin of {} fails", node_part::right::private("/a/b"));
    let fleet = fleet([Answer::Report(Report { problems: vec![problem], ..reader([0; 2]) })]);
    let [full, redacted] = [Right::Change, Right::Monitor].map(|right| fleet.clone().redacted(right));
    assert_eq!(
        [&full.nodes[0].problems[0], &full.transfers[0].label],
        ["content: the pin of /a/b fails", "/a"]
    );
    let json = serde_json::to_string(&redacted).unwrap();
    assert!(json.contains("content: the pin of (hidden") && !json.contains("/a"), "{json}");
}
