//! Files as people type, paste and split them.

use std::assert_matches;

use node_part::config::Document;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::{Config, FLEET, parse, problems};

#[test]
fn short_spellings_mean_the_same() {
    let text = "[embedded]\nlisten = \"localhost:${NO_SUCH_PORT:-7}\"\nclients = [\"10.0.0.5\", \"::1\"]\npassword_file = '/${A}'\n";
    let embedded = parse(text).config.unwrap().memcached.embedded.unwrap();
    assert_eq!(
        format!("{:?}", (embedded.listen, embedded.clients, embedded.password_file.unwrap())),
        "(127.0.0.1:7, [10.0.0.5/32, ::1/128], \"/${A}\")"
    );
    assert_eq!(problems(include_str!("../../../../ops/container/node.toml")), [""; 0]);
}

#[test]
fn one_network_needs_no_list() {
    let embedded = parse("[embedded]\nclients = \"10.0.0.5\"\n").config.unwrap().memcached.embedded;
    assert_eq!(format!("{:?}", embedded.unwrap().clients), "[10.0.0.5/32]");
    assert_eq!(problems("[embedded]\nclients = \"10.0.0.5, 10.0.0.6\"\n").len(), 1);
}

#[test]
fn a_text_that_only_looks_like_a_variable_stays() {
    let text = "[embedded]\npassword_file = \"/${no_such_name}/${a.b:-c}\"\n";
    let embedded = parse(text).config.unwrap().memcached.embedded.unwrap();
    assert_eq!(embedded.password_file.unwrap().to_str(), Some("/${no_such_name}/${a.b:-c}"));
    assert_matches!(&problems(text)[..], [only] if only.contains("warning: the environment variable `no_such_name`"));
}

#[test]
fn the_cause_of_a_mistake_is_named() {
    for (line, cause) in [
        ("memory =\u{a0}\"1GiB\"", "2:9: error: found a no-break space (U+00A0)"),
        ("memory = “1GiB”", "2:10: error: found a curly quote"),
        ("clients = [\"10.0.0.5\u{200b}\"]", "2:21: error: found an invisible character"),
        ("clients = [\"0.0.0.0\"]", "all addresses are `0.0.0.0/0`"),
        ("memory = \"${NO_SUCH_SIZE}\"", "`NO_SUCH_SIZE` is not set"),
        ("[telemetry]\nlog = \"verbose\"", "`verbose` is not a valid log level"),
        ("[content]\nlisten = \"0.0.0.0:11211\"", "both listen on 127.0.0.1:11211"),
    ] {
        let found = problems(&format!("[embedded]\n{line}\n")).join("\n");
        assert!(found.contains(cause) && !found.contains("= []"), "{line}: {found}");
    }
}

#[test]
fn further_files_add_to_the_first_and_replace_nothing() {
    let other =
        "[[pool]]\nname = \"other\"\nlisten = \"127.0.0.1:1\"\nserver = [{ name = \"10.0.0.1:1\" }]\n";
    let document = Document::parse_all([("a", FLEET), ("b", other), ("c", "[proxy]\nthreads = 3\n")]);
    assert_eq!(memcached_part::config::Config::read(&document, None).pools.len(), 2);
    let found: Vec<String> = document.finish().iter().map(ToString::to_string).collect();
    assert_eq!(found, ["c:2:1: error: `threads` is set in a already\n  remedy: remove one of them"]);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn each_problem_has_a_line_of_its_file(
        texts in prop::collection::vec(r#"(\[node\]|\[\[pool\]\]|name = |"|\$\{|:-|\}|\x00|“|\xa0|\n){0,20}"#, 1..4),
    ) {
        let document = Document::parse_all(texts.iter().map(|text| (text.as_str(), text.as_str())));
        Config::read(&document);
        prop_assert!(document.finish().iter().all(|problem| problem.line <= problem.file.split('\n').count()));
    }
}
