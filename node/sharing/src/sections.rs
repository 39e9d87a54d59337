//! Origins, pools and routes by their key, and which of them may be shared.

use std::collections::BTreeMap;
use std::fmt;

use node_join::release::Addition;
use node_part::config::File;
use serde::{Deserialize, Serialize};
use toml::{Table, Value};

use crate::Refusal;

/// The lists whose sections can be shared.
const LISTS: [&str; 3] = ["origin", "pool", "route"];
/// The key by which a local section opts in.
const MARK: &str = "fleet";

/// Sections by their key, such as `pool.web`. They are stored as TOML.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub struct Sections(pub(crate) BTreeMap<String, Table>);

/// A key or a value in a shared section that older releases reject.
#[derive(Debug, PartialEq, Eq)]
pub struct Requirement {
    /// The key of the section, such as `origin.pypi`.
    pub section: String,
    /// The key or the value, with its release.
    pub addition: &'static Addition,
}

impl fmt::Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { section, addition } = self;
        write!(f, "{section} has {addition}, which needs release {}", addition.release)
    }
}

/// A section among the values of a configuration.
pub(crate) struct Section<'v> {
    pub(crate) key: String,
    pub(crate) list: &'static str,
    /// The section's index in its list.
    pub(crate) index: usize,
    pub(crate) table: &'v Table,
}

impl<'v> Section<'v> {
    /// Returns the origins, pools and routes that have a name.
    pub(crate) fn all(values: &'v Table) -> impl Iterator<Item = Self> {
        LISTS.into_iter().flat_map(move |list| {
            let items = values.get(list).and_then(Value::as_array).into_iter().flatten();
            items.enumerate().filter_map(move |(index, item)| {
                let key = format!("{list}.{}", item.get("name")?.as_str()?);
                Some(Self { key, list, index, table: item.as_table()? })
            })
        })
    }

    pub(crate) fn is_marked(&self) -> bool {
        self.table.get(MARK) == Some(&Value::Boolean(true))
    }

    pub(crate) fn without_mark(&self) -> Table {
        let mut table = self.table.clone();
        table.remove(MARK);
        table
    }
}

impl Sections {
    /// Returns the sections with `fleet = true`, without that key. Environment variables are not expanded, because they may hold secrets.
    ///
    /// # Errors
    /// If one of the files is not TOML. Its sections must not look as if they had been deleted.
    pub fn marked(file: &File) -> Result<Self, toml::de::Error> {
        let mut marked = BTreeMap::new();
        for (_, text) in file.texts() {
            let values: Table = text.parse()?;
            for section in Section::all(&values).filter(Section::is_marked) {
                marked.insert(section.key.clone(), section.without_mark());
            }
        }
        Ok(Self(marked))
    }

    pub(crate) fn of(values: &Table) -> Self {
        Self(Section::all(values).map(|section| (section.key, section.table.clone())).collect())
    }

    /// Returns the keys of the sections, such as `pool.web`.
    pub fn keys(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    /// Returns the keys and values that need a newer release than the oldest peer may have.
    pub fn requirements(&self) -> Vec<Requirement> {
        let mut requirements = Vec::new();
        for (key, table) in &self.0 {
            let additions = Addition::used_by(list_of(key), table).into_iter();
            requirements.extend(additions.map(|addition| Requirement { section: key.clone(), addition }));
        }
        requirements
    }

    /// Returns the sections as TOML.
    pub fn text(&self) -> String {
        let text = |(key, table): (&String, &Table)| {
            Table::from_iter([(list_of(key).to_owned(), Value::from(vec![table.clone()]))]).to_string()
        };
        self.0.iter().map(text).collect::<Vec<_>>().join("\n")
    }

    /// Checks that all sections may be shared. Both the author and each receiver call this, so no node can make another publish a folder
    /// or its environment.
    ///
    /// # Errors
    /// [`Refusal::Unshareable`]
    pub fn check(&self) -> Result<(), Refusal> {
        self.0.iter().try_for_each(|(key, table)| match obstacle(table) {
            Some(reason) => Err(Refusal::Unshareable { key: key.clone(), reason }),
            None => Ok(()),
        })
    }
}

/// Returns `pool` for the key `pool.web`.
pub(crate) fn list_of(key: &str) -> &str {
    key.split_once('.').map_or(key, |(list, _)| list)
}

/// Returns the reason why a section must stay local, if there is one.
fn obstacle(section: &Table) -> Option<&'static str> {
    let mut urls = ["url", "links", "proxy"].into_iter().filter_map(|key| section.get(key));
    if section.contains_key("path") {
        Some("a folder belongs to one machine")
    } else if section.contains_key("vip") {
        Some("a pool with a `vip` belongs to one switch")
    } else if urls.any(|url| any_string(url, |url| url.contains(['@', '?', '#']))) {
        Some("one of its URLs has a login or a query, which may be a secret")
    } else if section.values().any(|value| any_string(value, |text| text.contains("${"))) {
        Some("it has an environment variable, which may be a secret")
    } else {
        None
    }
}

fn any_string(value: &Value, test: fn(&str) -> bool) -> bool {
    match value {
        Value::String(text) => test(text),
        Value::Array(items) => items.iter().any(|item| any_string(item, test)),
        Value::Table(table) => table.values().any(|item| any_string(item, test)),
        _ => false,
    }
}

impl TryFrom<String> for Sections {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let values: Table = text.parse().map_err(|error: toml::de::Error| error.message().to_owned())?;
        let sections = Self::of(&values);
        let written: usize = values.values().map(|list| list.as_array().map_or(1, Vec::len)).sum();
        if written != sections.0.len() {
            return Err("each section must be an origin, a pool or a route with a name of its own".to_owned());
        }
        Ok(sections)
    }
}

impl From<Sections> for String {
    fn from(sections: Sections) -> Self {
        sections.text()
    }
}
