//! `include` and `exclude`: which files are cached.

use std::path::Path;

use glob::{MatchOptions, Pattern};
use node_part::config::{Located, Reader};

const EXAMPLE: &str = "a path or a pattern, such as \"/tmp\" or \"/**/*.log\"";

/// The files that are cached. The default is all of them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Paths {
    include: Option<Vec<Pattern>>,
    exclude: Vec<Pattern>,
}

impl Paths {
    pub(super) fn read(table: &mut Reader<'_, '_>) -> Self {
        Self { include: patterns(table, "include"), exclude: patterns(table, "exclude").unwrap_or_default() }
    }

    /// Whether a file is cached. A file whose path is unknown is cached only if all files are.
    pub(crate) fn has(&self, file: Option<&str>) -> bool {
        let Some(file) = file.map(Path::new) else { return *self == Self::default() };
        let options = MatchOptions { require_literal_separator: true, ..MatchOptions::new() };
        let covers =
            |pattern: &Pattern| file.ancestors().any(|path| pattern.matches_path_with(path, options));
        self.include.as_ref().is_none_or(|include| include.iter().any(covers))
            && !self.exclude.iter().any(covers)
    }
}

fn patterns(table: &mut Reader<'_, '_>, key: &'static str) -> Option<Vec<Pattern>> {
    let texts = table.parsed_list::<String>(key, EXAMPLE)?.value;
    let pattern = |Located { value, span }: Located<String>| {
        let problem = match Pattern::new(&format!("/{}", value.trim_matches('/'))) {
            Ok(pattern) if value.starts_with('/') => return Some(pattern),
            Ok(_) => format!("`{value}` does not begin with /"),
            Err(error) => format!("`{value}` is not a valid pattern: {}", error.msg),
        };
        table.error(&span, problem, format!("give {EXAMPLE}"));
        None
    };
    Some(texts.into_iter().filter_map(pattern).collect())
}
