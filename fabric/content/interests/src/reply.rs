//! Makes the reply to an Interest.

use fabric_dataplane::function::Verdict;
use fabric_dataplane::io::PacketBuf;
use fabric_dataplane::packet::Sum;
use fabric_dataplane::packet::udp4::{Udp4, turn_around};
use ring::digest::{SHA256, digest};

use crate::host::{Answer, Known};
use crate::packet::{Interest, write_link_header, write_nack};
use crate::request::Lookup;

/// The payload of a datagram in two parts.
pub(crate) struct Reply<'a> {
    /// The link headers, or a whole Nack.
    link: &'a [u8],
    /// The Data packet. Empty for a Nack.
    data: &'a [u8],
    sum: Sum,
}

/// Memory for the parts of a reply that are not in the table.
#[derive(Default)]
pub(crate) struct Scratch {
    link: Vec<u8>,
    segment: Vec<u8>,
}

impl Scratch {
    /// Returns the Data that satisfies an Interest, or else a Nack.
    #[inline]
    pub(crate) fn reply<'a>(
        &'a mut self,
        interest: &Interest<'_>,
        request: &Lookup<'_>,
        answer: &'a Answer,
    ) -> Reply<'a> {
        let data = match &answer.known {
            Known::Data(data) => request.has_name_of(data).then(|| (data.bytes(), data.sum())),
            Known::Chunk(_) => {
                answer.write_segment(request.segment, &mut self.segment).map(|sum| (&self.segment[..], sum))
            }
            Known::Neighbour(_) | Known::Nothing => None,
        };
        let has_digest = |data| request.digest.is_none_or(|wanted| digest(&SHA256, data).as_ref() == wanted);
        let Some((data, sum)) = data.filter(|(data, _)| has_digest(data)) else {
            return nack(&mut self.link, interest);
        };
        if interest.token.is_empty() {
            return Reply { link: &[], data, sum };
        }
        self.link.clear();
        write_link_header(&mut self.link, interest.token, data.len());
        Reply { link: &self.link, data, sum: Sum::of(&self.link).then(sum) }
    }

    pub(crate) fn nack(&mut self, interest: &Interest<'_>) -> Reply<'_> {
        nack(&mut self.link, interest)
    }
}

fn nack<'a>(link: &'a mut Vec<u8>, interest: &Interest<'_>) -> Reply<'a> {
    link.clear();
    write_nack(link, interest);
    Reply { link, data: &[], sum: Sum::of(link) }
}

impl Reply<'_> {
    #[inline]
    pub(crate) fn is_nack(&self) -> bool {
        self.data.is_empty()
    }

    /// Turns the datagram in `packet` into this reply.
    #[inline]
    pub(crate) fn replace<P: PacketBuf>(&self, packet: &mut P, udp: &Udp4) -> Verdict {
        let len = self.link.len() + self.data.len();
        if packet.set_len(udp.payload + len).is_err() {
            return Verdict::Drop;
        }
        let frame = packet.bytes_mut();
        turn_around(frame, udp, len, self.sum);
        let (link, data) = frame[udp.payload..].split_at_mut(self.link.len());
        link.copy_from_slice(self.link);
        data.copy_from_slice(self.data);
        Verdict::Reply
    }
}
