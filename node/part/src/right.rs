//! The right of a client of the admin server, and the redaction of data for a client that may only monitor.
//!
//! Data is what the node's clients or servers have sent, such as keys, paths and records, and the configuration's URLs and predicates.
//! Figures are no data, and neither are the names and addresses that the metrics have as labels.

use std::fmt::Display;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::LazyLock;

use serde::Serialize;

/// The text that stands for redacted data.
const HIDDEN: &str = "(hidden: needs root or the token)";
/// Marks the start of data in a message.
const START: char = '‹';
/// Marks the end of data in a message.
const END: char = '›';

/// The key of the digests. It is secret, so a client cannot test its guesses.
static DIGEST_KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// The right of a client of the admin server. Each request has it as an extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Right {
    /// The client is only in `allow`. It gets health and figures, but no data.
    Monitor,
    /// The client is root or the node's user on the node's machine, or has the token. It may read all data, and change the node.
    Change,
}

impl Right {
    /// Hides a value, unless the client may read data.
    pub fn redact(self, value: &mut String) {
        if self == Self::Monitor {
            HIDDEN.clone_into(value);
        }
    }

    /// Like [`redact`](Self::redact), but leaves a digest, so that rows stay apart. A name has the same digest until the process ends.
    pub fn redact_name(self, name: &mut String) {
        if self == Self::Monitor {
            *name = format!("#{:016x}", DIGEST_KEY.hash_one(&name));
        }
    }

    /// Applies [`redact`](Self::redact) to the pieces of a message that [`private`] has marked, and removes the marks.
    pub fn redact_message(self, message: &mut String) {
        let mut pieces = message.split(START);
        let mut redacted = pieces.next().unwrap_or_default().to_owned();
        for piece in pieces {
            // A report may have cut the message within its data.
            let (data, rest) = piece.split_once(END).unwrap_or((piece, ""));
            redacted += if self == Self::Monitor { HIDDEN } else { data };
            redacted += rest;
        }
        *message = redacted;
    }
}

/// Marks data in a fault, a trouble or a note. The marks reach other nodes with the message, so each admin server can redact it.
/// The log shows them too.
pub fn private(data: impl Display) -> String {
    format!("{START}{}{END}", data.to_string().replace(START, "<").replace(END, ">"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(right: Right, message: &str) -> String {
        let mut message = message.to_owned();
        right.redact_message(&mut message);
        message
    }

    #[test]
    fn marked_data_stays_hidden_wherever_a_message_is_cut() {
        let message = format!("a {} b {} c", private("X›X‹X"), private('X'));
        assert_eq!(shown(Right::Change, &message), "a X>X<X b X c");
        assert_eq!(shown(Right::Monitor, &message), format!("a {HIDDEN} b {HIDDEN} c"));
        for (end, _) in message.char_indices() {
            assert!(!shown(Right::Monitor, &message[..end]).contains('X'), "{end}");
        }
    }

    #[test]
    fn equal_names_have_equal_digests() {
        let [first, again, other] = ["user:1", "user:1", "user:2"].map(|name| {
            let mut name = name.to_owned();
            Right::Monitor.redact_name(&mut name);
            name
        });
        assert!(first == again && first != other && !first.contains("user"), "{first} {again} {other}");
    }
}
