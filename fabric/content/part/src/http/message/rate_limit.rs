//! Recognizes the responses with which an origin limits the rate of requests.

use std::time::Duration;

use axum::http::{HeaderMap, StatusCode};
use fabric_web::decision;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::response::retry_after;
use crate::http::clock::WallClock;

/// A response with status 429, or one that reports an outage and asks for a pause.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the origin answers {status}")]
pub(crate) struct RateLimit {
    status: StatusCode,
    pub(crate) pause: Option<Duration>,
}

impl RateLimit {
    pub(crate) fn of(status: StatusCode, response: &HeaderMap, clock: WallClock) -> Option<Self> {
        if !decision::is_unavailable(status) {
            return None;
        }
        let pause = retry_after(response, clock);
        (status == StatusCode::TOO_MANY_REQUESTS || pause.is_some()).then_some(Self { status, pause })
    }
}

/// The last rate limit that this node has met at one origin.
#[derive(Default)]
pub(crate) struct LastRateLimit(Mutex<Option<(Instant, RateLimit)>>);

impl LastRateLimit {
    pub(crate) fn note(&self, limit: RateLimit) {
        *self.0.lock() = Some((Instant::now(), limit));
    }

    /// Returns the limit, unless the node has met it before `start`.
    pub(crate) fn since(&self, start: Instant) -> Option<RateLimit> {
        let (met, limit) = (*self.0.lock())?;
        (met >= start).then_some(limit)
    }
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderName, HeaderValue};
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// Returns the seconds of the pause, if the response is a rate limit.
    fn pause(status: u16, headers: &[(&'static str, &str)]) -> Option<Option<u64>> {
        let header = |(name, value): &(&'static str, &str)| {
            (HeaderName::from_static(name), HeaderValue::from_str(value).unwrap())
        };
        let headers = headers.iter().map(header).collect();
        let limit = RateLimit::of(status.try_into().unwrap(), &headers, WallClock::SYSTEM)?;
        Some(limit.pause.map(|pause| pause.as_secs()))
    }

    #[test]
    fn an_outage_is_a_rate_limit_only_with_a_pause() {
        assert_eq!([200, 404, 429, 503].map(|status| pause(status, &[])), [None, None, Some(None), None]);
        let with_pause = [200, 404, 429, 503].map(|status| pause(status, &[("retry-after", "7")]));
        assert_eq!(with_pause, [None, None, Some(Some(7)), Some(Some(7))]);
    }

    #[test]
    fn retry_after_has_seconds_or_a_date() {
        for (value, expected) in [
            ("300", Some(300)),
            ("Tue, 14 Nov 2023 22:15:00 GMT", Some(100)),
            ("Tue, 14 Nov 2023 22:00:00 GMT", None),
            ("31536000", Some(3600)),
            ("99999999999999999999999", None),
            ("0", None),
            ("-5", None),
            ("soon", None),
        ] {
            let headers = [("date", "Tue, 14 Nov 2023 22:13:20 GMT"), ("retry-after", value)];
            assert_eq!(pause(429, &headers), Some(expected), "{value}");
        }
    }

    #[test]
    fn rate_limit_names_the_end_of_the_quotas_that_are_spent() {
        for (value, expected) in [
            (r#""resolvers";r=0;t=55"#, Some(55)),
            (r#""api"; t=55"#, Some(55)),
            (r#""minute";r=0;t=20, "hour";r=0;t=900, "day";r=5;t=3000"#, Some(900)),
            (r#""api";r=12;t=55"#, None),
            (r#""api";r=0;t=31536000"#, Some(3600)),
            (r#""api";r=0;t=-1"#, None),
            (r#""api";r=0;limit=5"#, None),
        ] {
            assert_eq!(pause(429, &[("ratelimit", value)]), Some(expected), "{value}");
        }
        let with_both =
            |retry_after| pause(429, &[("ratelimit", "a;r=0;t=55"), ("retry-after", retry_after)]);
        assert_eq!(["7", "soon"].map(with_both), [Some(Some(7)), Some(Some(55))]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn no_header_asks_for_more_than_an_hour(value in r#"([0-9]{1,22}|;t=|;r=|[ -~]){0,12}"#) {
            for name in ["retry-after", "ratelimit"] {
                prop_assert!(pause(429, &[(name, &value)]).unwrap() <= Some(3600));
            }
        }
    }
}
