//! A small HDFS cluster in this process: a NameNode that knows one file, and two DataNodes with its block.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use hdfs_bridge::checksums::Format;
use hdfs_bridge::message::{put, put_delimited, split_delimited};
use hdfs_bridge::proto::{
    Block, BlockDigest, ChecksumFormat, ChecksumKind, DataNode, DataNodeId, LocatedBlock, LocatedBlocks,
    MethodHeader, ReadBlock, ReadChecksums, ReadStatus, ReplyHeader, RequestHeader, Status, Token,
    TransferReply,
};
use hdfs_bridge::transfer::{Packets, Pieces, refusal};
use md5::{Digest as _, Md5};
use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};

use crate::client::delimited;

/// The client has another address, so that no replica is its own.
const SERVERS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// What a DataNode does with reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Serves,
    /// The byte at this offset of its replica is wrong.
    IsCorrupt(usize),
    /// Closes connections.
    IsGone,
}

pub(crate) struct Cluster {
    pub(crate) namenode: SocketAddr,
    pub(crate) data: Bytes,
    pub(crate) block: Block,
    /// The token that the NameNode gives out next.
    pub(crate) token: Mutex<Token>,
    /// The NameNode refuses calls while this is 1, as a standby does.
    pub(crate) is_standby: AtomicU8,
    modes: Mutex<[Mode; 2]>,
    /// Reads that the DataNodes answered.
    pub(crate) reads: AtomicU64,
    /// The ranges of these reads.
    pub(crate) requested: Mutex<Vec<Range<u64>>>,
    /// Connections that have carried a read.
    pub(crate) read_connections: AtomicU64,
    /// Each read waits for a permit.
    pub(crate) read_gate: Gate,
    /// Each request for the digest waits for a permit.
    pub(crate) digest_gate: Gate,
    /// The length of the block that the NameNode names. It is shorter in a snapshot.
    pub(crate) length: AtomicU64,
    /// Calls of `reportBadBlocks`.
    pub(crate) reports: AtomicU64,
    /// Requests for the block's digest.
    pub(crate) digests: AtomicU64,
    /// Whether the block was written with checksums. `dfs.checksum.type = NULL` turns them off.
    pub(crate) has_checksums: AtomicBool,
    /// The bytes of the replicas. A change restarts the NameNode, and each of its connections has a receiver.
    pub(crate) stored: watch::Sender<Bytes>,
}

/// Holds requests back. It begins open.
pub(crate) struct Gate(Semaphore);

impl Gate {
    const OPEN: usize = 1 << 30;

    fn new() -> Self {
        Self(Semaphore::new(Self::OPEN))
    }

    /// Lets so many further requests pass, and holds back the others.
    pub(crate) fn close_after(&self, count: usize) {
        self.0.forget_permits(usize::MAX);
        self.0.add_permits(count);
    }

    pub(crate) fn open(&self) {
        self.0.add_permits(Self::OPEN);
    }

    async fn pass(&self) {
        self.0.acquire().await.unwrap().forget();
    }
}

pub(crate) fn token(password: &'static [u8]) -> Token {
    Token { identifier: Bytes::new(), password: password.into(), ..Token::default() }
}

async fn listener() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind((SERVERS, 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

impl Cluster {
    pub(crate) async fn start(len: usize) -> Arc<Self> {
        let (calls, namenode) = listener().await;
        let data_nodes = [listener().await, listener().await];
        let data: Vec<u8> = (0..len).map(|at| ((at * 31) >> 3) as u8).collect();
        let block = Block { pool: "BP-1".to_owned(), id: 7, generation: 1001, length: Some(len as u64) };
        let modes = Mutex::new([Mode::Serves; 2]);
        let (token, reads) = (Mutex::new(token(b"right")), AtomicU64::new(0));
        let cluster = Arc::new(Self {
            namenode,
            digests: AtomicU64::new(0),
            has_checksums: AtomicBool::new(true),
            stored: watch::Sender::new(data.clone().into()),
            data: data.into(),
            block,
            token,
            is_standby: AtomicU8::new(0),
            modes,
            reads,
            requested: Mutex::default(),
            read_connections: AtomicU64::new(0),
            read_gate: Gate::new(),
            digest_gate: Gate::new(),
            length: AtomicU64::new(len as u64),
            reports: AtomicU64::new(0),
        });
        let addresses = data_nodes.each_ref().map(|(_, address)| *address);
        let shared = Arc::clone(&cluster);
        tokio::spawn(async move {
            while let Ok((stream, _)) = calls.accept().await {
                let mut stored = shared.stored.subscribe();
                let answers = Arc::clone(&shared).answer_calls(stream, addresses);
                tokio::spawn(async move {
                    tokio::select! {
                        _ = answers => {}
                        _ = stored.changed() => {}
                    }
                });
            }
        });
        for (index, (listener, _)) in data_nodes.into_iter().enumerate() {
            let shared = Arc::clone(&cluster);
            tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    tokio::spawn(Arc::clone(&shared).answer_reads(stream, index));
                }
            });
        }
        cluster
    }

    pub(crate) fn set_modes(&self, modes: [Mode; 2]) {
        *self.modes.lock().unwrap() = modes;
    }

    /// Answers each call with the locations of the block. The client ends the connection.
    async fn answer_calls(self: Arc<Self>, mut stream: TcpStream, data_nodes: [SocketAddr; 2]) -> Option<()> {
        stream.read_exact(&mut [0; 7]).await.ok()?;
        loop {
            let mut frame = vec![0; stream.read_u32().await.ok()? as usize];
            stream.read_exact(&mut frame).await.ok()?;
            let mut rest = &frame[..];
            let header = RequestHeader::decode(split_delimited(&mut rest).unwrap()).unwrap();
            if header.call_id < 0 {
                continue;
            }
            let method = MethodHeader::decode(split_delimited(&mut rest).unwrap()).unwrap();
            self.reports.fetch_add((method.method == "reportBadBlocks").into(), Ordering::Relaxed);
            let mut reply = ReplyHeader {
                call_id: header.call_id as u32,
                status: self.is_standby.load(Ordering::Relaxed).into(),
                ..ReplyHeader::default()
            }
            .encode_length_delimited_to_vec();
            let mut result = Vec::new();
            put(1, &self.located(data_nodes).encode_to_vec(), &mut result);
            put(1000, method.method.as_bytes(), &mut result);
            put_delimited(&result, &mut reply);
            stream.write_u32(reply.len() as u32).await.ok()?;
            stream.write_all(&reply).await.ok()?;
        }
    }

    fn located(&self, data_nodes: [SocketAddr; 2]) -> LocatedBlocks {
        let location = |address: SocketAddr| DataNode {
            id: DataNodeId {
                address: address.ip().to_string(),
                host: address.to_string(),
                uuid: address.to_string(),
                port: address.port().into(),
            },
            location: Some(if address == data_nodes[0] { "/west/r1" } else { "/east/r1" }.to_owned()),
            admin_state: None,
        };
        let block = LocatedBlock {
            block: Block { length: Some(self.length.load(Ordering::Relaxed)), ..self.block.clone() },
            offset: 0,
            locations: data_nodes.map(location).to_vec(),
            corrupt: false,
            token: self.token.lock().unwrap().clone(),
            ..LocatedBlock::default()
        };
        LocatedBlocks { blocks: vec![block], is_last_block_complete: true, ..LocatedBlocks::default() }
    }

    async fn answer_reads(self: Arc<Self>, mut stream: TcpStream, index: usize) -> Option<()> {
        let mut is_new = true;
        loop {
            let mut head = [0; 3];
            stream.read_exact(&mut head).await.ok()?;
            let request = delimited(&mut stream).await.ok()?;
            let mode = self.modes.lock().unwrap()[index];
            if mode == Mode::IsGone {
                return None;
            }
            if head == [0, 28, 85] {
                self.digest_gate.pass().await;
                return stream.write_all(&self.digest_reply()).await.ok();
            }
            assert_eq!(head, [0, 28, 81]);
            let request = ReadBlock::decode(&request[..]).unwrap();
            if request.header.block.token != Some(self.token.lock().unwrap().clone()) {
                stream.write_all(&refusal(Status::ErrorAccessToken, "wrong token")).await.ok()?;
                continue;
            }
            self.read_gate.pass().await;
            self.reads.fetch_add(1, Ordering::Relaxed);
            self.requested.lock().unwrap().push(request.offset..request.offset + request.length);
            self.read_connections.fetch_add(std::mem::take(&mut is_new).into(), Ordering::Relaxed);
            let mut out = self.reply(&request, mode);
            stream.write_all_buf(&mut out).await.ok()?;
            let status = ReadStatus::decode(&delimited(&mut stream).await.ok()?[..]).unwrap();
            assert_eq!(status.status(), Status::ChecksumOk);
        }
    }

    fn checksum_kind(&self) -> ChecksumKind {
        if self.has_checksums.load(Ordering::Relaxed) { ChecksumKind::Crc32c } else { ChecksumKind::Null }
    }

    fn checksums_of(&self, data: &[u8]) -> Vec<u8> {
        if self.checksum_kind() == ChecksumKind::Null {
            return Vec::new();
        }
        data.chunks(512).flat_map(|part| crc32c::crc32c(part).to_be_bytes()).collect()
    }

    fn digest_reply(&self) -> Vec<u8> {
        self.digests.fetch_add(1, Ordering::Relaxed);
        let md5 = Md5::digest(self.checksums_of(&self.stored.borrow())).to_vec().into();
        TransferReply { digest: Some(BlockDigest { md5 }), ..TransferReply::default() }
            .encode_length_delimited_to_vec()
    }

    fn reply(&self, request: &ReadBlock, mode: Mode) -> Pieces {
        let format = ChecksumFormat { kind: self.checksum_kind().into(), bytes_per_checksum: 512 };
        let checksums = Format::new(format).unwrap();
        let stored = self.stored.borrow();
        let (start, end) = checksums.align(request.offset, request.length, stored.len() as u64);
        let data = stored.slice(start as usize..end as usize);
        let sums = self.checksums_of(&data);
        let mut data = data.to_vec();
        if let Mode::IsCorrupt(at) = mode
            && (start..end).contains(&(at as u64))
        {
            data[at - start as usize] ^= 1;
        }
        let checksums_reply = Some(ReadChecksums { format, offset: start });
        let reply = TransferReply {
            status: Status::Success.into(),
            checksums: checksums_reply,
            ..TransferReply::default()
        };
        let mut out = Pieces::default();
        out.push(reply.encode_length_delimited_to_vec().into());
        let mut packets = Packets::new(start);
        // Packets of this size do not end where chunks do.
        let mut sums = sums.chunks(100 * 4);
        for data in data.chunks(100 * 512) {
            let sums = sums.next().unwrap_or_default();
            packets.data(&data.to_vec().into(), &sums.to_vec().into(), checksums, &mut out);
        }
        out.push(packets.end());
        out
    }
}
