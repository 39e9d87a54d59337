//! Differences between two versions of a configuration, and whether a running node can take them on.
//!
//! Compares the texts of both files: a key that is written with its default value counts as added. Tables of a list
//! (`[[pool]]`, `[[pool.server]]`) are compared by `name`, so that their order does not matter.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use toml::{Table, Value};

use super::Document;
use crate::secret_url::redact;

/// A key that was added, changed or removed.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Change {
    /// Path of the key, such as `pool.web.server.mc1.weight`.
    pub path: String,
    /// Old value as TOML; `None` if the key is new.
    pub before: Option<String>,
    /// New value as TOML; `None` if the key is gone.
    pub after: Option<String>,
    /// When the change takes effect.
    pub takes_effect: TakesEffect,
}

/// When a change takes effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum TakesEffect {
    /// With a reload.
    Reload,
    /// Only when the node is started again.
    Restart,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.before, &self.after) {
            (None, Some(after)) => write!(f, "+ {} = {after}", self.path)?,
            (Some(before), None) => write!(f, "- {} = {before}", self.path)?,
            (before, after) => {
                let text = |value: &Option<String>| value.clone().unwrap_or_default();
                write!(f, "~ {}: {} -> {}", self.path, text(before), text(after))?;
            }
        }
        match self.takes_effect {
            TakesEffect::Reload => Ok(()),
            TakesEffect::Restart => f.write_str("   (needs a restart)"),
        }
    }
}

/// Returns the differences between two configurations, sorted by path. `takes_effect` returns when a change at a path takes effect.
///
/// # Errors
/// If one of them has a number that TOML does not allow.
pub fn between(
    before: &Document<'_>,
    after: &Document<'_>,
    takes_effect: impl Fn(&str) -> TakesEffect,
) -> Result<Vec<Change>, toml::de::Error> {
    let (before, after) = (leaves(before)?, leaves(after)?);
    let mut paths: Vec<&String> = before.keys().chain(after.keys()).collect();
    paths.sort_unstable();
    paths.dedup();
    let changed = paths.into_iter().filter(|path| before.get(*path) != after.get(*path));
    // Users who may reload need not be allowed to read the file.
    let change = |path: &String| Change {
        path: path.clone(),
        before: before.get(path).map(|value| redact(value)),
        after: after.get(path).map(|value| redact(value)),
        takes_effect: takes_effect(path),
    };
    Ok(changed.map(change).collect())
}

/// Returns a change that needs a restart if the tables of `list` have another order. Added and removed tables do not count.
pub fn reordering(before: &Document<'_>, after: &Document<'_>, list: &str) -> Option<Change> {
    let names = |document: &Document<'_>| -> Option<Vec<Value>> {
        let tables = root(document).ok()?.remove(list)?;
        tables.as_array()?.iter().map(|table| table.get("name").cloned()).collect()
    };
    let (before, after) = (names(before)?, names(after)?);
    let is_in_order = after.iter().filter_map(|name| before.iter().position(|old| old == name)).is_sorted();
    let [before, after] = [before, after].map(|names| Some(Value::Array(names).to_string()));
    (!is_in_order).then(|| Change {
        path: list.to_owned(),
        before,
        after,
        takes_effect: TakesEffect::Restart,
    })
}

pub(super) fn root(document: &Document<'_>) -> Result<Table, toml::de::Error> {
    Table::deserialize(toml::de::Deserializer::from(toml::Spanned::new(0..0, document.tables.clone())))
}

/// Returns every value that is no table, by its path.
fn leaves(document: &Document<'_>) -> Result<BTreeMap<String, String>, toml::de::Error> {
    let mut leaves = BTreeMap::new();
    collect("", &root(document)?, &mut leaves);
    Ok(leaves)
}

fn collect(prefix: &str, table: &Table, leaves: &mut BTreeMap<String, String>) {
    for (key, value) in table {
        let path = join(prefix, key);
        match value {
            Value::Table(table) => collect(&path, table, leaves),
            Value::Array(entries) if !entries.is_empty() && entries.iter().all(Value::is_table) => {
                for (index, entry) in entries.iter().filter_map(Value::as_table).enumerate() {
                    collect_entry(&path, index, entry, leaves);
                }
            }
            value => _ = leaves.insert(path, value.to_string()),
        }
    }
}

/// Collects an entry of a list of tables, by its name or else its index.
fn collect_entry(path: &str, index: usize, entry: &Table, leaves: &mut BTreeMap<String, String>) {
    let name = entry.get("name").and_then(Value::as_str);
    let path = name.map_or_else(|| format!("{path}[{index}]"), |name| join(path, name));
    let mut rest = entry.clone();
    rest.remove("name");
    if rest.is_empty() {
        leaves.insert(path.clone(), "{}".to_owned());
    }
    collect(&path, &rest, leaves);
}

/// Returns the first key of a path, without quotes.
pub fn first_key(path: &str) -> String {
    let quoted = path.strip_prefix('"').and_then(|rest| rest.split('"').next());
    quoted.unwrap_or_else(|| path.split('.').next().unwrap_or(path)).to_owned()
}

fn join(prefix: &str, key: &str) -> String {
    let plain =
        !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    let key = if plain { key.to_owned() } else { format!("{key:?}") };
    if prefix.is_empty() { key } else { format!("{prefix}.{key}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEFORE: &str = r#"
        [embedded]
        memory = "64MiB"
        [[pool]]
        name = "web"
        hash_tag = "{}"
        [[pool.server]]
        name = "10.0.0.1:11211"
        weight = 1
        [[pool.server]]
        name = "mc2"
    "#;

    fn between(
        before: &str,
        after: &str,
        effect: impl Fn(&str) -> TakesEffect,
    ) -> Result<Vec<Change>, toml::de::Error> {
        super::between(&Document::parse("before", before), &Document::parse("after", after), effect)
    }

    fn shown(after: &str) -> Vec<String> {
        let effect = |path: &str| match path.starts_with("pool.") {
            true => TakesEffect::Reload,
            false => TakesEffect::Restart,
        };
        between(BEFORE, after, effect).unwrap().iter().map(Change::to_string).collect()
    }

    #[test]
    fn what_is_added_changed_and_gone() {
        let after = r#"
            [embedded]
            memory = "1GiB"
            [[pool]]
            name = "web"
            clients = ["10.0.0.0/8"]
            [[pool.server]]
            name = "mc2"
            [[pool.server]]
            name = "mc3"
            weight = 2
            [[pool.server]]
            name = "10.0.0.1:11211"
            weight = 3
        "#;
        assert_eq!(
            shown(after),
            [
                r#"~ embedded.memory: "64MiB" -> "1GiB"   (needs a restart)"#,
                r#"+ pool.web.clients = ["10.0.0.0/8"]"#,
                r#"- pool.web.hash_tag = "{}""#,
                r#"~ pool.web.server."10.0.0.1:11211".weight: 1 -> 3"#,
                "+ pool.web.server.mc3.weight = 2",
            ]
        );
    }

    #[test]
    fn secrets_in_urls_are_hidden() {
        let before = "url = 'https://user:old@host/a'";
        let after = "url = 'https://user:n@w@host/a'\nlinks = ['http://a/?sig=1', 'http://b/']";
        let changes = between(before, after, |_| TakesEffect::Reload).unwrap();
        assert_eq!(
            changes.iter().map(Change::to_string).collect::<Vec<_>>(),
            [
                r#"+ links = ["http://a/?***", "http://b/"]"#,
                r#"~ url: "https://***@host/a" -> "https://***@host/a""#
            ]
        );
    }

    #[test]
    fn the_first_key_of_a_path() {
        for (path, key) in [("web.server.mc1", "web"), ("web", "web"), ("\"a.b:1\".x", "a.b:1")] {
            assert_eq!(first_key(path), key);
        }
    }

    #[test]
    fn order_and_layout_do_not_matter() {
        let after = r#"
            embedded.memory = "64MiB"
            [[pool]]
            hash_tag = "{}"
            name = "web"
            server = [{ name = "mc2" }, { weight = 1, name = "10.0.0.1:11211" }]
        "#;
        assert_eq!(shown(after), Vec::<String>::new());
    }

    #[test]
    fn an_entry_of_nothing_but_a_name_is_seen() {
        let after = BEFORE.replace("mc2", "mc9");
        assert_eq!(shown(&after), ["- pool.web.server.mc2 = {}", "+ pool.web.server.mc9 = {}"]);
    }

    #[test]
    fn an_empty_entry_is_seen() {
        assert_eq!(shown(&format!("{BEFORE}[[pool.rule]]")), ["+ pool.web.rule[0] = {}"]);
    }

    #[test]
    fn another_order_is_seen_where_it_matters() {
        let list = |names: [&str; 2]| names.map(|name| format!("[[f]]\nname = {name:?}\n")).concat();
        let change = |names| {
            let (before, after) = (list(["a", "b"]), list(names));
            reordering(&Document::parse("before", &before), &Document::parse("after", &after), "f")
        };
        assert_eq!(change(["b", "c"]), None);
        assert_eq!(
            change(["b", "a"]).unwrap().to_string(),
            r#"~ f: ["a", "b"] -> ["b", "a"]   (needs a restart)"#
        );
    }

    #[test]
    fn entries_without_a_name_go_by_their_place() {
        let changes = between("[[a]]\nx = 1", "[[a]]\nx = 2\n[[a]]\nx = 3", |_| TakesEffect::Reload).unwrap();
        let shown: Vec<String> = changes.iter().map(Change::to_string).collect();
        assert_eq!(shown, ["~ a[0].x: 1 -> 2", "+ a[1].x = 3"]);
    }
}
