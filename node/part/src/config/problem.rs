//! Problems of a configuration: what is wrong, where, and what to do.

use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use super::machine::{NamedFile, Probe};
use crate::secret_url::redact;
use crate::terminal::{Escaped, Indented};

/// Errors that are reported, and also warnings. A large file that is no configuration may have one on each line.
const MAX_REPORTED: usize = 1000;

/// How bad a problem is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// The node, or one of its parts, does not start.
    Error,
    /// The node starts, but probably does not do what was meant.
    Warning,
}

/// One problem. Displays as `file:line:column: error: ...`, with the remedy on the next line, or with `{:#}` on the same.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub struct Problem {
    /// Whether the node starts in spite of it.
    pub severity: Severity,
    /// Name of the file.
    pub file: String,
    /// The line, from 1.
    pub line: usize,
    /// The column in characters, from 1.
    pub column: usize,
    /// What is wrong.
    pub message: String,
    /// What to do.
    pub remedy: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let severity = match self.severity {
            Severity::Error => "error",
            Severity::Warning => "warning",
        };
        let (file, message) = (Escaped(&self.file), Indented(&self.message));
        let separator = if f.alternate() { "; " } else { "\n  " };
        write!(f, "{file}:{}:{}: {severity}: {message}", self.line, self.column)?;
        write!(f, "{separator}remedy: {}", Escaped(&self.remedy))
    }
}

/// The problems found so far.
#[derive(Default)]
pub(super) struct Problems<'a> {
    sources: Vec<Source<'a>>,
    found: Vec<(usize, Problem)>,
    /// The counts include problems beyond [`MAX_REPORTED`].
    errors: usize,
    warnings: usize,
    /// Files that the configuration names.
    pub(super) files: Vec<NamedFile>,
    pub(super) probes: Vec<Probe>,
    /// Probes whose errors are only warnings.
    pub(super) advice: Vec<Probe>,
}

/// One file of the configuration.
#[derive(Clone, Copy, Default)]
struct Source<'a> {
    name: &'a str,
    text: &'a str,
    /// The place of its first byte.
    start: usize,
}

impl<'a> Problems<'a> {
    /// Adds a file. Returns the place of its first byte.
    pub(super) fn add_file(&mut self, name: &'a str, text: &'a str) -> usize {
        // The end of a file is a place, too.
        let start = self.sources.last().map_or(0, |last| last.start + last.text.len() + 1);
        self.sources.push(Source { name, text, start });
        start
    }

    pub(super) fn file_at(&self, span: &Range<usize>) -> &'a str {
        self.split(span.start).0
    }

    /// Returns the name of the file with a place, its text before the place, and its text from there on.
    fn split(&self, at: usize) -> (&'a str, &'a str, &'a str) {
        let Source { name, text, start } =
            self.sources.iter().rfind(|source| source.start <= at).copied().unwrap_or_default();
        let (before, behind) = text.split_at(text.floor_char_boundary(at - start));
        (name, before, behind)
    }

    pub(super) fn syntax_error(&mut self, span: &Range<usize>, message: &str) {
        if self.errors >= MAX_REPORTED {
            return;
        }
        let column = self.split(span.start).1.rsplit('\n').next().map_or(0, str::len);
        self.name_pasted(&(span.start - column..usize::MAX));
        let remedy =
            "fix the syntax: `key = value`, once for each key; put strings in quotes, and lists in [ ]";
        self.add(Severity::Error, span, format!("not TOML: {message}"), remedy.to_owned());
    }

    /// Reports the first look-alike in `span`, such as a curly quote or a no-break space. The search ends at a comment, or with the line.
    fn name_pasted(&mut self, span: &Range<usize>) {
        let characters = self.split(span.start).2.char_indices();
        let mut characters =
            characters.take_while(|(at, character)| *at < span.len() && !"#\n".contains(*character));
        if let Some((at, character, (name, remedy))) =
            characters.find_map(|(at, character)| Some((span.start + at, character, pasted(character)?)))
        {
            let message =
                format!("found {name} (U+{:04X}), as in text from a web page", u32::from(character));
            self.add(Severity::Error, &(at..at), message, remedy.to_owned());
        }
    }

    pub(super) fn error(
        &mut self,
        span: &Range<usize>,
        message: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        self.name_pasted(span);
        self.add(Severity::Error, span, message.into(), remedy.into());
    }

    pub(super) fn warn(
        &mut self,
        span: &Range<usize>,
        message: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        self.add(Severity::Warning, span, message.into(), remedy.into());
    }

    pub(super) fn errors(&self) -> usize {
        self.errors
    }

    /// Returns the problems in the order of the file. A section that is read twice reports its problems once.
    pub(super) fn into_sorted(mut self) -> Vec<Problem> {
        self.found.sort_by_key(|(at, _)| *at);
        let mut seen = Vec::new();
        self.found.retain(|(_, problem)| {
            !seen.contains(problem) && {
                seen.push(problem.clone());
                true
            }
        });
        self.found.into_iter().map(|(_, problem)| problem).collect()
    }

    fn add(&mut self, severity: Severity, span: &Range<usize>, message: String, remedy: String) {
        let count = if severity == Severity::Error { &mut self.errors } else { &mut self.warnings };
        *count += 1;
        if *count > MAX_REPORTED {
            return;
        }
        let (file, before, _) = self.split(span.start);
        let line = before.matches('\n').count() + 1;
        let column = before.chars().rev().take_while(|character| *character != '\n').count() + 1;
        let file = file.to_owned();
        let message = redact(&message);
        self.found.push((span.start, Problem { severity, file, line, column, message, remedy }));
    }
}

/// Returns the name of a character that looks like one of TOML or like nothing, and a remedy.
fn pasted(character: char) -> Option<(&'static str, &'static str)> {
    Some(match character {
        '\u{a0}' | '\u{202f}' => ("a no-break space", "type a plain space in its place"),
        '\u{2000}'..='\u{200a}' | '\u{3000}' => ("a special space", "type a plain space in its place"),
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' => {
            ("an invisible character", "delete it, or retype the line")
        }
        '\u{2018}'..='\u{201f}' | '«' | '»' => ("a curly quote", "type straight quotes: \""),
        '\u{2010}'..='\u{2015}' | '\u{2212}' => ("a typographic dash", "type `-` in its place"),
        _ => return None,
    })
}

/// Returns the word among `known` that `word` is probably a misspelling of.
pub fn nearest<'a>(word: &str, known: &[&'a str]) -> Option<&'a str> {
    let distance = |other: &&&str| strsim::levenshtein(word, other);
    let best = known.iter().min_by_key(distance)?;
    (distance(&best) <= 1 + word.chars().count().max(best.len()) / 4).then_some(*best)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_word_is_found_if_it_is_near() {
        let known = ["clients", "listen", "memory", "udp"];
        assert_eq!(nearest("client", &known), Some("clients"));
        assert_eq!(nearest("memroy", &known), Some("memory"));
        assert_eq!(nearest("colour", &known), None);
    }
}
