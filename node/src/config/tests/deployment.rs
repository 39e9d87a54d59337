//! Compares the Helm chart's schema and the Ansible filter with the keys and values that the node reads.
//!
//! The node's side comes from its own error messages, which list the known keys, and the words or bounds of each key.

use std::collections::BTreeSet;

use node_part::config::{Problem, Severity};
use regex_lite::Regex;
use serde_json::{Value, json};

use super::parse;
use crate::cli::CONFIGURATION;

const SCHEMA: &str = include_str!("../../../../ops/helm/values.schema.json");
const FILTER: &str =
    include_str!("../../../../ops/ansible/roles/node/filter_plugins/smartswitch_inventory.py");
/// The JSON pointer to the keys of an origin in the schema.
const ORIGIN_KEYS: &str = "/definitions/origin/properties";
/// Maximum number of differences that a failure lists for one key.
const MAX_MESSAGES: usize = 10;

/// The keys of `[[origin]]` that the chart lacks on purpose, each with the reason.
const NOT_IN_CHART: [(&str, &str); 7] = [
    ("name", "the name is the origin's key in `origins`"),
    ("listen", "`port` replaces it, because the Service needs the port"),
    ("registries", "the values `registries` and `publicRegistries` replace it"),
    ("fleet", "each cache gets the same file"),
    ("path", "the pods mount no folder to serve"),
    ("tls", "the pods mount no certificate for clients"),
    ("intercept", "the pods have no packet path"),
];
/// The keys of an origin that the chart's templates translate, so that no node sees them.
const ONLY_IN_CHART: [&str; 1] = ["port"];

/// The values of a key, as the node describes them.
#[derive(Debug, PartialEq)]
enum Domain {
    Words(Vec<String>),
    Integers { least: i64, most: i64 },
    Boolean,
    Size,
    List,
    Table,
    Text,
}

/// A key of the node's configuration.
struct Key {
    name: String,
    /// The lines before the key. They end in its section.
    context: &'static str,
}

impl Key {
    fn of_origin(name: &str) -> Self {
        let context = match name {
            "url" => "[content]\n[[origin]]\n",
            // `node_names` needs this `host`.
            "node_names" => "[content]\n[[origin]]\nurl = 'http://a.example'\nhost = 'client'\n",
            _ => "[content]\n[[origin]]\nurl = 'http://a.example'\n",
        };
        Self { name: name.to_owned(), context }
    }

    /// Returns the first error in the key's own line. Errors about a combination of keys are in the line of the section.
    fn error(&self, value: &str) -> Option<Problem> {
        let text = format!("{}{} = {value}\n", self.context, self.name);
        let line = text.lines().count();
        parse(&text)
            .problems
            .into_iter()
            .find(|problem| problem.severity == Severity::Error && problem.line == line)
    }

    /// JSON's texts, numbers and lists are valid TOML too.
    fn accepts(&self, value: &Value) -> bool {
        self.error(&value.to_string()).is_none()
    }

    fn domain(&self) -> Domain {
        // No key takes a date, so the remedy says what the key does take.
        let remedy = self.error("1970-01-01").unwrap().remedy;
        if let Some(words) = remedy.strip_prefix("give one of ") {
            return Domain::Words(words.split(", ").map(|word| word.trim_matches('`').to_owned()).collect());
        }
        if let Some(bounds) = remedy.strip_prefix("give a whole number from ") {
            let (least, most) = bounds.split_once(" to ").unwrap();
            return Domain::Integers { least: least.parse().unwrap(), most: most.parse().unwrap() };
        }
        match remedy.as_str() {
            "give `true` or `false`" => Domain::Boolean,
            remedy if remedy.starts_with("give a size") => Domain::Size,
            remedy if remedy.ends_with(" in [ ]") => Domain::List,
            remedy if remedy.ends_with(" and its keys below") => Domain::Table,
            _ => Domain::Text,
        }
    }
}

fn origin_keys() -> BTreeSet<String> {
    let remedy = Key::of_origin("'?'").error("0").unwrap().remedy;
    remedy.strip_prefix("known here: ").unwrap().split(", ").map(str::to_owned).collect()
}

/// Returns the value that docs/configuration.md shows for a key of `[[origin]]`.
fn documented_value(key: &str) -> Value {
    let lines = CONFIGURATION.lines().skip_while(|line| !line.starts_with("[[origin]]"));
    let mut lines = lines.map(|line| line.trim_start_matches("# "));
    let line = lines.find(|line| line.starts_with(&format!("{key} = "))).unwrap();
    serde_json::to_value(&line.parse::<toml::Table>().unwrap()[key]).unwrap()
}

/// Returns sizes and shares in many spellings, right and wrong.
fn sizes() -> Vec<Value> {
    let mut units = vec!["%".to_owned()];
    for prefix in ["", "K", "M", "G", "T", "P", "E"] {
        for suffix in ["", "i", "B", "iB", "ib", "bit", "B/s"] {
            units.push(format!("{prefix}{suffix}"));
            units.push(format!("{prefix}{suffix}").to_lowercase());
        }
    }
    let mut sizes = vec![json!(1 << 20), json!(1_u64 << 40)];
    for number in ["1", "1.5", "020", "100", "2000000", "2000000000"] {
        for unit in &units {
            sizes.push(json!(format!("{number}{unit}")));
            sizes.push(json!(format!(" {number} {unit} ")));
        }
    }
    sizes
}

/// The chart's `values.schema.json`. `make test` has no helm, so this type evaluates the few keywords that the compared values use.
struct Schema(Value);

impl Schema {
    fn read() -> Self {
        Self(serde_json::from_str(SCHEMA).unwrap())
    }

    fn rule(&self, pointer: &str) -> &Value {
        self.0.pointer(pointer).unwrap_or_else(|| panic!("the schema lacks {pointer}"))
    }

    fn origin_keys(&self) -> BTreeSet<String> {
        self.rule(ORIGIN_KEYS).as_object().unwrap().keys().cloned().collect()
    }

    fn accepts(&self, rule: &Value, value: &Value) -> bool {
        rule.as_object().unwrap().iter().all(|(keyword, argument)| match keyword.as_str() {
            "$ref" => self.accepts(self.rule(argument.as_str().unwrap().trim_start_matches('#')), value),
            "anyOf" => argument.as_array().unwrap().iter().any(|rule| self.accepts(rule, value)),
            "enum" => argument.as_array().unwrap().contains(value),
            "type" => argument == type_name(value),
            "minimum" => value.as_f64().is_none_or(|number| number >= argument.as_f64().unwrap()),
            "maximum" => value.as_f64().is_none_or(|number| number <= argument.as_f64().unwrap()),
            "pattern" => value
                .as_str()
                .is_none_or(|text| Regex::new(argument.as_str().unwrap()).unwrap().is_match(text)),
            "items" => value.as_array().into_iter().flatten().all(|item| self.accepts(argument, item)),
            "description" => true,
            other => panic!("add the keyword `{other}` to this function"),
        })
    }

    /// Describes the first values on which the schema's `rule` disagrees with the node's `key`.
    fn differences(&self, rule: &Value, key: &Key) -> Vec<String> {
        let values = match key.domain() {
            Domain::Words(words) => {
                let listed = rule["enum"].as_array().cloned().unwrap_or_default();
                words.into_iter().map(Value::from).chain(listed).chain([json!("nonsense")]).collect()
            }
            Domain::Integers { least, most } => [least - 1, least, most, most + 1].map(Value::from).to_vec(),
            Domain::Boolean => vec![json!(true), json!(false), json!("true")],
            // The templates check the minimum of a size, because a pattern cannot.
            Domain::Size => {
                sizes().into_iter().filter(|size| key.accepts(size)).chain([json!("lots")]).collect()
            }
            Domain::List => vec![documented_value(&key.name), json!([]), json!([1]), json!("text")],
            Domain::Text => vec![documented_value(&key.name), json!(1)],
            Domain::Table => panic!("the templates cannot write the table `{}`", key.name),
        };
        assert!(values.iter().any(|value| key.accepts(value)), "no value of `{}` is valid", key.name);
        let mut messages = Vec::new();
        for value in values {
            match (key.accepts(&value), self.accepts(rule, &value)) {
                (true, false) => messages.push(format!("the chart refuses {} = {value}", key.name)),
                (false, true) => messages.push(format!("the node refuses {} = {value}", key.name)),
                _ => {}
            }
        }
        messages.truncate(MAX_MESSAGES);
        messages
    }
}

fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

#[test]
fn the_chart_has_the_keys_of_an_origin() {
    let mut expected = origin_keys();
    for (key, reason) in NOT_IN_CHART {
        assert!(expected.remove(key), "the node has no key `{key}`, which the chart lacks because {reason}");
    }
    expected.extend(ONLY_IN_CHART.map(str::to_owned));
    let found = Schema::read().origin_keys();
    let missing = Vec::from_iter(expected.difference(&found));
    assert!(missing.is_empty(), "add these keys to values.schema.json, or to NOT_IN_CHART: {missing:?}");
    let unknown = Vec::from_iter(found.difference(&expected));
    assert!(unknown.is_empty(), "remove these keys from values.schema.json: {unknown:?}");
}

#[test]
fn the_chart_accepts_the_values_of_an_origin() {
    let schema = Schema::read();
    let mut differences = Vec::new();
    for name in origin_keys().intersection(&schema.origin_keys()) {
        let key = Key::of_origin(name);
        let rule = schema.rule(&format!("{ORIGIN_KEYS}/{name}"));
        differences.extend(schema.differences(rule, &key));
        if matches!(key.domain(), Domain::Text | Domain::Size) {
            let variable =
                json!(format!("${{UNSET_IN_TESTS:-{}}}", documented_value(name).as_str().unwrap()));
            assert!(key.accepts(&variable), "{name} = {variable}");
            if !schema.accepts(rule, &variable) {
                differences.push(format!("the chart refuses a variable in {name}"));
            }
        }
    }
    assert!(differences.is_empty(), "{differences:#?}");
}

#[test]
fn the_chart_accepts_the_nodes_other_sizes_and_durations() {
    let schema = Schema::read();
    let mut differences = Vec::new();
    for (pod, value, context, name) in [
        ("cache", "capacity", "[content]\ndisk = '/cache'\n", "capacity"),
        ("cache", "keepFreePercent", "[content]\n", "keep_free_percent"),
        ("cache", "drainSeconds", "[node]\n", "drain_s"),
        ("directory", "forgetAfterSeconds", "[directory]\n", "forget_after_s"),
    ] {
        let rule = schema.rule(&format!("/properties/{pod}/properties/{value}"));
        differences.extend(schema.differences(rule, &Key { name: name.to_owned(), context }));
    }
    assert!(differences.is_empty(), "{differences:#?}");
}

/// Returns the keys of an origin in one of the filter's sets.
fn in_filter(set: &str) -> BTreeSet<String> {
    let (_, rest) = FILTER.split_once(&format!("\n{set} = {{")).unwrap();
    let (entries, _) = rest.split_once('}').unwrap();
    entries.split('"').filter_map(|entry| entry.strip_prefix("origin.")).map(str::to_owned).collect()
}

#[test]
fn the_ansible_filter_knows_the_lists_and_tables_of_an_origin() {
    for (set, domain) in [("VALUE_LISTS", Domain::List), ("SECTIONS", Domain::Table)] {
        let mut expected = origin_keys();
        expected.retain(|name| Key::of_origin(name).domain() == domain);
        assert_eq!(in_filter(set), expected, "{set} in smartswitch_inventory.py");
    }
}
