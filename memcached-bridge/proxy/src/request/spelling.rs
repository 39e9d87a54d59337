//! Normalizes command lines, so that all versions of memcached parse them in the same way.
//!
//! A server that reads a line differently than the node may send no reply, or two. All later replies on the shared connection would
//! then reach the wrong clients. The node reads lines as memcached 1.6.18 does, and rewrites those that 1.6.45 reads differently:
//!
//! | line | memcached 1.6.45 | sent as |
//! |---|---|---|
//! | `delete noreply` | sends no reply | `delete noreply 0` |
//! | `bget noreply` | sends no reply | `get noreply` |
//! | a line with a NUL byte | also reads the words after the NUL | the words before the NUL |
//! | `set` with a leading space | executes the value as commands | without the space |
//! | `set` with a length such as `+2` | executes the value as commands | with `2` |

use memcached_bridge::protocol::{DataBlock, Dialect, Request, Verb, ascii, render};

/// Maximum number of digits of a value length that always fits into 31 bits.
const MAX_DIGITS: usize = 9;

/// Returns the normalized form of the command line `head`, or `None` if it can be sent as it is.
#[inline]
pub(crate) fn respelled(request: &Request<'_>, head: &[u8], block: Option<DataBlock>) -> Option<Vec<u8>> {
    if matches!(request.dialect, Dialect::Binary { .. }) {
        return None;
    }
    if request.verb == Verb::Delete && request.key().is_some_and(|key| *key == *b"noreply") {
        let line = if request.quiet { "delete noreply 0 noreply\r\n" } else { "delete noreply 0\r\n" };
        return Some(line.into());
    }
    let length_at = if request.verb == Verb::MetaSet { 2 } else { 4 };
    let is_number = |word: &[u8]| word.len() <= MAX_DIGITS && word.iter().all(u8::is_ascii_digit);
    if has_plain_words(head) && (block.is_none() || words(head).nth(length_at).is_some_and(is_number)) {
        return None;
    }
    let mut line = Vec::with_capacity(head.len());
    for (index, word) in words(head).enumerate() {
        match block {
            Some(block) if index == length_at => render::decimal(&mut line, block.value_len as u64),
            _ if index == 0 && word == b"bget" => line.extend_from_slice(b"get"),
            _ => line.extend_from_slice(word),
        }
        line.push(b' ');
    }
    line.pop();
    line.extend_from_slice(b"\r\n");
    Some(line)
}

/// Returns whether all memcached versions parse the line `head` into the same command and arguments.
#[inline]
pub(crate) fn has_plain_words(head: &[u8]) -> bool {
    !head.starts_with(b" ") && !head.starts_with(b"bget") && !head.contains(&0)
}

/// Returns the words of the line `head`.
pub(crate) fn words(head: &[u8]) -> impl Iterator<Item = &[u8]> {
    ascii::line_of(head).split(|&byte| byte == b' ').filter(|word| !word.is_empty())
}
