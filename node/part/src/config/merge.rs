//! Makes one table of several files. Places count bytes as if the files stood one behind the other.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::Span;
use super::problem::Problems;
use super::variables;

/// Parses a file, and adds its keys to `all`.
pub(super) fn add_file<'t>(all: &mut DeTable<'t>, name: &'t str, text: &'t str, problems: &mut Problems<'t>) {
    let mut file = Parsed { text, start: problems.add_file(name, text), problems };
    let (table, errors) = DeTable::parse_recoverable(text);
    for error in errors {
        let span = file.place(error.span().unwrap_or(0..0));
        file.problems.syntax_error(&span, error.message());
    }
    let table = file.table(table.into_inner());
    merge(all, table, problems);
}

/// A file whose values get their places and their environment variables.
struct Parsed<'p, 't> {
    text: &'t str,
    start: usize,
    problems: &'p mut Problems<'t>,
}

impl<'t> Parsed<'_, 't> {
    fn place(&self, span: Span) -> Span {
        self.start + span.start..self.start + span.end
    }

    fn table(&mut self, table: DeTable<'t>) -> DeTable<'t> {
        table
            .into_iter()
            .map(|(key, value)| (Spanned::new(self.place(key.span()), key.into_inner()), self.value(value)))
            .collect()
    }

    fn value(&mut self, value: Spanned<DeValue<'t>>) -> Spanned<DeValue<'t>> {
        let has_double_quotes = self.text.as_bytes().get(value.span().start) == Some(&b'"');
        let span = self.place(value.span());
        let value = match value.into_inner() {
            DeValue::Table(table) => DeValue::Table(self.table(table)),
            DeValue::Array(items) => DeValue::Array(items.into_iter().map(|item| self.value(item)).collect()),
            DeValue::String(text) if has_double_quotes => {
                let (expanded, unset) = variables::expand(&text, variables::of_process);
                for (message, remedy) in unset.into_iter().map(explain_unset) {
                    self.problems.warn(&span, message, remedy);
                }
                DeValue::String(expanded.into())
            }
            value => value,
        };
        Spanned::new(span, value)
    }
}

/// Returns the message and the remedy for a variable that is not set.
fn explain_unset(name: &str) -> (String, String) {
    (
        format!("the environment variable `{name}` is not set, so `${{{name}}}` stays"),
        format!(
            "set it, give a default as in `${{{name}:-value}}`, or write `$${{{name}}}` for the literal text"
        ),
    )
}

/// Joins tables, and lists of tables. Any other key may stand in one file only.
fn merge<'t>(all: &mut DeTable<'t>, more: DeTable<'t>, problems: &mut Problems<'t>) {
    for (key, value) in more {
        let Some(known) = all.get_mut(&key) else {
            all.insert(key, value);
            continue;
        };
        let first = known.span();
        match (known.get_mut(), value.into_inner()) {
            (DeValue::Table(known), DeValue::Table(more)) => merge(known, more, problems),
            (DeValue::Array(known), DeValue::Array(more))
                if known.iter().chain(more.iter()).all(|item| item.get_ref().is_table()) =>
            {
                more.into_iter().for_each(|item| known.push(item));
            }
            _ => {
                let message = format!("`{}` is set in {} already", key.get_ref(), problems.file_at(&first));
                problems.error(&key.span(), message, "remove one of them");
            }
        }
    }
}
