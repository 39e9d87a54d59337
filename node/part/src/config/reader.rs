//! Reads the tables of a TOML document key by key, and notes what does not fit.

use std::borrow::Cow;
use std::cell::RefCell;
use std::fmt::Display;
use std::ops::Range;
use std::path::PathBuf;
use std::str::FromStr;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::address;
use super::capacity::Capacity;
use super::machine::{NamedFile, Probe};
use super::problem::{Problems, nearest};
use super::size::{ByteSize, NotASize};

/// Place in the text of a file: byte offsets.
pub type Span = Range<usize>;

/// A value and where it stands.
#[derive(Clone, Debug)]
pub struct Located<T> {
    /// The value.
    pub value: T,
    /// Where it stands.
    pub span: Span,
}

/// One table of the file. [`finish`](Reader::finish) reports the keys that were never asked for.
pub struct Reader<'a, 't> {
    /// Name of the table in messages, such as `[[pool]]`.
    title: Cow<'static, str>,
    /// Where the table stands.
    pub span: Span,
    entries: Vec<(Spanned<Cow<'t, str>>, Spanned<DeValue<'t>>)>,
    known: Vec<&'static str>,
    present: Vec<(&'static str, Span)>,
    problems: &'a RefCell<Problems<'t>>,
}

impl<'a, 't> Reader<'a, 't> {
    pub(super) fn new(
        title: impl Into<Cow<'static, str>>,
        span: Span,
        table: DeTable<'t>,
        problems: &'a RefCell<Problems<'t>>,
    ) -> Self {
        Self {
            title: title.into(),
            span,
            entries: table.into_iter().collect(),
            known: Vec::new(),
            present: Vec::new(),
            problems,
        }
    }

    /// Notes an error at `span`.
    pub fn error(&self, span: &Span, message: impl Into<String>, remedy: impl Into<String>) {
        self.problems.borrow_mut().error(span, message, remedy);
    }

    /// Notes a warning at `span`.
    pub fn warn(&self, span: &Span, message: impl Into<String>, remedy: impl Into<String>) {
        self.problems.borrow_mut().warn(span, message, remedy);
    }

    pub(super) fn errors(&self) -> usize {
        self.problems.borrow().errors()
    }

    fn take(&mut self, key: &'static str) -> Option<Spanned<DeValue<'t>>> {
        self.known.push(key);
        let index = self.entries.iter().position(|(name, _)| name.get_ref() == key)?;
        self.present.push((key, self.entries[index].1.span()));
        Some(self.entries.swap_remove(index).1)
    }

    /// Marks keys as known that another part reads from the same table.
    pub fn leave_to_others(&mut self, keys: &[&'static str]) {
        for key in keys {
            self.take(key);
        }
    }

    /// Warns of a key that has no effect any more. `remedy` names its replacement. No list of known keys shows it.
    pub fn warn_of_removed(&mut self, key: &'static str, reason: &str, remedy: &str) {
        if let Some(value) = self.take(key) {
            self.warn(&value.span(), format!("`{key}` has no effect: {reason}"), remedy);
        }
        self.hide(&[key]);
    }

    /// Refuses a key that has been removed. `remedy` names its replacement. No list of known keys shows it.
    pub fn refuse_removed(&mut self, key: &'static str, remedy: &str) {
        if let Some(value) = self.take(key) {
            self.error(&value.span(), format!("`{key}` in {} has been removed", self.title), remedy);
        }
        self.hide(&[key]);
    }

    /// Leaves keys that were asked for out of the lists of known keys.
    pub fn hide(&mut self, keys: &[&str]) {
        self.known.retain(|known| !keys.contains(known));
    }

    /// Returns whether `key` was there, right or wrong.
    pub fn has(&self, key: &str) -> bool {
        self.present.iter().any(|(present, _)| *present == key)
    }

    /// Returns the value of `key` as `read` understands it; `None` if the key is missing, or wrong and reported.
    fn read<T>(
        &mut self,
        key: &'static str,
        expected: &str,
        read: impl FnOnce(&DeValue<'t>) -> Result<T, String>,
    ) -> Option<Located<T>> {
        let value = self.take(key)?;
        let span = value.span();
        match read(value.get_ref()) {
            Ok(value) => Some(Located { value, span }),
            Err(reason) => {
                self.error(&span, format!("`{key}` in {}: {reason}", self.title), format!("give {expected}"));
                None
            }
        }
    }

    /// Reports `key` as missing if `value` is `None` and nothing else was reported for the key.
    pub fn required<T>(&mut self, key: &'static str, example: &str, value: Option<T>) -> Option<T> {
        let misspelled = |name: &str| nearest(name, &[key]).is_some();
        let reported = self.has(key) || self.entries.iter().any(|(name, _)| misspelled(name.get_ref()));
        if value.is_none() && !reported {
            self.error(
                &self.span,
                format!("`{key}` is missing in {}", self.title),
                format!("add `{key} = {example}`"),
            );
        }
        value
    }

    /// Reads a text.
    pub fn text(&mut self, key: &'static str) -> Option<Located<String>> {
        self.read(key, "a text in quotes", |value| Ok(text(value)?.to_owned()))
    }

    /// Reads the path of a file that the node reads. [`Document::check_machine`](super::Document::check_machine) has it checked.
    pub fn file(&mut self, key: &'static str) -> Option<Located<PathBuf>> {
        let Located { value, span } = self.text(key)?;
        let path = PathBuf::from(value);
        let (section, table) = (self.title.to_string(), self.span.clone());
        self.problems.borrow_mut().files.push(NamedFile {
            path: path.clone(),
            key,
            section,
            span: span.clone(),
            table,
        });
        Some(Located { value: path, span })
    }

    /// Notes a [probe](super::machine) for `key`, which was read before.
    pub fn probe<T, E: Display>(&self, key: &str, open: impl FnOnce() -> Result<T, E> + 'static) {
        self.problems.borrow_mut().probes.push(self.probe_of(key, open));
    }

    /// The same as [`probe`](Self::probe), but a failure is only a warning.
    pub fn advise<E: Display>(&self, key: &str, check: impl FnOnce() -> Result<(), E> + 'static) {
        self.problems.borrow_mut().advice.push(self.probe_of(key, check));
    }

    fn probe_of<T, E: Display>(&self, key: &str, open: impl FnOnce() -> Result<T, E> + 'static) -> Probe {
        let span =
            self.present.iter().find(|(present, _)| *present == key).map_or(&self.span, |(_, span)| span);
        let run = Box::new(move || open().map(drop).map_err(|error| error.to_string()));
        Probe { span: span.clone(), table: self.span.clone(), run }
    }

    /// Reads a text and parses it as a `T`.
    pub fn parsed<T: FromStr<Err: Display>>(
        &mut self,
        key: &'static str,
        expected: &str,
    ) -> Option<Located<T>> {
        self.read(key, expected, parse)
    }

    /// Like [`parsed`](Self::parsed), but parses the text that `rewrite` returns.
    pub(crate) fn rewritten<T: FromStr<Err: Display>>(
        &mut self,
        key: &'static str,
        expected: &str,
        rewrite: impl FnOnce(&str) -> String,
    ) -> Option<Located<T>> {
        self.read(key, expected, |value| parse(&DeValue::String(rewrite(text(value)?).into())))
    }

    /// Reads `HOST:PORT`, or a host alone. An IP address of either version may be in brackets.
    pub fn address<T: FromStr<Err: Display>>(
        &mut self,
        key: &'static str,
        default_port: u16,
        expected: &str,
    ) -> Option<Located<T>> {
        let mut lacks_brackets = false;
        let address = self.rewritten(key, expected, |text| {
            lacks_brackets = address::lacks_brackets(text, default_port);
            address::normalize(text, default_port)
        })?;
        if lacks_brackets {
            let message = format!("`:{default_port}` in `{key}` is read as a part of the IPv6 address");
            self.warn(&address.span, message, format!("write \"[ADDRESS]:{default_port}\""));
        }
        Some(address)
    }

    /// Reads a number of bytes, such as `"64MiB"` or `4096`.
    pub fn size(&mut self, key: &'static str) -> Option<Located<ByteSize>> {
        self.read(key, "a size such as \"64MiB\"", |value| match value {
            DeValue::Integer(_) => integer(value, &(0..=u64::MAX)).map(ByteSize),
            value => text(value)?.parse().map_err(|error: NotASize| error.to_string()),
        })
    }

    /// Reads a size of at least `least` bytes, or a share such as `"80%"`.
    pub(super) fn capacity(&mut self, key: &'static str, least: u64) -> Option<Located<Capacity>> {
        let expected =
            format!("a size of at least {}, or a share of the filesystem such as \"80%\"", ByteSize(least));
        self.read(key, &expected, |value| {
            let capacity = match value {
                DeValue::Integer(_) => Capacity::Size(ByteSize(integer(value, &(0..=u64::MAX))?)),
                value => text(value)?.parse()?,
            };
            match capacity {
                Capacity::Size(size) if size.0 < least => Err(format!("{size} is too small")),
                capacity => Ok(capacity),
            }
        })
    }

    /// Reads one of a few words.
    pub fn word<T: Copy>(&mut self, key: &'static str, words: &[(&str, T)]) -> Option<Located<T>> {
        let names: Vec<&str> = words.iter().map(|(name, _)| *name).collect();
        let expected = format!("one of `{}`", names.join("`, `"));
        self.read(key, &expected, |value| {
            let word = text(value)?;
            let found = words.iter().find(|(name, _)| *name == word).map(|(_, value)| *value);
            found.ok_or_else(|| match nearest(word, &names) {
                Some(near) => format!("`{word}` is not known; did you mean `{near}`?"),
                None => format!("`{word}` is not known"),
            })
        })
    }

    /// Reads `true` or `false`.
    pub fn boolean(&mut self, key: &'static str) -> Option<Located<bool>> {
        self.read(key, "`true` or `false`", |value| match value {
            DeValue::Boolean(value) => Ok(*value),
            other => Err(not("a boolean", other)),
        })
    }

    /// Reads a whole number in `range`.
    pub fn integer(
        &mut self,
        key: &'static str,
        range: std::ops::RangeInclusive<u64>,
    ) -> Option<Located<u64>> {
        let expected = format!("a whole number from {} to {}", range.start(), range.end());
        self.read(key, &expected, |value| integer(value, &range))
    }

    /// Reads a number of at least `least`.
    pub fn float(&mut self, key: &'static str, least: f64) -> Option<Located<f64>> {
        self.read(key, &format!("a number of at least {least}"), |value| {
            let number: f64 = match value {
                DeValue::Float(number) => {
                    number.as_str().parse().map_err(|_| "it is not a number".to_owned())?
                }
                DeValue::Integer(number) => {
                    number.as_str().parse().map_err(|_| "it is not a number".to_owned())?
                }
                other => return Err(not("a number", other)),
            };
            if number >= least && number.is_finite() {
                Ok(number)
            } else {
                Err(format!("{number} is out of range"))
            }
        })
    }

    /// Reads a list of texts and parses each as a `T`.
    pub fn parsed_list<T: FromStr<Err: Display>>(
        &mut self,
        key: &'static str,
        expected: &str,
    ) -> Option<Located<Vec<Located<T>>>> {
        self.list(key, expected, parse)
    }

    /// Reads a list like [`parsed_list`](Self::parsed_list), or a single text as a list of one.
    pub(super) fn one_or_more<T: FromStr<Err: Display>>(
        &mut self,
        key: &'static str,
        expected: &str,
    ) -> Option<Located<Vec<Located<T>>>> {
        if self.entries.iter().any(|(name, value)| name.get_ref() == key && value.get_ref().is_str()) {
            return self
                .parsed(key, expected)
                .map(|one| Located { span: one.span.clone(), value: vec![one] });
        }
        self.parsed_list(key, expected)
    }

    /// Reads a list of whole numbers in `range`.
    pub fn integer_list(
        &mut self,
        key: &'static str,
        range: std::ops::RangeInclusive<u64>,
    ) -> Option<Located<Vec<Located<u64>>>> {
        self.list(key, "a list of whole numbers", |value| integer(value, &range))
    }

    fn list<T>(
        &mut self,
        key: &'static str,
        expected: &str,
        read: impl Fn(&DeValue<'t>) -> Result<T, String>,
    ) -> Option<Located<Vec<Located<T>>>> {
        let value = self.take(key)?;
        let span = value.span();
        let DeValue::Array(array) = value.into_inner() else {
            self.error(
                &span,
                format!("`{key}` in {}: it is not a list", self.title),
                format!("give {expected} in [ ]"),
            );
            return None;
        };
        let mut items = Vec::new();
        for item in array {
            let span = item.span();
            match read(item.get_ref()) {
                Ok(value) => items.push(Located { value, span }),
                Err(reason) => {
                    self.error(
                        &span,
                        format!("`{key}` in {}: {reason}", self.title),
                        format!("give {expected}"),
                    );
                }
            }
        }
        Some(Located { value: items, span })
    }

    /// Reads the table `[key]`.
    pub fn table(&mut self, key: &'static str) -> Option<Reader<'a, 't>> {
        self.table_in("", key)
    }

    /// Reads the table `[outer.key]`. `outer` ends with a dot.
    pub fn table_in(&mut self, outer: &str, key: &'static str) -> Option<Reader<'a, 't>> {
        let value = self.take(key)?;
        let span = value.span();
        match value.into_inner() {
            DeValue::Table(table) => Some(Reader::new(format!("[{outer}{key}]"), span, table, self.problems)),
            other => {
                self.error(
                    &span,
                    format!("`{key}`: {}", not("a table", &other)),
                    format!("write [{outer}{key}] and its keys below"),
                );
                None
            }
        }
    }

    /// Reads the tables `[[key]]`. `title` is their name in messages, such as `[[pool.server]]`.
    pub fn tables(&mut self, key: &'static str, title: &'static str) -> Vec<Reader<'a, 't>> {
        let Some(value) = self.take(key) else { return Vec::new() };
        let span = value.span();
        let remedy = format!("write {title} and its keys below, once for each");
        let DeValue::Array(array) = value.into_inner() else {
            self.error(&span, format!("`{key}` in {} is not a list of tables", self.title), remedy);
            return Vec::new();
        };
        let mut tables = Vec::new();
        for item in array {
            let span = item.span();
            match item.into_inner() {
                DeValue::Table(table) => tables.push(Reader::new(title, span, table, self.problems)),
                other => self.error(&span, format!("`{key}`: {}", not("a table", &other)), remedy.clone()),
            }
        }
        tables
    }

    /// Reports unknown keys, then calls `make`, which may report more.
    pub fn finish_with<T>(mut self, make: impl FnOnce(&Self) -> T) -> T {
        self.report_unknown();
        self.entries.clear();
        make(&self)
    }

    /// Reports the keys that were never asked for.
    pub fn finish(self) {
        self.report_unknown();
    }

    fn report_unknown(&self) {
        for (name, _) in &self.entries {
            let (span, key) = (name.span(), name.get_ref());
            let remedy = match nearest(key, &self.known) {
                Some(near) => format!("did you mean `{near}`?"),
                None => format!("known here: {}", self.known.join(", ")),
            };
            self.error(&span, format!("unknown key `{key}` in {}", self.title), remedy);
        }
    }
}

fn text<'v>(value: &'v DeValue<'_>) -> Result<&'v str, String> {
    match value {
        DeValue::String(text) => Ok(text),
        other => Err(not("a text", other)),
    }
}

/// Parses a text. Where an IP address is wanted, `localhost` is 127.0.0.1.
fn parse<T: FromStr<Err: Display>>(value: &DeValue<'_>) -> Result<T, String> {
    let text = text(value)?;
    text.parse().or_else(|error: T::Err| {
        let port = text.strip_prefix("localhost").filter(|port| port.is_empty() || port.starts_with(':'));
        port.and_then(|port| format!("127.0.0.1{port}").parse().ok()).ok_or_else(|| error.to_string())
    })
}

fn integer(value: &DeValue<'_>, range: &std::ops::RangeInclusive<u64>) -> Result<u64, String> {
    let DeValue::Integer(integer) = value else { return Err(not("a whole number", value)) };
    let number = u64::from_str_radix(integer.as_str(), integer.radix()).ok();
    number.filter(|number| range.contains(number)).ok_or_else(|| format!("{integer} is out of range"))
}

fn not(expected: &str, value: &DeValue<'_>) -> String {
    let kind = match value {
        DeValue::String(_) => "a text",
        DeValue::Integer(_) => "a whole number",
        DeValue::Float(_) => "a decimal number",
        DeValue::Boolean(_) => "a boolean",
        DeValue::Datetime(_) => "a date",
        DeValue::Array(_) => "a list",
        DeValue::Table(_) => "a table",
    };
    format!("it is {kind}, not {expected}")
}
