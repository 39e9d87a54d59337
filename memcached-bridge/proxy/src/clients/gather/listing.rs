//! Merges the `stats` replies of several servers into one.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use memcached_bridge::protocol::binary::{HEADER_LEN, Header};

use crate::binary;
use crate::failure::Failure;
use crate::in_flight::BinaryTag;

/// Maximum size in bytes of one server's statistics.
const MAX_LISTING: usize = 1 << 20;

/// The way in which the servers' values of one statistic are combined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Join {
    Sum,
    First,
    Least,
    Most,
}

impl Join {
    /// Returns the rule for a statistic. A slab class prefix is ignored, so `items:1:age` counts as `age`.
    fn of(name: &[u8]) -> Self {
        match name.rsplit(|&byte| byte == b':').next().unwrap_or_default() {
            b"pid" | b"time" | b"uptime" | b"pointer_size" | b"reserved_fds" | b"max_connections" => {
                Join::First
            }
            b"chunk_size" | b"chunks_per_page" | b"hash_power_level" => Join::First,
            b"accepting_conns" => Join::Least,
            b"age" | b"age_hot" | b"age_warm" | b"evicted_time" | b"active_slabs" => Join::Most,
            b"hash_is_expanding" | b"slab_reassign_running" => Join::Most,
            _ => Join::Sum,
        }
    }
}

/// The buffered `stats` replies of several servers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Listing {
    tag: Option<BinaryTag>,
    /// The prefix of each line, such as `STAT `.
    word: &'static [u8],
    parts: Vec<Vec<u8>>,
    first_only: bool,
    too_long: bool,
}

impl Listing {
    /// Expects replies from `parts` servers. If `first_only` is set, the first server's values are used instead of sums.
    pub(crate) fn new(parts: usize, tag: Option<BinaryTag>, word: &'static [u8], first_only: bool) -> Self {
        Self { tag, word, parts: vec![Vec::new(); parts], first_only, too_long: false }
    }

    /// Appends bytes to the reply of the server with index `part`.
    pub(crate) fn add(&mut self, part: u16, bytes: &[u8]) {
        let listing = &mut self.parts[usize::from(part)];
        self.too_long |= listing.len() + bytes.len() > MAX_LISTING;
        if !self.too_long {
            listing.extend_from_slice(bytes);
        }
    }

    /// Returns the merged statistics, in the order of the first server's reply.
    pub(crate) fn merged(&self) -> Vec<u8> {
        if self.too_long {
            return Failure::StatsTooLong.reply(self.tag);
        }
        let mut names: Vec<(&[u8], Vec<u8>)> = Vec::new();
        let mut places: HashMap<&[u8], usize> = HashMap::new();
        for part in &self.parts {
            let Some(pairs) = (match self.tag {
                None => text_pairs(part, self.word),
                Some(_) => binary_pairs(part),
            }) else {
                // The reply is an error or has an unknown format, so the client gets it unchanged.
                return part.clone();
            };
            for (name, value) in pairs {
                match places.entry(name) {
                    Entry::Occupied(place) => self.join(name, &mut names[*place.get()].1, value),
                    Entry::Vacant(place) => {
                        place.insert(names.len());
                        names.push((name, value.to_vec()));
                    }
                }
            }
        }
        self.rendered(&names)
    }

    fn join(&self, name: &[u8], sum: &mut Vec<u8>, value: &[u8]) {
        let join = if self.first_only { Join::First } else { Join::of(name) };
        if join != Join::First && sum.len() + value.len() <= MAX_JOINED {
            *sum = joined(join, sum, value);
        }
    }

    fn rendered(&self, names: &[(&[u8], Vec<u8>)]) -> Vec<u8> {
        let mut out = Vec::new();
        for (name, value) in names {
            match self.tag {
                Some(tag) => binary::push_reply(&mut out, tag, 0, name, value),
                None => [self.word, name, b" ", value, b"\r\n"].iter().for_each(|part| out.extend(*part)),
            }
        }
        match self.tag {
            Some(tag) => binary::push_reply(&mut out, tag, 0, b"", b""),
            None => out.extend_from_slice(b"END\r\n"),
        }
        out
    }
}

/// Maximum total length in bytes of two values that are combined. Longer values are not numbers.
const MAX_JOINED: usize = 1024;

/// Combines two values word by word. A word that is not a number is taken from `first`.
fn joined(join: Join, first: &[u8], second: &[u8]) -> Vec<u8> {
    let mut others = second.split(|&byte| byte == b' ');
    let word = |word: &[u8]| {
        let total = others.next().and_then(|other| number(join, word, other));
        total.map_or_else(|| word.to_vec(), String::into_bytes)
    };
    first.split(|&byte| byte == b' ').map(word).collect::<Vec<_>>().join(&b' ')
}

/// Combines two numbers. Returns `None` if either is not a number.
fn number(join: Join, sum: &[u8], value: &[u8]) -> Option<String> {
    let (sum, value) = (std::str::from_utf8(sum).ok()?, std::str::from_utf8(value).ok()?);
    if let (Ok(sum), Ok(value)) = (sum.parse::<u64>(), value.parse::<u64>()) {
        let total = match join {
            Join::Sum => sum.saturating_add(value),
            Join::First => sum,
            Join::Least => sum.min(value),
            Join::Most => sum.max(value),
        };
        return Some(total.to_string());
    }
    let decimals = sum.rsplit_once('.').filter(|(whole, _)| whole.parse::<u64>().is_ok())?.1.len();
    let total = sum.parse::<f64>().ok()? + value.parse::<f64>().ok()?;
    Some(format!("{total:.decimals$}"))
}

type Pairs<'a> = Vec<(&'a [u8], &'a [u8])>;

fn text_pairs<'a>(listing: &'a [u8], word: &[u8]) -> Option<Pairs<'a>> {
    let mut pairs = Vec::new();
    for line in listing.split(|&byte| byte == b'\n') {
        match line.trim_suffix(b"\r") {
            b"END" => return Some(pairs),
            line => {
                let line = line.strip_prefix(word)?;
                let space = line.iter().position(|&byte| byte == b' ').unwrap_or(line.len());
                pairs.push((&line[..space], line.get(space + 1..).unwrap_or_default()));
            }
        }
    }
    None
}

fn binary_pairs(mut listing: &[u8]) -> Option<Pairs<'_>> {
    let mut pairs = Vec::new();
    while let Some(header) = Header::parse(listing) {
        if header.status != 0 {
            return None;
        }
        let body = listing.get(HEADER_LEN..HEADER_LEN + header.body_len as usize)?;
        let (key, value) = body.split_at_checked(header.key_len.into())?;
        if key.is_empty() {
            return Some(pairs);
        }
        pairs.push((key, value));
        listing = &listing[HEADER_LEN + body.len()..];
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merged(word: &'static [u8], listings: [&[u8]; 2]) -> String {
        let mut listing = Listing::new(2, None, word, false);
        for (part, bytes) in (0u16..).zip(listings) {
            bytes.chunks(40).for_each(|bytes| listing.add(part, bytes));
        }
        String::from_utf8(listing.merged()).unwrap()
    }

    #[test]
    fn what_can_be_added_up_is() {
        let one = b"STAT pid 7\r\nSTAT get_hits 3\r\nSTAT rusage_user 0.250000\r\nSTAT version 1.6.18\r\n\
            STAT accepting_conns 1\r\nSTAT items:1:number 1\r\nSTAT items:1:age 9\r\nSTAT 1:chunk_size 96\r\nEND\r\n";
        let other = b"STAT pid 8\r\nSTAT get_hits 4\r\nSTAT rusage_user 1.500000\r\nSTAT version 1.6.18\r\n\
            STAT accepting_conns 0\r\nSTAT items:1:number 2\r\nSTAT items:1:age 5\r\nSTAT items:2:number 5\r\n\
            STAT 1:chunk_size 96\r\nSTAT empty \r\nEND\r\n";
        let expected = "STAT pid 7\r\nSTAT get_hits 7\r\nSTAT rusage_user 1.750000\r\nSTAT version 1.6.18\r\n\
            STAT accepting_conns 0\r\nSTAT items:1:number 3\r\nSTAT items:1:age 9\r\nSTAT 1:chunk_size 96\r\n\
            STAT items:2:number 5\r\nSTAT empty \r\nEND\r\n";
        assert_eq!(merged(b"STAT ", [one, other]), expected);
    }

    #[test]
    fn counts_of_a_prefix_are_added_up() {
        let one = b"PREFIX a get 1 hit 1 set 2 del 0\r\nPREFIX b get 5 hit 0 set 0 del 0\r\nEND\r\n";
        let other = b"PREFIX a get 10 hit 2 set 1 del 3\r\nEND\r\n";
        let expected = "PREFIX a get 11 hit 3 set 3 del 3\r\nPREFIX b get 5 hit 0 set 0 del 0\r\nEND\r\n";
        assert_eq!(merged(b"PREFIX ", [one, other]), expected);
    }

    #[test]
    fn what_is_no_listing_is_passed_on() {
        let enabled = b"STAT sizes_status enabled\r\n";
        assert_eq!(merged(b"STAT ", [enabled, enabled]).as_bytes(), enabled);
    }
}
