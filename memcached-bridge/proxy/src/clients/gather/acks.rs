//! Merges the replies of several replicas to one write.

use memcached_bridge::protocol::binary::{Header, MAGIC_RESPONSE};

use crate::quiet::Quiet;

/// Maximum number of bytes of one replica's reply that are buffered. A normal reply to a write is a single line.
const MAX_REPLY: usize = 16 << 10;

/// The replies of all replicas to a write. Each reply except an error is an acknowledgement, even `NOT_FOUND` or `NOT_STORED`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Acks {
    needed: usize,
    acks: usize,
    /// For a conditional write, such as `cas`: the reply of the first replica, which executed the write before the others got it.
    pub(super) decided: Option<Vec<u8>>,
    /// The reply of each replica, in order of preference. The client gets the first acknowledgement among them, unless `decided` is set.
    replies: Vec<Vec<u8>>,
    done: Vec<bool>,
    pub(super) quiet: Quiet,
}

impl Acks {
    /// Tracks a write to `replicas` replicas, which succeeds if `needed` of them acknowledge it. For a conditional write, `decided` is the
    /// reply of the replica that has already executed it, and the client gets that reply on success.
    pub(crate) fn new(needed: usize, replicas: usize, decided: Option<Vec<u8>>, quiet: Quiet) -> Self {
        Self {
            needed,
            acks: 0,
            decided,
            replies: vec![Vec::new(); replicas],
            done: vec![false; replicas],
            quiet,
        }
    }

    /// Appends bytes to the reply of the replica with index `part`.
    pub(crate) fn add(&mut self, part: u16, bytes: &[u8], last: bool) {
        let part = usize::from(part);
        let reply = &mut self.replies[part];
        if reply.len() + bytes.len() <= MAX_REPLY {
            reply.extend_from_slice(bytes);
        }
        if last && is_ack(reply) {
            self.done[part] = true;
            self.acks += 1;
        }
    }

    /// Whether enough replicas have acknowledged the write.
    pub(crate) fn is_enough(&self) -> bool {
        self.acks >= self.needed
    }

    /// Returns the reply for the client. `failure` is the error of a replica that did not answer.
    pub(crate) fn reply(mut self, failure: Option<Vec<u8>>) -> Vec<u8> {
        let nearest = self.done.iter().position(|done| *done);
        let refused = || self.replies.iter().position(|reply| !reply.is_empty() && !is_ack(reply));
        let reply_bytes = if self.is_enough() {
            self.decided.take().or_else(|| nearest.map(|part| std::mem::take(&mut self.replies[part])))
        } else {
            failure.or_else(|| refused().map(|part| self.replies[part].clone()))
        };
        let reply_bytes = reply_bytes.unwrap_or_default();
        if self.quiet.hides(&reply_bytes) { Vec::new() } else { reply_bytes }
    }
}

/// Whether a reply acknowledges a write, which is the case unless it is an error.
fn is_ack(reply: &[u8]) -> bool {
    match Header::parse(reply) {
        // The statuses are: success, key not found, key exists, and not stored.
        Some(header) if header.magic == MAGIC_RESPONSE => matches!(header.status, 0 | 1 | 2 | 5),
        _ => {
            !["SERVER_ERROR", "CLIENT_ERROR", "ERROR"].iter().any(|error| reply.starts_with(error.as_bytes()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What the client is told when copies answered so.
    fn told(needed: usize, replies: &[&str], failure: Option<&str>) -> String {
        let mut acks = Acks::new(needed, replies.len(), None, Quiet::No);
        for (part, reply) in (0u16..).zip(replies).filter(|(_, reply)| !reply.is_empty()) {
            let (start, end) = reply.as_bytes().split_at(2);
            acks.add(part, start, false);
            acks.add(part, end, true);
        }
        String::from_utf8(acks.reply(failure.map(|failure| failure.as_bytes().to_vec()))).unwrap()
    }

    #[test]
    fn the_nearest_of_those_that_acknowledged_is_told() {
        assert_eq!(told(3, &["NOT_FOUND\r\n", "DELETED\r\n", "DELETED\r\n"], None), "NOT_FOUND\r\n");
        assert_eq!(told(1, &["", "DELETED\r\n"], Some("gone")), "DELETED\r\n");
        assert_eq!(told(1, &["SERVER_ERROR out of memory\r\n", "STORED\r\n"], None), "STORED\r\n");
    }

    #[test]
    fn when_too_few_acknowledge_the_client_is_told_why() {
        assert_eq!(told(2, &["", "STORED\r\n"], Some("gone")), "gone");
        assert_eq!(told(2, &["STORED\r\n", "SERVER_ERROR full\r\n"], None), "SERVER_ERROR full\r\n");
        let mut quiet = Acks::new(1, 1, None, Quiet::Always);
        quiet.add(0, b"ERROR\r\n", true);
        assert_eq!(quiet.reply(None), b"");
    }

    #[test]
    fn binary_statuses_that_are_outcomes_acknowledge() {
        for (status, acknowledges) in [(0, true), (1, true), (2, true), (5, true), (3, false), (0x82, false)]
        {
            let mut reply = vec![0; 24];
            (reply[0], reply[7]) = (MAGIC_RESPONSE, status);
            assert_eq!(is_ack(&reply), acknowledges, "{status:#x}");
        }
    }
}
