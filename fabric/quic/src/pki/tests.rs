use std::assert_matches;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, SystemTime};

use tempfile::TempDir;

use super::*;
use crate::identity::{Files, Identity};

fn node(number: u64) -> NodeId {
    NodeId::new(number).unwrap()
}

/// Returns a temporary directory, and a new certificate authority in its subdirectory `pki`.
fn authority() -> (TempDir, Authority) {
    let dir = TempDir::new().unwrap();
    let authority = Authority::create(&dir.path().join("pki"), "test", days(30)).unwrap();
    (dir, authority)
}

fn days(days: u32) -> Validity {
    Validity::days(days).unwrap()
}

fn mode(path: &std::path::Path) -> u32 {
    std::fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
fn what_is_made_makes_an_identity() {
    let (_dir, made) = authority();
    let files = made.issue(node(7), &["tor-7.example".to_owned(), "10.0.0.7".to_owned()], days(20));
    let files = files.unwrap();
    let identity = Identity::open(&files).unwrap();
    assert_eq!(identity.node(), node(7));
    let facts = facts(&files.certificate).unwrap().swap_remove(0);
    assert_eq!((facts.node, facts.is_ca), (Some(node(7)), false));
    assert_eq!(facts.names, ["0000000000000007.node.smartswitch.internal", "tor-7.example", "10.0.0.7"]);
    assert_eq!(facts.issuer, made.facts().subject);
    assert!(facts.is_valid_at(SystemTime::now()));
    assert!(!facts.is_valid_at(SystemTime::now() + Duration::from_secs(21 * 86_400)));
    assert_eq!(identity.expires(), facts.not_after);
}

#[test]
fn keys_are_their_owners_only() {
    let (dir, made) = authority();
    let files = made.issue(node(1), &[], days(1)).unwrap();
    assert_eq!(mode(&dir.path().join("pki")), 0o700);
    assert_eq!([mode(&files.key), mode(&dir.path().join("pki/ca.key"))], [0o600; 2]);
}

#[test]
fn nothing_is_overwritten() {
    let (dir, made) = authority();
    let before = std::fs::read(dir.path().join("pki/ca.key")).unwrap();
    assert!(matches!(Authority::create(&dir.path().join("pki"), "test", days(1)), Err(PkiError::Exists(_))));
    assert_eq!(std::fs::read(dir.path().join("pki/ca.key")).unwrap(), before);
    let files = made.issue(node(1), &[], days(1)).unwrap();
    let before = std::fs::read(&files.key).unwrap();
    assert_matches!(made.issue(node(1), &[], days(1)), Err(PkiError::NodeExists { .. }));
    // A key without its certificate is in the way, too.
    std::fs::remove_file(&files.certificate).unwrap();
    assert_matches!(made.issue(node(1), &[], days(1)), Err(PkiError::NodeExists { .. }));
    assert_eq!(std::fs::read(&files.key).unwrap(), before);
}

#[test]
fn a_renewed_certificate_keeps_key_and_names() {
    let (_dir, made) = authority();
    let names = ["10.0.0.1".to_owned()];
    assert_matches!(made.renew(node(1), &[], days(1)), Err(PkiError::NothingToRenew { .. }));
    let files = made.issue(node(1), &names, days(1)).unwrap();
    let old = facts(&files.certificate).unwrap().swap_remove(0);
    let key = std::fs::read(&files.key).unwrap();
    assert_eq!(made.renew(node(1), &[], days(9)).unwrap(), files);
    let new = facts(&files.certificate).unwrap().swap_remove(0);
    assert_eq!((&new.names, &new.public_key), (&old.names, &old.public_key));
    assert_eq!(std::fs::read(&files.key).unwrap(), key);
    assert!(new.not_after > old.not_after);
    assert_ne!(new.serial, old.serial);
    Identity::open(&files).unwrap();
}

#[test]
fn what_cannot_be_is_said() {
    let (dir, made) = authority();
    assert!(matches!(Authority::open(dir.path()), Err(PkiError::NoAuthority(_))));
    let error = made.issue(node(1), &[], days(31)).unwrap_err();
    assert_matches!(error, PkiError::Outlives { .. }, "{error}");
    let error = made.issue(node(1), &["a b".to_owned()], days(1)).unwrap_err();
    assert_matches!(error, PkiError::Name(_), "{error}");
    assert_matches!(Validity::days(u32::MAX), Err(PkiError::TooLong));
    let error = facts(&dir.path().join("pki/ca.key")).unwrap_err();
    assert!(error.to_string().contains("holds no certificate"), "{error}");
    // The key of another authority.
    let (other, _) = authority();
    std::fs::copy(other.path().join("pki/ca.key"), dir.path().join("pki/ca.key")).unwrap();
    let error = Authority::open(&dir.path().join("pki")).err().unwrap();
    assert!(error.to_string().contains("it is not the key of"), "{error}");
}

#[test]
fn an_identity_that_others_would_refuse_is_refused_here() {
    let (dir, made) = authority();
    let good = made.issue(node(1), &[], days(1)).unwrap();
    let refused = |files: Files| Identity::open(&files).err().unwrap().to_string();

    let (other, _) = authority();
    let stranger = refused(Files { ca: other.path().join("pki/ca.crt"), ..good.clone() });
    assert!(stranger.contains("0000000000000001.crt"), "{stranger}");

    let second = made.issue(node(2), &[], days(1)).unwrap();
    let mixed = refused(Files { key: second.key.clone(), ..good.clone() });
    assert!(mixed.contains(".key"), "{mixed}");

    let nameless =
        refused(Files { certificate: good.ca.clone(), key: dir.path().join("pki/ca.key"), ..good.clone() });
    assert!(nameless.contains("it names no node"), "{nameless}");

    let past = |seconds: u64| SystemTime::now() - Duration::from_secs(seconds);
    let expired = made.issue(node(3), &[], Validity { from: past(100), until: past(10) }).unwrap();
    let expired = refused(expired);
    assert!(expired.contains("expired"), "{expired}");

    let missing = refused(Files { ca: dir.path().join("pki/nowhere.crt"), ..good });
    assert!(missing.contains("nowhere.crt") && missing.contains("check the path"), "{missing}");
}
