//! Where the replies of a server end in their stream, without holding them.
//!
//! Whoever asked knows the command and which [`Shape`] its reply has. A [`Delimiter`] cuts the reply into [`Piece`]s: whole lines
//! and headers, and as much of a value as is there. Only a line or a header that has not arrived to its end must be kept.
//!
//! Replies have no names: a reply goes to the oldest request that has none. So one line too many would hand everybody the next
//! client's reply. A line that cannot answer its command is therefore an error that ends the connection: [`Garbled`].

mod answers;

use super::binary::{HEADER_LEN, Header, MAGIC_RESPONSE, NOOP};
use super::{MAX_VALUE_LEN, Verb};

/// The longest line that a server's reply may have, in bytes.
pub const MAX_REPLY_LINE: usize = 4096;

/// What a reply looks like. An error line can take the place of each of those in text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// One line.
    Line,
    /// `VALUE` items and `END`.
    Items,
    /// A line of a meta command; a value behind it if it begins with `VA`.
    Meta,
    /// As [`Meta`](Shape::Meta), or nothing, and then `MN`: a quiet meta command with `mn` behind it.
    MetaThenNoop,
    /// `STAT` lines until `END`.
    Listing,
    /// Lines about items until `END` or `EN`, or one that says why there are none. Keys may have line ends in them, so that the end is not certain:
    /// only for a connection that is closed behind the reply.
    Dump,
    /// Whatever lines come before `VERSION ...`: a command with an unknown reply and `version` behind it. Only for a connection that
    /// is closed behind the reply, for the same reason.
    Text,
    /// One binary packet.
    Binary,
    /// Binary packets until that of a no-op: a `stat` with a no-op behind it.
    BinaryListing,
}

impl Shape {
    /// Whether the end of the reply answers a command that was only sent to find it.
    pub fn ends_with_marker(self) -> bool {
        matches!(self, Shape::MetaThenNoop | Shape::Text | Shape::BinaryListing)
    }
}

/// What a piece is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// A part of an item or of another body: a `VALUE` or `VA` line, bytes of a value, lines of a listing.
    Item,
    /// The line or packet that ends items, a listing, or a command with another one behind it. It says nothing else.
    End,
    /// A line or a header that is the reply, or its beginning (binary).
    #[default]
    Status,
}

/// The front of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece {
    /// Its bytes.
    pub len: usize,
    /// What it is.
    pub kind: Kind,
    /// An item has begun and not ended.
    pub within_item: bool,
    /// The reply ends with it.
    pub last: bool,
}

/// The stream holds no reply to the command: nothing behind this can be told apart any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the server sent an invalid reply to the request")]
pub struct Garbled;

/// How far into a reply its stream has been read.
#[derive(Clone, Copy, Debug, Default)]
pub struct Delimiter {
    /// Bytes of the value, its line end included, that are still to come.
    value: usize,
    /// The reply ends with the value.
    ends: bool,
    /// What the value is a part of.
    kind: Kind,
    /// A line end is the last of `value`.
    is_text: bool,
    /// Lines of a listing have come.
    listed: bool,
}

impl Delimiter {
    /// The next piece of the reply to `verb`, which has this `shape`, at the front of `input`. `None` if a line or header is not all
    /// there: call again with more behind the same bytes.
    ///
    /// # Errors
    /// [`Garbled`]
    #[inline]
    pub fn next(&mut self, shape: Shape, verb: Verb, input: &[u8]) -> Result<Option<Piece>, Garbled> {
        if self.value > 0 {
            return if input.is_empty() { Ok(None) } else { self.take(0, input) };
        }
        match shape {
            Shape::Binary | Shape::BinaryListing => self.packet(shape, input),
            Shape::Listing | Shape::Dump | Shape::Text => self.lines(shape, input),
            _ => self.line(shape, verb, input),
        }
    }

    /// Returns how many bytes of the current item are still to come.
    pub fn missing(&self) -> usize {
        self.value
    }

    fn line(&mut self, shape: Shape, verb: Verb, input: &[u8]) -> Result<Option<Piece>, Garbled> {
        let Some((line, len)) = first_line(input)? else { return Ok(None) };
        let whole = |kind, last| Ok(Some(Piece { len, kind, within_item: false, last }));
        match shape {
            Shape::Items if line.starts_with(b"VALUE ") => {
                let value = item_len(line).ok_or(Garbled)?;
                self.begin(len, value, false, input)
            }
            Shape::Items if line == b"END" => whole(Kind::End, true),
            Shape::Items if answers::is_error(line) => whole(Kind::Status, true),
            Shape::Meta | Shape::MetaThenNoop if line.starts_with(b"VA ") && has_value(verb) => {
                let value = value_len(&line[3..]).ok_or(Garbled)?;
                self.begin(len, value, shape == Shape::Meta, input)
            }
            Shape::MetaThenNoop if line == b"MN" => whole(Kind::End, true),
            Shape::Meta | Shape::MetaThenNoop if answers::is_meta(verb, line) => {
                whole(Kind::Status, shape == Shape::Meta)
            }
            Shape::Line if answers::is_status(verb, line) => whole(Kind::Status, true),
            _ => Err(Garbled),
        }
    }

    /// As many lines of a listing as are there, or its end.
    fn lines(&mut self, shape: Shape, input: &[u8]) -> Result<Option<Piece>, Garbled> {
        let mut listed = 0;
        while let Some((line, len)) = first_line(&input[listed..])? {
            let kind = self.kind_of(shape, line).ok_or(Garbled)?;
            if kind == Kind::Item {
                self.listed = true;
                listed += len;
            } else if listed == 0 {
                self.listed = false;
                return Ok(Some(Piece { len, kind, within_item: false, last: true }));
            } else {
                break;
            }
        }
        Ok((listed > 0).then_some(Piece { len: listed, kind: Kind::Item, within_item: false, last: false }))
    }

    /// What a line is to a listing; `None` if it belongs into none.
    fn kind_of(&self, shape: Shape, line: &[u8]) -> Option<Kind> {
        let begins = |words: &[&[u8]]| words.iter().any(|word| line.starts_with(word));
        match shape {
            Shape::Text if line.starts_with(b"VERSION ") => Some(Kind::End),
            Shape::Text => Some(Kind::Item),
            Shape::Dump if matches!(line, b"END" | b"EN") => Some(Kind::End),
            // memcached says `OK` before the list since 1.6.45.
            Shape::Dump
                if self.listed || line == b"OK" || begins(&[b"key=", b"mg ", b"ITEM ", b"PREFIX "]) =>
            {
                Some(Kind::Item)
            }
            Shape::Dump => {
                let is_refused = answers::is_error(line) || begins(&[b"BUSY", b"BADCLASS", b"NOTSTARTED"]);
                is_refused.then_some(Kind::Status)
            }
            _ if line == b"END" => Some(Kind::End),
            _ if line.starts_with(b"STAT ") => Some(Kind::Item),
            _ => (!self.listed && answers::is_error(line)).then_some(Kind::Status),
        }
    }

    /// A line of `line` bytes with a value and its line end behind it.
    fn begin(
        &mut self,
        line: usize,
        value: usize,
        ends: bool,
        input: &[u8],
    ) -> Result<Option<Piece>, Garbled> {
        *self = Self { value: value + 2, ends, kind: Kind::Item, is_text: true, listed: false };
        self.take(line, input)
    }

    /// `head` bytes and what there is of the value.
    fn take(&mut self, head: usize, input: &[u8]) -> Result<Option<Piece>, Garbled> {
        let value = self.value.min(input.len() - head);
        self.value -= value;
        let (len, within_item) = (head + value, self.value > 0);
        if self.is_text && !within_item && input[len - 1] != b'\n' {
            return Err(Garbled);
        }
        Ok(Some(Piece { len, kind: self.kind, within_item, last: !within_item && self.ends }))
    }

    fn packet(&mut self, shape: Shape, input: &[u8]) -> Result<Option<Piece>, Garbled> {
        if input.first().is_some_and(|&magic| magic != MAGIC_RESPONSE) {
            return Err(Garbled);
        }
        let Some(header) = Header::parse(input) else { return Ok(None) };
        let (kind, ends) = match shape {
            Shape::BinaryListing if header.opcode == NOOP => (Kind::End, true),
            Shape::BinaryListing => (Kind::Item, false),
            _ => (Kind::Status, true),
        };
        *self = Self { value: header.body_len as usize, ends, kind, is_text: false, listed: false };
        self.take(HEADER_LEN, input)
    }
}

/// Whether the reply to a `request` of the get family may begin with the item at the front of `reply`: it has a key that was asked for.
#[inline]
pub fn is_asked_for(verb: Verb, request: &[u8], reply: &[u8]) -> bool {
    let Some(key) = reply.strip_prefix(b"VALUE ") else { return true };
    let Some(end) = super::ascii::find(key, b' ') else { return false };
    let key = &key[..end];
    // Most often it is the first one, behind the verb and a space.
    let first = request.get(verb.name().len() + 1..).unwrap_or_default();
    first.starts_with(key) && matches!(first.get(end), Some(b' ' | b'\r' | b'\n'))
        || super::ascii::line_of(request).split(|&byte| byte == b' ').any(|word| word == key)
}

/// The line at the front of `input` without its end, and its length with it. `None` if its end has not come.
#[inline]
fn first_line(input: &[u8]) -> Result<Option<(&[u8], usize)>, Garbled> {
    let end = super::ascii::find(input, b'\n');
    if end.unwrap_or(input.len()) > MAX_REPLY_LINE {
        return Err(Garbled);
    }
    Ok(end.map(|end| (input[..end].trim_suffix(b"\r"), end + 1)))
}

/// Whether the reply to a meta command can have a value.
fn has_value(verb: Verb) -> bool {
    matches!(verb, Verb::MetaGet | Verb::MetaArithmetic)
}

/// The length of the value behind `VALUE <key> <flags> <bytes> [<cas>]`.
fn item_len(line: &[u8]) -> Option<usize> {
    let rest = &line[b"VALUE ".len()..];
    let key = super::ascii::find(rest, b' ')?;
    let rest = &rest[key + 1..];
    let flags = super::ascii::find(rest, b' ')?;
    value_len(&rest[flags + 1..])
}

/// The number at the front of `rest`, up to a space or the line's end.
fn value_len(rest: &[u8]) -> Option<usize> {
    let mut len = 0;
    for (index, byte) in rest.iter().enumerate() {
        match byte {
            b'0'..=b'9' if len <= MAX_VALUE_LEN => len = len * 10 + usize::from(byte - b'0'),
            b' ' if index > 0 => break,
            _ => return None,
        }
    }
    (!rest.is_empty() && len <= MAX_VALUE_LEN).then_some(len)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Cuts `stream`, which comes in pieces of `step` bytes, into the replies to `commands`.
    fn cut(stream: &[u8], commands: &[(Shape, Verb)], step: usize) -> Result<Vec<Vec<u8>>, Garbled> {
        let (mut replies, mut reply, mut held) = (Vec::new(), Vec::new(), Vec::new());
        let mut delimiter = Delimiter::default();
        for bytes in stream.chunks(step) {
            held.extend_from_slice(bytes);
            while let Some((shape, verb)) = commands.get(replies.len()) {
                let Some(piece) = delimiter.next(*shape, *verb, &held)? else { break };
                assert!(!(piece.last && piece.within_item), "{piece:?}");
                reply.extend(held.drain(..piece.len));
                if piece.last {
                    replies.push(std::mem::take(&mut reply));
                }
            }
        }
        assert!(held.is_empty() && reply.is_empty(), "left: {held:?}, {reply:?}");
        Ok(replies)
    }

    fn packet(opcode: u8, status: u16, key: &[u8], value: &[u8]) -> Vec<u8> {
        let header = Header {
            magic: MAGIC_RESPONSE,
            opcode,
            key_len: key.len() as u16,
            extras_len: 0,
            data_type: 0,
            status,
            body_len: (key.len() + value.len()) as u32,
            opaque: 7,
            cas: 0,
        };
        [&header.to_bytes()[..], key, value].concat()
    }

    #[test]
    fn replies_are_cut_where_they_end_however_they_arrive() {
        use Shape::*;
        let noop = packet(NOOP, 0, b"", b"");
        let listing = [packet(0x10, 0, b"pid", b"1"), packet(0x10, 0, b"", b""), noop.clone()].concat();
        let refused = [packet(0x10, 1, b"", b"Not found"), noop].concat();
        let table: Vec<(Shape, Verb, &[u8])> = vec![
            (Line, Verb::Set, b"STORED\r\n"),
            (Items, Verb::Get, b"END\r\n"),
            (Items, Verb::Get, b"VALUE a 0 5\r\nEND\r\n\r\nEND\r\n"),
            (Items, Verb::Gats, b"VALUE a 0 0\r\n\r\nVALUE b 4294967295 1 77\r\n\n\r\nEND\r\n"),
            (Items, Verb::Get, b"SERVER_ERROR out of memory writing get response\r\n"),
            (Meta, Verb::MetaGet, b"EN\r\n"),
            (Meta, Verb::MetaSet, b"HD f0 Oabc\r\n"),
            (Meta, Verb::MetaGet, b"VA 4 c5\r\n\r\n\r\n\r\n"),
            (MetaThenNoop, Verb::MetaArithmetic, b"MN\r\n"),
            (MetaThenNoop, Verb::MetaArithmetic, b"HD\r\nMN\r\n"),
            (MetaThenNoop, Verb::MetaArithmetic, b"VA 2\r\nMN\r\nMN\r\n"),
            (Listing, Verb::Stats, b"STAT a 1\r\nSTAT b END\r\nEND\r\n"),
            (Listing, Verb::Stats, b"END\r\n"),
            (Listing, Verb::Stats, b"ERROR\r\n"),
            (Dump, Verb::Stats, b"key=a exp=-1\nkey=b exp=5\nEND\r\n"),
            (Dump, Verb::Stats, b"mg a\r\nmg Yg== b\r\nEN\r\n"),
            (Dump, Verb::Stats, b"OK\r\nkey=a exp=-1 \nEND\r\n"),
            (Dump, Verb::Stats, b"OK\r\nEN\r\n"),
            (Dump, Verb::Stats, b"ITEM a\nb [1 b; 0 s]\r\nEND\r\n"),
            (Dump, Verb::Stats, b"BUSY currently processing crawler request\r\n"),
            (Text, Verb::Stats, b"STAT sizes_status enabled\r\nVERSION 1.6.18\r\n"),
            (Text, Verb::Stats, b"VERSION 1.6.18\r\n"),
            (Binary, Verb::Get, &refused[..33]),
            (BinaryListing, Verb::Stats, &listing),
            (BinaryListing, Verb::Stats, &refused),
        ];
        let commands: Vec<(Shape, Verb)> = table.iter().map(|(shape, verb, _)| (*shape, *verb)).collect();
        let expected: Vec<Vec<u8>> = table.iter().map(|(_, _, bytes)| bytes.to_vec()).collect();
        let stream = expected.concat();
        for step in 1..=stream.len() {
            assert_eq!(cut(&stream, &commands, step).as_ref(), Ok(&expected), "pieces of {step}");
        }
    }

    #[test]
    fn what_is_no_reply_is_garbled() {
        use Shape::*;
        let long = vec![b'x'; MAX_REPLY_LINE + 1];
        for (shape, verb, bytes) in [
            (Items, Verb::Get, &b"VALUE a 0 x\r\n"[..]),
            (Items, Verb::Get, b"VALUE a 0\r\n"),
            (Items, Verb::Get, b"VALUE a 0 99999999999\r\n"),
            (Items, Verb::Get, b"VALUE a 0 1\r\nabc"),
            (Items, Verb::Get, b"STAT pid 1\r\n"),
            (Items, Verb::Get, b"STORED\r\n"),
            (Meta, Verb::MetaGet, b"VA -1\r\n"),
            (Meta, Verb::MetaGet, b"END\r\n"),
            (Meta, Verb::MetaGet, b"PREFIX a get 1 hit 1 set 1 del 0\r\n"),
            (Meta, Verb::MetaSet, b"VA 1\r\n1\r\n"),
            (MetaThenNoop, Verb::MetaSet, b"EN\r\n"),
            (Listing, Verb::Stats, b"PREFIX a get 1 hit 1 set 1 del 0\r\n"),
            (Listing, Verb::Stats, b"VALUE a 0 1\r\n"),
            (Dump, Verb::Stats, b"VALUE a 0 1\r\n"),
            (Line, Verb::Set, b"END\r\n"),
            (Line, Verb::Set, b"VALUE a 0 1\r\n"),
            (Line, Verb::Delete, b"STORED\r\n"),
            (Line, Verb::Set, &long),
            (Binary, Verb::Set, b"STORED\r\n"),
        ] {
            let text = String::from_utf8_lossy(bytes);
            assert_eq!(Delimiter::default().next(shape, verb, bytes), Err(Garbled), "{text} to {verb:?}");
        }
    }
}
