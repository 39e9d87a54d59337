//! Finds the sources of the [spans](fabric_content::span) that one request reads.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};

use axum::http::{HeaderMap, HeaderValue};
use fabric_content::Route;
use fabric_content::span::{Location, Order};
use fabric_web::{fields, range};

/// The state that the upstream requests of one client's request share.
#[derive(Default)]
pub(super) struct Spans {
    /// Whether this node fetches a span for it. Its parent in the tree may be waiting for those bytes.
    is_fetcher: AtomicBool,
    /// The last range for which the peer of a span was asked.
    asked: Mutex<Option<HeaderValue>>,
}

impl Spans {
    /// Returns the sources of the range in `headers`. `first_byte` is that of the request, if it comes from a client.
    pub(super) async fn locate(
        &self,
        route: &Route,
        headers: &HeaderMap,
        first_byte: Option<u64>,
    ) -> Location {
        let Some(range) = range::requested(headers) else { return Location::default() };
        let is_new_read = first_byte == Some(range.start);
        let mut location = route.locate(range, is_new_read).await;
        if self.is_fetcher.fetch_or(location.order == Order::NoTree, Relaxed) {
            location.order = Order::NoTree;
        }
        location
    }

    /// Notes that a peer is asked. Returns `false` for a repeated range: the response would have the same version, and end as early.
    pub(super) fn is_first_try(&self, headers: &HeaderMap) -> bool {
        let range = fields::range(headers);
        let mut asked = self.asked.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::replace(&mut *asked, range.cloned()).as_ref() != range
    }
}
