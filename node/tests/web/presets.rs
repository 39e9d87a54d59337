//! Each preset of `run --mirror` with its real client, from a cold cache to an outage. `cluster-tests/web/presets` has the table.

use std::path::Path;

use cluster_tests::loopback::tied;

use crate::support::SMARTSWITCH;

const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../cluster-tests/web/presets");

fn run(options: &[&str]) {
    let arguments: Vec<String> =
        ["-B", PROGRAM, SMARTSWITCH].iter().chain(options).map(ToString::to_string).collect();
    assert!(tied(Path::new("python3"), &arguments).unwrap().status().unwrap().success());
}

#[test]
fn root_presets_serve_their_clients_in_each_stage() {
    run(&[]);
}

/// A prefetched chunk outlives three turns of the disk anyway, so only further turns prove its pin.
#[test]
fn long_all_rows_pass_and_pins_outlast_five_turns_of_the_disk() {
    run(&["*", "--turns", "5"]);
}
