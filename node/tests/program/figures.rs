//! The figures that a node shows of its pools: one for each server and each hot key, however many threads there are.

use std::collections::BTreeSet;
use std::io::BufReader;

use crate::support::fleet::Fleet;
use crate::support::{ask_line, line, wait};
use serde_json::Value;

/// Lets 16 clients ask for each of `keys`, so that each thread of the node has some of them.
fn read_all(fleet: &Fleet, keys: &[String]) {
    for _ in 0..16 {
        let mut client = BufReader::new(fleet.node.connect());
        for key in keys {
            let mut reply = ask_line(&mut client, &format!("get {key}\r\n"));
            while reply != "END\r\n" {
                assert_ne!(reply, "", "the connection was closed");
                reply = line(&mut client);
            }
        }
    }
}

#[test]
fn a_key_stands_once_among_the_hot_keys() {
    let fleet = Fleet::start("hot-once", 1, "coherence = 'node'\nhot_threshold = 2");
    let keys: Vec<String> = (0..12).map(|number| format!("product:{number}")).collect();
    for key in &keys {
        assert_eq!(fleet.node.ask(&format!("set {key} 0 0 1\r\n1\r\n")), "STORED\r\n");
    }
    let shown = wait("all hot keys to be shown", || {
        read_all(&fleet, &keys);
        let status = fleet.node.status();
        let shown = status["pools"][0]["hot_keys"].as_array().unwrap().clone();
        (shown.len() >= keys.len()).then_some(shown)
    });
    let names: BTreeSet<&str> = shown.iter().map(|hot| hot["key"].as_str().unwrap()).collect();
    assert_eq!((names.len(), shown.len()), (keys.len(), keys.len()), "{shown:?}");
}

#[test]
fn a_pool_without_a_cache_names_the_key_that_is_hot_now() {
    let fleet = Fleet::start("hot-now", 1, "");
    let shown = || fleet.node.status()["pools"][0]["hot_keys"].as_array().unwrap().clone();
    let hot = wait("the key to be shown", || {
        read_all(&fleet, &["<b>é".to_owned()]);
        shown().pop()
    });
    assert_eq!(hot["key"], r"<b>\xc3\xa9");
    assert_eq!((hot["hits"].as_u64(), hot["server_share"].as_f64()), (Some(0), Some(1.0)));
    assert!(hot["reads_per_second"].as_f64().unwrap() > 0.0, "{hot}");
    wait("the key to leave", || shown().is_empty().then_some(()));
}

#[test]
fn a_pool_without_coherence_says_that_its_cache_would_pay() {
    let fleet = Fleet::start("would-pay", 1, "");
    let note = wait("the note", || {
        read_all(&fleet, &vec!["front-page".to_owned(); 20]);
        let status = fleet.node.status();
        let notes = status["parts"].as_array()?.iter().filter_map(|part| part["notes"].as_array());
        notes.flatten().find(|note| note.to_string().contains("no cache")).cloned()
    });
    let note = note.as_str().unwrap();
    assert!(
        note.contains("hot key front-page gets ") && note.contains("if all writes pass this node"),
        "{note}"
    );
    assert_eq!(fleet.node.status()["pools"][0]["counters"]["hits"], 0);
}

/// The samples of a metric, with their labels.
fn samples(fleet: &Fleet, metric: &str) -> Vec<(String, f64)> {
    let (_, metrics) = fleet.node.http("/metrics");
    let samples = metrics.lines().filter_map(|line| line.strip_prefix(metric)?.split_once(' '));
    samples.map(|(labels, value)| (labels.to_owned(), value.parse().unwrap())).collect()
}

#[test]
fn a_server_has_one_figure_for_all_threads() {
    let fleet = Fleet::start("one-figure", 2, "");
    let keys = fleet.key_of_each();
    let requests = || samples(&fleet, "smartswitch_server_requests_total");
    let before = requests();
    read_all(&fleet, &keys[1..]);
    let server = |index: usize| format!("{{pool=\"web\",server=\"mc{index}\"}}");
    assert_eq!(requests(), [(server(0), before[0].1), (server(1), before[1].1 + 16.0)]);
    let answers = samples(&fleet, "smartswitch_proxy_server_answer_seconds_count");
    assert_eq!(answers, requests(), "all requests were answered");

    let top: Value = serde_json::from_str(&fleet.node.run("top --once --json", 0)).unwrap();
    let servers = top["status"]["pools"][0]["servers"].as_array().unwrap();
    let shown: Vec<_> = servers.iter().map(|server| (&server["name"], server["requests"].as_f64())).collect();
    assert_eq!(shown, [(&"mc0".into(), Some(before[0].1)), (&"mc1".into(), Some(before[1].1 + 16.0))]);
    assert_eq!(top["rates"]["servers"].as_object().unwrap().len(), 2);
}
