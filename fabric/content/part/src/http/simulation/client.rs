//! The clients of a simulated fleet. They compare each response with that of direct access.

use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Method, header};
use axum::response::Response;
use fabric_web::Outcome;
use futures_util::TryStreamExt as _;
use node_part::http::{Peer, next_connection};
use tokio::time::{Instant, timeout, timeout_at};

use super::file::{File, Reply};
use super::fleet::{Fleet, LARGE_FILE, LENGTH, ORIGIN};
use super::web_server::REQUEST_ID;
use crate::http::{Caller, ClientRequest};

/// A download that takes longer counts as stalled.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(600);
/// The headers that a client must get if direct access gets them.
const COMPARED_HEADERS: [&str; 3] = ["content-range", "etag", "x-repo-commit"];

/// A response whose status line has been sent. Any error from here on is a cut.
pub(crate) struct Download {
    pub(super) response: Response,
    file: File,
    direct: Reply,
}

impl Fleet {
    /// Sends a request to a node, and waits for the status line. The request for a private file has a valid token.
    pub(super) async fn request(
        &self,
        node: usize,
        method: Method,
        path: &str,
        range: Option<String>,
    ) -> Download {
        let headers = HeaderMap::from_iter(range.map(|range| (header::RANGE, range.try_into().unwrap())));
        self.request_with(node, method, path, headers).await
    }

    /// Like [`Self::request`], with any headers. Their credentials replace the valid token.
    pub(super) async fn request_with(
        &self,
        node: usize,
        method: Method,
        path: &str,
        mut headers: HeaderMap,
    ) -> Download {
        let file = self.server.file(path);
        self.client_requests.update(|count| count + 1);
        headers.insert(REQUEST_ID, self.client_requests.get().into());
        if file.is_private && !headers.contains_key(header::AUTHORIZATION) {
            headers.insert(header::AUTHORIZATION, self.server.token());
        }
        let direct = file.reply(&method, &headers);

        let web = self.cache(node);
        timeout(DOWNLOAD_TIMEOUT, web.purges.opened()).await.expect("the purge barrier never opens");
        let target = web.origins.alone(ORIGIN, &path.parse().unwrap()).unwrap();
        let address = SocketAddr::from(([192, 0, 2, 1], 80));
        let peer = Peer {
            address: address.ip(),
            is_encrypted: false,
            client_ca: None,
            ends: Some((address, address)),
            connection: Some(next_connection()),
        };
        let request = ClientRequest::new(method, target, headers, peer, Caller::Client).unwrap();
        let response = timeout(DOWNLOAD_TIMEOUT, Box::pin(web.answer(request, Body::empty()))).await;
        Download { response: response.expect("the response never begins"), file, direct }
    }

    /// Requests a whole file with the credentials of a user, and waits for the status line.
    pub(super) async fn get_as(&self, user: &'static str, node: usize, path: &str) -> Download {
        let headers = HeaderMap::from_iter([(header::AUTHORIZATION, HeaderValue::from_static(user))]);
        self.request_with(node, Method::GET, path, headers).await
    }

    /// Requests a whole file, and waits for the status line.
    pub(crate) async fn get(&self, node: usize, path: &str) -> Download {
        self.request(node, Method::GET, path, None).await
    }

    /// Downloads a whole file, and returns how long that took.
    pub(crate) async fn fetch(&self, node: usize, path: &str) -> Duration {
        let began = Instant::now();
        self.get(node, path).await.finish().await;
        began.elapsed()
    }

    /// Requests a range of [`LARGE_FILE`], and waits for the status line.
    pub(crate) async fn begin(&self, node: usize, range: Range<u64>) -> Download {
        let header = (range != (0..LENGTH)).then(|| format!("bytes={}-{}", range.start, range.end - 1));
        self.request(node, Method::GET, LARGE_FILE, header).await
    }

    /// Like [`Self::begin`], with `Range: bytes=START-`. Clients send that to resume a download, or to seek.
    pub(super) async fn begin_rest(&self, node: usize, start: u64) -> Download {
        self.request(node, Method::GET, LARGE_FILE, Some(format!("bytes={start}-"))).await
    }

    /// Downloads a range of [`LARGE_FILE`], and returns how long that took.
    pub(crate) async fn download(&self, node: usize, range: Range<u64>) -> Duration {
        let began = Instant::now();
        self.begin(node, range).await.finish().await;
        began.elapsed()
    }
}

impl Download {
    pub(crate) fn outcome(&self) -> Outcome {
        *self.response.extensions().get().unwrap()
    }

    /// Like [`Self::finish`], but the response may also have the file's previous or next version.
    pub(crate) async fn finish_any_version(self) {
        let Self { response, file, direct } = self;
        assert_eq!(response.status(), direct.status);
        let body = timeout(DOWNLOAD_TIMEOUT, axum::body::to_bytes(response.into_body(), usize::MAX)).await;
        let body = body.expect("the download stalls").expect("the download is cut");
        let mut versions = file.version.saturating_sub(1)..=file.version + 1;
        assert!(versions.any(|version| File { version, ..file }.bytes(direct.body.clone()) == body));
    }

    /// Reads the body and checks the response. Returns how long that took.
    pub(crate) async fn finish(self) -> Duration {
        let Self { response, file, direct } = self;
        let headers = response.headers();
        assert_eq!(response.status(), direct.status, "{headers:?}");
        for name in COMPARED_HEADERS.into_iter().filter(|name| direct.headers.contains_key(*name)) {
            assert_eq!(headers.get(name), direct.headers.get(name), "{name} in {headers:?}");
        }
        let began = Instant::now();
        let mut body = response.into_body().into_data_stream();
        let mut position = direct.body.start;
        loop {
            let next = timeout_at(began + DOWNLOAD_TIMEOUT, body.try_next()).await;
            let Some(bytes) = next.expect("the download stalls").expect("the download is cut") else { break };
            let end = position + bytes.len() as u64;
            assert!(bytes == file.bytes(position..end), "wrong bytes at {position}");
            position = end;
        }
        assert_eq!(position, direct.body.end, "the body has a wrong length");
        began.elapsed()
    }
}
