//! The requests that the kernel can answer.

use super::FORMS;
use crate::protocol::render::{self, Stored};
use crate::protocol::{Dialect, Keys, Protocol, Request, Step, Verb};

const MAX_REQUEST_BYTES: usize = 504;
const MAX_KEYS: usize = 16;

/// A `get`, `gets` or `mg` whose reply depends on nothing but its items.
#[derive(Debug)]
pub struct Get<'a> {
    request: Request<'a>,
    /// The line between the command and the line's end.
    arguments: &'a [u8],
    /// Index into [`FORMS`].
    pub(super) form: usize,
}

impl<'a> Get<'a> {
    /// Returns the request in `bytes`, if they are one such request and no more.
    pub fn parse(bytes: &'a [u8]) -> Option<Self> {
        let line = bytes.strip_suffix(b"\r\n").filter(|_| bytes.len() <= MAX_REQUEST_BYTES)?;
        let arguments = |verb: Verb| line.strip_prefix(verb.name().as_bytes())?.strip_prefix(b" ");
        let (form, arguments) = (0..).zip(FORMS).find_map(|(form, verb)| Some((form, arguments(verb)?)))?;
        let Step::Complete { request, consumed } = Protocol::Text.parse(bytes) else { return None };
        let is_plain = match request.dialect {
            // Not `O`: its token differs from request to request.
            Dialect::Meta(flags) => flags.iter().all(|(flag, _)| b"vfcskq".contains(&flag)),
            _ => request.keys().count() <= MAX_KEYS,
        };
        (is_plain && consumed == bytes.len()).then_some(Self { request, arguments, form })
    }

    /// Returns the keys.
    pub fn keys(&self) -> Keys<'a> {
        self.request.keys()
    }

    /// Returns the bytes of the request by which the kernel finds the reply for `key`.
    pub(super) fn name(&self, key: &'a [u8]) -> &'a [u8] {
        if self.request.verb == Verb::MetaGet { self.arguments } else { key }
    }

    /// Returns the reply for one item. The kernel adds `END`.
    pub(super) fn reply(&self, item: Stored<'_>) -> Vec<u8> {
        let mut reply = Vec::with_capacity(item.key.len() + item.value.len() + 64);
        let cas = self.request.with_cas().then_some(item.cas);
        match self.request.dialect {
            Dialect::Meta(flags) => render::meta_hit(&mut reply, item, flags),
            _ => render::value(&mut reply, item.key, item.flags, item.value, cas),
        }
        reply
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_whole_plain_get_is_offered() {
        for request in ["get a\r\n", "gets a b\r\n", "mg a\r\n", "mg a s v f c k q\r\n"] {
            assert!(Get::parse(request.as_bytes()).is_some(), "{request}");
        }
        let many = format!("get{}\r\n", " a".repeat(MAX_KEYS + 1));
        let flags = ["t", "T1", "N1", "O1", "b", "h", "l", "u"].map(|flag| format!("mg YQ== v {flag}\r\n"));
        let others = ["get a", "get a\n", "get a\r\nget b\r\n", "gat 1 a\r\n", "delete a\r\n", &many];
        for request in others.into_iter().chain(flags.iter().map(String::as_str)) {
            assert!(Get::parse(request.as_bytes()).is_none(), "{request}");
        }
    }
}
