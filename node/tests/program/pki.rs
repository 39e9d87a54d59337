//! `smartswitch pki`: the built program, and OpenSSL's opinion of what it makes.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::support::{fresh_directory, said, smartswitch};

/// Runs `smartswitch pki`, which has to end with `code`. Returns all that it prints.
fn pki(arguments: &[&str], code: i32) -> String {
    smartswitch(&[&["pki"], arguments].concat(), code)
}

fn json(arguments: &[&str]) -> Value {
    serde_json::from_str(&pki(&[arguments, &["--json"]].concat(), 0)).unwrap()
}

fn mode(path: &Path) -> u32 {
    std::fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
fn an_authority_gives_nodes_certificates() {
    let dir = fresh_directory().join("pki");
    let at = dir.to_str().unwrap();
    assert!(pki(&["init", at], 0).contains("ca.key: keep it secret"));
    assert_eq!([mode(&dir), mode(&dir.join("ca.key"))], [0o700, 0o600]);
    let made = json(&["node", at, "--id", "2a", "--address", "tor-1.example", "--address", "10.0.0.1"]);
    assert_eq!(made["certificate"]["node"], "000000000000002a");
    let certificate = made["files"]["certificate"].as_str().unwrap();
    assert_eq!(mode(Path::new(made["files"]["key"].as_str().unwrap())), 0o600);

    let shown = json(&["show", certificate]);
    assert_eq!(shown["certificates"][0], made["certificate"]);
    assert_eq!(shown["certificates"][0]["names"][1], "tor-1.example");
    assert_eq!(shown["certificates"][0]["days_left"], 364);
    let words = pki(&["show", certificate], 0);
    assert!(words.contains("node         000000000000002a") && words.contains("364 days left"), "{words}");

    let ca = made["files"]["ca"].as_str().unwrap();
    let verify = ["verify", "-x509_strict", "-CAfile", ca, "-verify_ip", "10.0.0.1"];
    for purpose in ["sslserver", "sslclient"] {
        said(Command::new("openssl").args(verify).args(["-purpose", purpose, certificate]), 0);
    }

    let renewed = json(&["node", at, "--id", "2a", "--renew", "--days", "700"]);
    assert_eq!(renewed["certificate"]["names"], made["certificate"]["names"]);
    assert_eq!(renewed["certificate"]["days_left"], 699);
    assert_ne!(renewed["certificate"]["serial"], made["certificate"]["serial"]);
}

#[test]
fn what_is_there_is_kept_and_what_is_wrong_is_said() {
    let dir = fresh_directory().join("pki");
    let at = dir.to_str().unwrap();
    let none = pki(&["node", at, "--id", "1"], 1);
    assert!(none.contains("there is no CA in") && none.contains("smartswitch pki init"), "{none}");
    pki(&["init", at, "--days", "10"], 0);
    let key = std::fs::read(dir.join("ca.key")).unwrap();
    assert!(pki(&["init", at], 1).contains("ca.crt already exists, and is left unchanged"));
    assert_eq!(std::fs::read(dir.join("ca.key")).unwrap(), key);
    let long = pki(&["node", at, "--id", "1", "--days", "11"], 1);
    assert!(long.contains("before the certificate would; give fewer days"), "{long}");
    assert!(pki(&["node", at, "--id", "1", "--renew", "--days", "1"], 1).contains("leave `--renew` out"));
    pki(&["node", at, "--id", "1", "--days", "1"], 0);
    assert!(pki(&["node", at, "--id", "1", "--days", "1"], 1).contains("`--renew` gives node"));
    assert!(pki(&["show", dir.join("ca.key").to_str().unwrap()], 1).contains("it holds no certificate"));
    pki(&["node", at, "--id", "zz"], 2);
}
