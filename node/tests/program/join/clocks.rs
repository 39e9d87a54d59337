//! Wrong clocks. The tests write the certificates that a wrong clock would have signed.

use std::fs;
use std::time::{Duration, SystemTime};

use fabric_quic::pki::{Authority, Validity};

use super::{Machine, wait_registered, wait_status};
use crate::support::assert_has;

const DAY: Duration = Duration::from_secs(86_400);

#[test]
fn a_node_returns_to_its_good_certificate_without_the_issuer() {
    let now = SystemTime::now();
    for from in [now - 730 * DAY, now + 200 * DAY] {
        let (first, second) = (Machine::new(), Machine::new());
        let token = first.init();
        let issuer = first.start();
        second.join(&token);
        let good = second.certificate();
        second.join(&token);
        assert_ne!(second.certificate(), good);
        drop(issuer);

        let ca = Authority::open(&first.pki("")).unwrap();
        let validity = Validity { from, until: from + 365 * DAY };
        let wrong = ca.sign(good.node.unwrap(), &[], validity, &good.public_key).unwrap();
        fs::write(second.pki("node.crt"), wrong).unwrap();
        let member = second.start();
        wait_status(&member, "the certificate is valid until");
        assert_eq!(second.certificate(), good);
    }
}

#[test]
fn an_issuer_whose_clock_is_before_its_ca_signs_nothing_and_says_so() {
    let first = Machine::new();
    first.init();
    let from = SystemTime::now() + 100 * DAY;
    for name in ["ca.crt", "ca.key"] {
        fs::remove_file(first.pki(name)).unwrap();
    }
    Authority::create(&first.pki(""), "test", Validity { from, until: from + 3650 * DAY }).unwrap();
    first.sign_in_the_future(&first);
    let good = first.certificate();

    let issuer = first.start();
    wait_status(&issuer, "renewing it failed: the issuer's clock is behind");
    assert!(!issuer.run("status", 1).contains("smartswitch pki"));
    assert_has(&issuer.run("token create", 1), &["clock is behind"]);
    assert_eq!(first.certificate(), good);
}

#[test]
fn long_an_issuer_that_has_renewed_late_and_misses_a_node_names_its_clock() {
    let first = Machine::new();
    let second = Machine::new();
    let token = first.init();
    // To a clock that is 200 days ahead, a new certificate looks like this one.
    let own = first.certificate();
    let from = SystemTime::now() - 200 * DAY;
    let validity = Validity { from, until: from + 365 * DAY };
    let ca = Authority::open(&first.pki("")).unwrap();
    let old = ca.sign(own.node.unwrap(), &[], validity, &own.public_key).unwrap();
    fs::write(first.pki("node.crt"), old).unwrap();

    let issuer = first.start();
    second.join(&token);
    let member = second.start();
    wait_registered(&issuer, &second);
    drop(member);
    wait_status(&issuer, "if this machine's clock is ahead");
}
