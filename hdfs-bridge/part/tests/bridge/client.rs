//! A client of HDFS that checks everything it gets.

use std::io;
use std::net::SocketAddr;

use hdfs_bridge::checksums::Format;
use hdfs_bridge::message::{fields, put_delimited};
use hdfs_bridge::proto::{
    Block, BlockHeader, ClientHeader, LocateRequest, LocatedBlocks, MethodHeader, PacketHeader, ReadBlock,
    ReadStatus, RequestHeader, Status, Token, TransferReply,
};
use hdfs_bridge::transfer::{Operation, PACKET_PREFIX, PacketLengths, request};
use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// Reads a message with its length in front.
pub(crate) async fn delimited(from: &mut TcpStream) -> io::Result<Vec<u8>> {
    let (mut len, mut shift) = (0, 0);
    loop {
        let byte = from.read_u8().await?;
        len |= usize::from(byte & 0x7f) << shift;
        shift += 7;
        if byte < 0x80 {
            break;
        }
    }
    let mut message = vec![0; len];
    from.read_exact(&mut message).await?;
    Ok(message)
}

/// A connection to a NameNode.
pub(crate) struct Calls(TcpStream);

impl Calls {
    pub(crate) async fn connect(to: SocketAddr) -> Self {
        let mut stream = TcpStream::connect(to).await.unwrap();
        stream.write_all(b"hrpc\x09\x00\x00").await.unwrap();
        Self(stream)
    }

    /// Calls a method, and returns the encoded result.
    pub(crate) async fn call(&mut self, method: &str) -> Vec<u8> {
        let mut frame =
            RequestHeader { call_id: 3, ..RequestHeader::default() }.encode_length_delimited_to_vec();
        let protocol = "org.apache.hadoop.hdfs.protocol.ClientProtocol".to_owned();
        let header = MethodHeader { method: method.to_owned(), protocol, version: None };
        frame.extend(header.encode_length_delimited_to_vec());
        let arguments = LocateRequest { file: Some("/file".to_owned()), needs_token: None };
        put_delimited(&arguments.encode_to_vec(), &mut frame);
        self.0.write_u32(frame.len() as u32).await.unwrap();
        self.0.write_all(&frame).await.unwrap();
        let len = self.0.read_u32().await.unwrap() as usize;
        delimited(&mut self.0).await.unwrap();
        let result = delimited(&mut self.0).await.unwrap();
        assert!(result.len() < len);
        result
    }

    /// Returns the bytes up to the end of the connection.
    pub(crate) async fn rest(&mut self) -> Vec<u8> {
        let mut rest = Vec::new();
        self.0.read_to_end(&mut rest).await.unwrap();
        rest
    }

    /// Returns the addresses of the file's block.
    pub(crate) async fn locate(&mut self) -> Vec<SocketAddr> {
        let result = self.call("getBlockLocations").await;
        let blocks = fields(&result).next().unwrap().unwrap().content.unwrap();
        let blocks = LocatedBlocks::decode(blocks).unwrap().blocks;
        let nodes = blocks[0].locations.iter().map(|node| &node.id);
        nodes.map(|id| SocketAddr::new(id.address.parse().unwrap(), id.port as u16)).collect()
    }
}

/// A connection to a DataNode.
pub(crate) struct Reads(pub(crate) TcpStream);

impl Reads {
    pub(crate) async fn connect(to: SocketAddr) -> Self {
        Self(TcpStream::connect(to).await.unwrap())
    }

    /// Reads a range of a block.
    pub(crate) async fn read(
        &mut self,
        block: &Block,
        token: Token,
        range: std::ops::Range<usize>,
        checksums: bool,
    ) -> Result<Vec<u8>, Status> {
        self.ask(block, token, range.clone(), checksums).await;
        self.take(range).await
    }

    /// Asks for a range of a block.
    pub(crate) async fn ask(
        &mut self,
        block: &Block,
        token: Token,
        range: std::ops::Range<usize>,
        checksums: bool,
    ) {
        let header = BlockHeader { block: block.clone(), token: Some(token) };
        let read = ReadBlock {
            header: ClientHeader { block: header, client: "test".to_owned() },
            offset: range.start as u64,
            length: range.len() as u64,
            send_checksums: Some(checksums),
        };
        self.0.write_all(&request(Operation::Read, &read.encode_to_vec())).await.unwrap();
    }

    /// Takes the reply to a request for a range.
    pub(crate) async fn take(&mut self, range: std::ops::Range<usize>) -> Result<Vec<u8>, Status> {
        let reply = TransferReply::decode(&delimited(&mut self.0).await.unwrap()[..]).unwrap();
        let Some(checksums) = reply.checksums else { return Err(reply.status()) };
        let format = Format::new(checksums.format).unwrap();
        let skipped = range.start - checksums.offset as usize;
        assert!(skipped < format.unit());
        let mut data = self.packets(format, checksums.offset, usize::MAX).await.split_off(skipped);
        assert!(data.len() - range.len() < format.unit());
        data.truncate(range.len());
        let status = ReadStatus { status: Status::ChecksumOk.into() };
        self.0.write_all(&status.encode_length_delimited_to_vec()).await.unwrap();
        Ok(data)
    }

    /// Takes `len` bytes of the reply to a request from `start` on, and leaves, as Hadoop's client does after a seek.
    pub(crate) async fn take_and_leave(mut self, start: usize, len: usize) -> Vec<u8> {
        let reply = TransferReply::decode(&delimited(&mut self.0).await.unwrap()[..]).unwrap();
        let checksums = reply.checksums.unwrap();
        let skipped = start - checksums.offset as usize;
        let data =
            self.packets(Format::new(checksums.format).unwrap(), checksums.offset, skipped + len).await;
        data[skipped..][..len].to_vec()
    }

    /// Reads packets up to the last one, or until they have `enough` bytes.
    async fn packets(&mut self, format: Format, start: u64, enough: usize) -> Vec<u8> {
        let mut all = Vec::new();
        loop {
            let mut prefix = [0; PACKET_PREFIX];
            self.0.read_exact(&mut prefix).await.unwrap();
            let lengths = PacketLengths::read(prefix).unwrap();
            let mut header = vec![0; lengths.header];
            self.0.read_exact(&mut header).await.unwrap();
            let header = PacketHeader::decode(&header[..]).unwrap();
            let mut body = vec![0; lengths.body];
            self.0.read_exact(&mut body).await.unwrap();
            let data = body.split_off(lengths.body - header.length as usize);
            assert!(format.matches(&data, &body));
            assert_eq!(header.offset as u64, start + all.len() as u64);
            all.extend(data);
            if header.is_last || all.len() >= enough {
                return all;
            }
        }
    }
}
