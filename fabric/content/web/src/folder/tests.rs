//! Tables of paths, readers and responses.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use super::*;
use crate::fields::tests::headers;
use crate::permit::{Class, needed_class, proven_classes};
use crate::record::tests::record;
use crate::{Access, decision};

type Fields<'a> = &'a [(&'a str, &'a str)];

const FILE: &str = "/lake/sets/a/1";
const ALICE: (&str, &str) = ("authorization", "AWS4-HMAC-SHA256 Credential=alice/eu, Signature=1");
const KMS: (&str, &str) = ("x-amz-server-side-encryption", "aws:kms");
const KMS_KEY: (&str, &str) = ("x-amz-server-side-encryption-aws-kms-key-id", "red");

fn request(target: &str, fields: Fields) -> Request {
    let mut request = crate::request::tests::request("s3", target, fields);
    let rules = Arc::make_mut(&mut request.rules);
    rules.permission_folders = vec!["/lake/sets/*/".into(), "/lake/sets/a/day=*/".into()];
    rules.immutable_paths = vec!["/lake/*".into(), "!*/latest".into()];
    rules.immutable_lifetime = Duration::from_secs(100);
    request
}

fn time(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(seconds)
}

/// Returns a record that the origin has confirmed at second 10.
fn confirmed(request: &Request, stored: Fields) -> Record {
    confirm(request, &record(request, stored), time(10)).unwrap()
}

#[test]
fn only_a_plain_request_for_a_file_has_a_folder() {
    for (target, expected) in [
        (FILE, Some("/lake/sets/a/")),
        ("/lake/sets/%61/deep/1?x-id=GetObject", Some("/lake/sets/a/")),
        ("/lake/sets/a/day%3D1/1", Some("/lake/sets/a/day=1/")),
        ("/lake/sets/a%2Bb/1%252F2", Some("/lake/sets/a+b/")),
        ("/lake/sets/1", None),
        ("/lake/sets2/a/1", None),
        ("/other/lake/sets/a/1", None),
        ("/lake/sets/a/", None),
        ("/lake/sets//1", None),
        ("/lake/sets/a//1", None),
        ("/lake/sets/./1", None),
        ("/lake/sets/a/../b/1", None),
        ("/lake/sets/a/%2e%2E/b/1", None),
        ("/lake/sets/a/%252e%252e/b/1", None),
        ("/lake/sets/a/..%252Fb/1", None),
        ("/lake/sets/a/..%20/b/1", None),
        ("/lake/sets/a/%c0%ae%c0%ae/b/1", None),
        ("/lake/sets/a/..%2fb/1", None),
        ("/lake/sets/a/..%5cb/1", None),
        ("/lake/sets/a;b/1", None),
        ("/lake/sets/a+b/1", None),
        ("/lake/sets/a/1?versionId=1", None),
        ("/lake/sets/a/1?partNumber=1", None),
        ("/lake/sets/a/1?tagging", None),
        ("/lake/sets/a/1?x-id=GetObject&response-content-type=a", None),
        ("/lake/sets/a/1?X-Amz-Signature=1", None),
        ("/lake/sets/a/1?sv=1&sig=1", None),
    ] {
        assert_eq!(of(&request(target, &[])), expected, "{target}");
    }
}

#[test]
fn a_signature_counts_for_its_connection_and_a_token_for_all() {
    // The result tells whether the request has a reader, and whether that is the same on another connection.
    let cases: &[(Fields, Option<bool>)] = &[
        (&[ALICE], Some(false)),
        (&[("authorization", "AWS alice:1")], Some(false)),
        (&[("authorization", "SharedKey alice:1")], Some(false)),
        (&[("authorization", "Bearer alice"), ("via", "1.1 a")], Some(true)),
        (&[("authorization", "Basic YTpi")], Some(true)),
        (&[ALICE, ("via", "1.1 a")], None),
        (&[ALICE, ("forwarded", "for=a")], None),
        (&[ALICE, ("x-forwarded-proto", "http")], None),
        (&[ALICE, ("x-real-ip", "a")], None),
        (&[("authorization", "Bearer bob"), ALICE], None),
        (&[("authorization", "AWS4-ECDSA-P256-SHA256 Credential=alice/eu, Signature=1")], None),
        (&[("cookie", "alice")], None),
        (&[], None),
    ];
    for (fields, expected) in cases {
        let [first, second] = [1, 2].map(|connection| fingerprint(&request(FILE, fields), connection));
        assert_eq!(first.map(|_| first == second), *expected, "{fields:?}");
    }
}

#[test]
fn each_credential_makes_another_reader() {
    let usual = fingerprint(&request(FILE, &[ALICE]), 1);
    let cases: &[(Fields, bool)] = &[
        (&[("authorization", "AWS4-HMAC-SHA256 Credential=alice/eu, Signature=2")], true),
        (&[ALICE, ("range", "bytes=0-1"), ("x-amz-date", "1"), ("referer", "a")], true),
        (&[("authorization", "AWS4-HMAC-SHA256 Credential=bob/eu, Signature=1")], false),
        (&[("authorization", "AWS alice:1")], false),
        (&[ALICE, ("x-amz-security-token", "1")], false),
        (&[ALICE, ("x-amz-request-payer", "requester")], false),
        (&[ALICE, ("x-amz-expected-bucket-owner", "1")], false),
        (&[ALICE, ("cookie", "a")], false),
    ];
    for (fields, is_same) in cases {
        assert_eq!(fingerprint(&request("/lake/sets/a/2", fields), 1) == usual, *is_same, "{fields:?}");
    }
    let at_other_host = Request { node: "http://other".into(), ..request(FILE, &[ALICE]) };
    assert_ne!(fingerprint(&at_other_host, 1), usual);
}

#[test]
fn only_bytes_prove_the_right_to_a_kms_key() {
    let red = Class::KmsKey(Digest::of(b"red"));
    let cases: &[(Method, Fields, u16, Fields, &[Class])] = &[
        (Method::GET, &[], 304, &[], &[Class::Plain]),
        (Method::GET, &[KMS, KMS_KEY], 206, &[KMS, KMS_KEY], &[red]),
        (Method::GET, &[KMS, KMS_KEY], 304, &[KMS, KMS_KEY], &[]),
        (Method::GET, &[KMS, KMS_KEY], 200, &[KMS, (KMS_KEY.0, "blue")], &[]),
        (Method::GET, &[KMS], 200, &[KMS], &[]),
        (Method::GET, &[], 404, &[], &[]),
        (Method::GET, &[], 200, &[("set-cookie", "a=b")], &[]),
        (Method::GET, &[], 304, &[("cache-status", "smartswitch; hit")], &[]),
        (Method::HEAD, &[], 200, &[], &[]),
    ];
    for (method, stored, status, response, expected) in cases {
        let request = Request { method: method.clone(), ..request(FILE, &[ALICE]) };
        let status = StatusCode::from_u16(*status).unwrap();
        let proven = proven_classes(&request, &record(&request, stored), status, &headers(response));
        assert_eq!(proven, *expected, "{method} {stored:?} {status} {response:?}");
    }
}

#[test]
fn a_request_that_needs_the_origins_own_headers_uses_no_permission() {
    let checksums = ("x-amz-checksum-mode", "ENABLED");
    let cases: &[(Fields, Fields, bool)] = &[
        (&[ALICE], &[], true),
        (&[ALICE, checksums, ("range", "bytes=0-1")], &[], true),
        (&[ALICE, checksums], &[], false),
        (&[ALICE, ("origin", "http://a")], &[], false),
        (&[ALICE, ("cache-control", "no-cache")], &[], false),
        (&[ALICE], &[("cache-control", "no-cache")], false),
    ];
    for (fields, stored, expected) in cases {
        let record = Arc::new(confirmed(&request(FILE, &[ALICE]), stored));
        let request = request(FILE, fields);
        let selection = decision::select(&request, &record).unwrap();
        assert_eq!(
            needed_class(&request, &selection, time(10)).is_some(),
            *expected,
            "{fields:?} {stored:?}"
        );
    }
}

#[test]
fn a_confirmation_is_stored_and_ends_after_immutable_s_or_a_write() {
    let reader = request(FILE, &[ALICE]);
    let record = Arc::new(Record::decode(&confirmed(&reader, &[]).encode()).unwrap());
    assert_eq!(
        [9, 10, 109, 110].map(|now| is_confirmed(&reader, &record, time(now))),
        [false, true, true, false]
    );
    assert_eq!([59, 60].map(|now| confirm(&reader, &record, time(now)).is_some()), [false, true]);
    let after = |access| is_confirmed(&reader, &Arc::clone(&record).with_access(access), time(10));
    assert_eq!([Access::Private, Access::Withdrawn].map(after), [true, false]);
    assert!(!is_confirmed(&request("/lake/logs/1", &[ALICE]), &record, time(10)));
}

#[test]
fn a_confirmation_holds_only_for_the_host_that_has_chosen_the_bucket() {
    let by_path = request(FILE, &[ALICE]);
    let by_host = Request { node: "http://lake.store".into(), path: "/sets/a/1".into(), ..by_path.clone() };
    let holds = |record: &Record| [&by_path, &by_host].map(|reader| is_confirmed(reader, record, time(10)));
    let record = confirmed(&by_path, &[]);
    assert_eq!(holds(&record), [true, false]);
    assert_eq!(holds(&confirmed(&by_host, &[])), [false, true]);
    assert_eq!(holds(&confirm(&by_host, &record, time(10)).unwrap()), [true, true]);
}

#[test]
fn a_peer_with_another_clock_gets_only_the_rest_of_a_confirmation() {
    let reader = request(FILE, &[ALICE]);
    let mut record = confirmed(&reader, &[]);
    record.confirmations.prepare_for_peer(time(100));
    record.confirmations.receive(time(500), Duration::MAX);
    assert_eq!([509, 510].map(|now| is_confirmed(&reader, &record, time(now))), [true, false]);
}
