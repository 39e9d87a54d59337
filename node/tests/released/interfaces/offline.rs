//! Interfaces that need no running node: commands, the configuration, environment variables, the chart's values and the roles' variables.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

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
    let (section, key) = path.rsplit_once('.').unwrap();
    let array = format!("[[{section}]]");
    let header = if page.contains(&array) { array } else { format!("[{section}]") };
    let problems = |word: &str| -> BTreeSet<String> {
        let file = folder.join("word.toml");
        fs::write(&file, format!("{header}\n{key} = \"{word}\"\n")).unwrap();
        let output = Command::new(SMARTSWITCH).args(["check", "--json"]).arg(file).output().unwrap();
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        let of_key = report["problems"].as_array().unwrap().iter().filter(|problem| problem["line"] == 2);
        of_key.map(|problem| problem["remedy"].to_string()).collect()
    };
    !problems("nonsense").is_subset(&problems(word))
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
        let names = specs.lines().filter_map(|line| line.strip_prefix("      ")?.strip_suffix(':'));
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
