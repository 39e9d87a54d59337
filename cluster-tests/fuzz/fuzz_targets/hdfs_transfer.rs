//! Messages of block transfers, and the checksums behind a chunk. Whatever is read as checksums is written the same.
#![no_main]

use bytes::{Bytes, BytesMut};
use hdfs_bridge::checksums::Checksums;
use hdfs_bridge::proto::{BlockChecksum, PacketHeader, ReadBlock, TransferReply};
use hdfs_bridge::token;
use hdfs_bridge::transfer::{PacketLengths, Packets, Pieces};
use libfuzzer_sys::fuzz_target;
use prost::Message as _;

fuzz_target!(|data: &[u8]| {
    _ = (ReadBlock::decode(data), hdfs_bridge::ticket::Ticket::decode(data));
    _ = BlockChecksum::decode(data);
    _ = TransferReply::decode(data);
    _ = PacketHeader::decode(data);
    _ = token::expiry(data);
    if let Some(prefix) = data.first_chunk() {
        _ = PacketLengths::read(*prefix);
    }
    let Some((&[high, low], appendix)) = data.split_first_chunk() else { return };
    let (len, appendix) = (usize::from(u16::from_be_bytes([high, low])), Bytes::copy_from_slice(appendix));
    let Some(checksums) = Checksums::read(&appendix, len) else { return };
    let mut written = BytesMut::new();
    checksums.append_to(&mut written);
    assert_eq!(written, appendix);
    let block = Bytes::from(vec![0; len]);
    _ = checksums.format.matches(&block, &checksums.values);
    Packets::new(0).data(&block, &checksums.values, checksums.format, &mut Pieces::default());
});
