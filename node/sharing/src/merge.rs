//! Merges a version with a node's files.
//!
//! A local section wins over the fleet's section with the same key. There are two exceptions, which only stand in until the fleet has
//! that key: a section with `fleet = true`, and an unedited copy that `join` wrote.

use std::collections::BTreeSet;

use node_join::origins::shareable;
use node_part::config::{Document, File, Overlay};
use serde::{Deserialize, Serialize};
use toml::Table;

use crate::sections::{Section, list_of};
use crate::{Sections, Version};

/// The facts that a node stores about the shared configuration.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub struct State {
    /// The last version that the node could apply. It starts with this one, so a version that fails cannot break a restart.
    pub applied: Version,
    /// The origins that `join` has copied into the node's files, as they were then.
    copies: Sections,
}

/// The result of a merge.
#[derive(Debug)]
pub struct Merged {
    /// The configuration for the node's parts.
    pub file: File,
    /// The keys of the fleet's sections that local sections replace.
    pub overrides: Vec<String>,
    /// The keys of the sections with `fleet = true` that the fleet lacks, or has in another form.
    pub unapplied: Vec<String>,
}

impl State {
    /// Returns the state of a node to which `join` gives copies of these origins.
    pub fn joined(origins: &[Table]) -> Self {
        let values = Table::from_iter([("origin".to_owned(), origins.to_vec().into())]);
        Self { applied: Version::default(), copies: Sections::of(&values) }
    }

    /// Returns the state after the node with this `file` has applied `version`.
    ///
    /// Earlier releases did not record their copies. So when the fleet gains an origin, a joined node also takes its own section for a
    /// copy if `join` would have written exactly that section.
    #[must_use]
    pub fn with(&self, version: Version, file: &File) -> Self {
        let (values, mut copies) = (local_values(file), self.copies.clone());
        let has_joined = values.get("join").is_some_and(|join| join.get("server").is_some());
        for Section { key, table, .. } in Section::all(&values) {
            let copy = version.sections.0.get(&key).and_then(shareable);
            if has_joined && !self.applied.governs(&key) && copy.as_ref() == Some(table) {
                copies.0.insert(key, table.clone());
            }
        }
        Self { applied: version, copies }
    }

    /// Merges the applied version with `file`. `marked` has the sections with `fleet = true` if they were read later than `file` was.
    pub fn merge(&self, file: &File, marked: Option<&Sections>) -> Merged {
        let is_marked_now = |key: &String| marked.is_some_and(|marked| marked.0.contains_key(key));
        let mut merged = self.merge_by(file, |section| section.is_marked() || is_marked_now(&section.key));
        if let Some(marked) = marked {
            let unapplied = marked.0.iter().filter(|(key, table)| !self.has(key, table));
            merged.unapplied = unapplied.map(|(key, _)| key.clone()).collect();
        }
        merged
    }

    /// Like [`Self::merge`], but keeps the sections with `fleet = true`. A check of the result reports their errors with their lines.
    pub fn preview(&self, file: &File) -> File {
        self.merge_by(file, |_| false).file
    }

    /// Returns the lists, such as `pool`, in which the node with this `file` uses a section that another version could replace.
    pub fn shared_lists(&self, file: &File) -> BTreeSet<&'static str> {
        let Merged { file, overrides, .. } = self.merge(file, None);
        let values = file.document().values();
        let is_shared = |section: &Section<'_>| {
            section.is_marked()
                || self.copies.0.get(&section.key) == Some(section.table)
                || self.applied.sections.0.contains_key(&section.key) && !overrides.contains(&section.key)
        };
        Section::all(&values).filter(is_shared).map(|section| section.list).collect()
    }

    fn has(&self, key: &str, table: &Table) -> bool {
        self.applied.sections.0.get(key) == Some(table)
    }

    fn merge_by(&self, file: &File, yields: impl Fn(&Section<'_>) -> bool) -> Merged {
        let (values, mut shared) = (local_values(file), self.applied.sections.clone());
        // A node without `[content]` serves no files.
        shared.0.retain(|key, _| list_of(key) != "origin" || values.contains_key("content"));
        let (mut hidden, mut overrides, mut unapplied) = (Vec::new(), Vec::new(), Vec::new());
        for section in Section::all(&values) {
            if section.is_marked() && !self.has(&section.key, &section.without_mark()) {
                unapplied.push(section.key.clone());
            }
            let is_copy = self.copies.0.get(&section.key) == Some(section.table);
            if self.applied.governs(&section.key) && (is_copy || yields(&section)) {
                hidden.push((section.list, section.index));
            } else if shared.0.remove(&section.key).is_some() {
                overrides.push(section.key);
            }
        }
        let (mut file, name) = (file.clone(), format!("shared version {}", self.applied.number));
        file.overlay = Overlay { name, text: shared.text(), hidden };
        Merged { file, overrides, unapplied }
    }
}

/// Returns the values of the node's own files, without the result of an earlier merge.
fn local_values(file: &File) -> Table {
    Document::parse_all(file.texts()).values()
}
