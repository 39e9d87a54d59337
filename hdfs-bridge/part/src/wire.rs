//! Connections, and messages on them.

use std::io::{self, ErrorKind};

use content_part::ZeroCopy;
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt as _, BufReader, DuplexStream};
use tokio::net::TcpStream;
use tokio_util::either::Either;

/// A connection for block transfers: a socket, or the plain side of a [protected](crate::login) one.
pub(crate) type Stream = BufReader<Either<ZeroCopy, DuplexStream>>;

/// Bytes that are read at a time. Requests are short.
const BUFFER: usize = 4 << 10;

/// Returns a connection over a socket.
pub(crate) fn stream(socket: TcpStream) -> Stream {
    BufReader::with_capacity(BUFFER, Either::Left(ZeroCopy::new(socket)))
}

/// Returns the plain side of a protected connection.
pub(crate) fn plain_side(stream: DuplexStream) -> Stream {
    BufReader::with_capacity(BUFFER, Either::Right(stream))
}

/// Reads a message with its length in front, of at most `limit` bytes.
pub(crate) async fn read_message<M: Message + Default>(
    from: &mut (impl AsyncRead + Unpin),
    limit: usize,
) -> io::Result<M> {
    decode(&read_encoded(from, limit).await?)
}

/// Reads the bytes of a message, without its length.
pub(crate) async fn read_encoded(from: &mut (impl AsyncRead + Unpin), limit: usize) -> io::Result<Vec<u8>> {
    let mut len = 0;
    for shift in (0..28).step_by(7) {
        let byte = from.read_u8().await?;
        len |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
    }
    if len > limit {
        return Err(invalid(format!("a message of {len} bytes is too long: at most {limit} are read")));
    }
    let mut message = vec![0; len];
    from.read_exact(&mut message).await?;
    Ok(message)
}

/// Decodes a message.
pub(crate) fn decode<M: Message + Default>(message: &[u8]) -> io::Result<M> {
    M::decode(message).map_err(|error| invalid(error.to_string()))
}

/// The other side does not keep to the protocol.
pub(crate) fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason.into())
}
