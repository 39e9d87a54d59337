//! Requests to the kernel over netlink that have one reply: see netlink(7).

use std::io::{self, Read as _};

use nix::libc::{AF_NETLINK, NLA_TYPE_MASK, NLM_F_REQUEST};
use socket2::{Domain, Socket, Type};

/// The size of `struct nlmsghdr`.
const HEADER_BYTES: usize = 16;
/// The description of an interface has about 1.5 KiB.
const REPLY_BYTES: usize = 8192;

pub(crate) struct Netlink {
    socket: Socket,
    reply: Vec<u8>,
}

impl Netlink {
    pub(crate) fn open(protocol: i32) -> io::Result<Self> {
        let socket = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM.nonblocking(), Some(protocol.into()))?;
        Ok(Self { socket, reply: vec![0; REPLY_BYTES] })
    }

    /// Sends a message of type `kind`, and returns the payload of the reply. `None` if its type is not `reply_kind`: the kernel has refused.
    pub(crate) fn request(
        &mut self,
        kind: u16,
        payload: &[u8],
        reply_kind: u16,
    ) -> io::Result<Option<&[u8]>> {
        let (len, flags) = ((HEADER_BYTES + payload.len()) as u32, NLM_F_REQUEST as u16);
        let message: [&[u8]; 5] =
            [&len.to_ne_bytes(), &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], payload];
        // The kernel answers before the call returns.
        self.socket.send(&message.concat())?;
        let len = self.socket.read(&mut self.reply)?;
        let reply = &self.reply[..len];
        Ok(reply.get(HEADER_BYTES..).filter(|_| u16_at(reply, 4) == Some(reply_kind)))
    }
}

/// Returns the value of the first attribute of type `kind`.
pub(crate) fn attribute(mut attributes: &[u8], kind: u16) -> Option<&[u8]> {
    loop {
        let len = usize::from(u16_at(attributes, 0)?);
        let value = attributes.get(4..len)?;
        if u16_at(attributes, 2)? & NLA_TYPE_MASK as u16 == kind {
            return Some(value);
        }
        attributes = attributes.get(len.next_multiple_of(4)..)?;
    }
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(*bytes.get(at..)?.first_chunk()?))
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(*bytes.get(at..)?.first_chunk()?))
}

#[cfg(test)]
mod tests {
    use test_kit::random::Random;

    use super::attribute;

    #[test]
    fn an_attribute_is_found_whole_or_not_at_all() {
        for seed in 0..200 {
            let mut random = Random::new(seed);
            let values: Vec<Vec<u8>> = (0..5).map(|kind| vec![kind; random.below(10)]).collect();
            let mut bytes = Vec::new();
            for (kind, value) in (0u16..).zip(&values) {
                let nested = random.choose(&[0, 0x8000]);
                bytes.extend([4 + value.len() as u16, kind | nested].map(u16::to_ne_bytes).concat());
                bytes.extend(value);
                bytes.resize(bytes.len().next_multiple_of(4), 0);
            }
            let cut = &bytes[..random.below(bytes.len())];
            let noise: Vec<u8> = (0..40).map(|_| random.choose(&[0, 0, 0, 3, 4, 9])).collect();
            for (kind, value) in (0..).zip(&values) {
                assert_eq!(attribute(&bytes, kind), Some(&value[..]), "seed {seed}");
                assert!(attribute(cut, kind).is_none_or(|found| found == value), "seed {seed}");
                attribute(&noise, kind);
            }
        }
    }
}
