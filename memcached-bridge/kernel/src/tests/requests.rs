//! The requests of the simulation, the node that answers them, and the check of the replies.

use std::collections::VecDeque;
use std::time::Duration;

use memcached_bridge::offers::{Account, Get, Guards, Shelf, Terms};
use memcached_bridge::protocol::render::Stored;
use test_kit::random::Random;

/// The lengths of the keys: around the ends of words, and the longest. Each key is the beginning of the next.
const KEYS: [usize; 5] = [1, 7, 8, 17, 250];

/// A part of a reply.
#[derive(Debug)]
enum Part {
    Text(String),
    Item { command: &'static str, key: usize, oldest: usize },
}

pub(super) struct Requests {
    guards: Guards,
    versions: [usize; KEYS.len()],
    /// Requests that the node has not read, and the parts of replies that the client has not.
    unread: VecDeque<String>,
    awaited: VecDeque<Part>,
    pub(super) read_by_node: usize,
    read_by_client: usize,
}

fn value(key: usize, version: usize) -> String {
    format!("{key}.{version}").repeat([1, 2, 9, 30, 330][(key + version) % 5])
}

fn item(command: &str, key: usize, version: usize) -> String {
    let (name, value) = ("k".repeat(KEYS[key]), value(key, version));
    match (command, value.len()) {
        ("get", len) => format!("VALUE {name} 7 {len}\r\n{value}\r\n"),
        ("gets", len) => format!("VALUE {name} 7 {len} {version}\r\n{value}\r\n"),
        (_, len) => format!("VA {len} f7\r\n{value}\r\n"),
    }
}

impl Requests {
    pub(super) fn new(guards: Guards) -> Self {
        let (unread, awaited) = Default::default();
        Self { guards, versions: [0; KEYS.len()], unread, awaited, read_by_node: 0, read_by_client: 0 }
    }

    pub(super) fn are_answered(&self) -> bool {
        self.awaited.is_empty()
    }

    /// Frees the slots, so that the next run does not depend on this one.
    pub(super) fn end_offers(&self) {
        self.guards.void(None);
    }

    /// Another client writes a key.
    pub(super) fn write(&mut self, random: &mut Random) {
        let key = random.below(KEYS.len());
        self.versions[key] += 1;
        self.guards.void((!random.one_in(5)).then_some(key));
    }

    /// Returns the client's next request.
    pub(super) fn ask(&mut self, random: &mut Random) -> String {
        let command = random.choose(&["get", "get", "get", "gets", "mg"]);
        let count = if command != "mg" && random.one_in(4) { 3 } else { 1 };
        let keys: Vec<String> = (0..count).map(|_| "k".repeat(random.choose(&KEYS))).collect();
        let mut line = format!("{command} {}{}", keys.join(" "), if command == "mg" { " v f" } else { "" });
        match random.below(20) {
            0 => line = "noreply".to_owned(),
            1 => line = "long".repeat(1 + random.below(700)),
            2 | 3 => {
                line.insert(random.below(line.len() + 1), random.choose(&['\0', '\r', '\t', ' ', '!', 'x']))
            }
            _ => {}
        }
        self.awaited.extend(self.reply(&line));
        self.unread.push_back(line.clone());
        line + "\r\n"
    }

    /// Returns the reply to a line. A line that is no get is echoed.
    fn reply(&self, line: &str) -> Vec<Part> {
        let get = |(command, flags, end): (&'static str, &str, &str)| {
            let keys = line.strip_prefix(command)?.strip_circumfix(' ', flags)?.split(' ');
            let keys = keys.map(|key| KEYS.iter().position(|len| "k".repeat(*len) == key));
            let items = keys.map(|key| Some(Part::Item { command, key: key?, oldest: self.versions[key?] }));
            items.chain([Some(Part::Text(end.to_owned()))]).collect()
        };
        let forms = [("get", "", "END\r\n"), ("gets", "", "END\r\n"), ("mg", " v f", "")];
        forms.into_iter().find_map(get).unwrap_or_else(|| vec![Part::Text(line.replace("noreply", ""))])
    }

    /// The node answers the next line of `input`, and offers its values. Lines that it never got must be gets.
    pub(super) fn serve(&mut self, input: &[u8], shelf: Shelf<'_>) -> Option<String> {
        let input = str::from_utf8(&input[self.read_by_node..]).unwrap();
        let (line, _) = input.split_once("\r\n")?;
        self.read_by_node += line.len() + 2;
        while let Some(skipped) = self.unread.pop_front_if(|unread| unread != line) {
            assert!(self.reply(&skipped).len() > 1, "the node got {line:?} in place of {skipped:?}");
        }
        assert!(self.unread.pop_front().is_some(), "nobody sent {line:?}");
        let get = Get::parse(&input.as_bytes()[..line.len() + 2]);
        let answer = |part| match part {
            Part::Text(text) => text,
            Part::Item { command, key, oldest } => {
                let (name, value) = ("k".repeat(KEYS[key]), value(key, oldest));
                let stored =
                    Stored { key: name.as_bytes(), flags: 7, cas: oldest as u64, value: value.as_bytes() };
                let terms =
                    Terms { marks: self.guards.marks(key), life: Duration::MAX, account: Account::EMBEDDED };
                get.iter().for_each(|get| _ = shelf.offer(get, stored, terms));
                item(command, key, oldest)
            }
        };
        Some(self.reply(line).into_iter().map(answer).collect())
    }

    /// Checks the client's input: each value is whole, and not older than its request.
    pub(super) fn check(&mut self, input: &[u8]) {
        while let Some(part) = self.awaited.front() {
            let rest = str::from_utf8(&input[self.read_by_client..]).unwrap();
            let allowed: Vec<String> = match *part {
                Part::Text(ref text) => vec![text.clone()],
                Part::Item { command, key, oldest } => {
                    (oldest..=self.versions[key]).map(|version| item(command, key, version)).collect()
                }
            };
            let Some(whole) = allowed.iter().find(|text| rest.starts_with(*text)) else {
                return assert!(
                    allowed.iter().any(|text| text.starts_with(rest)),
                    "{rest:?} is not {part:?}"
                );
            };
            self.read_by_client += whole.len();
            self.awaited.pop_front();
        }
        assert_eq!(self.read_by_client, input.len(), "bytes that nobody asked for");
    }
}
