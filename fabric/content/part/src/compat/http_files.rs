//! An HTTP server as a place with files, for nodes of earlier releases: for all reads of version 0.1.0, and for the NDN Interests of later
//! ones. All other readers use the [HTTP cache](crate::web).
//! Its `ETag`, or else `Last-Modified`, tells versions apart.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use fabric_content::OriginAt;
use fabric_content::{OriginError, chunk};
use futures_util::future::BoxFuture;
use headers::{ContentRange, HeaderMapExt as _, LastModified};
use naming::{Digest, NameRef};
use node_part::secret_url::{SecretUrl, redact};
use percent_encoding::percent_encode;
use reqwest::header::{ACCEPT_ENCODING, CONTENT_LENGTH, ETAG, HeaderMap, RANGE};
use reqwest::{Client, Response, StatusCode, Url};

use crate::UNRESERVED;
use crate::config::Proxy;
use crate::origin::Origin;
use crate::wire::{Failure, File, Thing};

/// How long the server may take to accept a connection, and to send the next bytes.
const CONNECT: Duration = Duration::from_secs(3);
const STALL: Duration = Duration::from_secs(15);

pub(crate) struct Server {
    /// Ends with a slash.
    url: SecretUrl,
    client: Client,
}

impl Server {
    pub(crate) fn new(url: SecretUrl, proxy: &Proxy) -> Result<Self, String> {
        let client = Client::builder().connect_timeout(CONNECT).read_timeout(STALL);
        let client = match proxy {
            Proxy::Environment => client.build(),
            Proxy::None => client.no_proxy().build(),
            Proxy::Url(proxy) => {
                reqwest::Proxy::all(proxy.expose().clone()).and_then(|proxy| client.proxy(proxy).build())
            }
        };
        let client = client.map_err(|error| format!("cannot ask {url}: {error}"))?;
        Ok(Self { url, client })
    }

    fn url(&self, path: NameRef<'_>) -> Result<Url, OriginError> {
        let parts = path.components().map(|part| percent_encode(part.value(), UNRESERVED).to_string());
        let path = parts.collect::<Vec<_>>().join("/");
        // `..` would leave the origin.
        let url = self.url.expose().join(&format!("./{path}")).ok();
        url.filter(|url| url.path().len() == self.url.expose().path().len() + path.len())
            .ok_or(OriginError::Gone)
    }

    async fn find_now(&self, path: NameRef<'_>) -> Result<Thing, OriginError> {
        let url = self.url(path)?;
        let asked = self.client.head(url).header(ACCEPT_ENCODING, "identity").send().await;
        let response = checked(asked)?;
        let headers = response.headers();
        // `content_length` would say how much follows, which is nothing.
        let length = headers.get(CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
        let length = length.ok_or_else(|| {
            // Without the password that the URL may have.
            let url = response.url();
            OriginError::Unavailable(format!("{url} does not tell its length, as lists of files do not"))
        })?;
        Ok(Thing { file: Some(describe(headers, length)), entries: Vec::new() })
    }

    async fn read_now(&self, path: NameRef<'_>, file: File, index: u64) -> Result<Bytes, OriginError> {
        let (start, len) = (index * chunk::CHUNK_LEN, chunk::len_of(file.length, index));
        let range = format!("bytes={start}-{}", start + len as u64 - 1);
        let request = self.client.get(self.url(path)?).header(ACCEPT_ENCODING, "identity");
        let mut response = checked(request.header(RANGE, range).send().await)?;
        let is_part = response.status() == StatusCode::PARTIAL_CONTENT;
        let total = if is_part { total(response.headers(), start) } else { response.content_length() };
        if total != Some(file.length) || describe(response.headers(), file.length).version != file.version {
            return Err(OriginError::Changed);
        }
        // A server without ranges sends all of it.
        let mut skip = if is_part { 0 } else { start };
        let mut bytes = chunk::empty(len);
        while bytes.len() < len + 4 {
            let Some(part) = response.chunk().await.map_err(unavailable)? else {
                return Err(OriginError::Unavailable("the server ended the file early".to_owned()));
            };
            let from = skip.min(part.len() as u64) as usize;
            skip -= from as u64;
            let until = part.len().min(from + len + 4 - bytes.len());
            bytes.extend_from_slice(&part[from..until]);
        }
        Ok(bytes.freeze())
    }
}

impl Origin for Server {
    fn find<'a>(&'a self, path: NameRef<'a>) -> BoxFuture<'a, Result<Thing, Failure>> {
        Box::pin(async move { self.find_now(path).await.map_err(Failure::from) })
    }

    fn read<'a>(
        &'a self,
        path: NameRef<'a>,
        file: File,
        chunk: u64,
    ) -> BoxFuture<'a, Result<Bytes, OriginError>> {
        Box::pin(self.read_now(path, file, chunk))
    }

    fn at(&self) -> OriginAt {
        OriginAt::Outside(None)
    }
}

fn unavailable(error: reqwest::Error) -> OriginError {
    OriginError::Unavailable(redact(&crate::reply::with_causes(&error)))
}

fn checked(response: Result<Response, reqwest::Error>) -> Result<Response, OriginError> {
    let response = response.map_err(unavailable)?;
    match response.status() {
        StatusCode::OK | StatusCode::PARTIAL_CONTENT => Ok(response),
        StatusCode::NOT_FOUND | StatusCode::GONE => Err(OriginError::Gone),
        StatusCode::RANGE_NOT_SATISFIABLE => Err(OriginError::Changed),
        status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
            Err(OriginError::Refused(format!("{} says {status}", redact(response.url().as_str()))))
        }
        status => Err(OriginError::Unavailable(format!("{} says {status}", redact(response.url().as_str())))),
    }
}

/// Returns the length of the whole file from `Content-Range: bytes 0-9/10`. `None` if the part does not begin at `start`.
fn total(headers: &HeaderMap, start: u64) -> Option<u64> {
    let range = headers.typed_get::<ContentRange>()?;
    range.bytes_range().filter(|(first, _)| *first == start).and(range.bytes_len())
}

/// A server that sends neither `ETag` nor `Last-Modified` gets a new version each minute: nobody can tell whether the file has
/// changed.
pub(crate) fn describe(headers: &HeaderMap, length: u64) -> File {
    let modified = headers.typed_get::<LastModified>().map(|modified| seconds(modified.into()));
    let mut identity = length.to_le_bytes().to_vec();
    match (headers.get(ETAG), modified) {
        (Some(tag), _) => identity.extend_from_slice(tag.as_bytes()),
        (None, Some(modified)) => identity.extend_from_slice(&modified.to_le_bytes()),
        (None, None) => identity.extend_from_slice(&(seconds(SystemTime::now()) / 60).to_le_bytes()),
    }
    let digest = Digest::of(&identity);
    let version = digest.as_bytes().first_chunk().map_or(0, |first| u64::from_le_bytes(*first));
    File { version, length, modified: modified.unwrap_or(0), number: 0 }
}

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}
