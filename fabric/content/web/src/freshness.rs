//! How long public content is served without the origin (RFC 9111, section 4.2). It needs `honor_max_age`.
//!
//! An [immutable] URL stays a hit after its TTL, and is then revalidated in the background, as with `stale-while-revalidate` (RFC 5861).
//! A file that the operator has [declared](immutable::is_declared) immutable is not revalidated until its lifetime ends.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use http::StatusCode;
use http::header::{self, HeaderMap};
use prost::Message;

use crate::fields::{self, MUST_REVALIDATE, has_directive};
use crate::{Record, Request, immutable};

/// Maximum time after which a request causes a revalidation, so that a withdrawn package disappears.
pub const MAX_TTL: Duration = Duration::from_secs(3600);

/// The age and the remaining lifetime of a response at one moment. Records store it, and peers send it.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Freshness {
    /// The moment, in milliseconds since 1970.
    #[prost(uint64, tag = "1")]
    at_ms: u64,
    #[prost(uint64, tag = "2")]
    age_ms: u64,
    /// The time until a revalidation is due.
    #[prost(uint64, tag = "3")]
    ttl_ms: u64,
    /// The further time for which an immutable URL is a hit, or for which `stale-if-error` holds.
    #[prost(uint64, tag = "4")]
    stale_ms: u64,
    /// The time since a node last had a response of the origin.
    #[prost(uint64, tag = "5")]
    unconfirmed_ms: u64,
    /// Whether `ignore_no_store` may have removed a `Cache-Control` that forbids this lifetime.
    #[prost(bool, tag = "6")]
    needs_ignore_no_store: bool,
}

impl Freshness {
    /// Returns the freshness that the origin's `response` gives a record. Anybody must be able to get that response.
    /// `sent` is a time before its request was sent.
    pub fn of(request: &Request, record: &Record, response: &HeaderMap, sent: SystemTime) -> Option<Self> {
        // Without the setting, only an outage needs to know when these directives end.
        if !request.rules.honor_max_age && !has_directive(&record.headers, &["s-maxage", "stale-if-error"]) {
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
        let is_immutable = is_content && (is_manifest || immutable::is_immutable(request));
        let age = fields::age(response);
        let stated = fields::lifetime(control);
        // An immutable URL outlasts an outage in any case. The further time would make it a hit, even if it is a 404.
        let stale_if_error = if is_manifest || immutable::is_immutable(request) {
            Duration::ZERO
        } else {
            fields::stale_if_error(control)
        };
        let left = match stated {
            None if is_immutable => MAX_TTL,
            None | Some(Duration::ZERO) if stale_if_error.is_zero() => return None,
            stated => stated.unwrap_or_default().saturating_sub(age),
        };
        let lifetime = if !stale_if_error.is_zero() {
            (stated.unwrap_or_default() + stale_if_error).saturating_sub(age)
        } else if !is_immutable || !request.rules.honor_max_age {
            left.min(MAX_TTL)
        } else if has_directive(control, &MUST_REVALIDATE) {
            left.min(request.rules.immutable_lifetime)
        } else {
            request.rules.immutable_lifetime
        };
        let ttl = left.min(MAX_TTL).min(lifetime);
        let freshness = Self {
            at_ms: millis(sent),
            age_ms: age.as_millis() as u64,
            ttl_ms: ttl.as_millis() as u64,
            stale_ms: (lifetime - ttl).as_millis() as u64,
            unconfirmed_ms: 0,
            needs_ignore_no_store: request.rules.ignore_no_store
                && !control.contains_key(header::CACHE_CONTROL),
        };
        freshness.at(sent)
    }

    /// Returns the freshness that a record gets from its own headers, if a check at `sent` finds it public.
    pub fn after_check(request: &Request, record: &Record, sent: SystemTime) -> Option<Self> {
        Self::of(request, record, &record.headers, sent)
    }

    /// Returns the freshness that is left at a later time. Returns `None` if it has expired, or if the clock was set back.
    pub fn at(self, now: SystemTime) -> Option<Self> {
        let at_ms = millis(now);
        let passed = at_ms.checked_sub(self.at_ms).filter(|passed| *passed < self.lifetime_ms())?;
        Some(Self {
            at_ms,
            age_ms: self.age_ms.saturating_add(passed),
            ttl_ms: self.ttl_ms.saturating_sub(passed),
            stale_ms: self.stale_ms.min(self.lifetime_ms() - passed),
            unconfirmed_ms: self.unconfirmed_ms.saturating_add(passed),
            ..self
        })
    }

    /// Whether the TTL has passed, so that a hit must start a revalidation in the background.
    pub fn is_due(self) -> bool {
        self.ttl_ms == 0
    }

    /// Whether the lifetime holds for a request. A peer or an earlier configuration may have computed it with other settings.
    pub(crate) fn holds_for(self, request: &Request, record: &Record) -> bool {
        if self.needs_ignore_no_store && !request.rules.ignore_no_store {
            return false;
        }
        if immutable::is_immutable(request) {
            Duration::from_millis(self.unconfirmed_ms) < request.rules.immutable_lifetime
        } else {
            // Only an immutable URL may have a TTL that the origin has not stated.
            !self.is_due() && fields::lifetime(&record.headers).is_some()
        }
    }

    fn lifetime_ms(self) -> u64 {
        self.ttl_ms.saturating_add(self.stale_ms)
    }

    /// Moves a peer's value to this node's clock. `sent` is a time before the request to the peer.
    pub fn received(self, sent: SystemTime) -> Self {
        Self { at_ms: millis(sent), ..self }
    }

    /// Returns the time since the origin made the response, including the time in other caches.
    pub fn age(self) -> Duration {
        Duration::from_millis(self.age_ms)
    }

    /// Returns the time since a node last had a response of the origin.
    pub fn unconfirmed(self) -> Duration {
        Duration::from_millis(self.unconfirmed_ms)
    }

    /// Whether this value may stay in place of a `newer` one: it ends no later, at least half as much is left, and it needs no further setting.
    pub(crate) fn can_stand_for(self, newer: Self) -> bool {
        /// `Age` counts whole seconds, so the same expiry varies by so much.
        const ROUNDING_MS: u64 = 1000;
        let is_close = |own_ms: u64, newer_ms: u64| {
            let left = self.at_ms.saturating_add(own_ms).saturating_sub(newer.at_ms);
            (newer_ms / 2..=newer_ms.saturating_add(ROUNDING_MS)).contains(&left)
        };
        is_close(self.ttl_ms, newer.ttl_ms)
            && is_close(self.lifetime_ms(), newer.lifetime_ms())
            && (!self.needs_ignore_no_store || newer.needs_ignore_no_store)
    }
}

pub(crate) fn millis(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::fields::tests::headers;
    use crate::record::tests::record;
    use crate::request::tests::request;

    const WEEK_S: u64 = 7 * 24 * 3600;

    fn package(path: &str, immutable_s: u64) -> Request {
        let mut request = request("packages", path, &[]);
        let rules = Arc::make_mut(&mut request.rules);
        rules.honor_max_age = true;
        rules.immutable_lifetime = Duration::from_secs(immutable_s);
        request
    }

    fn freshness(request: &Request, control: &str) -> Option<Freshness> {
        Freshness::of(request, &record(request, &[]), &headers(&[("cache-control", control)]), time(0))
    }

    fn time(seconds: u64) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(seconds)
    }

    #[test]
    fn only_an_immutable_url_outlives_its_ttl() {
        for (path, control, expected) in [
            ("/a-1.0.whl", "max-age=365000000, immutable", Some((3600, WEEK_S))),
            ("/a-1.0.whl", "public", Some((3600, WEEK_S))),
            ("/a-1.0.whl", "max-age=300", Some((300, WEEK_S))),
            ("/a-1.0.whl", "max-age=9000, must-revalidate", Some((3600, 9000))),
            ("/a-1.0.whl", "max-age=0", None),
            ("/a-1.0.whl", "no-cache", None),
            ("/simple/a/", "max-age=365000000, immutable", Some((3600, 3600))),
        ] {
            let seconds = |left: Freshness| (left.ttl_ms / 1000, left.lifetime_ms() / 1000);
            assert_eq!(
                freshness(&package(path, WEEK_S), control).map(seconds),
                expected,
                "{path}: {control}"
            );
        }
    }

    #[test]
    fn stale_if_error_lasts_beyond_the_ttl_and_gives_no_hit() {
        let request = package("/simple/a/", WEEK_S);
        let control = "max-age=60, stale-if-error=9000";
        let record = record(&request, &[("cache-control", control)]);
        let holds =
            |seconds| Some(freshness(&request, control)?.at(time(seconds))?.holds_for(&request, &record));
        assert_eq!([59, 60, 9059, 9060].map(holds), [Some(true), Some(false), Some(false), None]);
        assert!(freshness(&request, "stale-if-error=9000").unwrap().is_due());
        assert_eq!(freshness(&request, "no-cache, stale-if-error=9000"), None);
    }

    #[test]
    fn stale_if_error_does_not_prolong_the_404_of_a_release() {
        let request = package("/a-1.0.whl", WEEK_S);
        let mut record = Record::clone(&record(&request, &[]));
        record.status = StatusCode::NOT_FOUND;
        let response = headers(&[("cache-control", "max-age=60, stale-if-error=9000")]);
        assert_eq!(Freshness::of(&request, &record, &response, time(0)).unwrap().lifetime_ms(), 60_000);
    }

    #[test]
    fn a_week_passes_once_and_ends_early_with_a_shorter_setting() {
        let own = freshness(&package("/a-1.0.whl", WEEK_S), "public").unwrap();
        let peer = own.at(time(7200)).unwrap().received(time(0));
        assert!(!own.is_due() && peer.is_due());
        assert!(peer.at(time(WEEK_S - 7201)).is_some() && peer.at(time(WEEK_S - 7200)).is_none());
        let holds_for =
            |request| peer.holds_for(&request, &record(&request, &[("cache-control", "max-age=9000")]));
        assert!(holds_for(package("/a-1.0.whl", 7201)));
        assert!(!holds_for(package("/a-1.0.whl", 7200)));
        assert!(!holds_for(package("/latest.whl", WEEK_S)));
    }

    #[test]
    fn a_peer_with_another_clock_gets_only_the_rest_of_a_lifetime() {
        let own = Freshness { at_ms: 100_000, age_ms: 5000, ttl_ms: 60_000, ..Freshness::default() };
        let peer = own.at(time(150)).unwrap().received(time(7));
        assert_eq!(
            [6, 7, 16, 17].map(|now| Some(peer.at(time(now))?.age().as_secs())),
            [None, Some(55), Some(64), None]
        );
    }

    #[test]
    fn a_record_is_renewed_after_half_its_lifetime_or_for_a_shorter_one() {
        let of =
            |at: u64, ttl: u64| Freshness { at_ms: at * 1000, ttl_ms: ttl * 1000, ..Freshness::default() };
        assert_eq!(
            [of(29, 60), of(31, 60), of(1, 10)].map(|newer| of(0, 60).can_stand_for(newer)),
            [true, false, false]
        );
    }
}
