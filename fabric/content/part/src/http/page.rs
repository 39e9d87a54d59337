//! Rewrites an index page on its way to the client. The cache and the peers have it as the origin sent it.

use axum::body::Body;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::Response;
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
use super::request::{ByName, ClientRequest};

/// The memory of a gzip encoder with its buffers.
const ENCODER_BYTES: u64 = 512 << 10;
static GZIP: HeaderValue = HeaderValue::from_static("gzip");

/// Makes a request ask for a response that can be rewritten: the whole page, plain or with gzip.
pub(super) fn prepare(request: &mut ClientRequest) {
    let headers = &mut request.http.headers;
    let accepts_gzip = fields::accepts(headers, header::ACCEPT_ENCODING, &GZIP);
    let encoding = if accepts_gzip { GZIP.clone() } else { HeaderValue::from_static("identity") };
    headers.insert(header::ACCEPT_ENCODING, encoding);
    headers.remove(header::RANGE);
    request.stripe = None;
    request.owner = None;
    request.by_name = ByName::Never;
}

/// Rewrites the page in the answer to a [prepared](prepare) request. It keeps its validators, and loses its length.
pub(super) fn rewrite(request: &ClientRequest, answer: &mut PeerResponse, budget: &Budget) {
    let PeerResponse { response, facts } = answer;
    if response.status() != StatusCode::OK || facts.may_be_rewritten {
        return;
    }
    let Some(rewriter) = rewriter(request) else { return };
    let mut memory = None;
    let coding = match response.headers().get(header::CONTENT_ENCODING) {
        Some(encoding) if encoding != GZIP => return,
        Some(_) if request.http.method != Method::HEAD => {
            memory = budget.try_reserve(ENCODER_BYTES, Priority::Speed);
            if memory.is_some() { Coding::Gzip } else { Coding::Gunzip }
        }
        _ => Coding::Plain,
    };
    drop_headers(response, coding);
    let body = rewritten(std::mem::take(response.body_mut()), Page::new(rewriter, coding));
    *response.body_mut() = holding(body, memory);
    facts.may_be_rewritten = true;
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

/// Removes the headers that describe the origin's bytes.
fn drop_headers(response: &mut Response, coding: Coding) {
    for name in [header::ACCEPT_RANGES, header::CONTENT_LENGTH, REPR_DIGEST] {
        response.headers_mut().remove(name);
    }
    if coding == Coding::Gunzip {
        response.headers_mut().remove(header::CONTENT_ENCODING);
    }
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
