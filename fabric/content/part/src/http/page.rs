//! Rewrites the links of a page, such as a package index, on its way to the client. This node and its peers cache the origin's unmodified page.

use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::http::{HeaderValue, Method, StatusCode, header};
use fabric_web::fields;
use fabric_web::links::{Links, Rewriter};
use fabric_web::page::{Coding, Page};
use fabric_web::sha256::REPR_DIGEST;
use futures_util::{Stream, TryFutureExt as _, TryStreamExt as _, stream};
use node_budget::{Budget, Lane, Permit, Priority, limit};
use node_part::BoxError;
use tokio::time::timeout;

use super::message::fetched::PeerResponse;
use super::request::ClientRequest;

/// The memory of a gzip encoder with its buffers. If the budget lacks it, a page is sent uncompressed.
const ENCODER_BYTES: u64 = 512 << 10;
/// Memory for a gzip decoder with its buffers, and for one piece of rewritten output. If the budget lacks it, the response waits for it.
const DECODER_BYTES: u64 = 256 << 10;
/// Maximum number of pages that are decompressed at a time while the memory budget is used up.
const LANE_SLOTS: usize = 16;
/// Page decoders may take `1 / LANE_DIVISOR` of the memory budget, so that slow readers leave the rest to downloads.
const LANE_DIVISOR: u64 = 4;
/// A page fails after waiting this long for the memory of its decoder.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(15);
static GZIP: HeaderValue = HeaderValue::from_static("gzip");

/// Returns the lane in which pages wait for the memory of their decoders.
pub(super) fn decoder_lane(budget: &Budget) -> Lane {
    Lane::new(budget, limit::scaled_len(LANE_SLOTS)).with_share(budget.capacity() / LANE_DIVISOR)
}

async fn decoder_memory(decoders: &Lane) -> Result<Permit, BoxError> {
    let permit = timeout(MEMORY_TIMEOUT, decoders.acquire(DECODER_BYTES)).await;
    Ok(permit.or(Err("slow readers hold all memory for compressed pages; raise `buffers` in [node]"))?)
}

/// The rewriting of the response to one request for a page.
pub(super) struct Rewrite {
    client_accepts_gzip: bool,
}

impl Rewrite {
    /// Changes a request for a page so that it asks for the whole body, compressed with gzip. One cached object then serves all clients.
    ///
    /// Returns `None`, and changes nothing, if the request is not for a page or wants the origin's unmodified page.
    pub(super) fn prepare(request: &mut ClientRequest) -> Option<Self> {
        if request.wants_original || !request.http.is_page() {
            return None;
        }
        let client_accepts_gzip = fields::accepts(&request.http.headers, header::ACCEPT_ENCODING, &GZIP);
        // Request gzip, except for a signed request that does not accept it. AWS clients sign `Accept-Encoding: identity`, so changing that header
        // would break the signature.
        let asks_for_gzip = client_accepts_gzip || !request.http.is_signed();
        let encoding = if asks_for_gzip { GZIP.clone() } else { HeaderValue::from_static("identity") };
        request.http.headers.insert(header::ACCEPT_ENCODING, encoding);
        request.http.headers.remove(header::RANGE);
        request.caller.ask_for_whole_body();
        Some(Self { client_accepts_gzip })
    }

    /// Rewrites the page in a 200 response. Also decompresses a gzip response of any status if the client does not accept gzip.
    /// A changed response keeps its `ETag` and `Last-Modified`, but loses `Content-Length`, `Accept-Ranges` and `Repr-Digest`.
    pub(super) fn apply(self, request: &ClientRequest, answer: &mut PeerResponse, decoders: &Lane) {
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
        // Reserve for the encoder and the decoder at once, so that a page never holds one reservation while it waits for the other.
        let mut encoder_memory = None;
        if is_gzip && self.client_accepts_gzip {
            encoder_memory = decoders.try_reserve(ENCODER_BYTES + DECODER_BYTES, Priority::Speed);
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
        let (body, decoders) = (std::mem::take(response.body_mut()), decoders.clone());
        let pieces = async move {
            let decoder_memory =
                if coding == Coding::Gunzip { Some(decoder_memory(&decoders).await?) } else { None };
            let hold_memory = move |_: &_| {
                let _held = (&decoder_memory, &encoder_memory);
            };
            Ok::<_, BoxError>(rewritten(body, Page::new(rewriter, coding)).inspect_ok(hold_memory))
        };
        *response.body_mut() = Body::from_stream(pieces.try_flatten_stream());
        facts.may_be_rewritten = true;
    }
}

fn rewriter(ClientRequest { http, origin, .. }: &ClientRequest) -> Option<Rewriter> {
    if !http.has_links() {
        return Rewriter::new(Vec::new(), &http.rules.drop_keys);
    }
    let links = Links {
        origin: &origin.server.as_ref()?.place,
        rules: &http.rules,
        node: &http.node,
        front: &http.front,
    };
    links.rewriter(links.resolve(&http.path).0)
}

fn rewritten(body: Body, page: Page) -> impl Stream<Item = Result<Vec<u8>, BoxError>> {
    stream::try_unfold(Some((body.into_data_stream(), page)), |state| async move {
        let Some((mut input, mut page)) = state else { return Ok(None) };
        // Yield between pieces, because a large page takes long to rewrite and other connections share the thread.
        if !page.needs_input() {
            tokio::task::yield_now().await;
        }
        loop {
            if let Some(piece) = page.next_piece()? {
                return Ok(Some((piece, Some((input, page)))));
            }
            match input.try_next().await? {
                Some(data) => page.push(data),
                None => return Ok(Some((page.finish()?, None))),
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stalled_pages_take_a_quarter_of_the_budget_and_a_further_one_fails() {
        let budget = Budget::new(32 << 20);
        let decoders = decoder_lane(&budget);
        let mut stalled: Vec<_> = std::iter::from_fn(|| decoders.try_acquire(DECODER_BYTES)).collect();
        assert_eq!(budget.used(), 8 << 20);
        assert!(decoder_memory(&decoders).await.is_err());
        stalled.pop();
        assert!(decoder_memory(&decoders).await.is_ok());
    }
}
