//! Preserves the case of header names over HTTP/1.1, because Azure's SDKs take metadata keys from them.
//!
//! hyper stores the original case in an extension whose type is private. Records and peers need it as text, so it is carried as a comma-separated
//! list of names in the header [`SPELLING`]. To convert between extension and list, hyper writes or parses a dummy request in memory.

use std::future::pending;
use std::sync::LazyLock;

use axum::body::Body;
use axum::http::{Extensions, HeaderMap, HeaderName, HeaderValue, Request};
use axum::response::Response;
use fabric_web::fields::SPELLING;
use hyper::service::service_fn;
use hyper::{client, server};
use hyper_util::rt::TokioIo;
use quick_cache::sync::Cache;
use tokio::io::{self, AsyncReadExt as _};
use tokio::sync::mpsc;

/// Maximum length of a list of header names. It leaves room for the 8 KiB of metadata that Azure allows.
const MAX_LIST_BYTES: usize = 16 << 10;
/// Maximum number of entries in the cache of parsed lists. Few are needed, because most responses of an origin have the same list.
const MAX_PARSED: usize = 256;

/// The extensions of a message that hyper has parsed. One of them stores the original case of the message's header names.
#[derive(Clone, Default)]
pub(crate) struct Spelling(pub(crate) Extensions);

impl Spelling {
    /// Returns a comma-separated list of the names in `headers` that had capital letters, in their original case. `None` if there are none.
    pub(crate) async fn into_list(self, headers: &HeaderMap) -> Option<HeaderValue> {
        let mut request = Request::new(Body::empty());
        *request.headers_mut() =
            headers.keys().map(|name| (name.clone(), HeaderValue::from_static("0"))).collect();
        *request.extensions_mut() = self.0;
        let (near, mut far) = io::duplex(MAX_LIST_BYTES);
        let (mut sender, connection) = client::conn::http1::handshake(TokioIo::new(near)).await.ok()?;
        let _response = sender.send_request(request);
        let mut written = Vec::with_capacity(1024);
        let read = async {
            while !written.ends_with(b"\r\n\r\n") && matches!(far.read_buf(&mut written).await, Ok(1..)) {}
        };
        tokio::select! {
            biased;
            _ = connection => return None,
            () = read => {}
        }
        let names = std::str::from_utf8(&written).ok()?.lines().filter_map(|line| line.strip_suffix(": 0"));
        let list = Vec::from_iter(names.filter(|name| name.contains(char::is_uppercase))).join(",");
        HeaderValue::try_from(list).ok().filter(|list| (1..=MAX_LIST_BYTES).contains(&list.len()))
    }

    /// Parses a list from [`Self::into_list`]. Invalid names are ignored, and so is a list that is too long.
    pub(crate) async fn from_list(list: &[u8]) -> Self {
        static PARSED: LazyLock<Cache<Vec<u8>, Spelling>> = LazyLock::new(|| Cache::new(MAX_PARSED));
        if !(1..=MAX_LIST_BYTES).contains(&list.len()) {
            return Self::default();
        }
        let parsed = PARSED.get_or_insert_async(list, async { Box::pin(parse(list)).await.ok_or(()) });
        parsed.await.unwrap_or_default()
    }
}

async fn parse(list: &[u8]) -> Option<Spelling> {
    let names = list.split(|byte| *byte == b',').filter(|name| HeaderName::from_bytes(name).is_ok());
    let lines: Vec<_> = names.map(|name| [name, b": 0\r\n"].concat()).collect();
    let text = [b"GET / HTTP/1.1\r\n", &lines.concat()[..], b"\r\n"].concat();
    let (sender, mut parsed) = mpsc::unbounded_channel();
    let service = service_fn(move |request| {
        _ = sender.send(Spelling(request.into_parts().0.extensions));
        pending::<Result<Response, !>>()
    });
    let connection = server::conn::http1::Builder::new()
        .preserve_header_case(true)
        .max_headers(lines.len())
        .half_close(true)
        .serve_connection(TokioIo::new(io::join(std::io::Cursor::new(text), io::sink())), service);
    tokio::select! {
        biased;
        _ = connection => None,
        spelling = parsed.recv() => spelling,
    }
}

/// Puts the spelling of an origin's response into its header [`SPELLING`].
pub(crate) async fn record(response: &mut Response) {
    if let Some(spelling) = response.extensions_mut().remove::<Spelling>()
        && let Some(list) = spelling.into_list(response.headers()).await
    {
        response.headers_mut().insert(SPELLING, list);
    }
}

/// Removes the header [`SPELLING`] from a client's response, and makes hyper write the header names in the case that it lists.
pub(crate) async fn restore(response: &mut Response) {
    if let Some(list) = response.headers_mut().remove(SPELLING) {
        response.extensions_mut().extend(Spelling::from_list(list.as_bytes()).await.0);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_list_reads_back(ends in prop::collection::vec("[a-zA-Z_.-]{0,20}", 0..200), noise: Vec<u8>) {
            let mut names: Vec<_> = ends.iter().enumerate().map(|(index, end)| format!("X{index}{end}")).collect();
            names.extend(["Content-Length", "Expect", "Host"].map(str::to_owned));
            let headers = names.iter().map(|name| (name.parse().unwrap(), HeaderValue::from(7))).collect();
            let list = tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
                Spelling::from_list(&noise).await;
                Spelling::from_list(names.join(",").as_bytes()).await.into_list(&headers).await
            });
            prop_assert_eq!(list.unwrap(), names.join(","));
        }
    }
}
