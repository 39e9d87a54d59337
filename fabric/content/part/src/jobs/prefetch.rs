//! Brings a file to this node, or the slices that this node owns of a pooled one.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri, header};
use axum::response::Response;
use fabric_content::Content;
use fabric_store::Store;
use fabric_web::rate_limit::{RateLimit, retry_after};
use fabric_web::{Outcome, Reason, Sha256, decision};
use futures_util::StreamExt as _;
use headers::{ContentLength, HeaderMapExt as _};
use node_part::BoxError;
use tokio::sync::mpsc;

use super::Report;
use super::order::FileRequest;
use super::pin::bytes_in;
use crate::http::message::rate_limit::LastRateLimit;
use crate::reply::is_copy;
use crate::server::frontend::{Frontend, Prefetch, THIS_NODE};

/// Begins the error for a file that the cache does not store, in all releases.
pub(crate) const UNCACHEABLE: &str = "it cannot be cached";
/// Pause between two reports of a node.
const PAUSE: Duration = Duration::from_millis(500);
/// Redirects within the node that an order follows.
const MAX_REDIRECTS: usize = 5;
/// Maximum length of a pooled file that is prefetched: four million slices.
const MAX_POOLED: u64 = 64 << 40;
/// The longest text of a refusal that is shown.
const MAX_REFUSAL: usize = 1024;

/// Brings files to this node, and pins them.
pub(crate) struct Prefetcher {
    pub(crate) frontend: Arc<Frontend>,
    pub(crate) content: Content,
    pub(crate) store: Store,
    /// The bytes that the node can cache.
    pub(crate) capacity: u64,
}

/// Watches an origin for rate limits during one order. The cache hides them: it serves stale content, or breaks a download off.
struct LimitWatch {
    /// `None` for a folder.
    last: Option<Arc<LastRateLimit>>,
    began: tokio::time::Instant,
}

impl LimitWatch {
    fn limit(&self) -> Option<RateLimit> {
        self.last.as_ref()?.since(self.began)
    }

    /// Fails if the origin has limited this node during the order, and notes the pause in `report`.
    fn check(&self, report: &mut Report) -> Result<(), RateLimit> {
        let Some(limit) = self.limit() else { return Ok(()) };
        report.retry_after_s = Some(whole_seconds(limit.pause));
        Err(limit)
    }
}

impl Prefetcher {
    /// Reads a file as a client would, but no faster than the disk keeps it. A file whose pin is refused is still fetched.
    pub(super) async fn prefetch(
        &self,
        file: &FileRequest,
        pin_time: Option<Duration>,
        report: &mut Report,
        reports: &mpsc::Sender<Report>,
    ) -> Result<(), BoxError> {
        // A drive that is loading may have the file, and takes no chunks yet.
        self.store.loaded().await;
        let _prefetching = self.store.prefetching();
        let mut headers = HeaderMap::new();
        for (name, value) in file.headers.lines().filter_map(|line| line.split_once(':')) {
            headers.try_append(name.parse::<HeaderName>()?, value.trim().parse()?)?;
        }
        let watch = self.watch_limits(&file.path);
        let (mut redirects, uri, reply) = self.open(file.path.parse()?, &headers, &watch, report).await?;
        let length = reply.headers().typed_get().map(|ContentLength(length)| length);
        report.length = length.unwrap_or_default();
        if !is_copy(&reply) && length != Some(0) {
            let text = "it is a folder, or it is uncacheable; `curl -v` shows why in Cache-Status";
            return Err(format!("{UNCACHEABLE}: {text}").into());
        }
        let is_own_folder =
            file.path.split('/').nth(1).is_some_and(|origin| self.frontend.files.is_folder(origin));
        if is_own_folder {
            (report.done, report.is_pinned) = (report.length, pin_time.is_some());
            return Ok(());
        }
        let share = self.share(&uri, &headers, report.length).await?;
        if let Some(share) = &share {
            (report.length, report.is_share) = (bytes_in(share), true);
        }
        if report.length > self.capacity {
            return Err("it is larger than the cache: raise `capacity` in [content]".into());
        }
        report.capacity = Some(self.capacity);
        // Keeps the beginning of the file while the rest arrives.
        let _early =
            if pin_time.is_some() { self.reserve(&uri, &headers, share.as_deref()).await } else { Ok(None) };
        match share.as_ref().filter(|_| Some(report.length) != length) {
            // Only a reader of all slices can check their digest.
            Some(share)
                if Sha256::of(reply.headers()).is_some()
                    && share.first().is_some_and(|first| first.start == 0) =>
            {
                self.drain(reply, &watch, report, reports).await?;
                report.done = report.length;
            }
            Some(share) => {
                let tag = reply.into_parts().0.headers.remove(header::ETAG);
                for slice in share {
                    let reply = self.open_slice(&uri, &headers, slice, tag.as_ref(), &watch, report).await?;
                    self.drain(reply, &watch, report, reports).await?;
                }
            }
            None => self.drain(reply, &watch, report, reports).await?,
        }
        let Some(time) = pin_time else { return Ok(()) };
        let pinned = async {
            match report.done {
                0 if report.is_share => {}
                0 => redirects.push(uri),
                _ => self.pin(&uri, &headers, share.as_deref(), time).await?,
            }
            self.pin_records(&redirects, &headers, time).await
        }
        .await;
        report.is_pinned = pinned.is_ok();
        pinned.map_err(|error| format!("it is fetched, but not pinned: {error}").into())
    }

    fn watch_limits(&self, path: &str) -> LimitWatch {
        let last = self.frontend.web_request(path).map(|request| request.last_rate_limit());
        LimitWatch { last, began: tokio::time::Instant::now() }
    }

    /// Returns the slices that this node owns of a file with `length` bytes. `None` unless the file is pooled.
    async fn share(
        &self,
        uri: &Uri,
        headers: &HeaderMap,
        length: u64,
    ) -> Result<Option<Vec<Range<u64>>>, BoxError> {
        let placement = match self.frontend.web_request_with(&uri.to_string(), headers.clone()) {
            // Each node keeps its own copy of an index.
            Some(request) if self.frontend.web.is_index(&request).await => None,
            Some(request) => self.frontend.web.placement(&request),
            None => {
                let object = self.current_object(uri).await?;
                self.content.routes().and_then(|routes| routes.placement(&object.name))
            }
        };
        match placement.filter(|_| length > 0) {
            Some(_) if length > MAX_POOLED => Err("it is too large for a pool".into()),
            placement => Ok(placement.map(|placement| placement.owned(length).collect())),
        }
    }

    /// Returns the reply with one slice of the version that has the ETag `tag`.
    async fn open_slice(
        &self,
        uri: &Uri,
        headers: &HeaderMap,
        slice: &Range<u64>,
        tag: Option<&HeaderValue>,
        watch: &LimitWatch,
        report: &mut Report,
    ) -> Result<Response, BoxError> {
        let mut headers = headers.clone();
        headers.typed_insert(headers::Range::bytes(slice.clone())?);
        let reply = self.request(uri, headers, watch, report).await?;
        match reply.status() {
            StatusCode::PARTIAL_CONTENT if reply.headers().get(header::ETAG) == tag => Ok(reply),
            StatusCode::PARTIAL_CONTENT => Err("it has changed meanwhile; try again".into()),
            status => Err(format!("`pool_disks` needs ranges, but the origin answers {status}").into()),
        }
    }

    async fn drain(
        &self,
        reply: Response,
        watch: &LimitWatch,
        report: &mut Report,
        reports: &mpsc::Sender<Report>,
    ) -> Result<(), BoxError> {
        let (mut body, mut next) = (reply.into_body().into_data_stream(), Instant::now());
        while let Some(data) = body.next().await {
            if data.is_err() {
                watch.check(report)?;
            }
            report.done += data?.len() as u64;
            self.store.caught_up().await;
            if Instant::now() >= next && report.done != report.length {
                reports.send(report.clone()).await?;
                next = Instant::now() + PAUSE;
            }
        }
        Ok(())
    }

    /// Returns the URLs that redirect to a file, the file's own URL, and its reply.
    async fn open(
        &self,
        mut uri: Uri,
        headers: &HeaderMap,
        watch: &LimitWatch,
        report: &mut Report,
    ) -> Result<(Vec<Uri>, Uri, Response), BoxError> {
        let mut redirects = Vec::new();
        for _ in 0..MAX_REDIRECTS {
            let reply = self.request(&uri, headers.clone(), watch, report).await?;
            if reply.status() == StatusCode::OK {
                return Ok((redirects, uri, reply));
            }
            let Some(place) = reply.headers().get(header::LOCATION) else {
                return Err(refusal(reply).await);
            };
            let place = place.to_str()?;
            redirects.push(uri);
            uri = place
                .strip_prefix("http://localhost")
                .filter(|path| path.starts_with('/'))
                .unwrap_or(place)
                .parse()?;
            if let Some(host) = uri.host() {
                return Err(format!(
                    "the origin redirects to {host}: if that host has its files, add it to `follow`"
                )
                .into());
            }
        }
        Err("the origin redirects too often".into())
    }

    /// Sends a `GET` as a client would. Fails if the origin is unavailable, and notes in `report` that this may pass.
    async fn request(
        &self,
        uri: &Uri,
        headers: HeaderMap,
        watch: &LimitWatch,
        report: &mut Report,
    ) -> Result<Response, BoxError> {
        let mut request = Request::get(uri).extension(Prefetch).body(Body::empty())?;
        *request.headers_mut() = headers;
        let reply = self.frontend.answer(None, THIS_NODE, request).await;
        let outcome = reply.extensions().get::<Outcome>().copied();
        let has_wrong_digest = outcome == Some(Outcome::Bypass(Reason::Inconsistent));
        if decision::is_unavailable(reply.status()) && !has_wrong_digest {
            // The reply lacks the pause if a registry's token server has asked for it.
            let pause = retry_after(reply.headers(), SystemTime::now()).or_else(|| watch.limit()?.pause);
            report.retry_after_s = Some(whole_seconds(pause));
            return Err(refusal(reply).await);
        }
        if matches!(outcome, Some(Outcome::Stale(_) | Outcome::Bypass(Reason::Unreadable))) {
            watch.check(report)?;
        }
        Ok(reply)
    }
}

/// Returns the error for a reply that lacks the file.
async fn refusal(reply: Response) -> BoxError {
    let (head, body) = reply.into_parts();
    let text = to_bytes(body, MAX_REFUSAL).await.unwrap_or_default();
    crate::reply::refusal(head.status, &head.headers, &String::from_utf8_lossy(&text)).into()
}

/// Rounds a pause up to seconds. No pause is 0.
fn whole_seconds(pause: Option<Duration>) -> u64 {
    pause.unwrap_or_default().as_secs_f64().ceil() as u64
}
