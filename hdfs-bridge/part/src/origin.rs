//! Reads blocks from the real DataNodes.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use fabric_content::chunk::{self, CHUNK_LEN, MAX_APPENDIX};
use fabric_content::{OriginError, OriginObject};
use fabric_store::Keep;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use hdfs_bridge::checksums::{Checksums, Format};
use hdfs_bridge::login::{ANY_PROTECTION, Protection, offered};
use hdfs_bridge::proto::{ClientHeader, PacketHeader, ReadBlock, ReadStatus, Status, TransferReply};
use hdfs_bridge::transfer::{MAX_REQUEST, Operation, PACKET_PREFIX, PacketLengths, request};
use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

use crate::blocks::Known;
use crate::login::{Credentials, ask, log_in};
use crate::wire::{Stream, decode, invalid, read_encoded, stream};

/// How long a DataNode may take to accept a connection.
const CONNECT: Duration = Duration::from_secs(3);
/// How long a DataNode may send nothing. Then the next replica is read.
const SILENCE: Duration = Duration::from_secs(10);
/// How long a DataNode may take for the checksum of a whole block, which it reads from its disk.
const CHECKSUM: Duration = Duration::from_secs(60);
/// How long a DataNode that did not answer is asked last.
const ASKED_LAST: Duration = Duration::from_secs(30);
/// How long an idle connection is used again. DataNodes close it after 4 s.
const IDLE: Duration = Duration::from_secs(3);
/// Idle connections to a DataNode that are kept.
const MAX_IDLE: usize = 32;

/// A DataNode, and how connections to it are protected.
type Place = (SocketAddr, Option<Protection>);

/// Connections to DataNodes.
#[derive(Default)]
pub(crate) struct DataNodes {
    idle: Mutex<HashMap<Place, Vec<(Instant, Stream)>>>,
    /// DataNodes that did not answer, and since when. There are as many at most as the cluster has.
    silent: Mutex<HashMap<SocketAddr, Instant>>,
    /// The protections that DataNodes offer to clients who log in. `None`: none was asked yet, or they need no login.
    offered: Mutex<Option<String>>,
    /// Bytes of blocks that DataNodes sent.
    pub(crate) bytes: AtomicU64,
    /// Replicas with wrong checksums.
    pub(crate) corrupt: AtomicU64,
    /// Reads that a DataNode did not answer.
    pub(crate) failed: AtomicU64,
}

/// A block at its DataNodes. It is read with the token of one client.
pub(crate) struct BlockOrigin {
    pub(crate) data_nodes: Arc<DataNodes>,
    pub(crate) known: Known,
    pub(crate) header: ClientHeader,
    /// What the client logged in with, if it did.
    pub(crate) credentials: Option<Arc<Credentials>>,
}

/// A range of a block that begins and ends where a checksum does.
pub(crate) struct Range {
    /// Offset in the block.
    pub(crate) start: u64,
    /// Data and checksums, in the form of a chunk.
    pub(crate) chunk: Bytes,
}

impl OriginObject for BlockOrigin {
    /// Each reader has a token of its own.
    fn is_shared(&self) -> bool {
        false
    }

    fn read(&self, index: u64) -> BoxFuture<'_, Result<Bytes, OriginError>> {
        let offset = index * CHUNK_LEN;
        let len = chunk::len_of(self.length(), index) as u64;
        let chunk = async move {
            let range = self.read_range(offset, len).await?;
            let is_whole = chunk::data(&range.chunk).is_some_and(|data| data.len() as u64 == len);
            let odd = "checksums that do not begin where chunks do cannot be kept".to_owned();
            if range.start == offset && is_whole {
                Ok(range.chunk)
            } else {
                Err(OriginError::Unavailable(odd))
            }
        };
        chunk.boxed()
    }

    fn keep(&self) -> Keep {
        Keep::Disk
    }
}

impl BlockOrigin {
    /// Returns the length of the block.
    pub(crate) fn length(&self) -> u64 {
        self.known.served().block.length()
    }

    /// Reads a range from the first replica that gives it. The result may begin earlier and end later.
    pub(crate) async fn read_range(&self, offset: u64, length: u64) -> Result<Range, OriginError> {
        let read = ReadBlock { header: self.header.clone(), offset, length, send_checksums: Some(true) };
        let mut failure = OriginError::Gone;
        let mut replicas = self.known.served().replicas.clone();
        replicas.sort_by_key(|replica| self.data_nodes.is_silent(*replica));
        for replica in replicas {
            match self.data_nodes.read(replica, &read, self).await {
                Ok(range) => return Ok(range),
                Err(error) => {
                    tracing::debug!(%replica, %error, "a DataNode does not give a block; trying the next replica");
                    failure = error;
                }
            }
        }
        Err(failure)
    }
}

impl DataNodes {
    /// Returns the protections that DataNodes offer to clients who log in. The bridge offers no others.
    pub(crate) async fn offered(&self, data_node: Option<SocketAddr>) -> String {
        if let Some(offered) = self.offered_before() {
            return offered;
        }
        let Some(node) = data_node else { return ANY_PROTECTION.to_owned() };
        let asked = async {
            let challenge = ask(&mut stream(TcpStream::connect(node).await?)).await?;
            offered(&challenge).map_err(io::Error::other)
        };
        match timeout(CONNECT, asked).await.map_err(io::Error::from).flatten() {
            Ok(offered) => {
                *self.offered.lock().unwrap_or_else(PoisonError::into_inner) = Some(offered.clone());
                offered
            }
            Err(error) => {
                tracing::debug!(%node, %error, "a DataNode does not say how it protects transfers");
                ANY_PROTECTION.to_owned()
            }
        }
    }

    fn offered_before(&self) -> Option<String> {
        self.offered.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Whether DataNodes give blocks only to clients who log in.
    pub(crate) fn need_login(&self) -> bool {
        self.offered_before().is_some()
    }

    async fn read(
        &self,
        node: SocketAddr,
        read: &ReadBlock,
        origin: &BlockOrigin,
    ) -> Result<Range, OriginError> {
        let range = self.try_read(node, read, origin).await.unwrap_or_else(|error| {
            let text = format!("DataNode {node}: {error}");
            if error.kind() == ErrorKind::PermissionDenied {
                return Err(OriginError::Refused(text));
            }
            self.failed.fetch_add(1, Ordering::Relaxed);
            self.silent().insert(node, Instant::now());
            Err(OriginError::Unavailable(text))
        })?;
        let len = chunk::data(&range.chunk).map_or(0, |data| data.len());
        self.bytes.fetch_add(len as u64, Ordering::Relaxed);
        Ok(range)
    }

    /// Asks the replicas for the checksum of a whole block, until one answers. Returns its encoded reply.
    pub(crate) async fn checksum(
        &self,
        replicas: &[SocketAddr],
        credentials: Option<&Credentials>,
        message: &[u8],
    ) -> Option<Vec<u8>> {
        let request = request(Operation::Checksum, message);
        for replica in replicas {
            match timeout(CHECKSUM, self.ask(*replica, credentials, &request)).await {
                Ok(Ok((_, reply))) => return Some(reply),
                Ok(Err(error)) => tracing::debug!(%replica, %error, "a DataNode gives no checksum"),
                Err(_) => tracing::debug!(%replica, "a DataNode gives no checksum in time"),
            }
        }
        None
    }

    /// Fails if the connection does. Then its reply is lost.
    async fn try_read(
        &self,
        node: SocketAddr,
        read: &ReadBlock,
        origin: &BlockOrigin,
    ) -> io::Result<Result<Range, OriginError>> {
        let request = request(Operation::Read, &read.encode_to_vec());
        let credentials = origin.credentials.as_deref();
        let (mut stream, reply) = timeout(SILENCE, self.ask(node, credentials, &request)).await??;
        let reply: TransferReply = decode(&reply)?;
        if reply.status() != Status::Success {
            let text = format!("DataNode {node}: {}", reply.message.as_deref().unwrap_or("no reason given"));
            return Ok(Err(match reply.status() {
                Status::ErrorAccessToken => OriginError::Refused(text),
                _ => OriginError::Unavailable(text),
            }));
        }
        let unknown = || invalid("it has checksums of an unknown kind");
        let checksums = reply.checksums.ok_or_else(unknown)?;
        let format = Format::new(checksums.format).ok_or_else(unknown)?;
        let (start, end) = format.align(read.offset, read.length, origin.length());
        if checksums.offset != start {
            return Err(invalid("it begins at another offset than it was asked for"));
        }
        let len = (end - start) as usize;
        let appendix = format.appendix_len(len);
        if len as u64 > CHUNK_LEN || appendix > MAX_APPENDIX {
            let text = "its checksums are for too many or too few bytes: `dfs.bytes-per-checksum` is from 64 to 1 MiB";
            return Ok(Err(OriginError::Unavailable(text.to_owned())));
        }
        let (chunk, sums) = (chunk::empty_with_appendix(len, appendix), Vec::with_capacity(appendix));
        let mut packets = Read { chunk, sums, offset: start, left: len, is_intact: true };
        while timeout(SILENCE, packets.next(&mut stream, format)).await?? {}
        let Read { mut chunk, sums, left, is_intact, .. } = packets;
        if left > 0 {
            return Err(invalid("it ended the block early"));
        }
        let checksums = Checksums { format, values: sums.into() };
        if !is_intact {
            self.corrupt.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(%node, block = read.header.block.block.id, "a replica has wrong checksums");
            return Ok(Err(OriginError::Unavailable(format!("the replica on {node} is corrupt"))));
        }
        let status = ReadStatus { status: Status::ChecksumOk.into() };
        stream.write_all(&status.encode_length_delimited_to_vec()).await?;
        self.keep((node, credentials.map(|credentials| credentials.protection)), stream);
        checksums.append_to(&mut chunk);
        Ok(Ok(Range { start, chunk: chunk.freeze() }))
    }

    /// Sends a request, over an idle connection if there is one.
    async fn ask(
        &self,
        node: SocketAddr,
        credentials: Option<&Credentials>,
        request: &[u8],
    ) -> io::Result<(Stream, Vec<u8>)> {
        let place = (node, credentials.map(|credentials| credentials.protection));
        while let Some(mut stream) = self.idle_connection(place) {
            // The DataNode may have closed it.
            if stream.write_all(request).await.is_ok()
                && let Ok(reply) = read_encoded(&mut stream, MAX_REQUEST).await
            {
                return Ok((stream, reply));
            }
        }
        let socket = timeout(CONNECT, TcpStream::connect(node)).await??;
        socket.set_nodelay(true)?;
        let mut stream = stream(socket);
        // Those with privileged ports are trusted as they are, except by clients with a key.
        let is_trusted = |credentials: &Credentials| node.port() < 1024 && !credentials.has_key();
        if let Some(credentials) = credentials.filter(|credentials| !is_trusted(credentials)) {
            stream = log_in(stream, credentials).await?;
        }
        stream.write_all(request).await?;
        let reply = read_encoded(&mut stream, MAX_REQUEST).await?;
        Ok((stream, reply))
    }

    fn idle_connection(&self, place: Place) -> Option<Stream> {
        let (since, stream) = self.idle().get_mut(&place)?.pop()?;
        (since.elapsed() < IDLE).then_some(stream)
    }

    fn keep(&self, place: Place, stream: Stream) {
        let mut idle = self.idle();
        let streams = idle.entry(place).or_default();
        streams.retain(|(since, _)| since.elapsed() < IDLE);
        if streams.len() < MAX_IDLE {
            streams.push((Instant::now(), stream));
        }
    }

    /// Whether a DataNode is asked after the others, because it did not answer.
    fn is_silent(&self, node: SocketAddr) -> bool {
        self.silent().get(&node).is_some_and(|since| since.elapsed() < ASKED_LAST)
    }

    fn silent(&self) -> MutexGuard<'_, HashMap<SocketAddr, Instant>> {
        self.silent.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn idle(&self) -> MutexGuard<'_, HashMap<Place, Vec<(Instant, Stream)>>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A chunk that is being read.
struct Read {
    chunk: BytesMut,
    sums: Vec<u8>,
    /// Offset in the block of the next packet.
    offset: u64,
    /// Bytes of data that are still to come.
    left: usize,
    /// Whether all checksums so far are right.
    is_intact: bool,
}

impl Read {
    /// Reads a packet. Returns whether more follow.
    async fn next(&mut self, from: &mut Stream, format: Format) -> io::Result<bool> {
        let mut prefix = [0; PACKET_PREFIX];
        from.read_exact(&mut prefix).await?;
        let lengths =
            PacketLengths::read(prefix).ok_or_else(|| invalid("it sent a packet that is too long"))?;
        let mut header = vec![0; lengths.header];
        from.read_exact(&mut header).await?;
        let header = PacketHeader::decode(&header[..])?;
        let len =
            usize::try_from(header.length).map_err(|_| invalid("it sent a packet of negative length"))?;
        if header.offset as u64 != self.offset || lengths.body != len + format.len_for(len) {
            return Err(invalid("it sent packets out of order"));
        }
        // A block that was appended to has more data at its old end.
        self.left = self
            .left
            .checked_sub(len)
            .ok_or_else(|| invalid("its replica is longer than the NameNode said"))?;
        if self.left > 0 && !len.is_multiple_of(format.unit()) {
            return Err(invalid("it sent a packet that ends inside the range of a checksum"));
        }
        let (sums, data) = (self.sums.len(), self.chunk.len());
        let mut room = (&mut self.sums).limit(format.len_for(len)).chain_mut((&mut self.chunk).limit(len));
        while room.has_remaining_mut() {
            if from.read_buf(&mut room).await? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
        // The packet is still in the processor's cache. Without this check, a damaged replica would be kept and shared.
        self.is_intact &= format.matches(&self.chunk[data..], &self.sums[sums..]);
        self.offset += len as u64;
        Ok(!header.is_last)
    }
}
