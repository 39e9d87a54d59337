//! The configuration: a TOML file whose sections are read by the parts that own them.
//!
//! Reading never stops at the first problem. Each problem has its line, its column and a remedy, and `smartswitch check` shows
//! all of them at once.
//!
//! | module | what it has |
//! |---|---|
//! | [`reader`] | tables, key by key |
//! | [`values`] | kinds of values that several parts have: names, sizes, networks, files |
//! | `address` | addresses without a port |
//! | [`problem`] | problems and their remedies |
//! | `file`, `merge`, `variables` | a file with its `conf.d`, and environment variables |
//! | [`machine`] | files, folders and addresses that a configuration needs |
//! | [`size`], `capacity` | byte sizes, and shares of a filesystem |
//! | [`difference`] | what a changed file changes |

mod address;
mod capacity;
pub mod difference;
mod file;
pub mod machine;
mod merge;
pub mod problem;
pub mod reader;
pub mod size;
pub mod values;
mod variables;

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeSet;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

pub use file::{File, Overlay, Unreadable};
pub use problem::{Problem, Severity};
pub use reader::{Located, Reader, Span};
pub use size::ByteSize;
pub use variables::quote;

use crate::listen::Address;
use machine::{NamedFile, Probe};
use problem::{Problems, nearest};

/// A configuration file. Each part asks for its sections; sections may be read more than once.
pub struct Document<'t> {
    tables: DeTable<'t>,
    problems: RefCell<Problems<'t>>,
    /// Sections that some part has asked for.
    known: RefCell<Vec<&'static str>>,
    listeners: RefCell<Vec<Listener>>,
}

/// An address that a section of the file listens on.
struct Listener {
    owner: String,
    address: Address,
    span: Span,
}

impl<'t> Document<'t> {
    /// Parses `text`. `file` is its name in messages.
    pub fn parse(file: &'t str, text: &'t str) -> Self {
        Self::parse_all([(file, text)])
    }

    /// Parses several files as one. Each has a name and a text.
    pub fn parse_all(files: impl IntoIterator<Item = (&'t str, &'t str)>) -> Self {
        let (mut tables, mut problems) = (DeTable::new(), Problems::default());
        files.into_iter().for_each(|(name, text)| merge::add_file(&mut tables, name, text, &mut problems));
        Self {
            tables,
            problems: RefCell::new(problems),
            known: RefCell::default(),
            listeners: RefCell::default(),
        }
    }

    /// Reports what the sections that were read need of the [`machine`], and do not find.
    pub fn check_machine(&self) {
        machine::check(&mut self.problems.borrow_mut());
    }

    /// Returns the files that are named in the sections that were read.
    pub fn files(&self) -> Vec<NamedFile> {
        self.problems.borrow().files.clone()
    }

    /// Sets `key` in the section `[section]` to a text, as an option of the command line does.
    fn set(&mut self, section: &'static str, key: &'static str, value: &str) {
        let section = Spanned::new(0..0, Cow::Borrowed(section));
        let table =
            self.tables.entry(section).or_insert_with(|| Spanned::new(0..0, DeValue::Table(DeTable::new())));
        if let DeValue::Table(table) = table.get_mut() {
            let value = DeValue::String(Cow::Owned(value.to_owned()));
            table.insert(Spanned::new(0..0, Cow::Borrowed(key)), Spanned::new(0..0, value));
        }
    }

    /// Removes sections from their lists; see [`Overlay::hidden`].
    fn hide(&mut self, hidden: &[(&str, usize)]) {
        for list in hidden.iter().map(|(list, _)| *list).collect::<BTreeSet<_>>() {
            let Some(DeValue::Array(items)) = self.tables.get_mut(list).map(Spanned::get_mut) else {
                continue;
            };
            let kept = items.iter().enumerate().filter(|(index, _)| !hidden.contains(&(list, *index)));
            *items = kept.map(|(_, item)| item.clone()).collect();
            if items.is_empty() {
                self.tables.remove(list);
            }
        }
    }

    /// Returns whether there is a section `key`, right or wrong.
    pub fn has(&self, key: &str) -> bool {
        self.tables.contains_key(key)
    }

    /// Returns all values of all files, with their variables replaced. They are not checked, and may have secrets.
    pub fn values(&self) -> toml::Table {
        difference::root(self).unwrap_or_default()
    }

    /// Returns the table `[key]`.
    pub fn table(&self, key: &'static str) -> Option<Reader<'_, 't>> {
        self.root(key).table(key)
    }

    /// Returns the tables `[[key]]`; `title` is their name in messages.
    pub fn tables(&self, key: &'static str, title: &'static str) -> Vec<Reader<'_, 't>> {
        self.root(key).tables(key, title)
    }

    /// Notes that `owner`, such as ``pool `web` ``, listens on `address`. Two owners of one address are an error.
    pub fn listens(&self, owner: impl Into<String>, address: impl Into<Address>, span: &Span) {
        let mut listeners = self.listeners.borrow_mut();
        let (owner, address, span) = (owner.into(), address.into(), span.clone());
        if listeners.iter().any(|known| known.owner == owner && known.span == span) {
            return;
        }
        // The packet path brings addresses of its own.
        if address.tcp().is_none() || !self.has("dataplane") {
            let probed = address.clone();
            let run = Box::new(move || match probed {
                Address::Tcp(address) => machine::own_address(address),
                Address::Unix(path) => machine::socket_folder(&path),
                Address::Intercepted(server) => machine::foreign_address(&server),
            });
            self.problems.borrow_mut().probes.push(Probe { span: span.clone(), table: 0..0, run });
        }
        if let Some(other) = listeners.iter().find(|other| other.address.overlaps(&address)) {
            let is_all = address.tcp().is_some_and(|address| address.ip().is_unspecified());
            let shared = if is_all { &other.address } else { &address };
            let message = format!("{} and {owner} both listen on {shared}", other.owner);
            let remedy = match (&address, &other.address) {
                (Address::Intercepted(_), Address::Intercepted(_)) => "intercept each server only once",
                (Address::Intercepted(_), _) | (_, Address::Intercepted(_)) => {
                    "listen at one address of the node in place of all, or at another port"
                }
                (Address::Tcp(_), _) => "give one of them another port",
                (Address::Unix(_), _) => "give one of them another path",
            };
            self.error(&span, message, remedy);
        }
        listeners.push(Listener { owner, address, span });
    }

    /// Notes an error at `span`.
    pub fn error(&self, span: &Span, message: impl Into<String>, remedy: impl Into<String>) {
        self.problems.borrow_mut().error(span, message, remedy);
    }

    /// Notes a warning at `span`.
    pub fn warn(&self, span: &Span, message: impl Into<String>, remedy: impl Into<String>) {
        self.problems.borrow_mut().warn(span, message, remedy);
    }

    /// Returns the number of errors so far. A part compares its sections only if reading them has added none.
    pub fn errors(&self) -> usize {
        self.problems.borrow().errors()
    }

    /// Returns all problems in the order of the file. Reports sections that no part has asked for.
    pub fn finish(self) -> Vec<Problem> {
        let mut problems = self.problems.into_inner();
        let known = self.known.into_inner();
        for name in self.tables.keys().filter(|name| !known.contains(&name.get_ref().as_ref())) {
            let remedy = match nearest(name.get_ref(), &known) {
                Some(near) => format!("did you mean `{near}`?"),
                None => format!("known here: {}", known.join(", ")),
            };
            problems.error(&name.span(), format!("unknown key `{}` in the file", name.get_ref()), remedy);
        }
        problems.into_sorted()
    }

    fn root(&self, key: &'static str) -> Reader<'_, 't> {
        let mut known = self.known.borrow_mut();
        if !known.contains(&key) {
            known.push(key);
        }
        Reader::new("the file", 0..0, self.tables.clone(), &self.problems)
    }
}
