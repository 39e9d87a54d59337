//! Reads the files of HTTP origins for Interests. Each read is an anonymous request to the [HTTP cache](crate::http).
//!
//! | response | Interests get |
//! |---|---|
//! | cacheable | its segments; with `no-cache` only those that wait for it |
//! | without a strong validator or a length | the body if it fits one packet, and only those that wait for it |
//! | `no-store`, or for one user | a Nack: any forwarder on the way would store the Data, and give it to others |

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::Response;
use bytes::{Buf as _, Bytes, BytesMut};
use fabric_content::chunk::{self, CHUNK_LEN};
use fabric_interests::Wanted;
use fabric_interests::packet::MAX_DATA;
use fabric_web::fields::has_directive;
use fabric_web::sharing::is_personal;
use fabric_web::{Outcome, Part, Reason};
use futures_util::StreamExt as _;
use headers::{ContentRange, HeaderMapExt as _, LastModified};
use naming::Digest;
use node_budget::unix_time;
use node_part::http::Peer;
use reqwest::Url;

use super::host::Read;
use crate::folder::numbering::Numbering;
use crate::server::frontend::Frontend;

/// Redirects within the node that a read follows.
const MAX_REDIRECTS: usize = 5;
/// The node, as the HTTP cache writes it into the redirects for a request without `Host`.
const THIS_NODE: &str = "http://localhost";

pub(super) struct Servers {
    frontend: Arc<Frontend>,
    numbering: Numbering,
}

impl Servers {
    pub(super) fn new(frontend: Arc<Frontend>) -> Self {
        Self { frontend, numbering: Numbering::default() }
    }

    /// Reads the wanted chunk of `/ORIGIN/PATH`. `None` if the origin has another version, or does not allow it.
    pub(super) async fn read(&self, path: &str, wanted: &Wanted<'_>, client: Ipv4Addr) -> Option<Read> {
        let start = wanted.chunk.checked_mul(CHUNK_LEN)?;
        let range = format!("bytes={start}-{}", start + (CHUNK_LEN - 1));
        let (mut outcome, mut response) = self.get(path, Some(&range), client).await?;
        // An empty file has no range, and a server without ranges may send just as many bytes as were asked for.
        let is_range_wrong = response.status() == StatusCode::RANGE_NOT_SATISFIABLE
            || outcome == Outcome::Bypass(Reason::Inconsistent);
        if is_range_wrong && start == 0 {
            (outcome, response) = self.get(path, None, client).await?;
        }
        let (head, body) = response.into_parts();
        let (status, headers) = (head.status, &head.headers);
        if matches!(outcome, Outcome::Bypass(_)) && is_personal(headers) {
            return None;
        }
        let modified =
            headers.typed_get::<LastModified>().map_or(Duration::ZERO, |date| unix_time(date.into()));
        let number_of = |identity: Digest| {
            Some(self.numbering.assign(
                wanted.file,
                u64::from_le_bytes(*identity.as_bytes().first_chunk()?),
                modified,
            ))
        };
        let (number, file_length, data, has_validator) = match Part::of(status, headers) {
            Ok(Part { body: whole, range }) if range.contains(&start) => {
                // Before the body, which may end after that of a newer version.
                let number = number_of(Digest::of(&whole.identity()))?;
                let data =
                    slice(body, start - range.start, chunk::len_of(whole.length, wanted.chunk)).await?;
                (number, whole.length, data, true)
            }
            // Nothing would show that two responses have the same body, so it has to fit one packet.
            Err(Reason::NoValidator | Reason::NoLength) if start == 0 => {
                let data = whole_body(status, headers, body).await?;
                (number_of(Digest::of(&data))?, data.len() as u64, data, false)
            }
            _ => return None,
        };
        if wanted.version.is_some_and(|version| version != number) {
            return None;
        }
        let is_reusable = has_validator && !is_personal(headers) && !has_directive(headers, &["no-cache"]);
        Some(Read { version: number, file_length, data, is_reusable })
    }

    /// Sends a request to the cache, and follows the redirects that stay within the node's HTTP origins.
    async fn get(&self, path: &str, range: Option<&str>, client: Ipv4Addr) -> Option<(Outcome, Response)> {
        let peer = Peer {
            address: client.into(),
            is_encrypted: false,
            client_ca: None,
            ends: None,
            connection: None,
        };
        let mut target = path.to_owned();
        for _ in 0..=MAX_REDIRECTS {
            let mut request = Request::get(&target).header(header::ACCEPT_ENCODING, "identity");
            if let Some(range) = range {
                request = request.header(header::RANGE, range);
            }
            let response = self.frontend.answer(None, peer, request.body(Body::empty()).ok()?).await;
            let outcome = *response.extensions().get()?;
            if !response.status().is_redirection() {
                return Some((outcome, response));
            }
            let location = response.headers().get(header::LOCATION)?.to_str().ok()?;
            let url = Url::parse(&[THIS_NODE, &target].concat()).ok()?.join(location).ok()?;
            target = url.as_str().strip_prefix(THIS_NODE).filter(|path| path.starts_with('/'))?.to_owned();
        }
        None
    }
}

/// Returns `len` bytes of a body, after the first `skip`. A server without ranges sends the body from its start.
async fn slice(body: Body, mut skip: u64, len: usize) -> Option<Bytes> {
    let (mut frames, mut data) = (body.into_data_stream(), BytesMut::new());
    while data.len() < len {
        let mut frame = frames.next().await?.ok()?;
        let skipped = skip.min(frame.len() as u64);
        skip -= skipped;
        frame.advance(skipped as usize);
        frame.truncate(len - data.len());
        if frame.len() == len {
            return Some(frame);
        }
        data.reserve(len - data.len());
        data.extend_from_slice(&frame);
    }
    Some(data.freeze())
}

/// Returns the body of a response, if it is all of the file and no longer than a packet.
async fn whole_body(status: StatusCode, headers: &HeaderMap, body: Body) -> Option<Bytes> {
    let data = to_bytes(body, MAX_DATA).await.ok()?;
    let total = headers.typed_get::<ContentRange>().and_then(|range| range.bytes_len());
    (status == StatusCode::OK || total == Some(data.len() as u64)).then_some(data)
}
