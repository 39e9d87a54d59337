//! The progress of the large downloads of a node without peers, for the page. With peers, the routes of the read engine report it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use fabric_content::Content;
use fabric_content::chunk::CHUNK_LEN;
use headers::{ContentLength, HeaderMapExt as _};
use http_body_util::BodyExt as _;
use node_part::report::Transfer;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::request::ClientRequest;
use crate::report::transfer_id;

/// Maximum number of downloads that are watched at a time.
const MAX_DOWNLOADS: usize = 64;

/// The responses whose bodies are arriving from their origins.
pub(crate) struct Downloads {
    content: Content,
    open: Mutex<Vec<Weak<Download>>>,
}

struct Download {
    /// The facts that do not change.
    transfer: Transfer,
    began: Instant,
    position: AtomicU64,
}

impl Downloads {
    pub(super) fn new(content: Content) -> Self {
        Self { content, open: Mutex::default() }
    }

    /// Returns the response of a miss. If it is longer than a chunk, it is listed until its body is dropped.
    pub(super) fn watch(&self, request: &ClientRequest, response: Response) -> Response {
        let Some(ContentLength(length)) = response.headers().typed_get() else { return response };
        if length <= CHUNK_LEN || self.content.routes().is_some_and(|routes| routes.has_peers()) {
            return response;
        }
        let mut open = self.open.lock();
        open.retain(|download| download.strong_count() > 0);
        if open.len() >= MAX_DOWNLOADS {
            return response;
        }
        let id = transfer_id(request.http.key.as_name());
        let transfer = Transfer { id, label: request.label(None), length, ..Transfer::default() };
        let download = Arc::new(Download { transfer, began: Instant::now(), position: AtomicU64::new(0) });
        open.push(Arc::downgrade(&download));
        response.map(|body| {
            Body::new(body.inspect_frame(move |frame| {
                download.position.fetch_add(frame.data_ref().map_or(0, Bytes::len) as u64, Ordering::Relaxed);
            }))
        })
    }

    /// Returns the downloads under way.
    pub(crate) fn transfers(&self) -> Vec<Transfer> {
        let describe = |download: Arc<Download>| {
            let position = download.position.load(Ordering::Relaxed);
            let bytes_per_s = (position as f64 / download.began.elapsed().as_secs_f64().max(1.0)) as u64;
            Transfer { position, bytes_per_s, ..download.transfer.clone() }
        };
        self.open.lock().iter().filter_map(Weak::upgrade).map(describe).collect()
    }
}
