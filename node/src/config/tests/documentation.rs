//! Compares the documents for users with what the program reads.

use std::collections::BTreeSet;

use super::parse;
use crate::cli::CONFIGURATION;
use crate::config::Config;
use node_part::config::Document;

/// Documents with complete configurations as examples.
const GUIDES: [(&str, &str); 18] = [
    ("docs/kernel-tcp.md", include_str!("../../../../docs/kernel-tcp.md")),
    ("docs/interface.md", include_str!("../../../../docs/interface.md")),
    ("docs/certificates.md", include_str!("../../../../docs/certificates.md")),
    ("docs/shared-configuration.md", include_str!("../../../../docs/shared-configuration.md")),
    ("docs/intercept.md", include_str!("../../../../docs/intercept.md")),
    ("docs/web.md", include_str!("../../../../docs/web.md")),
    ("docs/buckets.md", include_str!("../../../../docs/buckets.md")),
    ("README.md", include_str!("../../../../README.md")),
    ("docs/content.md", include_str!("../../../../docs/content.md")),
    ("docs/pools.md", include_str!("../../../../docs/pools.md")),
    ("docs/routes.md", include_str!("../../../../docs/routes.md")),
    ("docs/packet-path.md", include_str!("../../../../docs/packet-path.md")),
    ("docs/filters.md", include_str!("../../../../docs/filters.md")),
    ("docs/functions.md", include_str!("../../../../docs/functions.md")),
    ("docs/fleet.md", include_str!("../../../../docs/fleet.md")),
    ("docs/joining.md", include_str!("../../../../docs/joining.md")),
    ("docs/hdfs.md", include_str!("../../../../docs/hdfs.md")),
    ("docs/kafka.md", include_str!("../../../../docs/kafka.md")),
];

/// The sections that a `[[filter]]` needs.
const FILTER_SETUP: &str = "[node]\naddress = '10.0.1.9/24'\n[dataplane]\ncores = [1]\ninterface = 'eth0'\n";
/// The sections of a node that has joined a fleet.
const FLEET_SETUP: &str = "[fabric]\nlisten = '10.0.1.9:6364'\nca = '/ca.crt'\ncertificate = '/node.crt'\nkey = '/node.key'\n\
    peer = [{ id = '2', address = '10.0.1.8:6364' }]\n[directory]\n";

/// The TOML blocks of a Markdown document.
fn blocks(document: &str) -> impl Iterator<Item = &str> {
    document.split("```toml\n").skip(1).filter_map(|block| block.split("```").next())
}

/// The lines of all blocks in `docs/configuration.md`.
fn lines() -> impl Iterator<Item = &'static str> {
    blocks(CONFIGURATION).flat_map(str::lines)
}

/// `pool.server` for the line `[[pool.server]]`.
fn section(line: &str) -> Option<&str> {
    line.strip_prefix('[')?.trim_start_matches('[').split(']').next()
}

/// `vip` for the lines `vip = "10.0.0.100"` and `# vip = "10.0.0.100"`.
fn key(line: &str) -> Option<&str> {
    let (key, _) = line.trim_prefix("# ").split_once(" = ")?;
    key.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_').then_some(key)
}

/// The configuration that `text` describes, with its defaults.
fn config(text: &str) -> String {
    let document = Document::parse("configuration.md", text);
    let parts: Vec<_> = crate::parts::all().iter().map(|kind| kind.read(&document)).collect();
    format!("{:#?}", (Config::read(&document), parts))
}

#[test]
fn the_document_has_the_keys_that_the_program_reads() {
    // Every section gets an unknown key. The errors about them list the keys that the program reads there.
    let mut text = String::from("\"?\" = 0\n");
    let mut documented = BTreeSet::new();
    let mut inside = "";
    for line in lines() {
        text += &format!("{line}\n");
        if let Some(section) = section(line) {
            inside = section;
            documented.insert(section.to_owned());
            text += "\"?\" = 0\n";
        } else if let Some(key) = key(line) {
            documented.insert(format!("{inside}.{key}"));
        }
    }
    let mut read = BTreeSet::new();
    for problem in parse(&text).problems {
        let Some(keys) = problem.remedy.strip_prefix("known here: ") else { continue };
        let place = problem.message.strip_prefix("unknown key `?` in ").and_then(section);
        let prefix = place.map(|place| format!("{place}.")).unwrap_or_default();
        read.extend(keys.split(", ").map(|key| format!("{prefix}{key}")));
    }
    let missing: Vec<_> = read.difference(&documented).collect();
    assert!(missing.is_empty(), "add these keys to docs/configuration.md: {missing:?}");
    let gone: Vec<_> = documented.difference(&read).collect();
    assert!(gone.is_empty(), "remove these keys from docs/configuration.md: {gone:?}");
}

#[test]
fn the_document_shows_the_defaults() {
    // The default of `sample` applies after the environment, so `telemetry::destination` has its test.
    let all: String =
        lines().filter(|line| key(line) != Some("sample")).map(|line| format!("{line}\n")).collect();
    let is_needed = |line: &&str| section(line).is_some() || line.contains("# Required");
    let needed: String = lines().filter(is_needed).map(|line| format!("{line}\n")).collect();
    for (documented, real) in config(&all).lines().zip(config(&needed).lines()) {
        assert_eq!(documented, real);
    }
}

#[test]
fn the_examples_in_the_guides_are_valid() {
    for (file, text) in GUIDES {
        assert!(blocks(text).next().is_some(), "{file} has no example");
        for block in blocks(text) {
            // An example of a filter alone omits the packet path.
            let start = if block.starts_with("[[filter]]") { FILTER_SETUP } else { "" };
            // An example for a fleet omits what `init` or `join` has written.
            let end = if block.contains("coherence = \"fabric\"") { FLEET_SETUP } else { "" };
            assert_eq!(parse(&format!("{start}{block}{end}")).problems, [], "{file}: {block}");
        }
    }
}

#[test]
fn the_first_origin_of_each_guide_revalidates_each_request() {
    for (file, text) in GUIDES {
        let Some(block) = blocks(text).find(|block| block.contains("[[origin]]")) else { continue };
        for key in [
            "honor_max_age",
            "remember_s",
            "permission_folders",
            "stale_if_error",
            "grace_s",
            "trust_peers",
            "shared",
        ] {
            assert!(!block.contains(&format!("\n{key} = ")), "the first example of {file} has `{key}`");
        }
    }
}
