//! Large files and gaps come over several connections.

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use cluster_tests::loopback::free_address;
use cluster_tests::nginx::Nginx;

use crate::client::{Received, Shell, get, sha256};
use crate::nodes::Nodes;
use crate::origin::Origin;
use crate::support::wait;
use crate::{MIB, random};

/// Reads a blob from an nginx that limits each connection, and has the `directives`. Returns the response, and the statuses in nginx's log.
fn download(file: &[u8], digest: &str, directives: &str) -> (Received, Vec<u16>) {
    let (shell, address, path) = (Shell::new(), free_address().unwrap(), format!("objects/{digest}"));
    shell.write(&path, file);
    let (home, http) =
        (shell.home.display(), "log_format bare $status; limit_conn_zone $server_port zone=all:1m;");
    let server = format!(
        "root {home}; default_type application/octet-stream; access_log {home}/statuses bare; limit_rate 5m; {directives}"
    );
    let _nginx = Nginx::start(&shell.home, address.into(), http, &server).unwrap();
    let nodes = Nodes::start(&Origin::before(address).section("web", "kind = 'git-lfs'"));
    let reply = get(&nodes.url(0, &format!("web/{path}")), &[]);
    assert!(nodes.received() < file.len() * 3 / 2, "{} bytes", nodes.received());
    (reply, shell.run("cat statuses").lines().map(|line| line.parse().unwrap()).collect())
}

#[test]
fn a_slow_connection_is_split_and_the_digest_is_still_checked() {
    let file = random(1, 56 * MIB + 5);
    let (reply, statuses) = download(file, sha256(file), "");
    reply.assert(200, file);
    assert!(statuses.iter().filter(|status| **status == 206).count() >= 6, "{statuses:?}");
    assert!(!download(file, sha256(b"other"), "").0.is_whole);
}

#[test]
fn a_download_ends_whole_if_the_origin_refuses_its_parts() {
    let file = random(1, 48 * MIB);
    for (directives, refusal) in [("limit_conn all 2;", 503), ("if ($http_range) { return 403; }", 403)] {
        let (reply, statuses) = download(file, sha256(file), directives);
        reply.assert(200, file);
        assert!(statuses.contains(&refusal) && statuses.len() < 16, "{statuses:?}");
    }
}

#[test]
fn gaps_are_requested_together() {
    const STEP: usize = 100_000;
    let (file, gaps) = (random(1, 12 * STEP), AtomicUsize::new(0));
    let origin = Origin::start(move |request| {
        let is_gap = request.header("user-agent") == "whole";
        // The first gap is the revalidation, and shows that the origin serves ranges.
        if is_gap && gaps.fetch_add(1, SeqCst) > 0 {
            wait("all gaps", || (gaps.load(SeqCst) >= 6).then_some(()));
        }
        request.file("1", file)
    });
    let nodes = Nodes::start(&origin.section("web", ""));
    for start in (0..file.len()).step_by(2 * STEP) {
        get(&nodes.url(0, "web/a"), &[("range", &format!("bytes={start}-{}", start + STEP - 1))]);
    }
    get(&nodes.url(0, "web/a"), &[("user-agent", "whole")]).assert(200, file);
    assert_eq!(origin.requests().len(), 6 + 6);
}
