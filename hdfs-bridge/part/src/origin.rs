//! Reads blocks from the real DataNodes.

mod digest;
mod run;
mod transfer;

use std::cmp::Reverse;
use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use content_part::trace;
use fabric_content::chunk::{self, CHUNK_LEN, MAX_APPENDIX};
use fabric_content::read::Fragment;
use fabric_content::topology::closeness;
use fabric_content::{FetchedFrom, OriginError};
use fabric_store::Chunk;
use hdfs_bridge::checksums::Format;
use hdfs_bridge::locations::Replica;
use hdfs_bridge::login::{ANY_PROTECTION, Protection, offered};
use hdfs_bridge::proto::{ClientHeader, ReadBlock, Status, TransferReply};
use hdfs_bridge::transfer::{MAX_REQUEST, Operation, request};
use naming::Rack;
use opentelemetry::KeyValue;
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

pub(crate) use run::BlockOrigin;
use transfer::Transfer;

use crate::blocks::Known;
use crate::damage::Reports;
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
    /// The rack of this node.
    rack: Rack,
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
pub(crate) struct RemoteBlock {
    pub(crate) data_nodes: Arc<DataNodes>,
    pub(crate) reports: Arc<Reports>,
    /// Whether the reader goes on at the DataNodes after an error, as a client of block transfers does.
    pub(crate) has_fallback: bool,
    pub(crate) known: Known,
    pub(crate) header: ClientHeader,
    /// What the client logged in with, if it did.
    pub(crate) credentials: Option<Arc<Credentials>>,
}

/// A range of a block that begins and ends where a checksum does.
struct Checked {
    /// The place in the block.
    range: Range<u64>,
    /// Data and checksums, in the form of a chunk.
    chunk: Bytes,
}

impl RemoteBlock {
    /// Returns the length of the block.
    pub(crate) fn length(&self) -> u64 {
        self.known.served().block.length()
    }

    /// Returns the rack of the replica that is read first, if the cluster has a topology.
    fn nearest_rack(&self) -> Option<Rack> {
        self.replicas(None).first().and_then(|replica| rack_of(replica))
    }

    /// Whether a replica is in this node's rack. No peer is nearer then.
    pub(crate) fn is_near(&self) -> bool {
        self.nearest_rack().as_ref() == Some(&self.data_nodes.rack)
    }

    /// Fetches a range inside one chunk with a request of its own.
    pub(crate) async fn fetch(&self, range: Range<u64>) -> Result<Fragment, OriginError> {
        let Checked { range, chunk } = self.read(&range, range.end, &mut None).await?;
        let data = chunk::data(&chunk).ok_or(OriginError::Gone)?;
        Ok(Fragment { from: FetchedFrom::Origin, start: range.start, data, entry: Some(Chunk::of(chunk)) })
    }

    fn replicas(&self, sender: Option<SocketAddr>) -> Vec<&Replica> {
        self.data_nodes.in_order(&self.known.served().replicas, sender)
    }

    /// Reads a range inside one chunk from the `open` transfer, or else from the first replica that gives it. A new transfer goes up to
    /// the offset `end`, and stays in `open` for the next range.
    async fn read(
        &self,
        range: &Range<u64>,
        end: u64,
        open: &mut Option<Transfer>,
    ) -> Result<Checked, OriginError> {
        let replicas = self.replicas(open.as_ref().map(|transfer| transfer.node));
        let (mut result, mut damaged) = (Err(OriginError::Gone), Vec::new());
        for replica in replicas {
            let node = replica.address;
            let read = async {
                let mut transfer = match open.take() {
                    Some(transfer) => transfer,
                    None => self.request(node, range.start..end).await?,
                };
                let Some(checked) = self.receive(&mut transfer, range).await? else {
                    damaged.push(replica);
                    return Err(OriginError::Unavailable(format!("the replica on {node} is corrupt")));
                };
                *open = self.release(transfer).await;
                Ok(checked)
            };
            result = read.await;
            let Err(error) = &result else { break };
            tracing::debug!(
                replica = %node,
                %error,
                "a DataNode does not deliver a block; trying the next replica"
            );
        }
        if !damaged.is_empty() && !Box::pin(self.report(&damaged)).await && self.has_fallback {
            return Err(OriginError::Unavailable(
                "a replica is corrupt, and the node cannot report it".to_owned(),
            ));
        }
        let checked = result?;
        if checked.range.start / CHUNK_LEN != (checked.range.end - 1) / CHUNK_LEN {
            let text = "checksums that are not aligned with chunks cannot be cached";
            return Err(OriginError::Unavailable(text.to_owned()));
        }
        Ok(checked)
    }

    /// Reports damaged replicas. Returns false if the NameNode does not learn of one.
    async fn report(&self, damaged: &[&Replica]) -> bool {
        let served = self.known.served();
        // If all of several replicas seem damaged, the fault is probably the reader's. Hadoop's client reports none either.
        if damaged.len() > 1 && damaged.len() == served.replicas.len() {
            return true;
        }
        let mut is_reported = true;
        for replica in damaged {
            is_reported &= self.reports.send(&served.block, replica).await;
        }
        is_reported
    }

    /// Like [`Self::open`], with a span that lasts as long as the transfer.
    async fn request(&self, node: SocketAddr, range: Range<u64>) -> Result<Transfer, OriginError> {
        let context = trace::call("read at DataNode", || {
            let mut attributes = server_attributes(node);
            attributes.push(KeyValue::new("hdfs.offset", range.start as i64));
            attributes.push(KeyValue::new("hdfs.length", (range.end - range.start) as i64));
            attributes
        });
        let note_failure = |error: &OriginError| trace::note_error(&context, "no_reply", error);
        let mut transfer = self.open(node, range).await.inspect_err(note_failure)?;
        transfer.context = context;
        Ok(transfer)
    }

    /// Asks a DataNode for a range, and reads its reply up to the first packet.
    async fn open(&self, node: SocketAddr, range: Range<u64>) -> Result<Transfer, OriginError> {
        let lost = |error| self.data_nodes.note_failure(node, &error);
        let (offset, length) = (range.start, range.end - range.start);
        let read = ReadBlock { header: self.header.clone(), offset, length, send_checksums: Some(true) };
        let request = request(Operation::Read, &read.encode_to_vec());
        let asked = timeout(SILENCE, self.data_nodes.ask(node, self.credentials.as_deref(), &request));
        let (stream, reply) = asked.await.map_err(io::Error::from).flatten().map_err(lost)?;
        let reply = successful(node, decode(&reply).map_err(lost)?)?;
        let unknown = || lost(invalid("it has checksums of an unknown kind"));
        let checksums = reply.checksums.ok_or_else(unknown)?;
        let format = Format::new(checksums.format).ok_or_else(unknown)?;
        let (start, end) = format.align(offset, length, self.length());
        if checksums.offset != start {
            return Err(lost(invalid("it begins at a different offset than requested")));
        }
        Ok(Transfer::new(node, stream, format, start..end))
    }

    /// Reads the range that a transfer brings next. `None` if a checksum is wrong.
    async fn receive(
        &self,
        transfer: &mut Transfer,
        range: &Range<u64>,
    ) -> Result<Option<Checked>, OriginError> {
        let (node, format, data_nodes) = (transfer.node, transfer.format, &self.data_nodes);
        let (start, end) = format.align(range.start, range.end - range.start, self.length());
        let len = (end - start) as usize;
        if len as u64 > CHUNK_LEN || format.appendix_len(len) > MAX_APPENDIX {
            let text =
                "its checksum size is not supported: `dfs.bytes-per-checksum` must be from 64 to 1 MiB";
            return Err(OriginError::Unavailable(text.to_owned()));
        }
        let chunk = transfer.chunk(len).await.map_err(|error| data_nodes.note_failure(node, &error));
        let Some(chunk) = chunk.inspect_err(|error| trace::note_error(&transfer.context, "cut", error))?
        else {
            trace::note_error(&transfer.context, "corrupt", "the replica has wrong checksums");
            data_nodes.corrupt.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(%node, block = self.header.block.block.id, "a replica has wrong checksums");
            return Ok(None);
        };
        data_nodes.bytes.fetch_add(len as u64, Ordering::Relaxed);
        Ok(Some(Checked { range: start..end, chunk }))
    }

    /// Frees the connection of a transfer that has brought all its data. Returns any other transfer.
    async fn release(&self, transfer: Transfer) -> Option<Transfer> {
        if !transfer.left.is_empty() {
            return Some(transfer);
        }
        let (node, protection) = (transfer.node, self.credentials.as_ref().map(|login| login.protection));
        match transfer.finish().await {
            Ok(stream) => self.data_nodes.keep((node, protection), stream),
            Err(error) => _ = self.data_nodes.note_failure(node, &error),
        }
        None
    }
}

/// Returns the attributes that name a DataNode in a span.
fn server_attributes(node: SocketAddr) -> Vec<KeyValue> {
    vec![
        KeyValue::new("server.address", node.ip().to_string()),
        KeyValue::new("server.port", i64::from(node.port())),
    ]
}

/// Turns a DataNode's refusal into an error.
fn successful(node: SocketAddr, reply: TransferReply) -> Result<TransferReply, OriginError> {
    let text = || format!("DataNode {node}: {}", reply.message.as_deref().unwrap_or("no reason given"));
    match reply.status() {
        Status::Success => Ok(reply),
        Status::ErrorAccessToken => Err(OriginError::Refused(text())),
        _ => Err(OriginError::Unavailable(text())),
    }
}

/// Returns the rack of a replica, as `rack` in `[node]` names it. `None` if the cluster has no topology.
fn rack_of(replica: &Replica) -> Option<Rack> {
    replica.rack.strip_prefix('/').filter(|rack| *rack != "default-rack")?.parse().ok()
}

impl DataNodes {
    pub(crate) fn new(rack: Rack) -> Self {
        Self { rack, ..Self::default() }
    }

    /// Returns the replicas in the order in which they are tried: the `sender` of an open transfer, and then the nearest that answer.
    fn in_order<'r>(&self, replicas: &'r [Replica], sender: Option<SocketAddr>) -> Vec<&'r Replica> {
        let mut replicas: Vec<&Replica> = replicas.iter().collect();
        replicas.sort_by_cached_key(|replica| {
            let near = rack_of(replica).map_or(0, |rack| closeness(&rack, &self.rack));
            (Some(replica.address) != sender, self.is_silent(replica.address), Reverse(near))
        });
        replicas
    }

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
                *self.offered.lock() = Some(offered.clone());
                offered
            }
            Err(error) => {
                tracing::debug!(%node, %error, "a DataNode does not say how it protects transfers");
                ANY_PROTECTION.to_owned()
            }
        }
    }

    fn offered_before(&self) -> Option<String> {
        self.offered.lock().clone()
    }

    /// Whether DataNodes give blocks only to clients who log in.
    pub(crate) fn need_login(&self) -> bool {
        self.offered_before().is_some()
    }

    /// Notes that the connection to a DataNode has failed, and returns the error for the reader.
    fn note_failure(&self, node: SocketAddr, error: &io::Error) -> OriginError {
        let text = format!("DataNode {node}: {error}");
        if error.kind() == ErrorKind::PermissionDenied {
            return OriginError::Refused(text);
        }
        self.failed.fetch_add(1, Ordering::Relaxed);
        self.silent().insert(node, Instant::now());
        OriginError::Unavailable(text)
    }

    /// Sends the replicas a request for the checksum of a whole block or group, until one answers. Returns its encoded reply.
    pub(crate) async fn checksum(
        &self,
        replicas: &[Replica],
        credentials: Option<&Credentials>,
        request: &[u8],
    ) -> Option<Vec<u8>> {
        for Replica { address: replica, .. } in replicas {
            match timeout(CHECKSUM, self.ask(*replica, credentials, request)).await {
                Ok(Ok((_, reply))) => return Some(reply),
                Ok(Err(error)) => tracing::debug!(%replica, %error, "a DataNode does not return a checksum"),
                Err(_) => tracing::debug!(%replica, "a DataNode does not return a checksum in time"),
            }
        }
        None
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
        Self::connect_and_ask(node, credentials, request).await
    }

    async fn connect_and_ask(
        node: SocketAddr,
        credentials: Option<&Credentials>,
        request: &[u8],
    ) -> io::Result<(Stream, Vec<u8>)> {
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
        self.silent.lock()
    }

    fn idle(&self) -> MutexGuard<'_, HashMap<Place, Vec<(Instant, Stream)>>> {
        self.idle.lock()
    }
}
