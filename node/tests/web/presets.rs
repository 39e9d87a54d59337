//! Each preset of `run --mirror` with its real client, from a cold cache to an outage. `cluster-tests/web/presets` has the table.

use std::path::Path;

use cluster_tests::loopback::tied;
use test_kit::size::sized;

use crate::support::SMARTSWITCH;

const PROGRAM: &str = "cluster-tests.web.presets";

fn run(options: &[&str]) {
    let arguments: Vec<String> =
        ["-B", "-m", PROGRAM, SMARTSWITCH].iter().chain(options).map(ToString::to_string).collect();
    let mut python = tied(Path::new("python3"), &arguments).unwrap();
    python.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    assert!(python.status().unwrap().success());
}

/// At full size, this runs all clients, and overwrites the disk cache five times. Prefetched chunks survive three overwrites even
/// without a pin, so only further ones show that pinning works.
#[test]
fn root_presets_serve_their_clients_in_each_stage() {
    run(sized(&[], &["*", "--turns", "5"]));
}
