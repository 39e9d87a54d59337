//! Requests to the kernel over netlink: see netlink(7).

use std::io::{self, Read as _};
use std::iter;

use nix::libc::{
    self, AF_NETLINK, NETLINK_GET_STRICT_CHK, NLA_TYPE_MASK, NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP,
    NLM_F_REPLACE, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR, SOL_NETLINK,
};
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::SetBool;
use socket2::{Domain, Socket, Type};

/// The size of `struct nlmsghdr`.
const HEADER_BYTES: usize = 16;
/// The description of an interface has about 1.5 KiB. The kernel cuts a dump into datagrams of at most this size.
const REPLY_BYTES: usize = 8192;

/// The socket option `NETLINK_GET_STRICT_CHK`.
#[derive(Clone)]
struct StrictCheck;
nix::setsockopt_impl!(StrictCheck, SOL_NETLINK, NETLINK_GET_STRICT_CHK, bool, SetBool);

/// A netlink socket.
pub struct Netlink {
    socket: Socket,
    reply: Vec<u8>,
}

impl Netlink {
    /// Opens a socket of a protocol such as `NETLINK_ROUTE`.
    ///
    /// # Errors
    /// If the kernel lacks the protocol.
    pub fn open(protocol: i32) -> io::Result<Self> {
        let socket = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM.nonblocking(), Some(protocol.into()))?;
        Ok(Self { socket, reply: vec![0; REPLY_BYTES] })
    }

    /// Has the kernel filter a dump by the fields of the request's header, such as an interface. It refuses fields that it cannot filter by.
    ///
    /// # Errors
    /// If the kernel lacks the option.
    pub fn strict(self) -> io::Result<Self> {
        setsockopt(&self.socket, StrictCheck, &true)?;
        Ok(self)
    }

    /// Sends a message of type `kind`, and returns the payload of the reply. `None` if its type is not `reply_kind`: the kernel has refused.
    ///
    /// # Errors
    /// If the socket fails.
    pub fn request(&mut self, kind: u16, payload: &[u8], reply_kind: u16) -> io::Result<Option<&[u8]>> {
        self.send(kind, NLM_F_REQUEST, payload)?;
        let len = self.socket.read(&mut self.reply)?;
        let reply = &self.reply[..len];
        Ok(reply.get(HEADER_BYTES..).filter(|_| u16_at(reply, 4) == Some(reply_kind)))
    }

    /// Requests a list of objects, and calls `each` with the payload of each reply.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn dump(mut self, kind: u16, payload: &[u8], mut each: impl FnMut(&[u8])) -> io::Result<()> {
        self.send(kind, NLM_F_REQUEST | NLM_F_DUMP, payload)?;
        loop {
            let len = self.socket.read(&mut self.reply)?;
            let mut rest = &self.reply[..len];
            while let Some((len, kind)) = u32_at(rest, 0).zip(u16_at(rest, 4)) {
                let payload = rest.get(HEADER_BYTES..len as usize).ok_or(io::ErrorKind::InvalidData)?;
                match (kind.into(), u32_at(payload, 0).unwrap_or(0)) {
                    (NLMSG_DONE, 0) => return Ok(()),
                    (NLMSG_DONE | NLMSG_ERROR, error) => {
                        return Err(io::Error::from_raw_os_error(error.wrapping_neg() as i32));
                    }
                    _ => each(payload),
                }
                rest = rest.get((len as usize).next_multiple_of(4)..).unwrap_or_default();
            }
        }
    }

    /// Creates an object, or replaces an existing one, with a message such as `RTM_NEWADDR`.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn replace(&mut self, kind: u16, payload: &[u8]) -> io::Result<()> {
        self.change(kind, NLM_F_CREATE | NLM_F_REPLACE, payload)
    }

    /// Deletes an object with a message such as `RTM_DELADDR`.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn delete(&mut self, kind: u16, payload: &[u8]) -> io::Result<()> {
        self.change(kind, 0, payload)
    }

    fn change(&mut self, kind: u16, flags: i32, payload: &[u8]) -> io::Result<()> {
        self.send(kind, NLM_F_REQUEST | NLM_F_ACK | flags, payload)?;
        let len = self.socket.read(&mut self.reply)?;
        // The acknowledgement begins with 0, or with a negative error number.
        match u32_at(&self.reply[..len], HEADER_BYTES).ok_or(io::ErrorKind::InvalidData)? {
            0 => Ok(()),
            error => Err(io::Error::from_raw_os_error(error.wrapping_neg() as i32)),
        }
    }

    /// The kernel answers before this returns.
    fn send(&self, kind: u16, flags: i32, payload: &[u8]) -> io::Result<()> {
        let (len, flags) = ((HEADER_BYTES + payload.len()) as u32, flags as u16);
        let message: [&[u8]; 5] =
            [&len.to_ne_bytes(), &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], payload];
        self.socket.send(&message.concat()).map(drop)
    }
}

/// Returns the value of the first attribute of type `kind`.
pub fn attribute(bytes: &[u8], kind: u16) -> Option<&[u8]> {
    attributes(bytes).find(|(found, _)| *found == kind).map(|(_, value)| value)
}

/// Returns the type and the value of each attribute.
pub fn attributes(mut bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    iter::from_fn(move || {
        let len = usize::from(u16_at(bytes, 0)?);
        let found = (u16_at(bytes, 2)? & NLA_TYPE_MASK as u16, bytes.get(4..len)?);
        bytes = bytes.get(len.next_multiple_of(4)..).unwrap_or_default();
        Some(found)
    })
}

/// Encodes attributes, each from its type and its value.
pub fn encode(attributes: &[(u16, &[u8])]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (kind, value) in attributes {
        bytes.extend([4 + value.len() as u16, *kind].map(u16::to_ne_bytes).as_flattened());
        bytes.extend(*value);
        bytes.resize(bytes.len().next_multiple_of(4), 0);
    }
    bytes
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// Reads a number in the machine's byte order.
pub fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_ne_bytes(*bytes.get(at..)?.first_chunk()?))
}

#[cfg(test)]
mod tests {
    use test_kit::random::Random;

    use super::{attribute, encode};

    #[test]
    fn an_attribute_is_found_whole_or_not_at_all() {
        for seed in 0..200 {
            let mut random = Random::new(seed);
            let values: Vec<Vec<u8>> = (0..5).map(|kind| vec![kind; random.below(10)]).collect();
            let mut bytes = Vec::new();
            for (kind, value) in (0u16..).zip(&values) {
                let nested = random.choose(&[0, 0x8000]);
                bytes.extend(encode(&[(kind | nested, value)]));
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
