//! Recognizes HTTP/2 in clear text: by the client's preface, or by `Upgrade: h2c` in its first request (RFC 7540, section 3.2).
//!
//! That request becomes stream 1 of the connection. hyper cannot be told so, and therefore gets it as a frame behind the preface.

use std::io;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const SWITCHING: &[u8] = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: h2c\r\n\r\n";
/// Maximum length of a request that is upgraded, so that it fits into one frame. A longer one is answered with HTTP/1.1.
const MAX_REQUEST_BYTES: usize = 8 << 10;
/// Maximum number of headers in such a request.
const MAX_HEADERS: usize = 64;
/// Maximum length of a frame before the settings are exchanged.
const MAX_FRAME_BYTES: usize = 16 << 10;
const FRAME_HEADER_BYTES: usize = 9;
/// The type `HEADERS`, the flags `END_STREAM` and `END_HEADERS`, and stream 1.
const FIRST_REQUEST: [u8; 6] = [1, 5, 0, 0, 0, 1];
/// Headers of a connection, which HTTP/2 forbids.
const OF_CONNECTION: [&str; 6] =
    ["connection", "http2-settings", "keep-alive", "proxy-connection", "te", "upgrade"];

/// Returns the bytes that an HTTP/2 server must read before the rest of the connection. Returns `None` for HTTP/1, and has then
/// consumed nothing.
pub(super) async fn detect(tcp: &mut TcpStream) -> io::Result<Option<Vec<u8>>> {
    let mut first = vec![0; MAX_REQUEST_BYTES];
    let len = tcp.peek(&mut first).await?;
    if first.starts_with(b"PRI ") {
        return Ok(Some(Vec::new()));
    }
    let Some((len, request)) = upgrade_frame(&first[..len]) else { return Ok(None) };
    tcp.read_exact(&mut first[..len]).await?;
    tcp.write_all(SWITCHING).await?;

    // The client's settings must stay the first frame.
    let mut start = [0; PREFACE.len() + FRAME_HEADER_BYTES];
    tcp.read_exact(&mut start).await?;
    let len = start[PREFACE.len()..][..3].iter().fold(0, |len, byte| len << 8 | usize::from(*byte));
    if !start.starts_with(PREFACE) || len > MAX_FRAME_BYTES {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the client does not continue with HTTP/2"));
    }
    let mut settings = vec![0; len];
    tcp.read_exact(&mut settings).await?;
    Ok(Some([&start[..], &settings, &request].concat()))
}

/// Reads a `GET` or `HEAD` without a body that asks for `h2c`. Returns its length, and the same request as a frame of HTTP/2.
pub fn upgrade_frame(bytes: &[u8]) -> Option<(usize, Vec<u8>)> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut request = httparse::Request::new(&mut headers);
    let httparse::Status::Complete(len @ ..=MAX_REQUEST_BYTES) = request.parse(bytes).ok()? else {
        return None;
    };
    let value = |name: &str| {
        Some(request.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name))?.value)
    };
    let has_body =
        value("transfer-encoding").is_some() || value("content-length").is_some_and(|length| length != b"0");
    let (method, path) = (request.method?, request.path?);
    let is_plain_read =
        matches!(method, "GET" | "HEAD") && path.starts_with('/') && request.version == Some(1);
    if value("upgrade")? != b"h2c" || value("http2-settings").is_none() || has_body || !is_plain_read {
        return None;
    }

    let mut block = Vec::new();
    for (name, value) in [
        (":method", method.as_bytes()),
        (":scheme", b"http"),
        (":path", path.as_bytes()),
        (":authority", value("host")?),
    ] {
        put_header(&mut block, name, value);
    }
    for header in request.headers.iter() {
        let name = header.name.to_ascii_lowercase();
        if name != "host" && !OF_CONNECTION.contains(&&*name) {
            put_header(&mut block, &name, header.value);
        }
    }
    Some((len, [&(block.len() as u32).to_be_bytes()[1..], &FIRST_REQUEST, &block].concat()))
}

/// Appends a literal without indexing (RFC 7541, section 6.2.2), which leaves the client's compression table as it is.
fn put_header(block: &mut Vec<u8>, name: &str, value: &[u8]) {
    block.push(0);
    for text in [name.as_bytes(), value] {
        block.push(text.len().min(127) as u8);
        if let Some(mut rest) = text.len().checked_sub(127) {
            while rest >= 128 {
                block.push(rest as u8 | 128);
                rest >>= 7;
            }
            block.push(rest as u8);
        }
        block.extend_from_slice(text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUEST: &str = "GET /a HTTP/1.1\r\nHost: b\r\nUpgrade: h2c\r\nHTTP2-Settings: \r\n\r\n";

    #[test]
    fn only_a_whole_read_without_a_body_is_upgraded() {
        assert_eq!(upgrade_frame(REQUEST.as_bytes()).unwrap().0, REQUEST.len());
        assert!((0..REQUEST.len()).all(|len| upgrade_frame(&REQUEST.as_bytes()[..len]).is_none()));
        for (old, new) in [
            ("GET", "PUT"),
            ("/a", "http://b/a"),
            ("1.1", "1.0"),
            ("h2c", "websocket"),
            ("HTTP2-", ""),
            ("Host", "Content-Length: 1\r\nHost"),
            ("Host", "Transfer-Encoding: chunked\r\nHost"),
        ] {
            assert_eq!(upgrade_frame(REQUEST.replace(old, new).as_bytes()), None, "{new}");
        }
    }

    #[tokio::test]
    async fn the_decoder_of_http2_reads_the_same_request() {
        for seed in 0..300 {
            let mut random = fastrand::Rng::with_seed(seed);
            let [path, value] = [seed as usize, random.usize(..7000)]
                .map(|len| String::from_iter((0..len).map(|_| random.alphanumeric())));
            let text = REQUEST
                .replace("/a", &format!("/{path}"))
                .replace("Host: ", &format!("X-Name: {value}\r\nHost: "));
            let frames =
                [PREFACE, &[0, 0, 0, 4, 0, 0, 0, 0, 0], &upgrade_frame(text.as_bytes()).unwrap().1].concat();
            let (mut client, server) = tokio::io::duplex(MAX_FRAME_BYTES);
            client.write_all(&frames).await.unwrap();
            let (request, _) = h2::server::handshake(server).await.unwrap().accept().await.unwrap().unwrap();
            assert_eq!(request.uri().to_string(), format!("http://b/{path}"), "seed {seed}");
            assert_eq!(
                (request.headers().len(), request.headers()["x-name"].to_str().unwrap()),
                (1, &*value),
                "seed {seed}"
            );
        }
    }
}
