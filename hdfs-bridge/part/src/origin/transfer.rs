//! A DataNode's reply to a read: checks its packets, and cuts them into chunks. A packet may belong to two chunks.

use std::io;
use std::net::SocketAddr;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use fabric_content::chunk;
use fabric_store::Buffer;
use hdfs_bridge::checksums::{Checksums, Format};
use hdfs_bridge::proto::{PacketHeader, ReadStatus, Status};
use hdfs_bridge::transfer::{PACKET_PREFIX, PacketLengths};
use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use super::SILENCE;
use crate::wire::{Stream, invalid};

/// A range of a block that a DataNode is sending.
pub(super) struct Transfer {
    pub(super) node: SocketAddr,
    pub(super) format: Format,
    /// The part of the block that is still to come.
    pub(super) left: Range<u64>,
    stream: Stream,
    /// Bytes of data in the current packet that are not read yet.
    unread: usize,
    /// The checksums of these bytes.
    sums: Bytes,
}

impl Transfer {
    pub(super) fn new(node: SocketAddr, stream: Stream, format: Format, left: Range<u64>) -> Self {
        Self { node, format, left, stream, unread: 0, sums: Bytes::new() }
    }

    /// Reads the next `len` bytes, which end where a checksum does, in the form of a chunk. `None` if a checksum is wrong.
    pub(super) async fn chunk(&mut self, len: usize) -> io::Result<Option<Bytes>> {
        let format = self.format;
        let mut chunk = chunk::empty_with_appendix(len, format.appendix_len(len));
        let (full, mut values) = (chunk.len() + len, Vec::with_capacity(format.len_for(len)));
        while chunk.len() < full {
            let start = chunk.len();
            let sums = timeout(SILENCE, self.append(&mut chunk, full - start)).await??;
            // The data is still in the processor's cache. Without this check, a damaged replica would be kept and shared.
            if !format.matches(&chunk[start..], &sums) {
                return Ok(None);
            }
            values.extend_from_slice(&sums);
        }
        let mut appendix = BytesMut::with_capacity(format.appendix_len(len));
        Checksums { format, values: values.into() }.append_to(&mut appendix);
        chunk.extend_from_slice(&appendix);
        Ok(Some(chunk.freeze()))
    }

    /// Reads the empty packet behind the data, and returns the connection for the next request.
    pub(super) async fn finish(mut self) -> io::Result<Stream> {
        if !timeout(SILENCE, self.begin_packet()).await??.is_last {
            return Err(invalid("it does not end the block"));
        }
        let status = ReadStatus { status: Status::ChecksumOk.into() };
        self.stream.write_all(&status.encode_length_delimited_to_vec()).await?;
        Ok(self.stream)
    }

    /// Appends at most `most` bytes of one packet to a chunk, and returns their checksums.
    async fn append(&mut self, chunk: &mut Buffer, most: usize) -> io::Result<Bytes> {
        if self.unread == 0 && self.begin_packet().await?.length == 0 {
            return Err(invalid("it ended the block early"));
        }
        let len = self.unread.min(most);
        self.stream.read_exact(&mut chunk.spare()[..len]).await?;
        chunk.advance(len);
        self.unread -= len;
        self.left.start += len as u64;
        Ok(self.sums.split_to(self.format.len_for(len)))
    }

    /// Reads a packet up to its data.
    async fn begin_packet(&mut self) -> io::Result<PacketHeader> {
        let mut prefix = [0; PACKET_PREFIX];
        self.stream.read_exact(&mut prefix).await?;
        let lengths =
            PacketLengths::read(prefix).ok_or_else(|| invalid("it sent a packet that is too long"))?;
        let header = PacketHeader::decode(self.read(lengths.header).await?)?;
        let len =
            usize::try_from(header.length).map_err(|_| invalid("it sent a packet of negative length"))?;
        if header.offset as u64 != self.left.start || lengths.body != len + self.format.len_for(len) {
            return Err(invalid("it sent packets out of order"));
        }
        let end = self.left.start + len as u64;
        // A block that was appended to has more data at its old end.
        if end > self.left.end {
            return Err(invalid("its replica is longer than the NameNode said"));
        }
        if end < self.left.end && !len.is_multiple_of(self.format.unit()) {
            return Err(invalid("it sent a packet that ends inside the range of a checksum"));
        }
        (self.unread, self.sums) = (len, self.read(self.format.len_for(len)).await?);
        Ok(header)
    }

    async fn read(&mut self, len: usize) -> io::Result<Bytes> {
        let mut bytes = vec![0; len];
        self.stream.read_exact(&mut bytes).await?;
        Ok(bytes.into())
    }
}
