//! The sender's directory in a message.
//!
//! A stamp is protobuf field 2047 at the very beginning of a message, so decoders of all releases skip it. A packet of Raft messages
//! has it in the first message.
//!
//! ```text
//! 0..3    the field's tag and length
//! 3       0: undecided, 1: follows, 2: serves
//! 4..20   the directory's id and generation
//! ```

use naming_directory::{Bytes, DirectoryId};

use crate::Channel;

const FIELD: [u8; 3] = [0xfa, 0x7f, 17];
/// The length of a message's header in a Raft packet: the shard's id in 8 bytes, and the message's length in 4.
const RAFT_HEADER_LEN: usize = 12;

/// The directory of a message's sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stamp {
    /// The message has no stamp. It counts like [`Self::Undecided`].
    Missing,
    /// The sender knows no directory's identity yet.
    Undecided,
    /// The sender is only a client of this directory.
    Follows(DirectoryId),
    /// The sender runs replicas of this directory.
    Serves(DirectoryId),
}

impl Stamp {
    /// Reads the stamp of a message on a channel. Returns `None` if the stamp is malformed.
    pub fn of_message(channel: Channel, message: &[u8]) -> Option<Self> {
        let start = if channel == Channel::Raft { RAFT_HEADER_LEN } else { 0 };
        Self::read(message.get(start..).unwrap_or_default())
    }

    pub(super) fn read(protobuf: &[u8]) -> Option<Self> {
        let Some(field) = protobuf.strip_prefix(&FIELD) else { return Some(Self::Missing) };
        let (kind, rest) = field.split_first()?;
        let directory = DirectoryId::from_bytes(*rest.first_chunk()?);
        [Self::Undecided, Self::Follows(directory), Self::Serves(directory)].get(usize::from(*kind)).copied()
    }

    /// Returns a message for a channel with this stamp.
    pub fn add_to_message(self, channel: Channel, message: &[u8]) -> Bytes {
        match message.split_first_chunk::<RAFT_HEADER_LEN>() {
            Some((&[shard @ .., a, b, c, d], rest)) if channel == Channel::Raft => {
                let stamp = self.encode();
                let len = u32::from_be_bytes([a, b, c, d]).saturating_add(stamp.len() as u32);
                [&shard[..], &len.to_be_bytes(), &stamp, rest].concat().into()
            }
            _ => self.add_to(message),
        }
    }

    pub(super) fn add_to(self, protobuf: &[u8]) -> Bytes {
        [&self.encode()[..], protobuf].concat().into()
    }

    fn encode(self) -> Vec<u8> {
        let (kind, directory) = match self {
            Self::Missing => return Vec::new(),
            Self::Undecided => (0, DirectoryId::LEGACY),
            Self::Follows(directory) => (1, directory),
            Self::Serves(directory) => (2, directory),
        };
        [&FIELD[..], &[kind], &directory.to_bytes()].concat()
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::wire::Request;

    #[test]
    fn a_stamp_is_read_back_and_decoders_skip_it() {
        for seed in 0..500 {
            let mut random = fastrand::Rng::with_seed(seed);
            let directory = DirectoryId { id: random.u64(..), generation: random.u64(..) };
            let request = Request { id: random.u64(..), shard: random.u64(..), ..Request::default() };
            for stamp in
                [Stamp::Missing, Stamp::Undecided, Stamp::Follows(directory), Stamp::Serves(directory)]
            {
                assert_eq!(Request::decode(stamp.add_to(&request.encode_to_vec())).unwrap(), request);
                for channel in Channel::ALL {
                    let message = stamp.add_to_message(channel, &request.encode_to_vec());
                    assert_eq!(Stamp::of_message(channel, &message), Some(stamp), "seed {seed}");
                    let cut = Stamp::of_message(channel, &message[..random.usize(..message.len())]);
                    assert!([None, Some(Stamp::Missing), Some(stamp)].contains(&cut), "seed {seed}");
                }
            }
        }
    }
}
