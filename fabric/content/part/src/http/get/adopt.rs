//! Takes a body that a peer sends by name. It fills the cache at once, and the client gets none of it before this node has authorized it.
//!
//! So the levels of a distribution tree revalidate at the same time, and not one after the other.

use std::sync::Arc;

use axum::http::HeaderValue;
use fabric_content::FetchedFrom;
use fabric_content::read::reserve_transfer;
use fabric_web::decision::{self, Coverage, Plan};
use fabric_web::outcome::{self, CACHE_STATUS};
use fabric_web::{Outcome, Part, Reason, Record, fields};

use super::serve::{Allowed, Answer, Found, Get};
use crate::http::body::reader::BodyReader;
use crate::http::caller::ByName;
use crate::http::message::fetched::{Fetched, PeerFacts};

/// A peer's body that is arriving, and is withheld from the client.
pub(super) struct Withheld {
    reader: BodyReader,
    /// Whether other sources must send some of the bytes.
    is_incomplete: bool,
    from: FetchedFrom,
    /// The peer's members of `Cache-Status`.
    cache_status: Vec<HeaderValue>,
}

impl Get<'_> {
    /// Whether a miss gains from a body by name. Otherwise the peer revalidates.
    pub(super) fn takes_by_name(self) -> bool {
        let Self { cache, request, .. } = self;
        // Only a node with the origin knows its rules. A client with a cache of its own probably gets a 304.
        request.site.server.is_some()
            && !fields::revalidates(&request.http.headers)
            && !cache.records.may_be_outdated_at_peers(&request.http.key)
    }

    /// Whether a response comes from a peer's cache, and may be older than a purge of its URL at this node.
    pub(super) fn predates_purge(self, fetched: &Fetched) -> bool {
        let Self { cache, request, .. } = self;
        let Fetched { response, from, facts, .. } = fetched;
        matches!(from, FetchedFrom::Node(_))
            && (facts.record.is_some() || outcome::is_unconfirmed(response.headers()))
            && cache.records.purges.outdates_peer(&request.http.key, facts.freshness, request.began)
    }

    /// Returns a peer's record by this node's rules and clock.
    fn received_record(self, facts: &PeerFacts) -> Option<Record> {
        let request = self.request;
        let mut record = Record::clone(facts.record.as_ref()?).adopted_by(&request.http)?;
        record.freshness = facts.freshness.map(|left| left.received(request.arrival()));
        record.confirmations.receive(request.arrival());
        Some(record)
    }

    /// Returns a peer's record if it makes a `HEAD` a hit. It is not stored, because peers would take this node for a holder.
    pub(super) async fn borrow_record(self, fetched: Fetched) -> Option<Found> {
        let http = &self.request.http;
        // This node's own record may be the newer one.
        if self.cache.records.lookup(http).await.is_some() || self.predates_purge(&fetched) {
            return None;
        }
        let selection = decision::select(http, &Arc::new(self.received_record(&fetched.facts)?))?;
        let found = self.found(selection, Coverage::Complete.into());
        (decision::plan(http, &found.cached) == Plan::Hit).then_some(found)
    }

    /// Caches the record of a response that comes by name, and begins to receive its body. Returns `None` if this node cannot use them.
    pub(super) async fn adopt(self, fetched: Fetched, asked: ByName) -> Option<(Found, Withheld)> {
        let Self { cache, request, .. } = self;
        let http = &request.http;
        let known = cache.records.lookup(&request.http).await;
        let predates_purge = self.predates_purge(&fetched);
        if predates_purge && asked == ByName::Any {
            return None;
        }
        let Fetched { ref response, ref facts, from, .. } = fetched;
        let record = self.received_record(facts)?;
        // A peer may continue the download of a former version. Only its grant then has the record.
        let is_current =
            known.is_none() && !predates_purge || asked == ByName::Any || asked != request.caller.by_name();
        let record = match known {
            // This node may have seen a refusal that the peer has not.
            Some(known) if known.body == record.body => known,
            // Either version may be the newer one.
            Some(_) if asked == ByName::Any => return None,
            _ => Arc::new(record),
        };
        let selection = decision::select(http, &record)?;
        let part = Part::of(response.status(), response.headers()).ok()?;
        if (&part.body, &part.range) != (&record.body, &selection.range) {
            return None;
        }
        let memory = reserve_transfer(cache.content.budget(), &part.range)?;
        let cache_status = response.headers().get_all(CACHE_STATUS).iter().cloned().collect();
        let coverage = if facts.cached_end.is_some() { Coverage::Start } else { Coverage::Complete };
        let is_incomplete = request.is_incomplete(&fetched);
        let reader = BodyReader::follow(cache, request, &selection, fetched, memory);
        // The record comes second, so that a reader who finds it also finds the transfer.
        if is_current {
            cache.records.insert_in(Some(request.keep(&record, from)), http, &record, request.began).await;
        }
        Some((self.found(selection, coverage.into()), Withheld { reader, is_incomplete, from, cache_status }))
    }

    /// Gives the client a withheld body.
    pub(super) async fn release(self, withheld: Withheld, allowed: Allowed, miss: Reason) -> Answer {
        let Withheld { mut reader, is_incomplete, from, cache_status } = withheld;
        if let Err(error) = reader.secure(is_incomplete).await {
            drop(reader);
            return self.serve_unreadable(error).await;
        }
        let Allowed { selection, mut headers, outcome, facts } = allowed;
        // A further node would take the peer's `hit` for a response that the origin has not confirmed.
        if !self.request.caller.is_peer() || outcome != Outcome::Revalidated {
            for member in cache_status {
                headers.append(CACHE_STATUS, member);
            }
        }
        let outcome = if matches!(outcome, Outcome::Stale(_)) { outcome } else { Outcome::Miss(miss) };
        let mut served =
            self.respond(&selection, selection.status(), headers, (from, reader.body(None)), outcome);
        served.facts = PeerFacts { stripe: served.facts.stripe, ..facts };
        Ok(served)
    }
}
