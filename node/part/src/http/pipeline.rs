//! Starts pipelined `GET` and `HEAD` requests before their turn (RFC 9112, section 9.3.2).
//!
//! hyper reads the next request only after a response. It still gets every byte, and writes all responses in order. This module
//! looks at the same bytes earlier. When hyper reaches a request that has started already, it gets the response of that start.
//!
//! Looking ahead ends for good at the first request that is not a plain read. Up to there the input consists only of request heads,
//! so nothing here needs to know where a body ends.
//!
//! | module | contents |
//! |---|---|
//! | `input` | the bytes that follow the current request |
//! | `head` | parses a request head, and decides whether it may start early |
//! | `early` | runs a request, and holds its response until its turn |
//! | `prefix` | buffers the start of a waiting body |

mod early;
mod head;
mod input;
mod prefix;

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::response::Response;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::Service;
use hyper::{Method, Request};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, ReadBuf};
use tokio_util::sync::CancellationToken;

use super::streams::Streams;
use crate::limits::Admission;
pub use early::Repeated;
pub(super) use early::{Early, GivenUp};
use input::Input;

/// Maximum number of requests that start behind the current one. apt pipelines ten.
const MAX_EARLY_REQUESTS: usize = 10;

/// How a listener treats pipelined requests of HTTP/1.1. It always answers them in order.
#[derive(Clone, Copy, Debug)]
pub enum Pipelining {
    /// Each request starts after the previous response.
    Sequential,
    /// `GET` and `HEAD` requests start together.
    Concurrent {
        /// Returns how long a response may wait with an unread body. It is then dropped, and its request runs again at its turn.
        max_wait: fn(&Response) -> Duration,
    },
}

/// A request that hyper has not reached yet.
struct Queued {
    head_bytes: usize,
    target: String,
    /// `None` if the request waits for its turn.
    early: Option<Early>,
}

/// The requests of a connection that follow the current one. Dropping it cancels them.
///
/// hyper reads through a [`Reader`]. Call [`Self::advance`] for each request that hyper delivers, and [`Self::look_ahead`] after each
/// poll of hyper's connection, in the same task.
pub(super) struct Pipeline<R> {
    input: Input<R>,
    pipelining: Pipelining,
    client: IpAddr,
    admission: Arc<Admission>,
    /// The path and query of the request that hyper is answering.
    current_target: String,
    /// The first requests of `input`, in order.
    queue: VecDeque<Queued>,
    /// Whether a request was seen behind which nothing may start.
    has_barrier: bool,
    /// Cancelled when an early response is given up. The unfinished requests in the queue then run one after the other.
    give_up: CancellationToken,
}

impl<R: AsyncRead + Unpin> Pipeline<R> {
    pub(super) fn new(reader: R, pipelining: Pipelining, streams: &Streams) -> Self {
        let mut input = Input::new(reader);
        if matches!(pipelining, Pipelining::Sequential) {
            input.stop_recording();
        }
        Self {
            input,
            pipelining,
            client: streams.client,
            admission: Arc::clone(&streams.admission),
            current_target: String::new(),
            queue: VecDeque::new(),
            has_barrier: false,
            give_up: CancellationToken::new(),
        }
    }

    /// Makes `request` the current one. Returns its early start, if it has one.
    pub(super) fn advance(&mut self, request: &Request<Incoming>) -> Option<Early> {
        let Some(head_bytes) = head::length(self.input.recorded()) else {
            self.stop();
            return None;
        };
        self.input.consume(head_bytes);
        head::target(request).clone_into(&mut self.current_target);
        let queued = self.queue.pop_front();
        if !head::is_plain_read(request) || head::may_be_last(request) {
            self.stop();
        }
        let queued = queued?;
        debug_assert_eq!(queued.target, self.current_target);
        queued.early
    }

    /// Cancels the early requests, and starts no more.
    pub(super) fn stop(&mut self) {
        self.input.stop_recording();
        self.queue.clear();
    }

    /// Reads further requests, and starts those that may start.
    pub(super) fn look_ahead<S>(
        &mut self,
        context: &mut Context<'_>,
        http: &http1::Builder,
        service: &Mutex<S>,
    ) where
        S: Service<Request<Incoming>, Response = Response, Error = !, Future: Send + 'static>,
    {
        // hyper itself watches the socket until it has a byte of the next request.
        if self.input.recorded().is_empty() {
            return;
        }
        if self.input.poll_end(context).is_ready() {
            self.stop();
            return;
        }
        if self.give_up.is_cancelled() {
            if !self.queue.is_empty() {
                return;
            }
            self.give_up = CancellationToken::new();
        }
        while !self.has_barrier && self.queue.len() < MAX_EARLY_REQUESTS {
            let Some(queued) = self.start_next(http, service) else { break };
            self.queue.push_back(queued);
        }
    }

    /// Starts the request that follows the queue. Returns `None` if it is incomplete, is no plain read, or exceeds a limit.
    fn start_next<S>(&mut self, http: &http1::Builder, service: &Mutex<S>) -> Option<Queued>
    where
        S: Service<Request<Incoming>, Response = Response, Error = !, Future: Send + 'static>,
    {
        let Pipelining::Concurrent { max_wait } = self.pipelining else { return None };
        let offset: usize = self.queue.iter().map(|queued| queued.head_bytes).sum();
        let bytes = self.input.recorded().get(offset..)?;
        let head_bytes = head::length(bytes)?;
        let place = self.admission.admit_optional(self.client)?;
        let Some(request) = head::parse(http, &bytes[..head_bytes]).filter(head::is_plain_read) else {
            self.has_barrier = true;
            return None;
        };
        self.has_barrier = head::may_be_last(&request);
        let target = head::target(&request).to_owned();
        // A repeated request could take the cache lock of its URL first, and the earlier request would wait for it.
        if target == self.current_target || self.queue.iter().any(|queued| queued.target == target) {
            return Some(Queued { head_bytes, target, early: None });
        }
        let is_head = request.method() == Method::HEAD;
        let response = service.lock().call(request);
        let early = Early::start(response, is_head, max_wait, self.give_up.clone(), place);
        Some(Queued { head_bytes, target, early: Some(early) })
    }
}

/// The side of a [`Pipeline`] from which hyper reads.
pub(super) struct Reader<'a, R>(pub(super) &'a Mutex<Pipeline<R>>);

impl<R: AsyncRead + Unpin> AsyncRead for Reader<'_, R> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.0.lock().input.poll_deliver(context, buffer)
    }
}
