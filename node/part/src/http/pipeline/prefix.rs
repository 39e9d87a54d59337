//! Buffers the start of a body that waits for its turn.

use std::future::pending;

use axum::body::{Body, Bytes, HttpBody as _};
use axum::response::Response;
use futures_util::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use hyper::body::Frame;
use hyper::header;

use crate::http::{BUFFER_BYTES, OnDemand};

/// A response, and the part of its body that has been read.
pub(super) struct Prefix {
    response: Response,
    /// The length that the body reported before it was read.
    length: Option<u64>,
    /// A copy of the first frames, up to [`BUFFER_BYTES`]. The frames themselves may hold larger buffers.
    bytes: Vec<u8>,
    /// The frame behind `bytes`, if it is too long or has trailers.
    next: Option<Frame<Bytes>>,
}

impl Prefix {
    pub(super) fn new(response: Response) -> Self {
        let length = response.body().size_hint().exact();
        Self { response, length, bytes: Vec::new(), next: None }
    }

    /// Reads the whole body, and drops its source. Never returns if the body does not fit, or is [`OnDemand`]. Cancelling it loses
    /// no bytes.
    pub(super) async fn read_to_end(&mut self) -> Result<(), axum::Error> {
        if self.response.extensions().get::<OnDemand>().is_some() {
            return pending().await;
        }
        while let Some(frame) = self.response.body_mut().frame().await {
            let frame = frame?;
            if let Some(data) = frame.data_ref()
                && self.bytes.len() + data.len() <= BUFFER_BYTES
            {
                self.bytes.extend_from_slice(data);
            } else {
                self.next = Some(frame);
                return pending().await;
            }
        }
        *self.response.body_mut() = Body::empty();
        Ok(())
    }

    /// Returns the response with all of its body.
    pub(super) fn into_response(self) -> Response {
        let Self { mut response, length, bytes, next } = self;
        if bytes.is_empty() && next.is_none() {
            return response;
        }
        if let Some(length) = length {
            response.headers_mut().entry(header::CONTENT_LENGTH).or_insert(length.into());
        }
        let frames = std::iter::once(Frame::data(Bytes::from(bytes))).chain(next);
        let start = stream::iter(frames.map(Ok::<_, axum::Error>));
        response.map(|rest| Body::new(StreamBody::new(start.chain(BodyStream::new(rest)))))
    }
}

#[cfg(test)]
mod tests {
    use axum::body::to_bytes;
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_body_stays_the_same_whether_it_fits_or_not() {
        for length in [0, 1, BUFFER_BYTES, BUFFER_BYTES + 1, 3 * BUFFER_BYTES] {
            let mut sent = vec![0; length];
            fastrand::Rng::with_seed(1).fill(&mut sent);
            let frames = Vec::from_iter(sent.chunks(1000).map(|chunk| Ok::<_, axum::Error>(chunk.to_vec())));
            let mut prefix = Prefix::new(Response::new(Body::from_stream(stream::iter(frames))));
            assert_eq!(prefix.read_to_end().now_or_never().is_some(), length <= BUFFER_BYTES);
            let received = to_bytes(prefix.into_response().into_body(), usize::MAX).await.unwrap();
            assert!(received == sent, "{length} bytes");
        }
    }

    #[test]
    fn a_body_on_demand_is_not_read() {
        let response = Response::builder().extension(OnDemand(1)).body(Body::from("a")).unwrap();
        let mut prefix = Prefix::new(response);
        assert!(prefix.read_to_end().now_or_never().is_none());
        assert!(prefix.bytes.is_empty());
    }
}
