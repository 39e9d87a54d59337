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
use opentelemetry::Context;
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
    /// It keeps the span of the request open, if the read is traced.
    pub(super) context: Context,
    stream: Stream,
    /// Bytes of data in the current packet that are not read yet.
    unread: usize,
    /// The checksums of these bytes.
    sums: Bytes,
    /// Bytes of the current packet behind the end of the range. A replica that is longer than its block in a snapshot sends them, up to
    /// the end of the last checksum.
    surplus: usize,
}

impl Transfer {
    pub(super) fn new(node: SocketAddr, stream: Stream, format: Format, left: Range<u64>) -> Self {
        Self {
            node,
            format,
            left,
            context: Context::new(),
            stream,
            unread: 0,
            sums: Bytes::new(),
            surplus: 0,
        }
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
            let Some(sums) = self.check(&chunk[start..], sums).await? else { return Ok(None) };
            values.extend_from_slice(&sums);
        }
        let mut appendix = BytesMut::with_capacity(format.appendix_len(len));
        Checksums { format, values: values.into() }.append_to(&mut appendix);
        chunk.extend_from_slice(&appendix);
        Ok(Some(chunk.freeze()))
    }

    /// Returns the checksums of the data that was just read, or `None` if one is wrong. The last one may cover a surplus too.
    async fn check(&mut self, data: &[u8], sums: Bytes) -> io::Result<Option<Bytes>> {
        if self.unread > 0 || self.surplus == 0 {
            return Ok(self.format.matches(data, &sums).then_some(sums));
        }
        let surplus = std::mem::take(&mut self.surplus);
        let all = [data, &timeout(SILENCE, self.read(surplus)).await??].concat();
        self.left.start += surplus as u64;
        Ok(self.format.matches(&all, &sums).then(|| self.format.shorten(data, &sums)))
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
        if len > 0 && end > self.left.end.next_multiple_of(self.format.unit() as u64) {
            return Err(invalid("it sent more than it was asked for"));
        }
        if end < self.left.end && !len.is_multiple_of(self.format.unit()) {
            return Err(invalid("it sent a packet that ends inside the range of a checksum"));
        }
        self.surplus = (end.saturating_sub(self.left.end) as usize).min(len);
        (self.unread, self.sums) = (len - self.surplus, self.read(self.format.len_for(len)).await?);
        Ok(header)
    }

    async fn read(&mut self, len: usize) -> io::Result<Bytes> {
        let mut bytes = vec![0; len];
        self.stream.read_exact(&mut bytes).await?;
        Ok(bytes.into())
    }
}
