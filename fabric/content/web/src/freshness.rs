//! How long public content is served without the origin (RFC 9111, section 4.2). It needs `honor_max_age`.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::StatusCode;
use http::header::{self, HeaderMap};
use prost::Message;

use crate::fields::{self, has_directive};
use crate::{Record, Request, immutable};

/// Maximum time between two revalidations, so that a withdrawn package disappears.
pub const MAX_TTL: Duration = Duration::from_secs(3600);

/// The age and the remaining lifetime of a response at one moment. Records store it, and peers send it.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Freshness {
    /// The moment, in milliseconds since 1970.
    #[prost(uint64, tag = "1")]
    at_ms: u64,
    #[prost(uint64, tag = "2")]
    age_ms: u64,
    #[prost(uint64, tag = "3")]
    ttl_ms: u64,
}

impl Freshness {
    /// Returns the freshness that the origin's `response` gives a record. Anybody must be able to get that response.
    /// `sent` is a time before its request was sent.
    pub fn of(request: &Request, record: &Record, response: &HeaderMap, sent: SystemTime) -> Option<Self> {
        // Without the setting, only an outage needs to know when `s-maxage` ends.
        if !request.rules.honor_max_age && !has_directive(&record.headers, &["s-maxage"]) {
            return None;
        }
        // A 304 need not repeat the header.
        let control = if response.contains_key(header::CACHE_CONTROL) { response } else { &record.headers };
        if response.contains_key(header::SET_COOKIE) && !has_directive(control, &["public"]) {
            return None;
        }
        // The record of a tag also serves the manifest's digest.
        let is_manifest = request.manifest_of().is_some() && record.body.digest().is_some();
        let is_content =
            record.status == StatusCode::OK || request.rules.is_hub && record.status.is_redirection();
        let age = fields::age(response);
        let ttl = match fields::lifetime(control) {
            Some(lifetime) => lifetime.saturating_sub(age).min(MAX_TTL),
            None if is_content && (is_manifest || immutable::is_immutable(request)) => MAX_TTL,
            None => return None,
        };
        Self { at_ms: millis(sent), age_ms: age.as_millis() as u64, ttl_ms: ttl.as_millis() as u64 }.at(sent)
    }

    /// Returns the freshness that a record gets from its own headers, if a check at `sent` finds it public.
    pub fn after_check(request: &Request, record: &Record, sent: SystemTime) -> Option<Self> {
        Self::of(request, record, &record.headers, sent)
    }

    /// Returns the freshness that is left at a later time. Returns `None` if it has expired, or if the clock was set back.
    pub fn at(self, now: SystemTime) -> Option<Self> {
        let at_ms = millis(now);
        let passed = at_ms.checked_sub(self.at_ms).filter(|passed| *passed < self.ttl_ms)?;
        Some(Self { at_ms, age_ms: self.age_ms.saturating_add(passed), ttl_ms: self.ttl_ms - passed })
    }

    /// Moves a peer's value to this node's clock. `sent` is a time before the request to the peer.
    pub fn received(self, sent: SystemTime) -> Self {
        Self { at_ms: millis(sent), ..self }
    }

    /// Returns the time since the origin made the response, including the time in other caches.
    pub fn age(self) -> Duration {
        Duration::from_millis(self.age_ms)
    }

    /// Whether this value may stay in place of a `newer` one: it ends no later, and at least half as much is left.
    pub(crate) fn can_stand_for(self, newer: Self) -> bool {
        /// `Age` counts whole seconds, so the same expiry varies by so much.
        const ROUNDING_MS: u64 = 1000;
        let left = self.at_ms.saturating_add(self.ttl_ms).saturating_sub(newer.at_ms);
        (newer.ttl_ms / 2..=newer.ttl_ms.saturating_add(ROUNDING_MS)).contains(&left)
    }
}

fn millis(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    fn time(seconds: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(seconds)
    }

    #[test]
    fn a_peer_with_another_clock_gets_only_the_rest_of_a_lifetime() {
        let own = Freshness { at_ms: 100_000, age_ms: 5000, ttl_ms: 60_000 };
        let peer = own.at(time(150)).unwrap().received(time(7));
        assert_eq!(
            [6, 7, 16, 17].map(|now| Some(peer.at(time(now))?.age().as_secs())),
            [None, Some(55), Some(64), None]
        );
    }

    #[test]
    fn a_record_is_renewed_after_half_its_lifetime_or_for_a_shorter_one() {
        let of = |at: u64, ttl: u64| Freshness { at_ms: at * 1000, age_ms: 0, ttl_ms: ttl * 1000 };
        assert_eq!(
            [of(29, 60), of(31, 60), of(1, 10)].map(|newer| of(0, 60).can_stand_for(newer)),
            [true, false, false]
        );
    }
}
