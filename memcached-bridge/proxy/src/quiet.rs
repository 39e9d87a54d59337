//! Quiet requests. The node sends them in their *loud* form, which always gets a reply, and hides the replies that the client does not
//! expect.

use memcached_bridge::protocol::binary::Header;
use memcached_bridge::protocol::{Dialect, MetaFlags, Request, Verb};

/// The replies that are hidden from the client of a quiet request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Quiet {
    /// The request is not quiet, so no reply is hidden.
    No,
    /// Each reply is hidden, even an error, as `noreply` demands.
    Always,
    /// A meta reply that begins with this code is hidden: `EN` or `HD`.
    Code([u8; 2]),
    /// The success replies of a quiet `ma` are hidden: `HD` and `VA`.
    Counted,
    /// A binary reply with this status is hidden.
    Status(u16),
}

/// The status of a miss in the binary protocol.
pub(crate) const KEY_NOT_FOUND: u16 = 1;

impl Quiet {
    /// Returns the replies that memcached 1.6.18 would omit for `request`.
    pub(crate) fn of(request: &Request<'_>) -> Quiet {
        if !request.quiet {
            return Quiet::No;
        }
        match (request.dialect, request.verb) {
            (Dialect::Ascii, _) => Quiet::Always,
            (Dialect::Meta(_), Verb::MetaGet) => Quiet::Code(*b"EN"),
            (Dialect::Meta(_), Verb::MetaArithmetic) => Quiet::Counted,
            (Dialect::Meta(_), _) => Quiet::Code(*b"HD"),
            (Dialect::Binary { .. }, Verb::Get | Verb::Gat) => Quiet::Status(KEY_NOT_FOUND),
            (Dialect::Binary { .. }, _) => Quiet::Status(0),
        }
    }

    /// Whether a reply that begins with `reply` is hidden from the client.
    pub(crate) fn hides(self, reply: &[u8]) -> bool {
        match self {
            Quiet::No => false,
            Quiet::Always => true,
            Quiet::Code(code) => reply.starts_with(&code),
            Quiet::Counted => reply.starts_with(b"HD") || reply.starts_with(b"VA"),
            Quiet::Status(status) => Header::parse(reply).is_some_and(|header| header.status == status),
        }
    }
}

/// Whether a quiet meta request must be forwarded with its `q`, followed by `mn` to mark the end of its reply. Normally the proxy removes `q`
/// and hides the reply itself. It cannot tell which reply to hide if a flag is unknown, or for `ma` with `N`, which replies despite `q` if it
/// creates the item.
pub(crate) fn needs_noop(request: &Request<'_>) -> bool {
    let Dialect::Meta(flags) = request.dialect else { return false };
    request.quiet && (request.unknown.is_some() || request.verb == Verb::MetaArithmetic && flags.has(b'N'))
}

/// Appends the command line of a quiet text request without its `noreply` or `q`.
pub(crate) fn push_loud(out: &mut Vec<u8>, request: &Request<'_>, head: &[u8]) {
    let line = line(head);
    match request.dialect {
        Dialect::Meta(flags) => push_without_q(out, line, flags),
        _ => out.extend_from_slice(without_noreply(line)),
    }
    out.extend_from_slice(b"\r\n");
}

/// Returns the command line as memcached reads it: up to the line end or the first NUL byte.
fn line(head: &[u8]) -> &[u8] {
    let line = head.trim_suffix(b"\n").trim_suffix(b"\r");
    line.split(|&byte| byte == 0).next().unwrap_or(line)
}

fn without_noreply(line: &[u8]) -> &[u8] {
    let trimmed = trim_spaces(line);
    trim_spaces(trimmed.trim_suffix(b"noreply"))
}

fn push_without_q(out: &mut Vec<u8>, line: &[u8], flags: MetaFlags<'_>) {
    out.extend_from_slice(&line[..line.len() - flags.as_bytes().len()]);
    for token in flags.tokens().filter(|token| token[0] != b'q') {
        out.push(b' ');
        out.extend_from_slice(token);
    }
}

fn trim_spaces(line: &[u8]) -> &[u8] {
    let end = line.iter().rposition(|&byte| byte != b' ').map_or(0, |last| last + 1);
    &line[..end]
}

/// Returns the loud counterpart of a quiet binary opcode, such as `get` for `getq`. Other opcodes are returned unchanged.
pub(crate) fn loud_opcode(opcode: u8) -> u8 {
    match opcode {
        0x09 => 0x00,
        0x0d => 0x0c,
        0x11..=0x18 => opcode - 0x10,
        0x19 => 0x0e,
        0x1a => 0x0f,
        0x1e => 0x1d,
        0x24 => 0x23,
        loud => loud,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use memcached_bridge::protocol::binary::command;
    use memcached_bridge::protocol::{Protocol, Step};

    fn loud(text: &str) -> String {
        let Step::Complete { request, consumed } = Protocol::Text.parse(text.as_bytes()) else {
            panic!("{text:?}");
        };
        assert!(request.quiet, "{text:?}");
        let mut out = Vec::new();
        let head = &text.as_bytes()[..consumed - request.value.len()];
        push_loud(&mut out, &request, head);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn text_requests_are_made_loud() {
        for (quiet, expected) in [
            ("delete a noreply\r\n", "delete a\r\n"),
            ("delete noreply noreply  \n", "delete noreply\r\n"),
            ("touch a 0 noreply\0 x\r\n", "touch a 0\r\n"),
            ("incr a 1 noreply\r\n", "incr a 1\r\n"),
            ("mg a q v\r\n", "mg a v\r\n"),
            ("mg q v q k\r\n", "mg q v k\r\n"),
            ("mg a q\r\n", "mg a\r\n"),
            ("md a  Oq  q I\r\n", "md a Oq I\r\n"),
        ] {
            assert_eq!(loud(quiet), expected);
        }
    }

    #[test]
    fn every_quiet_opcode_has_a_loud_one() {
        for opcode in 0..=u8::MAX {
            let Some(quiet) = command(opcode) else { continue };
            let loud = command(loud_opcode(opcode)).unwrap();
            assert_eq!((loud.verb, loud.returns_key), (quiet.verb, quiet.returns_key), "{opcode:#x}");
            assert!(!loud.quiet, "{opcode:#x}");
        }
    }
}
