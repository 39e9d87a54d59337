//! Joins consecutive transmits to one peer into one system call.
//!
//! quinn hands over ten datagrams at a time, and Linux takes 64 KiB. With Ethernet's datagrams, joining saves three of
//! four sends. It saves as many wake-ups of the peer and acknowledgements, because a burst arrives at once.

use std::io;

use quinn::udp::Transmit;

/// The datagrams that quinn hands over at most. After fewer, it has nothing more to send.
const QUINN_SEGMENTS: usize = 10;
/// The longest payload of UDP. Datagrams of [`MIN_SEGMENT`] bytes fill it before the kernel's limit of 64 segments.
const MAX_BYTES: usize = 65_507;
const MIN_SEGMENT: usize = 1200;

/// Datagrams that wait for the next ones.
#[derive(Debug, Default)]
pub(crate) struct Burst {
    /// The addresses and the segment size of `contents`. `None` if nothing waits.
    head: Option<Transmit<'static>>,
    contents: Vec<u8>,
}

impl Burst {
    /// Sends a transmit, or keeps it if more is likely to follow. Returns whether it begins a burst: the caller then has
    /// to [`flush`](Self::flush) soon.
    ///
    /// # Errors
    /// Those of `send`. The transmit was not taken then.
    pub(crate) fn push(
        &mut self,
        transmit: &Transmit<'_>,
        mut send: impl FnMut(&Transmit<'_>) -> io::Result<()>,
    ) -> io::Result<bool> {
        if !self.is_continued_by(transmit) {
            self.flush(&mut send)?;
        }
        let (waiting, len) = (self.contents.len(), transmit.contents.len());
        let is_full =
            transmit.segment_size.is_some_and(|size| size >= MIN_SEGMENT && len == size * QUINN_SEGMENTS);
        let waits = is_full && waiting + 2 * len <= MAX_BYTES;
        if waiting == 0 && !waits {
            return send(transmit).map(|()| false);
        }
        let Transmit { destination, ecn, segment_size, src_ip, contents } = *transmit;
        self.head.get_or_insert(Transmit { destination, ecn, segment_size, src_ip, contents: &[] });
        self.contents.extend_from_slice(contents);
        if !waits {
            self.flush(send).inspect_err(|_| self.contents.truncate(waiting))?;
        }
        Ok(waiting == 0)
    }

    /// Sends the datagrams that wait.
    ///
    /// # Errors
    /// Those of `send`. The datagrams go on waiting then.
    pub(crate) fn flush(&mut self, send: impl FnOnce(&Transmit<'_>) -> io::Result<()>) -> io::Result<()> {
        if let Some(head) = &self.head {
            send(&Transmit { contents: &self.contents, ..*head })?;
            self.head = None;
            self.contents.clear();
        }
        Ok(())
    }

    fn is_continued_by(&self, next: &Transmit<'_>) -> bool {
        let kind = |transmit: &Transmit<'_>| {
            (transmit.destination, transmit.src_ip, transmit.ecn, transmit.segment_size)
        };
        self.head.as_ref().is_some_and(|head| kind(head) == kind(next))
            && self.contents.len() + next.contents.len() <= MAX_BYTES
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn transmit(port: u16, size: usize, contents: &[u8]) -> Transmit<'_> {
        let segment_size = (contents.len() > size).then_some(size);
        Transmit {
            destination: ([127, 0, 0, 1], port).into(),
            ecn: None,
            contents,
            segment_size,
            src_ip: None,
        }
    }

    /// Returns the port and the bytes of each datagram.
    fn datagrams(transmit: &Transmit<'_>) -> Vec<(u16, Vec<u8>)> {
        let datagrams = transmit.contents.chunks(transmit.segment_size.unwrap_or(usize::MAX));
        datagrams.map(|bytes| (transmit.destination.port(), bytes.to_vec())).collect()
    }

    #[test]
    fn only_full_transmits_wait() {
        let (mut burst, mut sent) = (Burst::default(), Vec::new());
        let begins = [1, 10, 10, 10, 10, 10, 3].map(|count| {
            let send = |joined: &Transmit<'_>| {
                sent.push(datagrams(joined).len());
                Ok(())
            };
            burst.push(&transmit(1, 1452, &vec![0; count * 1452]), send).unwrap()
        });
        assert_eq!(sent, [1, 40, 13]);
        assert_eq!(begins, [false, true, false, false, false, true, false]);
    }

    proptest! {
        #[test]
        fn each_datagram_leaves_once_and_in_order(
            steps in prop::collection::vec(prop::array::uniform4(prop::bool::weighted(0.15)), 0..30),
            short in 1..12_000_usize,
        ) {
            let (mut burst, mut taken, mut sent) = (Burst::default(), Vec::new(), Vec::new());
            let mut send = |joined: &Transmit<'_>, is_blocked: bool| {
                assert!(joined.contents.len() <= MAX_BYTES);
                (!is_blocked).then(|| sent.extend(datagrams(joined))).ok_or(io::ErrorKind::WouldBlock.into())
            };
            for (index, [is_for_other, is_jumbo, is_short, is_blocked]) in (0..).zip(steps) {
                let size = if is_jumbo { 6500 } else { 1200 };
                let contents = vec![index; if is_short { short } else { size * 10 }];
                let transmit = transmit(is_for_other.into(), size, &contents);
                if burst.push(&transmit, |joined| send(joined, is_blocked)).is_ok() {
                    taken.extend(datagrams(&transmit));
                }
            }
            burst.flush(|joined| send(joined, false)).unwrap();
            prop_assert!(sent == taken);
        }
    }
}
