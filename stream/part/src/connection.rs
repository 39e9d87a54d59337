//! Connections that carry Kafka's messages: a length of four bytes, and the message.

use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::FutureExt as _;
use kafka_protocol::messages::{
    RequestHeader, ResponseHeader, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};
use nix::libc;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::SetUsize;
use node_part::tls::Stream;
use ring::rand::{SecureRandom as _, SystemRandom};
use socket2::SockRef;
use stream::login::{Login, Mechanism};
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _,
    BufReader, BufWriter, split,
};
use tokio::net::tcp::OwnedReadHalf;
use tokio::sync::oneshot;
use tokio_util::either::Either;

use crate::BoxError;
use crate::buffers::ResponseBuffer;

/// Bytes that a connection keeps for each direction, however long its messages are.
const BUFFER: usize = 16 << 10;
/// The longest answer of a broker. The protocol allows no more.
pub(crate) const MAX_ANSWER: usize = i32::MAX as usize;
/// Bytes that are reserved at once for an answer to the node, so that records are not copied while they arrive.
const RESERVED: usize = 64 << 20;
/// Bytes of an answer to the node that the kernel collects before it wakes the reader. Waking up costs more than copying a segment.
const COLLECTED: usize = 256 << 10;
/// The client id of the requests in the node's own name.
pub(crate) const NODE_CLIENT_ID: &str = "smartswitch";
/// The versions in which the node logs in.
const HANDSHAKE: i16 = 1;
const AUTHENTICATE: i16 = 1;

pub(crate) type Reader = BufReader<Either<OwnedReadHalf, Box<dyn AsyncRead + Send + Unpin>>>;
pub(crate) type Writer = BufWriter<Box<dyn AsyncWrite + Send + Unpin>>;

/// The socket option for the bytes that make a socket readable.
#[derive(Clone)]
struct LowWater;
nix::setsockopt_impl!(LowWater, libc::SOL_SOCKET, libc::SO_RCVLOWAT, usize, SetUsize);

/// A connection to a client or a broker.
pub(crate) struct Connection {
    pub(crate) reader: Reader,
    pub(crate) writer: Writer,
}

impl From<Stream> for Connection {
    fn from(stream: Stream) -> Self {
        let (reader, writer): (
            Either<_, Box<dyn AsyncRead + Send + Unpin>>,
            Box<dyn AsyncWrite + Send + Unpin>,
        ) = match stream {
            Stream::Plain(tcp) => {
                let (reader, writer) = tcp.into_split();
                (Either::Left(reader), Box::new(writer))
            }
            Stream::Tls(tls) => {
                let (reader, writer) = split(tls);
                (Either::Right(Box::new(reader)), Box::new(writer))
            }
        };
        let (reader, writer) =
            (BufReader::with_capacity(BUFFER, reader), BufWriter::with_capacity(BUFFER, writer));
        Self { reader, writer }
    }
}

impl Connection {
    /// Sends a request of the node itself, and returns the answer.
    pub(crate) async fn ask<R: Request>(
        &mut self,
        version: i16,
        request: &R,
    ) -> Result<R::Response, BoxError> {
        let answer = self.exchange(&encode_request(version, request)?, MAX_ANSWER, None).await?;
        decode_response::<R>(version, answer)
    }

    /// Sends a whole message, and returns the next one that comes. The connection is of no use after an error, or if this is cancelled.
    pub(crate) async fn exchange(
        &mut self,
        message: &[u8],
        most: usize,
        buffer: Option<&ResponseBuffer>,
    ) -> io::Result<Bytes> {
        self.writer.write_all(message).await?;
        self.writer.flush().await?;
        read_response(&mut self.reader, most, buffer).await
    }

    /// Returns whether the broker has ended a connection that has no request in flight.
    pub(crate) fn is_closed(&mut self) -> bool {
        self.reader.fill_buf().now_or_never().is_some()
    }

    /// Proves to a broker who the node is. Returns the lifetime of the login, if it is limited (KIP-368).
    pub(crate) async fn log_in(&mut self, login: &Login) -> Result<Option<Duration>, BoxError> {
        let name = StrBytes::from_static_str(login.mechanism.name());
        let handshake = self.ask(HANDSHAKE, &SaslHandshakeRequest::default().with_mechanism(name)).await?;
        if handshake.error_code != 0 {
            let known: Vec<&str> = handshake.mechanisms.iter().map(StrBytes::as_str).collect();
            let wanted = login.mechanism.name();
            return Err(format!(
                "the broker does not know {wanted}; change `mechanism` in [kafka.sasl] to one of {}",
                known.join(", ")
            )
            .into());
        }
        if login.mechanism == Mechanism::Plain {
            return Ok(lifetime(&self.authenticate(login.plain()).await?));
        }
        let mut nonce = [0; 18];
        SystemRandom::new().fill(&mut nonce).map_err(|_| "the system has no random numbers")?;
        let scram = login.scram(&nonce);
        let challenge = self.authenticate(scram.first()).await?;
        let (second, expected) = scram.second(&String::from_utf8_lossy(&challenge.auth_bytes))?;
        let last = self.authenticate(second).await?;
        if last.auth_bytes != expected {
            return Err("the broker's SCRAM signature is wrong, so it may be an impostor".into());
        }
        Ok(lifetime(&last))
    }

    async fn authenticate(&mut self, message: String) -> Result<SaslAuthenticateResponse, BoxError> {
        let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
        let answer = self.ask(AUTHENTICATE, &request).await?;
        if answer.error_code != 0 {
            let text = answer.error_message.map_or_else(String::new, |text| format!(": {text}"));
            return Err(format!("the broker refuses the user in [kafka.sasl]{text}").into());
        }
        Ok(answer)
    }
}

/// Returns the lifetime of a login, from its last response.
fn lifetime(response: &SaslAuthenticateResponse) -> Option<Duration> {
    (response.session_lifetime_ms > 0)
        .then(|| Duration::from_millis(response.session_lifetime_ms.unsigned_abs()))
}

/// A request of the node on a client's connection to its broker.
pub(crate) struct NodeRequest {
    pub(crate) message: Bytes,
    pub(crate) receiver: NodeReceiver,
}

/// Takes the response to a [`NodeRequest`] from the connection.
pub(crate) struct NodeReceiver {
    correlation_id: i32,
    has_begun: oneshot::Sender<()>,
    message: oneshot::Sender<Bytes>,
    /// Counts a response with records.
    pub(crate) buffer: Option<Arc<ResponseBuffer>>,
}

/// The response to a [`NodeRequest`]. Both channels close if the connection ends.
pub(crate) struct NodeResponse {
    pub(crate) has_begun: oneshot::Receiver<()>,
    pub(crate) message: oneshot::Receiver<Bytes>,
}

impl NodeRequest {
    pub(crate) fn new<R: Request>(
        version: i16,
        request: &R,
        client_id: Option<StrBytes>,
    ) -> Result<(Self, NodeResponse), BoxError> {
        // The client cannot guess this id. So it cannot make the node take the response to another request for a right, or cache it.
        let correlation_id = RandomState::new().hash_one(0) as i32;
        let header = request_header::<R>(version, client_id).with_correlation_id(correlation_id);
        let message = encode(&header, R::header_version(version), request, version)?;
        Ok(Self::encoded(message, correlation_id))
    }

    /// Like [`Self::new`], for a whole message with its length.
    pub(crate) fn encoded(message: Bytes, correlation_id: i32) -> (Self, NodeResponse) {
        let (begun_sender, has_begun) = oneshot::channel();
        let (message_sender, response) = oneshot::channel();
        let receiver =
            NodeReceiver { correlation_id, has_begun: begun_sender, message: message_sender, buffer: None };
        (Self { message, receiver }, NodeResponse { has_begun, message: response })
    }
}

impl NodeReceiver {
    /// Reads the response, whose first bytes have arrived.
    pub(crate) async fn receive(self, broker: &mut Reader) -> Result<(), BoxError> {
        _ = self.has_begun.send(());
        let message = read_response(broker, MAX_ANSWER, self.buffer.as_deref()).await?;
        if !message.starts_with(&self.correlation_id.to_be_bytes()) {
            return Err("the broker sent a response that does not match the node's request".into());
        }
        _ = self.message.send(message);
        Ok(())
    }
}

/// Reads the next message, which is a response to the node of at most `most` bytes. It stays in the socket until `buffer` admits it.
async fn read_response(
    reader: &mut Reader,
    most: usize,
    buffer: Option<&ResponseBuffer>,
) -> io::Result<Bytes> {
    let len = reader.read_u32().await? as usize;
    if let Some(buffer) = buffer {
        buffer.admit(len).await;
    }
    let mut response = reserve(len, most, RESERVED)?;
    let max_mark = if len > BUFFER { max_low_water_mark(reader)? } else { 1 };
    let mut current_mark = 1;
    loop {
        // The socket is not readable with fewer bytes than its mark, so the mark must never exceed what is still to come.
        let coming = (len - response.len()).saturating_sub(reader.buffer().len());
        let mark = if coming > BUFFER { coming.min(max_mark) } else { 1 };
        if let Either::Left(plain) = reader.get_ref()
            && mark != current_mark
        {
            setsockopt(plain.as_ref(), LowWater, &mark)?;
            current_mark = mark;
        }
        if response.len() == len {
            return Ok(response.freeze());
        }
        read_more(reader, &mut response, len).await?;
    }
}

/// Returns the bytes that the kernel may collect. With a mark near the size of the receive buffer, Linux stops enlarging the window, and a
/// distant broker then sends only that much in each round trip.
fn max_low_water_mark(reader: &Reader) -> io::Result<usize> {
    let Either::Left(plain) = reader.get_ref() else { return Ok(1) };
    Ok((SockRef::from(plain.as_ref()).recv_buffer_size()? / 8).clamp(1, COLLECTED))
}

/// Reads the rest of a message of `len` bytes. Memory grows with what arrives, not with what is announced.
pub(crate) async fn read(from: &mut (impl AsyncRead + Unpin), len: usize, most: usize) -> io::Result<Bytes> {
    let mut message = reserve(len, most, BUFFER)?;
    while message.len() < len {
        read_more(from, &mut message, len).await?;
    }
    Ok(message.freeze())
}

/// Returns room for the first `reserved` bytes of a message, unless its length is above `most`.
fn reserve(len: usize, most: usize, reserved: usize) -> io::Result<BytesMut> {
    if len > most {
        let text = format!("a message of {len} bytes is longer than {most}");
        return Err(io::Error::new(ErrorKind::InvalidData, text));
    }
    Ok(BytesMut::with_capacity(len.min(reserved)))
}

/// Appends the next bytes to an incomplete message of `len` bytes.
async fn read_more(
    from: &mut (impl AsyncRead + Unpin),
    message: &mut BytesMut,
    len: usize,
) -> io::Result<()> {
    let missing = len - message.len();
    message.reserve(missing.min(message.len().max(BUFFER)));
    match from.take(missing as u64).read_buf(message).await? {
        0 => Err(ErrorKind::UnexpectedEof.into()),
        _ => Ok(()),
    }
}

/// Copies `len` bytes. Does not flush: a request has several parts.
pub(crate) async fn pass(
    from: &mut (impl AsyncBufRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    len: usize,
) -> io::Result<()> {
    let mut from = from.take(len as u64);
    while from.limit() > 0 {
        let bytes = from.fill_buf().await?;
        if bytes.is_empty() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let count = bytes.len();
        to.write_all(bytes).await?;
        from.consume(count);
    }
    Ok(())
}

/// Encodes a request of the node itself.
pub(crate) fn encode_request<R: Request>(version: i16, request: &R) -> Result<Bytes, BoxError> {
    encode_request_as(version, request, Some(NODE_CLIENT_ID.into()))
}

/// Like [`encode_request`], with the client id of a consumer.
pub(crate) fn encode_request_as<R: Request>(
    version: i16,
    request: &R,
    client_id: Option<StrBytes>,
) -> Result<Bytes, BoxError> {
    encode(&request_header::<R>(version, client_id), R::header_version(version), request, version)
}

fn request_header<R: Request>(version: i16, client_id: Option<StrBytes>) -> RequestHeader {
    RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version)
        .with_client_id(client_id)
}

/// Decodes the answer to a request of the node itself.
pub(crate) fn decode_response<R: Request>(version: i16, mut answer: Bytes) -> Result<R::Response, BoxError> {
    ResponseHeader::decode(&mut answer, R::Response::header_version(version))?;
    Ok(R::Response::decode(&mut answer, version)?)
}

/// Encodes a message with its header and length.
pub(crate) fn encode(
    header: &impl Encodable,
    header_version: i16,
    message: &impl Encodable,
    version: i16,
) -> Result<Bytes, BoxError> {
    let len = header.compute_size(header_version)? + message.compute_size(version)?;
    let mut frame = BytesMut::with_capacity(4 + len);
    frame.put_u32(len as u32);
    header.encode(&mut frame, header_version)?;
    message.encode(&mut frame, version)?;
    // `kafka-protocol` decodes and counts a field whose tag is too long, but does not write it. The receiver would misread the rest.
    if frame.len() != 4 + len {
        return Err("a tagged field has a tag of more than 31 bits".into());
    }
    Ok(frame.freeze())
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::ShareFetchRequest;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_tag_has_at_most_31_bits() {
        let relay_with_tag = |last_byte: u8| {
            let mut body = Vec::new();
            ShareFetchRequest::default().encode(&mut body, 1).unwrap();
            // The request ends with its number of tagged fields. It gets one empty field, with a tag of five bytes.
            body.pop();
            body.extend([1, 0xff, 0xff, 0xff, 0xff, last_byte, 0]);
            let request = ShareFetchRequest::decode(&mut &body[..], 1).unwrap();
            encode_request(1, &request).map(|frame| frame.ends_with(&body)).ok()
        };
        assert_eq!(relay_with_tag(0x07), Some(true));
        assert_eq!(relay_with_tag(0x08), None);
    }

    /// The node relies on `kafka-protocol` to compare the length of a list with the bytes that are left.
    #[test]
    fn a_count_beyond_the_request_reserves_no_memory() {
        let mut whole = Vec::new();
        ShareFetchRequest::default().with_topics(vec![Default::default(); 2]).encode(&mut whole, 2).unwrap();
        for position in 0..whole.len() {
            let mut body = whole.clone();
            body.splice(position..=position, [0xff, 0xff, 0xff, 0x07]);
            let allocated =
                allocation_counter::measure(|| drop(ShareFetchRequest::decode(&mut &body[..], 2)));
            assert!(allocated.bytes_max < 1 << 20, "{} bytes for position {position}", allocated.bytes_max);
        }
    }

    #[tokio::test]
    async fn a_long_response_leaves_the_receive_buffer_to_the_kernel() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let tcp = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let socket = SockRef::from(&tcp).try_clone().unwrap();
        let size = socket.recv_buffer_size().unwrap();
        let (mut broker, _) = listener.accept().await.unwrap();
        broker.write_u32(16 << 20).await.unwrap();
        broker.shutdown().await.unwrap();
        let mut connection = Connection::from(Stream::Plain(tcp));
        assert!(read_response(&mut connection.reader, MAX_ANSWER, None).await.is_err());
        // Linux has clamped the window to the mark if it has had to enlarge the buffer for it.
        assert_eq!(socket.recv_buffer_size().unwrap(), size);
    }

    #[tokio::test]
    async fn answers_of_any_length_arrive_in_pieces_of_any_length() {
        let lengths = [3 * COLLECTED + 1, 0, COLLECTED - 1, 1, 2 * BUFFER + 7, BUFFER];
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let tcp = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut broker, _) = listener.accept().await.unwrap();
        broker.set_nodelay(true).unwrap();
        let mut connection = Connection::from(Stream::Plain(tcp));
        for (len, piece) in lengths.into_iter().flat_map(|len| [(len, 999), (len, 100_000)]) {
            let answer: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
            let send = async {
                broker.read_u8().await.unwrap();
                broker.write_u32(len as u32).await.unwrap();
                for piece in answer.chunks(piece) {
                    broker.write_all(piece).await.unwrap();
                    tokio::task::yield_now().await;
                }
            };
            let receive =
                tokio::time::timeout(Duration::from_secs(20), connection.exchange(b"?", MAX_ANSWER, None));
            assert!(tokio::join!(send, receive).1.unwrap().unwrap() == answer, "{len} in pieces of {piece}");
        }
    }
}
