//! Classifies requests and replies for routes, and renders the requests that routes send themselves.

use memcached_bridge::protocol::binary::{HEADER_LEN, Header};
use memcached_bridge::protocol::delimit::{Kind, Piece, Shape};
use memcached_bridge::protocol::{Dialect, Head, MetaFlags, Protocol, Request, Verb, ascii, base64, render};

use crate::in_flight::InFlight;

/// The effect of a request on the replicas of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// A write such as `set`, which does not depend on the stored item. It goes to all replicas at once.
    Unconditional,
    /// A write such as `add` or `incr`, which depends on the stored item. It goes to one replica first, and to the others if it succeeds there.
    Conditional,
    /// A read that also changes the TTL, such as `gat`. One replica answers it, and the others execute it too.
    Touch,
    /// A plain read, which changes nothing.
    Read,
}

impl Effect {
    pub(super) fn of(request: &Request<'_>) -> Self {
        use memcached_bridge::protocol::Class;
        if request.class() == Class::Read {
            return Effect::Read;
        }
        let is_plain = request.cas.is_none();
        match (request.verb, request.dialect) {
            (Verb::Gat | Verb::Gats | Verb::MetaGet, _) => Effect::Touch,
            (Verb::Set | Verb::Delete, _) if is_plain => Effect::Unconditional,
            (Verb::MetaSet, Dialect::Meta(flags)) if is_plain && mode_stores(flags) => Effect::Unconditional,
            (Verb::MetaDelete, _) if is_plain => Effect::Unconditional,
            _ => Effect::Conditional,
        }
    }
}

/// Whether a write such as `set` or `delete` overwrites or removes the whole item. `block` is its data block.
///
/// It is `false` for `md` with `I` or `x`, which keeps the item, and for a malformed request that the server will reject.
pub(super) fn replaces_item(request: &Request<'_>, block: &[u8]) -> bool {
    match request.dialect {
        Dialect::Binary { .. } => true,
        _ if request.unknown.is_some() => false,
        Dialect::Meta(flags) if request.verb == Verb::MetaDelete => !flags.has(b'I') && !flags.has(b'x'),
        _ => block.is_empty() || block.ends_with(b"\r\n"),
    }
}

/// Whether a request updates an existing item but creates a missing one: a meta command with `N`, or a binary `incr` or `decr` with an
/// initial value. A replica that has evicted the key then ends up with a different value.
pub(super) fn creates_if_missing(request: &Request<'_>) -> bool {
    match request.dialect {
        Dialect::Meta(flags) => flags.has(b'N'),
        Dialect::Binary { .. } => request.initial.is_some(),
        Dialect::Ascii => false,
    }
}

/// Whether a request changes only the value of an existing item. It cannot create the item, remove it or change its TTL.
pub(super) fn only_changes_value(request: &Request<'_>) -> bool {
    let changes_value = match (request.verb, request.dialect) {
        (Verb::MetaArithmetic, Dialect::Meta(flags)) => !flags.has(b'T') && request.unknown.is_none(),
        (verb, _) => matches!(verb, Verb::Incr | Verb::Decr | Verb::Append | Verb::Prepend),
    };
    changes_value && !creates_if_missing(request)
}

/// Whether a request is an `ms` that stores only if its key is missing.
pub(crate) fn is_addition(request: &Request<'_>) -> bool {
    let Dialect::Meta(flags) = request.dialect else { return false };
    request.verb == Verb::MetaSet && flags.mode().is_some_and(|mode| mode.eq_ignore_ascii_case(&b'e'))
}

/// Whether an `ms` with these flags is a plain `set`, which stores its value unconditionally.
fn mode_stores(flags: MetaFlags<'_>) -> bool {
    flags.mode().is_none_or(|mode| mode.eq_ignore_ascii_case(&b's'))
}

/// Appends a conditional write that the first replica has accepted, rewritten without its condition for the other replicas. For example, `cas`
/// becomes `set`. `head` is the request's command line or binary header, and `rest` is what follows it.
///
/// `is_stale` says that an `ms` stored a stale item in the first replica. It then gets the outdated CAS value `C1`, so that the others do the same.
pub(super) fn push_followed(
    out: &mut Vec<u8>,
    request: &Request<'_>,
    head: &[u8],
    rest: &[u8],
    is_stale: bool,
) {
    match request.dialect {
        Dialect::Binary { opcode, .. } => {
            let start = out.len();
            out.extend_from_slice(head);
            if let Some(place) = out.get_mut(start + HEADER_LEN - 8..start + HEADER_LEN) {
                place.fill(0);
            }
            out[start + 1] = match request.verb {
                Verb::Add | Verb::Replace => SET,
                _ => opcode,
            };
        }
        Dialect::Meta(flags) => {
            push_meta(out, flags, head, |token| match token[0] {
                b'C' => false,
                b'M' if request.verb == Verb::MetaSet => {
                    !matches!(token.get(1), Some(b'E' | b'e' | b'R' | b'r'))
                }
                _ => true,
            });
            out.extend_from_slice(if is_stale { b" C1\r\n" } else { b"\r\n" });
        }
        Dialect::Ascii if matches!(request.verb, Verb::Add | Verb::Replace | Verb::Cas) => {
            push_set(out, head);
        }
        Dialect::Ascii => out.extend_from_slice(head),
    }
    out.extend_from_slice(rest);
}

const SET: u8 = 0x01;

/// Appends the line of a text storage command, such as `add` or `cas`, rewritten as a `set`.
fn push_set(out: &mut Vec<u8>, head: &[u8]) {
    out.extend_from_slice(b"set");
    for word in
        ascii::line_of(head).split(|&byte| byte == b' ').filter(|word| !word.is_empty()).skip(1).take(4)
    {
        out.push(b' ');
        out.extend_from_slice(word);
    }
    out.extend_from_slice(b"\r\n");
}

/// Appends the line of a meta command without its line end, keeping only the flags that `stays` accepts.
fn push_meta(out: &mut Vec<u8>, flags: MetaFlags<'_>, head: &[u8], stays: impl Fn(&[u8]) -> bool) {
    let line = ascii::line_of(head);
    out.extend_from_slice(&line[..line.len() - flags.as_bytes().len()]);
    for token in flags.tokens().filter(|token| stays(token)) {
        out.push(b' ');
        out.extend_from_slice(token);
    }
}

/// Returns a copy of the meta request in `bytes`, including its value, with `flag` removed.
pub(super) fn without_flag(bytes: &[u8], flag: u8) -> Vec<u8> {
    let Head::Complete { request: Request { dialect: Dialect::Meta(flags), .. }, consumed, .. } =
        Protocol::Text.parse_head(bytes)
    else {
        return bytes.to_vec();
    };
    let mut out = Vec::with_capacity(bytes.len());
    push_meta(&mut out, flags, bytes, |token| token[0] != flag);
    out.extend_from_slice(b"\r\n");
    out.extend_from_slice(&bytes[consumed..]);
    out
}

/// Appends a text request for the single key `key`, with the same command (`get`, `gets`, `gat` or `gats`) and TTL as `request`.
pub(super) fn push_get(out: &mut Vec<u8>, request: &Request<'_>, key: &[u8]) {
    out.extend_from_slice(request.verb.name().as_bytes());
    if matches!(request.verb, Verb::Gat | Verb::Gats) {
        render::signed(out, request.exptime);
    }
    out.push(b' ');
    out.extend_from_slice(key);
    out.extend_from_slice(b"\r\n");
}

/// Appends a meta delete (`md`) of `key`. If `cas` is given, the server deletes the item only if it still has that CAS value.
pub(super) fn push_delete(out: &mut Vec<u8>, key: &[u8], cas: Option<u64>) {
    push_command(out, b"md ", key);
    if let Some(cas) = cas {
        out.extend_from_slice(b" C");
        render::decimal(out, cas);
    }
    out.extend_from_slice(b"\r\n");
}

/// Appends a request that marks the item of `key` stale.
pub(super) fn push_invalidate(out: &mut Vec<u8>, key: &[u8]) {
    push_command(out, b"md ", key);
    out.extend_from_slice(b" I\r\n");
}

/// Appends a request for the CAS value of `key`. [`cas_of`] reads its reply.
pub(super) fn push_get_cas(out: &mut Vec<u8>, key: &[u8]) {
    push_command(out, b"mg ", key);
    out.extend_from_slice(b" c\r\n");
}

fn push_command(out: &mut Vec<u8>, command: &[u8], key: &[u8]) {
    out.extend_from_slice(command);
    if render::is_plain(key) {
        out.extend_from_slice(key);
    } else {
        base64::encode(key, |group| out.extend_from_slice(group));
        out.extend_from_slice(b" b");
    }
}

/// Appends an `ms` in add mode, which does nothing if `key` exists. Its reply has the CAS value of the new item.
pub(super) fn push_add(out: &mut Vec<u8>, key: &[u8], flags: u32, exptime: u64, value: &[u8]) {
    out.extend_from_slice(b"ms ");
    let plain = render::is_plain(key);
    if plain {
        out.extend_from_slice(key);
    } else {
        base64::encode(key, |group| out.extend_from_slice(group));
    }
    out.push(b' ');
    render::decimal(out, value.len() as u64);
    out.extend_from_slice(if plain { b" c ME F" } else { b" b c ME F" });
    render::decimal(out, flags.into());
    out.extend_from_slice(b" T");
    render::decimal(out, exptime);
    out.extend_from_slice(b"\r\n");
    out.extend_from_slice(value);
    out.extend_from_slice(b"\r\n");
}

/// Parses the reply to [`push_add`]. Returns `None` if nothing was stored, and otherwise the new CAS value if the reply has one.
pub(super) fn added(reply: &[u8]) -> Option<Option<u64>> {
    reply.starts_with(b"HD").then(|| cas_of(reply))
}

/// Returns the CAS value in a meta reply that begins with `HD`.
pub(super) fn cas_of(reply: &[u8]) -> Option<u64> {
    let flags = ascii::line_of(reply).strip_prefix(b"HD")?;
    let cas = flags.split(|byte| *byte == b' ').find_map(|flag| flag.strip_prefix(b"c"))?;
    std::str::from_utf8(cas).ok()?.parse().ok()
}

/// Whether a binary or text reply reports success.
pub(super) fn is_done(is_binary: bool, reply: &[u8]) -> bool {
    if is_binary {
        return Header::parse(reply).is_some_and(|header| header.status == 0);
    }
    const DONE: [&[u8]; 7] = [b"STORED", b"DELETED", b"TOUCHED", b"OK", b"HD", b"VA ", b"MN"];
    reply.first().is_some_and(u8::is_ascii_digit) || DONE.iter().any(|done| reply.starts_with(done))
}

/// Whether the first piece of a reply says that the key is missing.
pub(super) fn is_miss(front: &InFlight, piece: &Piece, bytes: &[u8]) -> bool {
    const KEY_NOT_FOUND: u16 = 1;
    match front.shape {
        Shape::Items => piece.kind == Kind::End,
        Shape::Meta => bytes.starts_with(b"EN") || bytes.starts_with(b"NF"),
        // With the `q` flag, a miss gets no reply. It shows as the reply to the `mn` that the proxy appended arriving first.
        Shape::MetaThenNoop => bytes.starts_with(b"MN"),
        Shape::Line => bytes.starts_with(b"NOT_FOUND"),
        Shape::Binary => Header::parse(bytes).is_some_and(|header| header.status == KEY_NOT_FOUND),
        _ => false,
    }
}

/// Whether the first piece of a reply is a miss, or a "not stored" for a command that needs an existing item.
pub(super) fn is_unmet(front: &InFlight, piece: &Piece, bytes: &[u8]) -> bool {
    const NOT_STORED: u16 = 5;
    let needs_the_key = matches!(front.verb, Verb::Append | Verb::Prepend | Verb::Replace | Verb::MetaSet);
    let is_refused = match front.shape {
        Shape::Meta => bytes.starts_with(b"NS"),
        Shape::Line => bytes.starts_with(b"NOT_STORED"),
        Shape::Binary => Header::parse(bytes).is_some_and(|header| header.status == NOT_STORED),
        _ => false,
    };
    is_miss(front, piece, bytes) || needs_the_key && is_refused
}

#[cfg(test)]
mod tests {
    use super::*;

    fn followed(protocol: Protocol, bytes: &[u8]) -> Vec<u8> {
        let Head::Complete { request, consumed, .. } = protocol.parse_head(bytes) else {
            panic!("{bytes:?}")
        };
        let (head, rest) = bytes.split_at(consumed);
        let mut out = Vec::new();
        push_followed(&mut out, &request, head, rest, false);
        out
    }

    #[test]
    fn who_follows_is_told_without_conditions() {
        for (request, expected) in [
            ("add a 5 60 1\r\n1\r\n", "set a 5 60 1\r\n1\r\n"),
            ("cas  a 5 60  1 77\r\n1\r\n", "set a 5 60 1\r\n1\r\n"),
            ("replace a 5 -1 1\r\n1\r\n", "set a 5 -1 1\r\n1\r\n"),
            ("append a 5 60 1\r\n1\r\n", "append a 5 60 1\r\n1\r\n"),
            ("incr a 5\r\n", "incr a 5\r\n"),
            ("touch a 5\r\n", "touch a 5\r\n"),
            ("ms a 1 T60 ME F5\r\n1\r\n", "ms a 1  T60 F5\r\n1\r\n"),
            ("ms a 1 C7 MR\r\n1\r\n", "ms a 1\r\n1\r\n"),
            ("ms a 1 MA\r\n1\r\n", "ms a 1  MA\r\n1\r\n"),
            ("md a C7\r\n", "md a\r\n"),
            ("ma a N0 J5 D3 C7\r\n", "ma a  N0 J5 D3\r\n"),
        ] {
            let followed = String::from_utf8(followed(Protocol::Text, request.as_bytes())).unwrap();
            let words = |text: &str| {
                text.split(' ').filter(|word| !word.is_empty()).map(str::to_owned).collect::<Vec<_>>()
            };
            assert_eq!(words(&followed), words(expected), "{request}");
        }
        let mut cas = vec![0x80, 0x03, 0, 1, 8, 0, 0, 0, 0, 0, 0, 10, 0, 0, 0, 7];
        cas.extend([9; 8]);
        cas.extend([0; 8]);
        cas.extend(b"kv");
        let mut expected = cas.clone();
        expected[1] = SET;
        expected[16..24].fill(0);
        assert_eq!(followed(Protocol::Binary, &cas), expected);
    }

    #[test]
    fn an_addition_tells_its_unique() {
        assert_eq!(added(b"HD c7\r\n"), Some(Some(7)));
        assert_eq!(added(b"HD\r\n"), Some(None));
        assert_eq!(added(b"NS c0\r\n"), None);
        let mut out = Vec::new();
        push_delete(&mut out, b"a", Some(7));
        push_delete(&mut out, b"a b", None);
        assert_eq!(out, b"md a C7\r\nmd YSBi b\r\n");
    }

    #[test]
    fn what_depends_on_what_is_there_is_decided_by_one() {
        for (request, effect) in [
            ("set a 0 0 1\r\n", Effect::Unconditional),
            ("delete a\r\n", Effect::Unconditional),
            ("ms a 1\r\n", Effect::Unconditional),
            ("ms a 1 MS\r\n", Effect::Unconditional),
            ("md a\r\n", Effect::Unconditional),
            ("ms a 1 ME\r\n", Effect::Conditional),
            ("ms a 1 C5\r\n", Effect::Conditional),
            ("md a C5\r\n", Effect::Conditional),
            ("cas a 0 0 1 5\r\n", Effect::Conditional),
            ("incr a 1\r\n", Effect::Conditional),
            ("touch a 1\r\n", Effect::Conditional),
            ("ma a\r\n", Effect::Conditional),
            ("gat 0 a\r\n", Effect::Touch),
            ("mg a T0 v\r\n", Effect::Touch),
            ("mg a v\r\n", Effect::Read),
            ("gets a\r\n", Effect::Read),
        ] {
            let Head::Complete { request: parsed, .. } = Protocol::Text.parse_head(request.as_bytes()) else {
                panic!("{request}")
            };
            assert_eq!(Effect::of(&parsed), effect, "{request}");
        }
    }
}
