//! The state of a [long get](crate::request::long_get), and the end of its reply.

use std::borrow::Cow;

use memcached_bridge::protocol::Verb;

use super::client::{Client, ClientContext};

pub(crate) const END: &[u8] = b"END\r\n";

/// A get whose keys are asked for part by part.
#[derive(Debug)]
pub(crate) struct LongGet {
    pub(crate) verb: Verb,
    pub(crate) exptime: i64,
    /// Bytes of keys that are asked for at a time.
    pub(crate) batch_len: usize,
    /// What is said in place of `END`.
    pub(crate) failure: Option<Vec<u8>>,
    /// The other keys are not asked for.
    pub(crate) is_refused: bool,
    /// The keys that are being asked for are the last ones.
    pub(crate) is_last: bool,
}

impl LongGet {
    pub(crate) fn refuse(&mut self, why: Vec<u8>) {
        self.failure.get_or_insert(why);
        self.is_refused = true;
    }
}

impl Client {
    /// The last line of a reply with values, which would be `end`. Empty if more keys of the same request follow.
    pub(crate) fn end_of_items(
        &mut self,
        end: Cow<'static, [u8]>,
        context: &mut ClientContext,
    ) -> Cow<'static, [u8]> {
        let end = if self.hides_error(&end, context) { Cow::Borrowed(END) } else { end };
        let Some(long) = &mut self.long_get else { return end };
        if *end != *END {
            long.failure.get_or_insert(end.into_owned());
        }
        if !long.is_last {
            return Cow::Borrowed(b"");
        }
        self.long_get.take().and_then(|long| long.failure).map_or(Cow::Borrowed(END), Cow::Owned)
    }
}
