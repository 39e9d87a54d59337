//! Tables of requests, records and responses.

use std::assert_matches;
use std::time::SystemTime;

use super::*;
use crate::evidence::public::is_public;
use crate::fields::tests::headers;
use crate::proof::{self, Proof};
use crate::record::tests::{LENGTH, TAG, record};
use crate::request::tests::request;

type Fields<'a> = &'a [(&'a str, &'a str)];

const ALICE: (&str, &str) = ("authorization", "Bearer alice");
const RANGE: (&str, &str) = ("range", "bytes=5-9");
const SIGNED: (&str, &str) =
    ("authorization", "AWS4-HMAC-SHA256 Credential=a/b, SignedHeaders=host;range, Signature=1");
const ONE_BYTE: [(&str, &str); 3] = [TAG, ("content-length", "1"), ("content-range", "bytes 0-0/3000000")];
const PUBLIC: (&str, &str) = ("cache-control", "public");
const MANIFEST: &str = "/v2/app/manifests/1";

/// The first step for a request that has a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Plan {
    Hit,
    HitAndRefresh,
    Revalidate(Probe),
    Miss,
}

pub(super) fn plan(request: &Request, cached: &Cached) -> Plan {
    match proof::for_hit(request, cached) {
        _ if !is_usable(request, cached) => Plan::Miss,
        Some(Proof::Immutable) => Plan::HitAndRefresh,
        Some(_) => Plan::Hit,
        None => Plan::Revalidate(probe(request, &cached.selection)),
    }
}

pub(super) fn may_serve_stale(request: &Request, cached: &Cached, now: SystemTime) -> bool {
    proof::for_outage(request, cached, now).is_some()
}

fn status(code: u16) -> StatusCode {
    StatusCode::from_u16(code).unwrap()
}

/// Returns what the cache has for a request after the same request got a response with `stored`.
pub(crate) fn cached(request: &Request, stored: Fields, coverage: Coverage) -> Cached {
    let selection = select(request, &Arc::new(record(request, stored))).unwrap();
    Cached {
        selection,
        coverage,
        confirmed: None,
        freshness: None,
        has_permit: false,
        has_scope: false,
        listed: Listed::Unknown,
        is_borrowed: false,
    }
}

#[test]
fn conditions_and_ranges_select_the_bytes() {
    let record = Arc::new(record(&request("", "/a", &[]), &[]));
    let cases: &[(Fields, Option<Range<u64>>)] = &[
        (&[], Some(0..3_000_000)),
        (&[RANGE], Some(5..10)),
        (&[RANGE, ("x-ms-range", "bytes=1-1")], Some(1..2)),
        (&[RANGE, ("if-range", "\"a\"")], Some(5..10)),
        (&[RANGE, ("if-match", "a")], Some(5..10)),
        (&[RANGE, ("if-match", "\"b\", \"a\"")], Some(5..10)),
        (&[RANGE, ("if-match", "\"b\"")], None),
        (&[RANGE, ("if-range", "\"b\"")], None),
        (&[("range", "bytes=0-1,5-6")], None),
        (&[("range", "bytes=3000000-")], None),
    ];
    for (fields, expected) in cases {
        assert_eq!(
            select(&request("", "/a", fields), &record).map(|selection| selection.range),
            *expected,
            "{fields:?}"
        );
    }
}

#[test]
fn the_plan_depends_on_the_cached_bytes_and_the_service() {
    use {Coverage::*, Plan::*, Probe::*};
    let (kms, checksums) = (("x-amz-server-side-encryption", "aws:kms"), ("x-amz-checksum-mode", "ENABLED"));
    let cases: &[(&str, Fields, Fields, Coverage, Plan)] = &[
        ("/a", &[], &[], Complete, Revalidate(Conditional)),
        ("/a", &[], &[], Nothing, Miss),
        ("/a", &[RANGE], &[], Later, Revalidate(Conditional)),
        ("/a", &[RANGE], &[], Start, Revalidate(Conditional)),
        ("/a", &[RANGE, SIGNED], &[], Start, Miss),
        ("/a", &[("range", "bytes=5-"), SIGNED], &[], Start, Revalidate(Conditional)),
        ("/a", &[RANGE, SIGNED], &[], Later, Miss),
        ("/a", &[RANGE, ("x-amz-te", "append-md5")], &[], Start, Miss),
        ("/a", &[("authorization", "SharedKey a:b")], &[], Complete, Revalidate(Original)),
        ("/a", &[], &[kms], Complete, Revalidate(OneByte)),
        ("/a", &[checksums], &[], Complete, Revalidate(Conditional)),
        (MANIFEST, &[], &[], Complete, Revalidate(Head)),
    ];
    for (path, client, stored, coverage, expected) in cases {
        let request = request("registry", path, client);
        assert_eq!(
            plan(&request, &cached(&request, stored, *coverage)),
            *expected,
            "{path} {client:?} {coverage:?}"
        );
    }
    let without_checksums = cached(&request("", "/a", &[]), &[], Complete);
    assert_eq!(plan(&request("", "/a", &[checksums]), &without_checksums), Revalidate(Original));
}

#[test]
fn the_request_for_a_gap_is_the_probe_if_the_range_may_change_and_the_gap_is_needed_now() {
    use Coverage::*;
    let seek = ("range", "bytes=5-");
    let cases: &[(Fields, Coverage, bool)] = &[
        (&[], Start, true),
        (&[RANGE, ALICE], Later, true),
        (&[RANGE], Complete, false),
        (&[seek], Start, false),
        (&[seek], Later, true),
        (&[seek, ALICE], Start, true),
        (&[seek, SIGNED], Start, false),
        (&[RANGE, ("x-amz-te", "append-md5")], Nothing, false),
        (&[("if-none-match", TAG.1)], Start, false),
        (&[("x-amz-checksum-mode", "ENABLED")], Start, false),
    ];
    let record = Arc::new(record(&request("", "/a", &[]), &[]));
    for (client, coverage, expected) in cases {
        let request = request("", "/a", client);
        let cached =
            Cached { selection: select(&request, &record).unwrap(), ..cached(&request, &[], *coverage) };
        assert_eq!(may_probe_gap(&request, &cached), *expected, "{client:?} {coverage:?}");
    }
    let (_, headers) = Probe::Gap((7..10).into()).request(&request("", "/a", &[RANGE, ALICE]), &record);
    assert_eq!(headers, self::headers(&[("range", "bytes=7-9"), ALICE]));
}

#[test]
fn only_a_range_whose_successor_would_be_a_hit_is_widened() {
    let signed_host = ("authorization", "AWS4-HMAC-SHA256 Credential=a/b, SignedHeaders=host, Signature=1");
    let cases: &[(Fields, bool, bool)] = &[
        (&[RANGE, ALICE], true, true),
        (&[RANGE, ALICE], false, false),
        (&[ALICE], true, false),
        (&[("range", "bytes=5-"), ALICE], true, false),
        (&[RANGE, SIGNED], true, false),
        (&[RANGE, signed_host], true, false),
    ];
    for (client, has_permit, expected) in cases {
        let request = request("", "/a", client);
        let cached = Cached { has_permit: *has_permit, ..cached(&request, &[], Coverage::Nothing) };
        assert_eq!(may_widen(&request, &cached), *expected, "{client:?} {has_permit}");
    }
}

#[test]
fn max_age_counts_only_if_it_is_turned_on_and_the_content_is_public() {
    let (reload, immutable) = (("cache-control", "max-age=0"), ("cache-control", "max-age=60, immutable"));
    let cases: &[(bool, Fields, Fields, u64, bool)] = &[
        (true, &[], &[("cache-control", "max-age=60")], 59, true),
        (true, &[], &[("cache-control", "max-age=60")], 60, false),
        (false, &[], &[("cache-control", "max-age=60")], 1, false),
        (true, &[ALICE], &[("cache-control", "public, max-age=60")], 1, true),
        (true, &[ALICE], &[("cache-control", "max-age=60")], 1, false),
        (true, &[SIGNED], &[("cache-control", "public, max-age=60")], 1, false),
        (true, &[], &[("cache-control", "public, max-age=60"), ("set-cookie", "a=b")], 1, true),
        (true, &[], &[("cache-control", "s-maxage=60"), ("set-cookie", "a=b")], 1, false),
        (true, &[], &[("cache-control", "max-age=99999"), ("age", "9999")], 3599, true),
        (true, &[], &[("cache-control", "max-age=99999")], 3600, false),
        (true, &[], &[("cache-control", "max-age=60, s-maxage=1")], 2, false),
        (true, &[], &[("cache-control", "max-age=60"), ("age", "50")], 10, false),
        (true, &[], &[("cache-control", "max-age=60, no-cache")], 1, false),
        (true, &[], &[], 0, false),
        (true, &[reload], &[("cache-control", "max-age=60")], 1, false),
        (true, &[reload], &[immutable], 1, true),
        (true, &[("cache-control", "no-cache")], &[immutable], 1, false),
    ];
    for (is_on, client, stored, age, is_hit) in cases {
        let mut cached = cached(&request("", "/a", &[]), stored, Coverage::Complete);
        let mut request = request("", "/a", client);
        Arc::make_mut(&mut request.rules).honor_max_age = *is_on;
        let sent = SystemTime::UNIX_EPOCH;
        let freshness = Freshness::of(&request, &cached.selection.record, &headers(stored), sent);
        cached.freshness = freshness.and_then(|freshness| freshness.at(sent + Duration::from_secs(*age)));
        assert_eq!(plan(&request, &cached) == Plan::Hit, *is_hit, "{client:?} {stored:?} {age}");
    }
}

#[test]
fn a_path_that_is_no_longer_immutable_keeps_only_the_lifetime_that_the_origin_has_stated() {
    let configured = |kind, patterns: &[&str]| {
        let mut request = request(kind, "/a-1.0.whl", &[]);
        let rules = Arc::make_mut(&mut request.rules);
        rules.honor_max_age = true;
        rules.immutable_lifetime = Duration::from_secs(86_400);
        rules.immutable_paths = patterns.iter().map(|pattern| pattern.to_string()).collect();
        request
    };
    let cases: &[(Fields, bool)] =
        &[(&[], false), (&[PUBLIC], false), (&[("cache-control", "max-age=60")], true)];
    for before in [configured("", &["/*"]), configured("packages", &[])] {
        for (stored, stays_hit) in cases {
            let mut cached = cached(&before, stored, Coverage::Complete);
            cached.freshness =
                Freshness::of(&before, &cached.selection.record, &headers(stored), SystemTime::UNIX_EPOCH);
            assert_eq!(plan(&before, &cached), Plan::Hit);
            assert_eq!(plan(&configured("", &[]), &cached) == Plan::Hit, *stays_hit, "{stored:?}");
        }
    }
}

#[test]
fn a_lifetime_that_may_rest_on_ignore_no_store_ends_with_that_setting() {
    let configured = |ignore_no_store| {
        let mut request = request("packages", "/a-1.0.whl", &[]);
        let rules = Arc::make_mut(&mut request.rules);
        rules.honor_max_age = true;
        rules.immutable_lifetime = Duration::from_secs(86_400);
        rules.ignore_no_store = ignore_no_store;
        request
    };
    let ignoring = configured(true);
    let strict = configured(false);
    let cases: &[(Fields, bool)] =
        &[(&[], false), (&[PUBLIC], true), (&[("cache-control", "max-age=60")], true)];
    for (stored, stays_hit) in cases {
        let mut cached = cached(&ignoring, stored, Coverage::Complete);
        let record = Arc::clone(&cached.selection.record);
        let freshness = |request| Freshness::of(request, &record, &headers(stored), SystemTime::UNIX_EPOCH);
        cached.freshness = freshness(&ignoring);
        assert_eq!(plan(&ignoring, &cached), Plan::Hit);
        assert_eq!(plan(&strict, &cached) == Plan::Hit, *stays_hit, "{stored:?}");

        // One revalidation without `no-store` restores the hits.
        let before = Arc::clone(&record).with_access(crate::Access::Public(cached.freshness));
        cached.freshness = before.with_access(crate::Access::Public(freshness(&strict))).freshness;
        assert_eq!(plan(&strict, &cached), Plan::Hit, "{stored:?}");
    }
}

#[test]
fn only_the_same_version_for_the_same_audience_is_confirmed() {
    use {Probe::*, Verdict::*};
    let (confirmed, own) = (None, ("if-none-match", "\"b\""));
    let stored = [PUBLIC, ("last-modified", "Tue, 14 Nov 2023 22:13:20 GMT")];
    let cases: &[(Fields, Probe, u16, Fields, Option<Verdict>)] = &[
        (&[], Conditional, 304, &[], confirmed.clone()),
        (&[], Conditional, 304, &[("etag", "W/\"a\"")], confirmed.clone()),
        (&[], Conditional, 206, &ONE_BYTE, confirmed.clone()),
        (&[], Conditional, 200, &[LENGTH, TAG], confirmed.clone()),
        (&[], Head, 200, &[LENGTH, TAG], confirmed.clone()),
        (&[own], Conditional, 206, &ONE_BYTE, confirmed),
        (&[own], Conditional, 304, &[], Some(Forward)),
        (&[], Conditional, 304, &[("etag", "\"b\"")], Some(Refetch)),
        (&[], OneByte, 304, &[], Some(Refetch)),
        (&[ALICE], Conditional, 304, &[("cache-control", "private")], Some(Refetch)),
        (&[], Conditional, 304, &[("last-modified", "Wed, 15 Nov 2023 22:13:20 GMT")], Some(Retry(OneByte))),
        (&[], Conditional, 200, &[LENGTH], Some(Refetch)),
        (&[], Conditional, 200, &[("content-length", "11"), TAG], Some(Refetch)),
        (&[], Conditional, 416, &[], Some(Refetch)),
        (&[RANGE, SIGNED], Conditional, 416, &[], Some(Forward)),
        (&[], Conditional, 302, &[LENGTH, TAG], Some(Forward)),
        (&[], Conditional, 401, &[LENGTH, TAG], Some(Forward)),
        (&[], Head, 401, &[], Some(Refetch)),
        (&[], Conditional, 403, &[], Some(Retry(Original))),
        (&[], Original, 403, &[], Some(Forward)),
        (&[], Original, 500, &[], Some(Unavailable)),
        (&[], Head, 429, &[], Some(Unavailable)),
    ];
    for (client, probe, code, response, expected) in cases {
        let request = request("", "/a", client);
        let cached = cached(&request, &stored, Coverage::Complete);
        let verdict = judge(&request, &cached, *probe, status(*code), &headers(response));
        let verdict = Some(verdict).filter(|verdict| !matches!(verdict, Confirmed { .. }));
        assert_eq!(verdict, *expected, "{client:?} {probe:?} {code} {response:?}");
    }
}

#[test]
fn a_response_with_the_wanted_bytes_fills_their_gaps() {
    let request = request("", "/a", &[RANGE, SIGNED]);
    let response = headers(&[TAG, ("content-length", "5"), ("content-range", "bytes 5-9/3000000")]);
    let verdict =
        |coverage| judge(&request, &cached(&request, &[], coverage), Probe::OneByte, status(206), &response);
    assert_eq!(verdict(Coverage::Start), Verdict::Forward);
    assert_matches!(verdict(Coverage::Complete), Verdict::Confirmed { .. });
}

#[test]
fn an_index_that_was_rolled_back_is_fetched_again() {
    let (request, time) =
        (request("packages", "/a/", &[]), ("last-modified", "Tue, 14 Nov 2023 22:13:20 GMT"));
    let record =
        index(&request, StatusCode::OK, &headers(&[time, ("date", "Wed, 15 Nov 2023 22:13:20 GMT")]))
            .unwrap();
    let cached = Cached {
        selection: select(&request, &Arc::new(record)).unwrap(),
        coverage: Coverage::Complete,
        confirmed: None,
        freshness: None,
        has_permit: false,
        has_scope: false,
        listed: Listed::Unknown,
        is_borrowed: false,
    };
    let verdict = |time| judge(&request, &cached, Probe::Conditional, status(304), &headers(&[time]));
    assert_matches!(verdict(time), Verdict::Confirmed { .. });
    assert_eq!(verdict((time.0, "Mon, 13 Nov 2023 22:13:20 GMT")), Verdict::Refetch);
}

#[test]
fn an_outage_opens_only_public_bodies_and_those_in_their_grace_period() {
    let anonymous = request("", "/a", &[]);
    let (date, strict) =
        (("date", "Tue, 14 Nov 2023 22:13:20 GMT"), ("cache-control", "max-age=60, must-revalidate"));
    let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_030);
    let cases: &[(&str, Fields, Fields, Coverage, bool)] = &[
        ("packages", &[], &[], Coverage::Complete, true),
        ("packages", &[], &[], Coverage::Start, false),
        ("packages", &[], &[("cache-control", "no-cache")], Coverage::Complete, false),
        ("packages", &[], &[strict], Coverage::Complete, false),
        ("packages", &[], &[("cache-control", "s-maxage=30"), date], Coverage::Complete, false),
        ("packages", &[], &[strict, date], Coverage::Complete, true),
        ("packages", &[], &[strict, date, ("age", "30")], Coverage::Complete, false),
        ("packages", &[("if-unmodified-since", "1")], &[], Coverage::Complete, false),
        ("packages", &[ALICE], &[], Coverage::Complete, false),
        ("packages", &[ALICE], &[PUBLIC], Coverage::Complete, true),
        ("registry", &[ALICE], &[], Coverage::Complete, true),
    ];
    for (kind, client, stored, coverage, expected) in cases {
        let served =
            may_serve_stale(&request(kind, "/a", client), &cached(&anonymous, stored, *coverage), now);
        assert_eq!(served, *expected, "{kind} {client:?} {stored:?} {coverage:?}");
    }
    for (grace, age, expected) in
        [(0, Some(0), false), (60, Some(59), true), (60, Some(60), false), (60, None, false)]
    {
        let mut alice = request("registry", "/a", &[ALICE]);
        Arc::make_mut(&mut alice.rules).grace = Duration::from_secs(grace);
        let cached = Cached {
            confirmed: age.map(Duration::from_secs),
            ..cached(&alice, &[PUBLIC], Coverage::Complete)
        };
        assert_eq!(may_serve_stale(&alice, &cached, now), expected, "{grace} {age:?}");
    }
}

#[test]
fn a_file_that_may_change_is_served_stale_only_if_its_origin_or_its_section_allows_it() {
    let date = ("date", "Tue, 14 Nov 2023 22:13:20 GMT");
    let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_030);
    for (kind, control, expected) in [
        ("http", "public", false),
        ("s3", "public", false),
        ("s3", "max-age=30", false),
        ("s3", "max-age=31", true),
        ("s3", "stale-if-error=30", false),
        ("s3", "stale-if-error=31", true),
        ("s3", "max-age=20, stale-if-error=11", true),
        ("s3", "max-age=20, stale-if-error=11, must-revalidate", false),
        ("s3", "no-cache, stale-if-error=31", false),
        ("s3", "stale-if-error=18446744073709551615", true),
    ] {
        let request = request(kind, "/a", &[]);
        let cached = cached(&request, &[("cache-control", control), date], Coverage::Complete);
        assert_eq!(may_serve_stale(&request, &cached, now), expected, "{kind} {control}");
    }
    for (kind, _) in crate::kinds::KINDS {
        let mut request = request(kind, "/a", &[]);
        let cached = cached(&request, &[], Coverage::Complete);
        assert_eq!(may_serve_stale(&request, &cached, now), !matches!(kind, "http" | "s3"), "{kind}");
        Arc::make_mut(&mut request.rules).immutable_paths = vec!["/*".into()];
        assert!(may_serve_stale(&request, &cached, now), "{kind}");
    }
}

#[test]
fn a_response_is_cached_only_as_what_it_is() {
    use Reason::*;
    let part = [TAG, ("content-length", "5"), ("content-range", "bytes 5-9/20")];
    let weak = [("etag", "W/\"a\"")];
    type Admitted = Result<&'static str, Reason>;
    let cases: &[(&str, Fields, u16, Fields, Admitted)] = &[
        ("", &[], 200, &[LENGTH, TAG], Ok("bytes")),
        ("", &[RANGE], 200, &[LENGTH, TAG], Ok("bytes")),
        ("", &[RANGE], 206, &part, Ok("bytes")),
        ("", &[], 206, &part, Err(Inconsistent)),
        ("", &[("range", "bytes=6-10")], 206, &part, Err(Inconsistent)),
        ("", &[RANGE], 200, &part[..2], Err(Inconsistent)),
        ("", &[], 200, &[LENGTH, TAG, ("cache-control", "private")], Err(Private)),
        ("", &[], 200, &weak, Err(NoLength)),
        ("", &[], 200, &[("content-length", "0"), TAG], Ok("index")),
        ("", &[], 404, &[], Err(Status)),
        ("", &[], 304, &[], Err(NotModified)),
        ("packages", &[], 200, &weak, Ok("index")),
        ("packages", &[], 200, &[], Ok("index")),
        ("packages", &[ALICE], 200, &weak, Ok("index")),
        ("packages", &[ALICE], 200, &[], Err(NoLength)),
        ("packages", &[RANGE], 200, &weak, Err(NoLength)),
        ("packages", &[], 200, &[("cache-control", "no-store")], Err(NoStore)),
        ("packages", &[], 404, &[], Ok("headers")),
        ("packages", &[ALICE], 404, &[], Err(Status)),
        ("packages", &[], 307, &[("location", "/web/b")], Ok("headers")),
        ("packages", &[], 307, &[("location", "/web/b?sig=1")], Err(Status)),
        ("packages", &[], 307, &[("location", "http://store/b")], Err(Status)),
        ("packages", &[], 503, &[], Err(OriginError)),
    ];
    for (kind, client, code, response, expected) in cases {
        let admitted =
            admit(&request(kind, "/a", client), None, status(*code), &headers(response)).map(|admission| {
                match admission {
                    Admission::Bytes(_) => "bytes",
                    Admission::Index(_) => "index",
                    Admission::Headers(_) => "headers",
                }
            });
        assert_eq!(admitted, *expected, "{kind} {client:?} {code} {response:?}");
    }
}

#[test]
fn a_refusal_closes_a_public_body_but_a_demand_for_a_token_does_not() {
    let challenge = ("www-authenticate", "Bearer realm=\"/token\"");
    let cases: &[(&str, Fields, u16, Fields, Option<bool>)] = &[
        ("", &[], 401, &[challenge], Some(false)),
        ("", &[], 302, &[], Some(false)),
        ("", &[], 200, &[LENGTH], Some(false)),
        ("", &[], 200, &[LENGTH, TAG], Some(true)),
        ("", &[], 200, &[LENGTH, ("etag", "\"b\"")], Some(false)),
        ("", &[], 200, &[("content-length", "9"), TAG], Some(false)),
        ("", &[], 200, &[LENGTH, TAG, ("cache-control", "private")], Some(false)),
        ("", &[], 200, &[("etag", "W/\"a\""), ("content-encoding", "gzip")], None),
        ("", &[], 206, &[LENGTH, TAG, ("content-type", "multipart/byteranges")], None),
        ("", &[], 400, &[], None),
        ("", &[], 408, &[], None),
        ("", &[], 451, &[], Some(false)),
        ("", &[], 507, &[], None),
        ("", &[], 522, &[], None),
        ("", &[], 429, &[], None),
        ("", &[ALICE], 401, &[], None),
        ("", &[ALICE], 200, &[LENGTH, TAG], None),
        ("registry", &[], 401, &[challenge], None),
        ("registry", &[ALICE], 401, &[challenge], Some(false)),
    ];
    let record = record(&request("", "/a", &[]), &[]);
    for (kind, client, code, response, expected) in cases {
        let found = is_public(
            &request(kind, "/a", client),
            &record,
            &Verdict::Forward,
            status(*code),
            &headers(response),
        );
        assert_eq!(found, *expected, "{kind} {client:?} {code} {response:?}");
    }
}
