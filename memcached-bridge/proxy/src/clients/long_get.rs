//! The state of a get whose line is so long that its keys are sent in [batches](crate::request::long_get), and the last line of a multi-get's reply.

use std::borrow::Cow;

use memcached_bridge::protocol::Verb;

use super::client::{Client, ClientContext};

pub(crate) const END: &[u8] = b"END\r\n";

/// A get whose line is so long that its keys are sent in batches.
#[derive(Debug)]
pub(crate) struct LongGet {
    pub(crate) verb: Verb,
    pub(crate) exptime: i64,
    /// The maximum size of a batch, in bytes of the request line.
    pub(crate) batch_len: usize,
    /// The first error of any batch. It replaces `END` as the last line of the reply.
    pub(crate) failure: Option<Vec<u8>>,
    /// Whether the remaining keys are skipped.
    pub(crate) is_refused: bool,
    /// Whether the current batch is the last one.
    pub(crate) is_last: bool,
}

impl LongGet {
    pub(crate) fn refuse(&mut self, why: Vec<u8>) {
        self.failure.get_or_insert(why);
        self.is_refused = true;
    }
}

impl Client {
    /// Returns the last line of a multi-get's reply, given `end`, which is `END` or an error. `miss_on_error` may turn the error into
    /// `END`. For a get that is sent in batches, the line is empty until the last batch.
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
