//! Interfaces that need no running node: commands, the configuration, environment variables, the chart's values and the roles' variables.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use node_join::release::ADDITIONS;
use serde_json::Value;

use super::{assert_found, listed, of_kind};
use crate::released::run;
use crate::support::{SMARTSWITCH, fresh_directory, said};

/// The kinds of lines that this module checks.
pub(super) const KINDS: [&str; 9] =
    ["ansible ", "argument ", "chart ", "command ", "default ", "flag ", "key ", "variable ", "word "];

#[test]
fn released_commands_and_settings_exist() {
    let folder = fresh_directory();
    let page = run(&folder, "help config");
    let mut found = keys(&page);
    for command in of_kind("command smartswitch") {
        found.extend(options(&format!("smartswitch{command}"), &run(&folder, &format!("{command} --help"))));
    }
    for choice in of_kind("word ") {
        let (key, word) = choice.split_once(' ').unwrap();
        if is_choice(&folder, &page, key, word) {
            found.insert(format!("word {choice}"));
        }
    }
    found.extend(variables(&folder));
    found.extend(role_variables());
    let schema = serde_json::from_str(&chart_file("values.schema.json")).unwrap();
    chart_values(&schema, &schema, "", &mut found);
    fs::remove_dir_all(folder).unwrap();
    let mut expected = listed();
    expected.retain(|line| KINDS.iter().any(|kind| line.starts_with(kind)));
    assert_found(&expected, &found);
}

#[test]
fn each_key_and_value_that_an_older_peer_rejects_is_listed_with_its_release() {
    let folder = fresh_directory();
    let page = run(&folder, "help config");
    let mut lines = Vec::new();
    for line in keys(&page) {
        let Some(path) = line.strip_prefix("key ") else { continue };
        if ["origin.", "pool.", "route."].iter().any(|list| path.starts_with(list)) {
            let words = choices(&folder, &page, path);
            // The only word of a key is as old as the key, and no release lists it.
            if words.len() > 1 {
                lines.extend(words.iter().map(|word| format!("word {path} {word}")));
            }
            lines.push(line);
        }
    }
    fs::remove_dir_all(folder).unwrap();
    let released = listed();
    let added = lines.iter().filter(|line| !released.contains(*line));
    let expected = BTreeSet::from_iter(added.map(|line| format!("{line} {}", env!("CARGO_PKG_VERSION"))));
    let additions = ADDITIONS.iter().map(|addition| match addition.word {
        Some(word) => format!("word {} {word} {}", addition.path, addition.release),
        None => format!("key {} {}", addition.path, addition.release),
    });
    assert_eq!(additions.collect::<BTreeSet<_>>(), expected, "change ADDITIONS in node/join/src/release.rs");
}

#[test]
fn the_chart_has_the_version_of_the_binary() {
    let chart = chart_file("Chart.yaml");
    for key in ["version", "appVersion"] {
        assert!(chart.contains(&format!("\n{key}: {}\n", env!("CARGO_PKG_VERSION"))), "{key} in: {chart}");
    }
}

/// Lists the keys and defaults on the page of `help config`. Another test compares that page with what the binary reads.
fn keys(page: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut section = "";
    for line in page.lines() {
        if line.starts_with('[') {
            section = line.trim_start_matches('[').split(']').next().unwrap();
        }
        let Some((key, value)) = line.trim_start_matches("# ").split_once(" = ") else { continue };
        found.insert(format!("key {section}.{key}"));
        if !line.starts_with('#') {
            found.insert(format!("default {section}.{key} {}", value.split(" #").next().unwrap().trim()));
        }
    }
    found
}

/// Lists a command with the arguments and flags in its help.
fn options(command: &str, help: &str) -> Vec<String> {
    let arguments = help.lines().filter(|line| line.starts_with("Usage:")).flat_map(str::split_whitespace);
    let flags =
        help.lines().flat_map(|line| line.split_whitespace().take_while(|word| word.starts_with('-')));
    let flags = flags.map(|flag| format!("flag {command} {}", flag.trim_end_matches(',')));
    arguments
        .map(|word| format!("argument {command} {word}"))
        .chain(flags)
        .chain([format!("command {command}")])
        .collect()
}

/// Returns whether the configuration key `path` accepts the value `word`.
///
/// A file with only this key may have unrelated errors. So `word` is accepted if it avoids an error that an invalid value causes.
fn is_choice(folder: &Path, page: &str, path: &str, word: &str) -> bool {
    !remedies(folder, page, path, "nonsense").is_subset(&remedies(folder, page, path, word))
}

/// Returns the words that the configuration key `path` accepts. `check` lists them for an invalid value.
fn choices(folder: &Path, page: &str, path: &str) -> Vec<String> {
    let remedies = remedies(folder, page, path, "nonsense");
    let list =
        remedies.iter().find_map(|remedy| remedy.split_once("give one of ")).map_or("", |(_, list)| list);
    list.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

/// Returns the remedies that `check` gives for the key `path` with the value `word`, in a file without other keys.
fn remedies(folder: &Path, page: &str, path: &str, word: &str) -> BTreeSet<String> {
    let (section, key) = path.rsplit_once('.').unwrap();
    let array = format!("[[{section}]]");
    let header = if page.contains(&array) { array } else { format!("[{section}]") };
    let file = folder.join("word.toml");
    fs::write(&file, format!("{header}\n{key} = \"{word}\"\n")).unwrap();
    let output = Command::new(SMARTSWITCH).args(["check", "--json"]).arg(file).output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let of_key = report["problems"].as_array().unwrap().iter().filter(|problem| problem["line"] == 2);
    of_key.map(|problem| problem["remedy"].to_string()).collect()
}

/// Lists the uses of environment variables. A variable is read if a wrong value is an error.
fn variables(folder: &Path) -> Vec<String> {
    fs::create_dir(folder.join("conf.d")).unwrap();
    fs::write(folder.join("node.toml"), "[embedded]\nmemory = \"${SIZE:-64MiB}\"\n").unwrap();
    fs::write(folder.join("conf.d/more.toml"), "[node]\nid = \"${ID:-1}\"\n").unwrap();
    let check = || {
        let mut command = Command::new(SMARTSWITCH);
        command.args(["check", "--text-only"]).arg(folder.join("node.toml"));
        command
    };
    said(&mut check(), 0);
    let is_read = |usage: &String| {
        let name = match usage.as_str() {
            "${NAME} in node.toml" => "SIZE",
            "${NAME} in conf.d" => "ID",
            name => name,
        };
        !check().env(name, "nonsense").output().unwrap().status.success()
    };
    of_kind("variable ").into_iter().filter(is_read).map(|usage| format!("variable {usage}")).collect()
}

/// Lists the options in the `argument_specs.yml` of each Ansible role.
fn role_variables() -> Vec<String> {
    let mut found = Vec::new();
    for role in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../ops/ansible/roles")).unwrap() {
        let specs = fs::read_to_string(role.unwrap().path().join("meta/argument_specs.yml")).unwrap();
        // The options are the keys on the fourth level.
        let names = specs.lines().filter_map(|line| line.strip_circumfix("      ", ':'));
        found.extend(names.map(|name| format!("ansible variable {name}")));
    }
    found
}

fn chart_file(name: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../ops/helm").join(name)).unwrap()
}

/// Adds the values and choices that `schema`, a part of `root`, accepts below `path`.
fn chart_values(root: &Value, schema: &Value, path: &str, found: &mut BTreeSet<String>) {
    let schema = match schema["$ref"].as_str() {
        Some(reference) => root.pointer(reference.trim_start_matches('#')).unwrap(),
        None => schema,
    };
    for word in schema["enum"].as_array().into_iter().flatten().filter_map(Value::as_str) {
        found.insert(format!("chart word {path} {word}"));
    }
    let named =
        schema["properties"].as_object().into_iter().flatten().map(|(key, inner)| (key.as_str(), inner));
    for (key, inner) in named.chain([("*", &schema["additionalProperties"])]) {
        if inner.is_object() {
            found.insert(format!("chart value {path}.{key}"));
            chart_values(root, inner, &format!("{path}.{key}"), found);
        }
    }
}
