//! The proxy for a NameNode.
//!
//! Each connection of a client has its own to the NameNode, and frames pass in both directions as they come. So logins, retries
//! and failover work as without the bridge. Each call gets the client's address. Beyond that, only the frames of a
//! [`Method`] are changed.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use hdfs_bridge::bypass::Bypass;
use hdfs_bridge::locations::{Bridge, Outcome, Served, without_bridge};
use hdfs_bridge::message::Malformed;
use hdfs_bridge::placement::{self, Placement};
use hdfs_bridge::rpc::{self, Call, Method};
use node_part::listen::Linger;
use node_part::{Draining, GRACE};
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{
    AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, Interest, copy_bidirectional,
};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::timeout;

use crate::HdfsPart;
use crate::blocks::Located;
use crate::namenode::reserve_reply;

/// How long a client may take for the first bytes of a connection.
const PREAMBLE: Duration = Duration::from_secs(10);
/// Bytes of a frame in which its method is looked for.
const HEAD: usize = 4 << 10;
/// The longest reply that is changed. Longer ones pass as they are. The locations of 10,000 blocks take some 5 MB.
const MAX_REPLY: usize = 32 << 20;
/// The longest request whose arguments are changed.
const MAX_REQUEST: usize = 64 << 10;
/// Calls of a connection whose replies are read. Clients have a few at a time.
const MAX_CALLS: usize = 1024;
/// The lingering close of a draining node. Bytes that arrive after it reset the connection, and a client that then sends once more
/// fails over without reading why the connection ended.
const LINGER: Linger = Linger { timeout: GRACE, quiet_period: Duration::from_millis(250) };

/// The address to which a client has connected.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Entry {
    /// The node's address for the NameNode with this index.
    Listener(usize),
    /// A NameNode's own address.
    Intercepted,
}

/// A client's connection.
struct Connection {
    part: Arc<HdfsPart>,
    /// The address of the client's host, as the NameNode would see it.
    client: IpAddr,
    /// Whether the active NameNode is presented as an observer. An intercepted client must see the NameNode as it is.
    as_observer: bool,
    /// Calls whose replies are to be read, by their id.
    calls: Mutex<HashMap<u32, Call>>,
    /// Calls without a reply so far.
    open: AtomicI64,
    /// Whether frames are known to be plain. Not during a login, nor after a login that protects them.
    is_plain: AtomicBool,
}

/// Serves a connection until one side ends it or the node drains.
pub(crate) async fn proxy(
    part: Arc<HdfsPart>,
    entry: Entry,
    mut client: TcpStream,
    address: SocketAddr,
    draining: Draining,
) -> io::Result<()> {
    let mut preamble = [0; 7];
    timeout(PREAMBLE, client.read_exact(&mut preamble)).await??;
    let server = match entry {
        Entry::Listener(namenode) => part.connect(namenode).await,
        // DataNodes call at the same port, and the NameNode registers them by the address that it sees.
        Entry::Intercepted => part.interceptor.connect(address, client.local_addr()?).await,
    };
    let mut server = server.inspect_err(|_| {
        part.counts.lost_namenodes.fetch_add(1, Ordering::Relaxed);
    })?;
    server.set_nodelay(true)?;
    server.write_all(&preamble).await?;
    if !preamble.starts_with(b"hrpc") {
        // The NameNode knows what to say.
        return copy_bidirectional(&mut client, &mut server).await.map(|_| ());
    }
    let host = address.ip().to_canonical();
    let host = if host.is_loopback() { server.local_addr()?.ip() } else { host };
    let is_plain = AtomicBool::new(preamble == *rpc::PREAMBLE);
    let as_observer = part.config.as_observer && entry != Entry::Intercepted;
    let connection = Connection {
        part,
        client: host,
        as_observer,
        calls: Mutex::default(),
        open: AtomicI64::new(0),
        is_plain,
    };
    let ((from_client, mut to_client), (from_server, to_server)) = (client.into_split(), server.into_split());
    let mut from_client = BufReader::new(from_client);
    tokio::select! {
        ended = connection.requests(&mut from_client, to_server, &draining) => return ended,
        ended = connection.replies(BufReader::new(from_server), &mut to_client, draining.clone()) => ended?,
    }
    if *draining.borrow() {
        if connection.is_plain.load(Ordering::Relaxed) {
            to_client.write_all(&rpc::reconnect()).await?;
        }
        LINGER.close(to_client.as_ref()).await;
    }
    Ok(())
}

impl Connection {
    /// Passes requests on until the client ends the connection. A node that drains holds new calls back: the client repeats them.
    async fn requests(
        &self,
        from: &mut BufReader<OwnedReadHalf>,
        mut to: OwnedWriteHalf,
        draining: &Draining,
    ) -> io::Result<()> {
        let mut is_protected = false;
        while let Some(mut frame) = Frame::begin(from).await? {
            if *draining.borrow() {
                return std::future::pending().await;
            }
            // A client that gave up on a frozen node has repeated its call elsewhere. A late copy could undo its newer writes.
            if has_closed(from.get_ref()) {
                break;
            }
            if let Some(call) = rpc::call(frame.content()) {
                self.is_plain.store(true, Ordering::Relaxed);
                self.open.fetch_add(1, Ordering::Relaxed);
                match call.method {
                    Some(Method::ReportBadBlocks) if frame.len <= MAX_REQUEST => {
                        frame.finish(from).await?;
                        frame.change(rpc::with_body(frame.content(), 2, without_bridge));
                    }
                    Some(Method::AddBlock) if frame.len <= MAX_REQUEST => {
                        frame.finish(from).await?;
                        frame.change(self.favor_writer(frame.content()));
                    }
                    Some(Method::Locate(_) | Method::EncryptionKey | Method::Write(_)) => self.remember(call),
                    Some(Method::State) if self.as_observer => self.remember(call),
                    _ => {}
                }
                frame.replace(rpc::with_client(frame.content(), self.client));
            } else if !is_protected && rpc::is_protected(frame.content()) {
                is_protected = true;
                self.part.counts.bypassed(Bypass::ProtectedRpc);
            }
            frame.pass(from, &mut to).await?;
        }
        Ok(())
    }

    /// Passes whole replies on until the NameNode ends the connection, or the node drains and no call is open.
    async fn replies(
        &self,
        mut from: BufReader<OwnedReadHalf>,
        to: &mut OwnedWriteHalf,
        mut draining: Draining,
    ) -> io::Result<()> {
        while let Some(mut frame) = self.next_reply(&mut from, &mut draining).await? {
            let reply = rpc::reply(frame.content());
            // Replies to a login have ids beyond those of calls.
            if reply.is_some_and(|(id, _)| i32::try_from(id).is_ok()) {
                self.open.fetch_sub(1, Ordering::Relaxed);
            }
            let call = reply.and_then(|(id, succeeded)| {
                self.calls().remove(&id).filter(|call| succeeded || call.method == Some(Method::State))
            });
            // The room is held until the client has the reply, so that clients that take nothing cannot fill the memory. Without room, the
            // reply passes as it is, and the client reads from DataNodes.
            let room = call
                .as_ref()
                .filter(|_| frame.len <= MAX_REPLY)
                .and_then(|_| reserve_reply(self.part.content.budget(), frame.len));
            if call.is_some() && room.is_none() {
                self.part.counts.bypassed(Bypass::LargeReply);
            }
            if let Some(call) = call.filter(|_| room.is_some()) {
                frame.finish(&mut from).await?;
                match call.method {
                    Some(Method::Locate(path)) => {
                        frame.change(self.add_bridge(frame.content(), path, call.file))
                    }
                    Some(Method::EncryptionKey) => self.note_key(frame.content()),
                    Some(Method::Write(field)) => self.note_placement(frame.content(), field),
                    Some(Method::State) => frame.replace(rpc::as_observer(frame.content())),
                    _ => {}
                }
            }
            frame.pass(&mut from, to).await?;
        }
        Ok(())
    }

    /// Reads the beginning of the next reply. `None`: no more will come.
    async fn next_reply(
        &self,
        from: &mut BufReader<OwnedReadHalf>,
        draining: &mut Draining,
    ) -> io::Result<Option<Frame>> {
        tokio::select! {
            biased;
            filled = from.fill_buf() => { filled?; }
            _ = draining.wait_for(|draining| *draining) => if self.open.load(Ordering::Relaxed) <= 0 {
                return Ok(None);
            },
        }
        Frame::begin(from).await
    }

    /// Returns a reply with the bridge among the locations, and notes which blocks the client may read here.
    fn add_bridge(&self, frame: &[u8], path: &[u32], file: Option<String>) -> Result<Vec<u8>, Malformed> {
        let (part, mut outcome) = (&self.part, Outcome::default());
        let is_cached = part.config.paths.has(file.as_deref());
        let declines = |served: &Served| match is_cached {
            true => part.reports.is_left_to_clients(&served.block).then_some(Bypass::Damaged),
            false => Some(Bypass::Excluded),
        };
        let (address, erasure_coded) = (part.config.data, part.config.erasure_coded);
        let bridge = Bridge { address, client: self.client, erasure_coded, declines: &declines };
        part.counts.located.fetch_add(1, Ordering::Relaxed);
        let changed = rpc::with_body(frame, 1, |reply, out| {
            bridge.add_to(reply, path, out).map(|added| outcome = added)
        })?;
        outcome.bypassed.into_iter().for_each(|reason| part.counts.bypassed(reason));
        part.blocks.add(Located { file: file.map(Arc::from), blocks: outcome.served }, part.versions.epoch());
        Ok(changed)
    }

    /// Returns a request for a new block that asks for a replica on the client's host.
    fn favor_writer(&self, frame: &[u8]) -> Result<Vec<u8>, Malformed> {
        let of_file = |file| self.part.placements.get(&file).unwrap_or(Placement::Usual);
        rpc::with_body(frame, 2, |arguments, out| placement::favor(arguments, self.client, of_file, out))
    }

    /// Notes a file whose blocks are not placed as usual.
    fn note_placement(&self, frame: &[u8], field: u32) {
        match placement::of_file(frame, field) {
            Some((file, Placement::Usual)) => _ = self.part.placements.remove(&file),
            Some((file, placement)) => self.part.placements.insert(file, placement),
            None => {}
        }
    }

    /// Notes a key with which the client will encrypt its reads.
    fn note_key(&self, frame: &[u8]) {
        if let Some(key) = rpc::encryption_key(frame) {
            self.part.blocks.add_key(&key);
        }
    }

    /// Notes that the reply to a call is to be read.
    fn remember(&self, call: Call) {
        let mut calls = self.calls();
        if calls.len() < MAX_CALLS {
            calls.insert(call.id, call);
        }
    }

    fn calls(&self) -> MutexGuard<'_, HashMap<u32, Call>> {
        self.calls.lock()
    }
}

/// Returns whether the client has closed its connection, even if some of its bytes are still unread. Makes no system call.
fn has_closed(client: &OwnedReadHalf) -> bool {
    matches!(client.ready(Interest::READABLE).now_or_never(), Some(Ok(ready)) if ready.is_read_closed())
}

/// A frame of which the beginning is read.
struct Frame {
    /// Bytes of the content.
    len: usize,
    /// The length, and the content that is read so far.
    bytes: Vec<u8>,
}

impl Frame {
    /// Reads the beginning of the next frame. `None`: the connection has ended.
    async fn begin(from: &mut BufReader<OwnedReadHalf>) -> io::Result<Option<Self>> {
        let len = match from.read_u32().await {
            Ok(len) => len,
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
            Err(error) => return Err(error),
        };
        let mut bytes = len.to_be_bytes().to_vec();
        let len = len as usize;
        bytes.resize(4 + len.min(HEAD), 0);
        from.read_exact(&mut bytes[4..]).await?;
        Ok(Some(Self { len, bytes }))
    }

    fn content(&self) -> &[u8] {
        &self.bytes[4..]
    }

    /// Reads the rest.
    async fn finish(&mut self, from: &mut BufReader<OwnedReadHalf>) -> io::Result<()> {
        let read = self.bytes.len();
        self.bytes.resize(4 + self.len, 0);
        from.read_exact(&mut self.bytes[read..]).await.map(|_| ())
    }

    /// Replaces the content that is read so far, unless there was an error.
    fn change(&mut self, content: Result<Vec<u8>, Malformed>) {
        let warn =
            |error: &Malformed| tracing::warn!(%error, "a frame of HDFS cannot be read; it passes unchanged");
        self.replace(content.inspect_err(warn).ok());
    }

    /// Replaces the content that is read so far, if there is another.
    fn replace(&mut self, content: Option<Vec<u8>>) {
        let Some(content) = content else { return };
        self.len = self.len - self.content().len() + content.len();
        self.bytes.clear();
        // The NameNode refuses a frame of nearly 4 GiB with either length.
        self.bytes.extend(u32::try_from(self.len).unwrap_or(u32::MAX).to_be_bytes());
        self.bytes.extend(content);
    }

    /// Sends the frame on.
    async fn pass(self, from: &mut BufReader<OwnedReadHalf>, to: &mut OwnedWriteHalf) -> io::Result<()> {
        to.write_all(&self.bytes).await?;
        let rest = 4 + self.len - self.bytes.len();
        if rest > 0 && tokio::io::copy(&mut from.take(rest as u64), to).await? < rest as u64 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        Ok(())
    }
}
