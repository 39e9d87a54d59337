//! The body of a client's request, and the fate of its connection if the response does not wait for that body.
//!
//! A client that expects `100 Continue` and gets a final response sends no body. Its next bytes are another request, which must never
//! be relayed as that body. And after any early response, hyper closes the connection if the origin stops reading. So such a response
//! announces the close (RFC 9110, section 10.1.1).

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::http::{HeaderValue, Version, header};
use axum::response::Response;
use bytes::Bytes;
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;

use crate::http::message::response::holding;

/// Watches a request that has a body, or that expects `100 Continue`.
#[derive(Clone)]
pub(super) struct Upload {
    state: Arc<Mutex<State>>,
    expects_continue: bool,
    is_http_1: bool,
    pub(super) has_body: bool,
}

struct State {
    /// `None` once the upload is cancelled, or its reader has left.
    body: Option<Body>,
    progress: Progress,
    /// The task that waits for the next bytes.
    reader: Option<Waker>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// hyper sends `100 Continue` only at the first read, and so never for an empty body. `aws` would then misread the next response.
    Unread,
    Begun,
    Complete,
    /// The client has broken the body off.
    Broken,
}

impl Upload {
    /// Replaces the body of a request with a watched one. Returns `None` if the request is no upload.
    pub(super) fn watch(request: &mut Request) -> Option<Self> {
        let has_body = !request.body().is_end_stream();
        let expects_continue = request.headers().contains_key(header::EXPECT);
        if !has_body && !expects_continue {
            return None;
        }
        let body = Some(std::mem::take(request.body_mut()));
        let state = Arc::new(Mutex::new(State { body, progress: Progress::Unread, reader: None }));
        if has_body {
            *request.body_mut() = Body::new(WatchedBody(Arc::clone(&state)));
        }
        Some(Self { state, expects_continue, is_http_1: request.version() < Version::HTTP_2, has_body })
    }

    /// Whether the client has broken the body off.
    pub(super) fn is_broken(&self) -> bool {
        self.state.lock().progress == Progress::Broken
    }

    /// Lets a response close the connection if it precedes the end of the body. If it also precedes the `100 Continue`, the upload
    /// ends with it.
    pub(super) fn settle(&self, mut response: Response) -> Response {
        let progress = self.state.lock().progress;
        if progress != Progress::Complete && self.is_http_1 {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        if progress != Progress::Unread || !self.expects_continue {
            return response;
        }
        // An earlier error of the request's body would close the connection to the origin, and cut the response.
        response.map(|body| holding(body, CancelOnDrop(Arc::clone(&self.state))))
    }
}

/// Cancels an upload when it is dropped. Its reader then gets an error, and no further bytes.
struct CancelOnDrop(Arc<Mutex<State>>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.body = None;
        if let Some(reader) = state.reader.take() {
            reader.wake();
        }
    }
}

struct WatchedBody(Arc<Mutex<State>>);

impl HttpBody for WatchedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        task: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let State { body, progress, reader } = &mut *self.0.lock();
        let Some(body) = body else {
            return Poll::Ready(Some(Err(axum::Error::new("the response has ended before the upload"))));
        };
        if *progress == Progress::Unread {
            *progress = Progress::Begun;
        }
        *reader = Some(task.waker().clone());
        let frame = ready!(Pin::new(&mut *body).poll_frame(task));
        match &frame {
            Some(Err(_)) => *progress = Progress::Broken,
            Some(Ok(frame)) if frame.is_data() && !body.is_end_stream() => {}
            _ if *progress == Progress::Begun => *progress = Progress::Complete,
            _ => {}
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.0.lock().body.as_ref().is_some_and(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.0.lock().body.as_ref().map(Body::size_hint).unwrap_or_default()
    }
}

impl Drop for WatchedBody {
    /// Tells hyper that nobody reads the rest.
    fn drop(&mut self) {
        self.0.lock().body = None;
    }
}
