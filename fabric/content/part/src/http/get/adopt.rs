//! Receives a body that a peer sends *by name*: from its cache, without asking the origin whether the client may read it. The body fills this node's
//! cache at once, but the client gets none of it until this node has a permission for that client.
//!
//! All levels of a distribution tree can therefore revalidate at the same time, and not one after the other.

use std::sync::Arc;

use axum::http::Method;
use fabric_content::FetchedFrom;
use fabric_content::read::reserve_transfer;
use fabric_web::decision::{self, Coverage};
use fabric_web::outcome::{self, CACHE_STATUS};
use fabric_web::proof::{self, Proof};
use fabric_web::{Outcome, Part, Record};

use super::fetch::Fetch;
use super::respond::ArrivingBody;
use super::revalidate::Candidate;
use crate::http::cache::Cache;
use crate::http::caller::ByName;
use crate::http::message::fetched::Fetched;
use crate::http::request::ClientRequest;
use crate::http::slices;

/// Whether a response comes from a peer's cache, and may be older than a purge of its URL at this node.
pub(super) fn predates_purge(cache: &Cache, request: &ClientRequest, fetched: &Fetched) -> bool {
    let Fetched { response, from, facts, .. } = fetched;
    matches!(from, FetchedFrom::Node(_))
        && (facts.is_by_name() || outcome::is_unconfirmed(response.headers()))
        && cache.records.purges.outdates_peer(&request.http.key, facts.freshness, request.began.into_std())
}

/// Caches the record that a peer has `sent`, and begins to receive its body. For a `HEAD`, the record is used but not cached.
/// Returns `None` if this node cannot use the response. The caller then repeats the request with [`ByName::Never`].
pub(super) async fn candidate(
    cache: &Arc<Cache>,
    request: &Arc<ClientRequest>,
    fetched: Fetched,
    sent: &Record,
    fetch: &Fetch,
) -> Option<Candidate> {
    let http = &request.http;
    let known = cache.records.lookup(http).await;
    let predates_purge = predates_purge(cache, request, &fetched);
    let takes_any_version = fetch.by_name == ByName::Any;
    if predates_purge && takes_any_version {
        return None;
    }
    // Apply this node's rules to the peer's record, and convert its times to this node's clock.
    let mut record = sent.clone().adopted_by(http)?;
    let max_age = cache.records.write_times.max_age(
        http,
        request.listed(fetched.response.headers()),
        request.began.into_std(),
    );
    let freshness = fetched.facts.freshness.filter(|left| left.unconfirmed() < max_age);
    record.freshness = freshness.map(|left| left.received(request.arrival()));
    record.confirmations.receive(request.arrival(), max_age);
    // A continued download may be of an old version. Store its record only if the URL has none and no purge outdates it.
    let is_current = !fetch.is_continuation || known.is_none() && !predates_purge;
    let record = match known {
        // For a `HEAD`, reject the peer's record, because this node's own may be newer.
        Some(_) if http.method == Method::HEAD => return None,
        // For the same body, prefer this node's record, because it may reflect a refusal that the peer has not seen.
        Some(known) if known.body == record.body => known,
        // The peer chose the version, and it differs from the one cached here. Reject it, because it may be the older of the two.
        Some(_) if takes_any_version => return None,
        _ => Arc::new(record),
    };
    let selection = decision::select(http, &record)?;
    if http.method == Method::HEAD {
        // Use the record only if it gives a hit that needs no background revalidation. Do not store it, because peers would then assume that this
        // node has the body.
        let entry = cache.access.entry(request, selection, Coverage::Complete.into());
        let is_hit = proof::for_hit(http, &entry.cached).is_some_and(|proof| proof != Proof::Immutable);
        return is_hit.then(|| entry.into());
    }
    let part = Part::of(fetched.response.status(), fetched.response.headers()).ok()?;
    if (&part.body, &part.range) != (&record.body, &selection.range) {
        return None;
    }
    let memory = reserve_transfer(cache.content.budget(), &part.range)?;
    let coverage = if fetched.facts.cached_end.is_some() { Coverage::Start } else { Coverage::Complete };
    let keep = slices::keep(request, &record, fetched.from);
    let cache_status = fetched.response.headers().get_all(CACHE_STATUS).iter().cloned().collect();
    let body =
        ArrivingBody { cache_status, ..ArrivingBody::follow(cache, request, &selection, fetched, memory) };
    // The record is stored after the transfer has started, so that a reader who finds the record also finds the transfer.
    if is_current {
        cache.records.insert_in(Some(keep), http, &record, request.began).await;
    }
    let entry = cache.access.entry(request, selection, coverage.into());
    Some(Candidate { entry, arriving: Some((Box::new(body), Outcome::Miss(fetch.reason))) })
}
