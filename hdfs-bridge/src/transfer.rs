//! Transfer of blocks between clients and DataNodes.
//!
//! ```text
//! request: version, 2 B | operation, 1 B | ReadBlock
//! reply:   TransferReply | packets, the last one empty
//! packet:  length, 4 B | length of the header, 2 B | PacketHeader | checksums | data
//! ```
//! After the last packet the client sends a `ReadStatus`, and may use the connection again. The length of a packet counts itself,
//! the checksums and the data, but not the header.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf, BufMut as _, Bytes, BytesMut};
use prost::Message as _;

use crate::checksums::Format;
use crate::message::put_delimited;
use crate::proto::{PacketHeader, Status, TransferReply};

/// The version of the protocol, the same since Hadoop 0.23.
pub const VERSION: u16 = 28;
/// The longest request. Tokens take some hundred bytes of it.
pub const MAX_REQUEST: usize = 64 << 10;
/// Data in a packet, as DataNodes have it.
pub const PACKET_DATA: usize = 64 << 10;
/// Data in the later packets of a long reply. A packet that is sent without a copy costs three system calls.
const LONG_PACKET_DATA: usize = 256 << 10;
/// A reply begins with at least so many short packets, because a client that seeks reads a whole packet for a few bytes.
const SHORT_PACKETS: i64 = 16;
/// The longest packet that is read. Hadoop has the same limit.
const MAX_PACKET: usize = 16 << 20;
/// Bytes in front of a packet's header.
pub const PACKET_PREFIX: usize = 6;
/// Bytes of a packet's header; all its fields have a fixed length.
const PACKET_HEADER: usize = 25;

/// Operations on blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Reads a range.
    Read,
    /// Computes a checksum of a whole block.
    Checksum,
    /// Computes a checksum of an erasure-coded group.
    GroupChecksum,
    /// Anything else, such as writes. Clients that are not told of the bridge for them do not ask it.
    Other(u8),
}

impl Operation {
    /// Returns the operation with this code.
    pub fn of(code: u8) -> Self {
        match code {
            81 => Self::Read,
            85 => Self::Checksum,
            90 => Self::GroupChecksum,
            other => Self::Other(other),
        }
    }

    /// Returns the code.
    pub fn code(self) -> u8 {
        match self {
            Self::Read => 81,
            Self::Checksum => 85,
            Self::GroupChecksum => 90,
            Self::Other(code) => code,
        }
    }
}

/// Returns a request with an encoded message.
pub fn request(operation: Operation, message: &[u8]) -> Vec<u8> {
    let mut request = VERSION.to_be_bytes().to_vec();
    request.push(operation.code());
    put_delimited(message, &mut request);
    request
}

/// Encodes a refusal.
pub fn refusal(status: Status, reason: &str) -> Vec<u8> {
    let reply =
        TransferReply { status: status.into(), message: Some(reason.to_owned()), ..TransferReply::default() };
    reply.encode_length_delimited_to_vec()
}

/// Lengths of the parts of a packet that is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PacketLengths {
    /// Bytes of the header.
    pub header: usize,
    /// Bytes of checksums and data.
    pub body: usize,
}

impl PacketLengths {
    /// Reads the first bytes of a packet. `None` if it is too long, or no packet.
    pub fn read(prefix: [u8; PACKET_PREFIX]) -> Option<Self> {
        let [a, b, c, d, header @ ..] = prefix;
        let body = (u32::from_be_bytes([a, b, c, d]) as usize).checked_sub(4)?;
        let header = usize::from(u16::from_be_bytes(header));
        (body <= MAX_PACKET).then_some(Self { header, body })
    }
}

/// Bytes in several places that are written one after the other.
#[derive(Debug, Default)]
pub struct Pieces(VecDeque<Bytes>);

impl Pieces {
    /// Adds a piece at the end.
    pub fn push(&mut self, piece: Bytes) {
        if !piece.is_empty() {
            self.0.push_back(piece);
        }
    }
}

impl Buf for Pieces {
    fn remaining(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    fn has_remaining(&self) -> bool {
        !self.0.is_empty()
    }

    fn chunk(&self) -> &[u8] {
        self.0.front().map_or(&[], |piece| piece)
    }

    fn chunks_vectored<'s>(&'s self, slices: &mut [IoSlice<'s>]) -> usize {
        let filled = slices.iter_mut().zip(&self.0).map(|(slice, piece)| *slice = IoSlice::new(piece));
        filled.count()
    }

    fn advance(&mut self, mut count: usize) {
        while let Some(piece) = self.0.front_mut() {
            if count < piece.len() {
                piece.advance(count);
                return;
            }
            count -= piece.len();
            self.0.pop_front();
        }
        assert!(count == 0, "more bytes were written than there are");
    }
}

/// Cuts a range of a block into packets. A copy makes the same packets again.
#[derive(Clone, Debug)]
pub struct Packets {
    /// Offset in the block of the next packet.
    offset: u64,
    sequence: i64,
}

impl Packets {
    /// Packets that begin at `offset` in the block.
    pub fn new(offset: u64) -> Self {
        Self { offset, sequence: 0 }
    }

    /// Appends packets with `data` to `out`. `data` begins where a checksum does, and `checksums` are its checksums. No data is
    /// copied.
    pub fn data(&mut self, data: &Bytes, checksums: &Bytes, format: Format, out: &mut Pieces) {
        let packet_data = if self.sequence < SHORT_PACKETS { PACKET_DATA } else { LONG_PACKET_DATA };
        let most = (packet_data / format.unit()).max(1) * format.unit();
        let mut at = 0;
        while at < data.len() {
            let end = data.len().min(at + most);
            let checksums = checksums.slice(format.len_for(at)..format.len_for(end));
            out.push(self.head(end - at, checksums.len()));
            out.push(checksums);
            out.push(data.slice(at..end));
            at = end;
        }
    }

    /// Returns the last packet, which is empty.
    pub fn end(&mut self) -> Bytes {
        self.head(0, 0)
    }

    fn head(&mut self, data: usize, checksums: usize) -> Bytes {
        let header = PacketHeader {
            offset: self.offset as i64,
            sequence: self.sequence,
            is_last: data == 0,
            length: data as i32,
        };
        let mut head = BytesMut::with_capacity(PACKET_PREFIX + PACKET_HEADER);
        head.put_u32((4 + checksums + data) as u32);
        head.put_u16(PACKET_HEADER as u16);
        // The buffer grows.
        _ = header.encode(&mut head);
        debug_assert_eq!(head.len(), PACKET_PREFIX + PACKET_HEADER);
        self.offset += data as u64;
        self.sequence += 1;
        head.freeze()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::proto::{ChecksumFormat, ChecksumKind};

    proptest! {
        #[test]
        fn packets_have_all_data_in_order(len in 0_usize..300_000, unit in 1_u32..100_000) {
            let format = ChecksumFormat { kind: ChecksumKind::Crc32c.into(), bytes_per_checksum: unit };
            let format = Format::new(format).unwrap();
            let data = Bytes::from((0..len).map(|at| at as u8).collect::<Vec<_>>());
            let sums = Bytes::from((0..format.len_for(len)).map(|at| at as u8).collect::<Vec<_>>());
            let (mut packets, mut out) = (Packets::new(7), Pieces::default());
            packets.data(&data, &sums, format, &mut out);
            out.push(packets.end());
            let stream = out.copy_to_bytes(out.remaining());
            let (mut rest, mut read, mut read_sums) = (&stream[..], Vec::new(), Vec::new());
            for sequence in 0.. {
                let lengths = PacketLengths::read(*rest.first_chunk().unwrap()).unwrap();
                let (header, after) = rest[PACKET_PREFIX..].split_at(lengths.header);
                let header = PacketHeader::decode(header).unwrap();
                let (body, after) = after.split_at(lengths.body);
                prop_assert_eq!((header.sequence, header.offset), (sequence, 7 + read.len() as i64));
                let (sums, data) = body.split_at(lengths.body - header.length as usize);
                read_sums.extend_from_slice(sums);
                read.extend_from_slice(data);
                rest = after;
                if header.is_last {
                    break;
                }
            }
            prop_assert!(rest.is_empty());
            prop_assert_eq!(read, data);
            prop_assert_eq!(read_sums, sums);
        }
    }

    #[test]
    fn packets_get_longer_after_the_first_mebibyte() {
        let format = ChecksumFormat { kind: ChecksumKind::Crc32c.into(), bytes_per_checksum: 512 };
        let format = Format::new(format).unwrap();
        let data = Bytes::from(vec![0; 1 << 20]);
        let mut packets = Packets::new(0);
        for sent in [16, 20, 24] {
            packets.data(&data, &data.slice(..format.len_for(data.len())), format, &mut Pieces::default());
            assert_eq!(packets.sequence, sent);
        }
    }

    #[test]
    fn wrong_lengths_are_refused() {
        assert_eq!(PacketLengths::read([0, 0, 0, 3, 0, 25]), None);
        assert_eq!(PacketLengths::read([0xff, 0, 0, 0, 0, 25]), None);
        assert_eq!(PacketLengths::read([0, 0, 0, 4, 0, 25]), Some(PacketLengths { header: 25, body: 0 }));
    }
}
