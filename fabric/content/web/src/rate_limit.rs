//! Recognizes the responses with which an origin limits the rate of requests.

use std::time::{Duration, SystemTime};

use fabric_content::sources::MAX_PAUSE;
use headers::{Date, HeaderMapExt as _};
use http::{HeaderMap, StatusCode, header};

use crate::{decision, fields};

/// A response with status 429, or one that reports an outage and asks for a pause.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the origin answers {status}")]
pub struct RateLimit {
    status: StatusCode,
    /// The time for which the origin wants no further request.
    pub pause: Option<Duration>,
}

impl RateLimit {
    /// Returns the limit that a response reports.
    pub fn of(status: StatusCode, response: &HeaderMap, now: SystemTime) -> Option<Self> {
        if !decision::is_unavailable(status) {
            return None;
        }
        let pause = retry_after(response, now);
        (status == StatusCode::TOO_MANY_REQUESTS || pause.is_some()).then_some(Self { status, pause })
    }
}

/// Returns the pause that a response asks for, in `Retry-After` or else in `RateLimit`. 0 and a past date count as none, which leads to
/// the usual backoff.
pub fn retry_after(response: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let pause = read_retry_after(response, now).or_else(|| fields::time_until_new_quota(response))?;
    (!pause.is_zero()).then_some(pause.min(MAX_PAUSE))
}

fn read_retry_after(response: &HeaderMap, now: SystemTime) -> Option<Duration> {
    let text = response.get(header::RETRY_AFTER)?.to_str().ok()?;
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    let now = response.typed_get::<Date>().map_or(now, Into::into);
    httpdate::parse_http_date(text).ok()?.duration_since(now).ok()
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// Returns the seconds of the pause, if the response is a rate limit.
    fn pause(status: u16, headers: &[(&'static str, &str)]) -> Option<Option<u64>> {
        let header = |(name, value): &(&'static str, &str)| {
            (HeaderName::from_static(name), HeaderValue::from_str(value).unwrap())
        };
        let headers = headers.iter().map(header).collect();
        let limit = RateLimit::of(status.try_into().unwrap(), &headers, SystemTime::now())?;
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
