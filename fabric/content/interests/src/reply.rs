//! Makes the reply to an Interest.

use std::iter;

use fabric_dataplane::function::Verdict;
use fabric_dataplane::io::PacketBuf;
use fabric_dataplane::packet::Sum;
use fabric_dataplane::packet::udp4::{Udp4, turn_around};

use crate::host::{Answer, Known};
use crate::packet::{Interest, Trailer, sha256, write_link_header, write_nack};
use crate::request::Lookup;

/// The payload of a datagram in parts, which are copied straight into the frame.
pub(crate) struct Reply<'a> {
    /// The link headers, or a whole Nack.
    link: &'a [u8],
    /// The Data packet: all of it and two empty parts, or head, content and trailer. Empty for a Nack.
    data: [&'a [u8]; 3],
    sum: Sum,
}

/// Memory for the parts of a reply that are not in the table.
#[derive(Default)]
pub(crate) struct Scratch {
    link: Vec<u8>,
    head: Vec<u8>,
    trailer: Option<Trailer>,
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
            Known::Data(data) => request.has_name_of(data).then(|| ([data.bytes(), &[], &[]], data.sum())),
            Known::Chunk(_) => match answer.segment(request.segment, &mut self.head) {
                Some(segment) => {
                    let trailer = self.trailer.insert(segment.trailer);
                    Some(([segment.head, segment.content, &trailer[..]], segment.sum))
                }
                None => None,
            },
            Known::Neighbour(_) | Known::Nothing => None,
        };
        let has_digest =
            |data: &[&[u8]; 3]| request.digest.is_none_or(|wanted| sha256(data)[..] == wanted[..]);
        let Some((data, sum)) = data.filter(|(data, _)| has_digest(data)) else {
            return nack(&mut self.link, interest);
        };
        if interest.token.is_empty() {
            return Reply { link: &[], data, sum };
        }
        self.link.clear();
        write_link_header(&mut self.link, interest.token, data.iter().map(|part| part.len()).sum());
        Reply { link: &self.link, data, sum: Sum::of(&self.link).then(sum) }
    }

    pub(crate) fn nack(&mut self, interest: &Interest<'_>) -> Reply<'_> {
        nack(&mut self.link, interest)
    }
}

fn nack<'a>(link: &'a mut Vec<u8>, interest: &Interest<'_>) -> Reply<'a> {
    link.clear();
    write_nack(link, interest);
    Reply { link, data: [&[]; 3], sum: Sum::of(link) }
}

impl Reply<'_> {
    #[inline]
    pub(crate) fn is_nack(&self) -> bool {
        self.data[0].is_empty()
    }

    /// Turns the datagram in `packet` into this reply.
    #[inline]
    pub(crate) fn replace<P: PacketBuf>(&self, packet: &mut P, udp: &Udp4) -> Verdict {
        let len = self.link.len() + self.data.iter().map(|part| part.len()).sum::<usize>();
        if packet.set_len(udp.payload + len).is_err() {
            return Verdict::Drop;
        }
        let frame = packet.bytes_mut();
        turn_around(frame, udp, len, self.sum);
        let mut offset = udp.payload;
        for part in iter::once(self.link).chain(self.data).filter(|part| !part.is_empty()) {
            frame[offset..offset + part.len()].copy_from_slice(part);
            offset += part.len();
        }
        Verdict::Reply
    }
}
