//! Tables of responses, and of what they prove.

use super::*;
use crate::decision::tests::cached;
use crate::decision::{Coverage, Probe, judge};
use crate::fields::tests::headers;
use crate::record::tests::{LENGTH, TAG};
use crate::request::tests::request;

type Fields<'a> = &'a [(&'a str, &'a str)];

const ALICE: (&str, &str) = ("authorization", "Bearer alice");

/// Returns a word for each effect.
fn summary(effects: &Effects) -> String {
    let name = |change: &Change| format!("{change:?}").split(['(', ' ']).next().unwrap().to_owned();
    let mut words = Vec::from_iter(effects.changes.iter().map(name));
    let grant = effects.grant.as_ref();
    for (word, is_present) in [
        ("revoke", effects.revokes),
        ("grant", grant.is_some()),
        ("permit", grant.is_some_and(|grant| grant.gives_permit)),
        ("grace", grant.is_some_and(|grant| grant.begins_grace)),
    ] {
        words.extend(is_present.then(|| word.to_owned()));
    }
    words.join(" ")
}

fn evidence(status: u16, headers: &HeaderMap, sender: Sender) -> Evidence<'_> {
    Evidence { status: status.try_into().unwrap(), headers, sender, requested: SystemTime::UNIX_EPOCH }
}

#[test]
fn a_revalidation_grants_only_the_same_version() {
    let cases: &[(Fields, u16, Fields, &str)] = &[
        (&[ALICE], 304, &[TAG], "grant permit grace"),
        (&[ALICE], 304, &[TAG, ("set-cookie", "a=b")], "grant grace"),
        (&[ALICE], 304, &[TAG, ("cache-control", "no-cache")], "Amend grant grace"),
        (&[ALICE], 304, &[("etag", "\"b\"")], "revoke"),
        (&[ALICE], 200, &[LENGTH], "revoke"),
        (&[ALICE], 401, &[], "revoke"),
        (&[ALICE], 503, &[], ""),
        (&[], 304, &[TAG], "grant permit grace"),
        (&[], 401, &[], "SetAccess ExpireAll revoke"),
        (&[], 302, &[], "SetAccess revoke"),
    ];
    for (client, status, response, expected) in cases {
        let request = request("", "/a", client);
        let cached = cached(&request, &[], Coverage::Complete);
        let headers = headers(response);
        let response = evidence(*status, &headers, Sender::Origin);
        let verdict = judge(&request, &cached, Probe::Conditional, response.status, &headers);
        let effects = learn(&request, Occasion::Revalidation(&cached, &verdict), response);
        assert_eq!(summary(&effects), *expected, "{client:?} {status} {headers:?}");
        let late = learn(&request, Occasion::LateRevalidation(&cached.selection.record, &verdict), response);
        assert_eq!((late.revokes, late.grant.is_some()), (effects.revokes, false));
    }
}

#[test]
fn a_gap_grants_only_if_the_origin_has_answered_its_request() {
    let peer = Sender::Peer { freshness: None };
    for (sender, outcome, tag, expected) in [
        (Sender::Origin, "other; hit", TAG, "grant permit grace"),
        (Sender::Origin, "other; hit", ("etag", "\"b\""), "revoke"),
        (peer, "smartswitch; fwd=partial; stored", TAG, "grant permit"),
        (peer, "smartswitch; hit, smartswitch; fwd=partial; stored", TAG, ""),
        (Sender::PeerByName, "smartswitch; fwd=partial; stored", TAG, ""),
    ] {
        let request = request("", "/a", &[ALICE]);
        let cached = cached(&request, &[], Coverage::Start);
        let range = ("content-range", "bytes 5-9/3000000");
        let headers = headers(&[tag, range, ("content-length", "5"), ("cache-status", outcome)]);
        let response = evidence(206, &headers, sender);
        let verdict = judge(&request, &cached, Probe::Gap((5..10).into()), response.status, &headers);
        let effects = learn(&request, Occasion::Revalidation(&cached, &verdict), response);
        assert_eq!(summary(&effects), expected, "{sender:?} {outcome} {tag:?}");
    }
}

#[test]
fn the_hit_of_a_peer_begins_no_period() {
    let peer = Sender::Peer { freshness: None };
    for (sender, outcome, expected) in [
        (Sender::Origin, "other; hit", "Store grant permit grace"),
        (peer, "smartswitch; fwd=stale; detail=revalidated", "Store grant permit"),
        (peer, "smartswitch; hit", "Store grant"),
    ] {
        let request = request("", "/a", &[ALICE]);
        let selection = cached(&request, &[], Coverage::Nothing).selection;
        let headers = headers(&[LENGTH, TAG, ("cache-status", outcome)]);
        let effects = learn(&request, Occasion::Admission(&selection), evidence(200, &headers, sender));
        assert_eq!(summary(&effects), expected, "{outcome}");
    }
}

#[test]
fn a_refusal_counts_for_a_record_that_cannot_be_read() {
    for (may_be_hidden, status, expected) in
        [(false, 403, "revoke"), (false, 404, ""), (true, 404, "CloseHidden revoke"), (true, 503, "")]
    {
        let headers = HeaderMap::new();
        let response = evidence(status, &headers, Sender::Origin);
        let effects = learn(&request("", "/a", &[]), Occasion::FirstFetch { may_be_hidden }, response);
        assert_eq!(summary(&effects), expected, "{may_be_hidden} {status}");
    }
}

#[test]
fn an_unchanged_index_loses_the_lifetime_that_the_origin_no_longer_states() {
    let mut request = request("packages", "/simple/a/", &[]);
    Arc::make_mut(&mut request.rules).honor_max_age = true;
    let mut known = None;
    for (fields, has_lifetime) in [(&[("cache-control", "max-age=600")][..], true), (&[], false)] {
        let headers = headers(fields);
        let index = crate::decision::index(&request, StatusCode::OK, &headers).unwrap();
        let selection = Selection::without_bytes(index.succeeding(known.as_ref()));
        let effects =
            learn(&request, Occasion::Admission(&selection), evidence(200, &headers, Sender::Origin));
        let record = effects.grant.unwrap().selection.record;
        assert_eq!(record.freshness.is_some(), has_lifetime);
        known = Some(record);
    }
}
