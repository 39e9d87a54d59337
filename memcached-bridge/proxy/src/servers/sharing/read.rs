//! Decides which reads may share a request, and when two of them are equal.

use memcached_bridge::protocol::{Class, Dialect, Head, MetaFlags, Protocol, Request};

use crate::quiet::loud_opcode;

/// The 64-bit FNV prime. It hashes the parts of a get other than its key.
const FORM_MULTIPLIER: u64 = 0x0100_0000_01b3;

/// Identifies a single-key get by two hashes. Gets with the same id wait in one queue. Hashes can collide, so [`are_equal`] compares the
/// requests themselves before they share a reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ReadId {
    /// The hash of the key in its pool.
    pub(super) key: u64,
    /// A hash of the verb, and of the flags or the opcode.
    pub(super) form: u64,
}

impl ReadId {
    #[inline]
    pub(crate) fn new(request: &Request<'_>, key_hash: u64) -> Self {
        let mix = |form: u64, byte: u8| form.wrapping_mul(FORM_MULTIPLIER) ^ u64::from(byte);
        let verb = request.verb as u64 + 1;
        let form = match request.dialect {
            Dialect::Ascii => verb,
            Dialect::Binary { opcode, .. } => mix(verb, loud_opcode(opcode)),
            Dialect::Meta(flags) => deciding_flags(flags).flatten().copied().fold(verb, mix),
        };
        Self { key: key_hash, form }
    }
}

/// Whether a request is a pure read, so that equal ones can share a reply. `gat`, and `mg` with `N`, `R` or `T`, are not: they change the
/// item or compete for its recache token.
#[inline]
pub(crate) fn is_shareable(request: &Request<'_>) -> bool {
    request.verb.fetches() && request.class() == Class::Read
}

/// Whether a server would give two requests the same reply, apart from their opaques. Both must be in their non-quiet form.
pub(super) fn are_equal(protocol: Protocol, one: &[u8], other: &[u8]) -> bool {
    let (Some(one), Some(other)) = (parse_read(protocol, one), parse_read(protocol, other)) else {
        return false;
    };
    let has_same_form = match (one.dialect, other.dialect) {
        (Dialect::Ascii, Dialect::Ascii) => true,
        (Dialect::Meta(one), Dialect::Meta(other)) => deciding_flags(one).eq(deciding_flags(other)),
        (Dialect::Binary { opcode: one, .. }, Dialect::Binary { opcode: other, .. }) => one == other,
        _ => false,
    };
    has_same_form && one.verb == other.verb && one.keys().eq(other.keys())
}

fn parse_read(protocol: Protocol, bytes: &[u8]) -> Option<Request<'_>> {
    match protocol.parse_head(bytes) {
        Head::Complete { request, .. } if is_shareable(&request) => Some(request),
        _ => None,
    }
}

/// Returns the flags of an `mg` that two requests must have in common to share a reply. `q` is left out, and `O` loses its argument.
fn deciding_flags(flags: MetaFlags<'_>) -> impl Iterator<Item = &[u8]> {
    flags.tokens().filter_map(|token| match token {
        [b'q', ..] => None,
        [b'O', ..] => Some(&token[..1]),
        _ => Some(token),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_are_equal_if_they_differ_only_in_their_opaques() {
        for (one, other, is_equal) in [
            ("get a", "get  a", true),
            ("get a", "get b", false),
            ("get a", "gets a", false),
            ("get a", "get a a", false),
            ("mg a v O1", "mg a v O22", true),
            ("mg a v O1", "mg a v", false),
            ("mg a v f", "mg a f v", false),
            ("mg a v C1", "mg a v C2", false),
            ("mg YQ== b v", "mg a v", false),
            ("gat 5 a", "gat 5 a", false),
            ("mg a v N30", "mg a v N30", false),
            ("mg a v R30", "mg a v R30", false),
            ("mg a v T30", "mg a v T30", false),
            ("me a", "me a", false),
        ] {
            let [one, other] = [one, other].map(|line| format!("{line}\r\n"));
            let found = are_equal(Protocol::Text, one.as_bytes(), other.as_bytes());
            assert_eq!(found, is_equal, "{one:?} and {other:?}");
        }
    }
}
