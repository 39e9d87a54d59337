//! Requests the first gap of an entry, and uses that request as its revalidation. So a partly cached range costs one request.
//!
//! The gap's bytes fill the cache at once. As in all other phases, the client gets no byte without a permission.

use std::sync::Arc;

use fabric_content::read::FirstGap;
use fabric_web::decision::{self, Coverage, Probe, Verdict};
use fabric_web::outcome::{self, CACHE_STATUS};
use fabric_web::{Outcome, Reason};

use super::Phase;
use super::lookup::Miss;
use super::respond::ArrivingBody;
use super::revalidate::{Candidate, Probed, ask_origin, conclude, settle};
use crate::http::access::CacheEntry;
use crate::http::body::reader::BodyReader;
use crate::http::cache::Cache;
use crate::http::locator::lookahead;
use crate::http::message::fetched::Fetched;
use crate::http::message::response::discard;
use crate::http::request::ClientRequest;

/// Sends the client's request for the first gap to a peer or the origin, and returns the next phase.
pub(super) async fn fetch(
    cache: &Arc<Cache>,
    request: &Arc<ClientRequest>,
    mut candidate: Candidate,
) -> Phase {
    let http = &request.http;
    let CacheEntry { cached, ranges, .. } = candidate.entry.clone();
    let mut reader = BodyReader::new(cache, request, &cached.selection, ranges.verified, true);
    let Some(gap) = reader.first_gap(candidate.may_widen(request)).await else {
        return recheck(cache, request, candidate).await;
    };
    let is_miss = cached.coverage == Coverage::Nothing;
    if is_miss && !gap.is_widened() {
        return Phase::Lock(Miss::NotCached);
    }
    let outcome = if is_miss { Outcome::Miss(Reason::NotCached) } else { Outcome::Partial };
    let probe = Probe::Gap(gap.range().into());
    let (_, headers) = probe.request(http, &cached.selection.record);
    let mut fetched = match reader.probe(&gap, &headers).await {
        Ok(fetched) => fetched,
        Err(error) => return conclude(cache, request, candidate, Err(error)).await,
    };

    // A peer has answered without the origin. That brings bytes, but no permission.
    if !fetched.evidence(request.arrival()).is_confirmed() {
        let ends_early = fetched.facts.cached_end.is_some_and(|end| end < cached.selection.range.end);
        candidate.arriving = fill(reader, gap, fetched).map(|body| (body, outcome));
        return if ends_early {
            Phase::Revalidate(candidate)
        } else {
            recheck(cache, request, candidate).await
        };
    }

    let verdict =
        decision::judge(http, &cached, probe, fetched.response.status(), fetched.response.headers());
    if let Verdict::Confirmed { .. } = verdict {
        let head = fetched.without_body();
        candidate.arriving = fill(reader, gap, fetched).map(|body| (body, outcome));
        fetched = head;
    } else {
        // Other readers of the gap must not wait for this request any longer.
        drop((gap, reader));
    }
    let result = if let Verdict::Retry(next) = verdict {
        discard(fetched.response).await;
        ask_origin(cache, request, &cached, next).await
    } else {
        Ok(settle(cache, request, &cached, Probed { probe, verdict, fetched }).await)
    };
    conclude(cache, request, candidate, result).await
}

/// Starts to cache the gap. Returns `None` if the response does not have it.
fn fill(mut reader: BodyReader, gap: FirstGap, fetched: Fetched) -> Option<Box<ArrivingBody>> {
    // Pass on a peer's `hit`, so that the next node does not take this response for a confirmed one. A confirmation has its own headers.
    let mut cache_status = Vec::new();
    if outcome::is_unconfirmed(fetched.response.headers()) {
        cache_status.extend(fetched.response.headers().get_all(CACHE_STATUS).iter().cloned());
    }
    let is_filling = reader.fill(gap, fetched);
    is_filling.then(|| Box::new(ArrivingBody { reader, from: None, is_incomplete: true, cache_status }))
}

/// Looks at the cached bytes again. If all of them are there or arriving, a proof may spare the revalidation.
async fn recheck(cache: &Cache, request: &ClientRequest, mut candidate: Candidate) -> Phase {
    let selection = candidate.entry.cached.selection;
    let ranges = cache.locator.locate(request, &selection, lookahead(&selection)).await;
    candidate.entry = cache.access.entry(request, selection, ranges);
    match candidate.entry.cached.coverage {
        Coverage::Complete => Phase::Check(candidate),
        Coverage::Nothing if candidate.arriving.is_none() => Phase::Lock(Miss::NotCached),
        _ => Phase::Revalidate(candidate),
    }
}
