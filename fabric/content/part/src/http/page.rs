//! Rewrites an index page on its way to the client. The cache and the peers have it as the origin sent it.

use axum::body::{Body, HttpBody as _};
use axum::http::{HeaderValue, Method, StatusCode, header};
use bytes::Bytes;
use fabric_web::fields;
use fabric_web::links::{Links, Rewriter};
use fabric_web::page::{Coding, Page};
use fabric_web::sha256::REPR_DIGEST;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use node_budget::{Budget, Priority};
use node_part::BoxError;

use super::message::fetched::PeerResponse;
use super::message::response::holding;
use super::request::ClientRequest;

/// The memory of a gzip encoder with its buffers. If the budget lacks it, a page is sent uncompressed.
const ENCODER_BYTES: u64 = 512 << 10;
static GZIP: HeaderValue = HeaderValue::from_static("gzip");

/// The rewriting of the response to one request for a page.
pub(super) struct Rewrite {
    client_accepts_gzip: bool,
}

impl Rewrite {
    /// Makes the request for a page ask for all of it, with gzip. One cached copy then serves all clients.
    ///
    /// Returns `None` for a request whose response stays as it is.
    pub(super) fn prepare(request: &mut ClientRequest) -> Option<Self> {
        if request.wants_original || !request.http.is_page() {
            return None;
        }
        let client_accepts_gzip = fields::accepts(&request.http.headers, header::ACCEPT_ENCODING, &GZIP);
        // AWS's clients sign `Accept-Encoding: identity`.
        let asks_for_gzip = client_accepts_gzip || !request.http.is_signed();
        let encoding = if asks_for_gzip { GZIP.clone() } else { HeaderValue::from_static("identity") };
        request.http.headers.insert(header::ACCEPT_ENCODING, encoding);
        request.http.headers.remove(header::RANGE);
        request.caller.ask_for_whole_body();
        Some(Self { client_accepts_gzip })
    }

    /// Rewrites a page, and decompresses any response for a client without gzip. It keeps its validators, and loses its length.
    pub(super) fn apply(self, request: &ClientRequest, answer: &mut PeerResponse, budget: &Budget) {
        let PeerResponse { response, facts } = answer;
        let is_gzip = match response.headers().get(header::CONTENT_ENCODING) {
            Some(encoding) if encoding != GZIP => return,
            encoding => encoding.is_some(),
        };
        let rewriter = if response.status() == StatusCode::OK && !facts.may_be_rewritten {
            rewriter(request)
        } else if is_gzip && !self.client_accepts_gzip {
            Rewriter::new(Vec::new(), &[])
        } else {
            None
        };
        let Some(rewriter) = rewriter else { return };
        let mut encoder_memory = None;
        if is_gzip && self.client_accepts_gzip {
            encoder_memory = budget.try_reserve(ENCODER_BYTES, Priority::Speed);
        }
        for name in [header::ACCEPT_RANGES, header::CONTENT_LENGTH, REPR_DIGEST] {
            response.headers_mut().remove(name);
        }
        if encoder_memory.is_none() {
            response.headers_mut().remove(header::CONTENT_ENCODING);
        }
        let has_body = request.http.method != Method::HEAD
            && response.status() != StatusCode::NOT_MODIFIED
            && !response.body().is_end_stream();
        let coding = match (is_gzip && has_body, &encoder_memory) {
            (false, _) => Coding::Plain,
            (true, Some(_)) => Coding::Gzip,
            (true, None) => Coding::Gunzip,
        };
        let body = rewritten(std::mem::take(response.body_mut()), Page::new(rewriter, coding));
        *response.body_mut() = holding(body, encoder_memory);
        facts.may_be_rewritten = true;
    }
}

fn rewriter(ClientRequest { http, site, .. }: &ClientRequest) -> Option<Rewriter> {
    if !http.has_links() {
        return Rewriter::new(Vec::new(), &http.rules.drop_keys);
    }
    let links = Links {
        origin: &site.server.as_ref()?.place,
        rules: &http.rules,
        node: &http.node,
        front: &http.front,
    };
    links.rewriter(links.resolve(&http.path).0)
}

fn rewritten(body: Body, mut page: Page) -> Body {
    let piece_len = page.max_piece_len();
    let split = move |data: Bytes| {
        let starts = (0..data.len()).step_by(piece_len);
        stream::iter(starts).then(move |start| {
            let piece = data.slice(start..data.len().min(start + piece_len));
            async move {
                // A large page takes long to rewrite, and other connections share the thread.
                if start > 0 {
                    tokio::task::yield_now().await;
                }
                Ok::<_, BoxError>(Some(piece))
            }
        })
    };
    let pieces = body.into_data_stream().map_err(BoxError::from).map_ok(split).try_flatten();
    let with_end = pieces.chain(stream::iter([Ok(None)]));
    Body::from_stream(with_end.map(move |piece| Ok::<_, BoxError>(page.rewrite(piece?.as_deref())?)))
}
