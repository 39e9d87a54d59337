//! Serves blocks like a DataNode.

use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes};
use fabric_content::OriginError;
use hdfs_bridge::checksums::Format;
use hdfs_bridge::group_checksum;
use hdfs_bridge::login::MAGIC;
use hdfs_bridge::message::put_delimited;
use hdfs_bridge::proto::{
    BlockChecksum, BlockHeader, ReadBlock, ReadChecksums, ReadStatus, Status, TransferReply,
};
use hdfs_bridge::transfer::{self, MAX_REQUEST, Operation, PACKET_DATA, Packets, Pieces, VERSION, refusal};
use node_part::Draining;
use opentelemetry::trace::FutureExt as _;
use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::HdfsPart;
use crate::admission::STALL;
use crate::ahead::{self, Reader};
use crate::blocks::Known;
use crate::departure;
use crate::login::{self, Credentials};
use crate::reading::{Loaded, Reading};
use crate::record::Record;
use crate::wire::{Stream, decode, invalid, read_encoded, read_message, stream};

/// How long a connection may wait for its next request. Hadoop's clients close idle connections after 3 s.
const IDLE: Duration = Duration::from_secs(10);
/// How long a client may take for a chunk before the chunk leaves its memory. A job may compute for minutes between two reads, and
/// there may be a thousand of them.
const HOLD: Duration = Duration::from_secs(2);
/// How long a client that has got only cached bytes after a seek may take to leave, before the node fetches the next ones.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(5);
/// The longest message after a read.
const MAX_STATUS: usize = 64;
/// Stands in place of the version if the client logs in first.
const LOGIN: u16 = u16::from_be_bytes([MAGIC[0], MAGIC[1]]);

/// Why a client has to ask the NameNode first.
const UNKNOWN: &str = "this block token was not issued through this node";

/// Serves a connection: one request after the other.
pub(crate) async fn serve(part: Arc<HdfsPart>, client: TcpStream, mut draining: Draining) -> io::Result<()> {
    let address = client.peer_addr()?.ip();
    let mut client = stream(client);
    let mut credentials = None;
    loop {
        let version = tokio::select! {
            version = timeout(IDLE, client.read_u16()) => version,
            _ = draining.wait_for(|draining| *draining) => return Ok(()),
        };
        match version {
            Ok(Ok(VERSION)) if credentials.is_none() && part.data_nodes.need_login() => {
                return Err(invalid(
                    "a client does not log in, although the DataNodes of this cluster require it",
                ));
            }
            Ok(Ok(VERSION)) => {}
            Ok(Ok(LOGIN)) if credentials.is_none() => {
                let (protected, account) = timeout(IDLE, log_in(&part, client)).await??;
                client = protected;
                credentials = Some(Arc::new(account));
                continue;
            }
            Ok(Ok(other)) => return Err(invalid(format!("version {other} of block transfers is not known"))),
            Ok(Err(error)) if error.kind() != ErrorKind::UnexpectedEof => return Err(error),
            _ => return Ok(()),
        }
        match timeout(IDLE, request(&part, &mut client)).await?? {
            Request::Read(request) => {
                let range = request.offset..request.offset.saturating_add(request.length);
                let record = Record::of_block(&part, address, request.header.block.block.id, range);
                let context = record.context.clone();
                read(&part, &mut client, request, credentials.clone(), record).with_context(context).await?;
            }
            Request::Checksum { blocks, request } => {
                checksum(&part, &mut client, blocks, &request, credentials.as_deref()).await?;
            }
        }
    }
}

async fn log_in(part: &HdfsPart, mut client: Stream) -> io::Result<(Stream, Credentials)> {
    if client.read_u16().await?.to_be_bytes() != MAGIC[2..] {
        return Err(invalid("the SASL handshake has a wrong magic number"));
    }
    login::accept(part, client).await
}

enum Request {
    Read(ReadBlock),
    /// An encoded request for a checksum. It goes on to a DataNode that has one of the blocks.
    Checksum {
        blocks: Vec<BlockHeader>,
        request: Vec<u8>,
    },
}

async fn request(part: &HdfsPart, client: &mut Stream) -> io::Result<Request> {
    Ok(match Operation::of(client.read_u8().await?) {
        Operation::Read => Request::Read(read_message(client, MAX_REQUEST).await?),
        operation @ Operation::Checksum => {
            let message = read_encoded(client, MAX_REQUEST).await?;
            let blocks = vec![decode::<BlockChecksum>(&message)?.header];
            Request::Checksum { blocks, request: transfer::request(operation, &message) }
        }
        operation @ Operation::GroupChecksum => {
            let (message, mut changed) = (read_encoded(client, MAX_REQUEST).await?, Vec::new());
            let blocks = group_checksum::without_bridge(&message, &mut changed).map_err(io::Error::other)?;
            Request::Checksum { blocks, request: transfer::request(operation, &changed) }
        }
        Operation::Other(code) => {
            client.write_all(&part.refuse(Status::ErrorUnsupported, "this node only serves reads")).await?;
            return Err(invalid(format!("operation {code} is not served here")));
        }
    })
}

impl HdfsPart {
    /// Counts a refusal, and encodes it.
    fn refuse(&self, status: Status, reason: &str) -> Vec<u8> {
        self.counts.refused_requests.fetch_add(1, Ordering::Relaxed);
        refusal(status, reason)
    }
}

/// Has a DataNode compute the checksum of a whole block or group.
async fn checksum(
    part: &HdfsPart,
    client: &mut Stream,
    blocks: Vec<BlockHeader>,
    request: &[u8],
    credentials: Option<&Credentials>,
) -> io::Result<()> {
    let find = |header: BlockHeader| part.blocks.find(&header.block, &header.token.unwrap_or_default());
    let replicas: Vec<_> =
        blocks.into_iter().filter_map(find).flat_map(|known| known.served().replicas.clone()).collect();
    if replicas.is_empty() {
        return client.write_all(&part.refuse(Status::ErrorAccessToken, UNKNOWN)).await;
    }
    let Some(reply) = part.data_nodes.checksum(&replicas, credentials, request).await else {
        return client.write_all(&part.refuse(Status::Error, "no DataNode answers")).await;
    };
    let mut out = Vec::with_capacity(reply.len() + 4);
    put_delimited(&reply, &mut out);
    client.write_all(&out).await
}

/// Answers a read.
async fn read(
    part: &Arc<HdfsPart>,
    client: &mut Stream,
    request: ReadBlock,
    credentials: Option<Arc<Credentials>>,
    mut record: Record,
) -> io::Result<()> {
    let (known, range) = match allowed(part, &request) {
        Ok(allowed) => allowed,
        Err((status, reason)) => {
            record.refuse();
            return client.write_all(&part.refuse(status, reason)).await;
        }
    };
    record.set_file(known.file().cloned());
    let with_checksums = request.send_checksums();
    let reader = Reader { name: request.header.client.clone(), credentials: credentials.clone() };
    let block = part.remote_block(known.clone(), request.header, credentials, true);
    let length = block.length();
    let mut reading = Reading::new(part, block, range.clone());
    let first = tokio::select! {
        biased;
        first = reading.load(range.start) => Some(first),
        () = departure::closed(client) => None,
    };
    let Some(first) = first else {
        drop(record);
        reading.leave().await;
        return Ok(());
    };
    let mut loaded = match first {
        Ok(loaded) => loaded,
        Err(error @ OriginError::Refused(_)) => {
            record.refuse();
            return client.write_all(&part.refuse(Status::ErrorAccessToken, &error.to_string())).await;
        }
        Err(error) => {
            record.fail(&error);
            return client.write_all(&part.refuse(Status::Error, &error.to_string())).await;
        }
    };
    let format = loaded.checksums.format;
    let format = if with_checksums { format } else { format.without_checksums() };
    let (start, end) = format.align(range.start, range.end - range.start, length);
    let checksums = ReadChecksums { format: format.to_proto(), offset: start };
    let reply = TransferReply {
        status: Status::Success.into(),
        checksums: Some(checksums),
        ..TransferReply::default()
    };
    let head = reply.encode_length_delimited_to_vec().into();

    record.note_first_bytes();
    let mut reply = Reply { client, record, head, format, at: start, end, packets: Packets::new(start) };
    let mut has_fetched = false;
    loop {
        let before = reply.at;
        has_fetched |= !loaded.is_hit;
        reply.send(&mut reading, loaded).await?;
        reply.record.count_sent(reply.at - before);
        ahead::follow(part, &known, &reader, before..reply.at);
        if reply.at == end {
            break;
        }
        // If this fails, the client sees the connection end, and goes on at another replica.
        let Some(next) = reply.load_next(&mut reading, has_fetched).await? else {
            drop(reply);
            reading.leave().await;
            return Ok(());
        };
        loaded = next;
        if with_checksums && loaded.checksums.format != format {
            return Err(reply.cut("the chunks of a block have different checksums"));
        }
    }
    reply.record.complete();
    drop(reply);
    let status: ReadStatus = timeout(STALL, read_message(client, MAX_STATUS)).await??;
    if status.status() == Status::ErrorChecksum {
        tracing::warn!(block = known.served().block.id, "a client found wrong checksums in a block");
    }
    Ok(())
}

/// A reply that is being sent.
struct Reply<'c> {
    client: &'c mut Stream,
    record: Record,
    /// What stands before the packets, until it is sent.
    head: Bytes,
    format: Format,
    /// Offset in the block of the next packet.
    at: u64,
    /// Offset in the block where the reply ends.
    end: u64,
    packets: Packets,
}

impl Reply<'_> {
    /// Loads the next data. Returns `None` if the client leaves first.
    async fn load_next(&mut self, reading: &mut Reading, has_fetched: bool) -> io::Result<Option<Loaded>> {
        let mut pause = None;
        if reading.is_seek() && !reading.is_cached(self.at).await {
            departure::sent(self.client).await?;
            // The client has probably read the same bytes before, and then needs no more now.
            pause = (!has_fetched).then(|| sleep(LEAVE_TIMEOUT));
        }
        self.record.waiting_since = Some(Instant::now());
        let load = async {
            if let Some(pause) = pause {
                pause.await;
            }
            reading.load(self.at).await
        };
        let loaded = tokio::select! {
            biased;
            () = departure::closed(self.client) => return Ok(None),
            loaded = load => loaded,
        };
        self.record.waiting_since = None;
        loaded.map(Some).map_err(|error| self.cut(error))
    }

    /// Notes that the node cannot complete the reply, and returns the error that ends the connection.
    fn cut(&mut self, error: impl Display) -> io::Error {
        self.record.fail(&error);
        io::Error::other(error.to_string())
    }

    /// Sends what the reply needs of a chunk.
    async fn send(&mut self, reading: &mut Reading, loaded: Loaded) -> io::Result<()> {
        let until = self.end.min(loaded.range().end);
        let (mut out, packets) = self.encode(&loaded, until);
        let (all, mut pin) = (out.remaining(), reading.budget().pin(&loaded.data));
        drop(loaded);
        // Without room in the budget, the client gets only as much as its socket takes at once.
        while !self.write(&mut out, if pin.is_some() { HOLD } else { Duration::ZERO }).await? {
            // Only this little stays in memory while the client takes nothing.
            let mut little = vec![0; out.remaining().min(PACKET_DATA)];
            out.copy_to_slice(&mut little);
            let sent = all - out.remaining();
            drop((out, pin));
            self.client.write_all(&little).await?;
            let loaded = reading.reload(self.at..until).await.map_err(|error| self.cut(error))?;
            (out, pin) = (self.encode(&loaded, until).0, reading.budget().pin(&loaded.data));
            out.advance(sent);
        }
        (self.head, self.at, self.packets) = (Bytes::new(), until, packets);
        Ok(())
    }

    /// Writes packets. Returns false if the client is too slow to take them all `within` this time.
    async fn write(&mut self, out: &mut Pieces, within: Duration) -> io::Result<bool> {
        match timeout(within, self.client.write_all_buf(out)).await {
            Ok(written) => written.map(|()| true),
            Err(_) => Ok(false),
        }
    }

    /// Encodes the packets from `at` up to `until`. Also returns the state behind them.
    fn encode(&self, loaded: &Loaded, until: u64) -> (Pieces, Packets) {
        let range = (self.at - loaded.start) as usize..(until - loaded.start) as usize;
        let sums = self.format.len_for(range.start)..self.format.len_for(range.end);
        let (mut out, mut packets) = (Pieces::default(), self.packets.clone());
        out.push(self.head.clone());
        packets.data(&loaded.data.slice(range), &loaded.checksums.values.slice(sums), self.format, &mut out);
        if until == self.end {
            out.push(packets.end());
        }
        (out, packets)
    }
}

/// Returns the block and the range that a client asks for, or why it does not get them.
fn allowed(part: &HdfsPart, request: &ReadBlock) -> Result<(Known, Range<u64>), (Status, &'static str)> {
    let header = &request.header.block;
    let token = header.token.clone().unwrap_or_default();
    let known = part.blocks.find(&header.block, &token).ok_or((Status::ErrorAccessToken, UNKNOWN))?;
    let end = request.offset.checked_add(request.length);
    let end = end.filter(|end| request.length > 0 && *end <= known.served().block.length());
    Ok((known, request.offset..end.ok_or((Status::Error, "the range is not in the block"))?))
}
