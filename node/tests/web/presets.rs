//! Each preset of `run --mirror` with its real client, from a cold cache to an outage. `cluster-tests/web/presets` has the table.

use test_kit::size::sized;

use crate::client::run_python;

/// At full size, this runs all clients, and overwrites the disk cache five times. Prefetched chunks survive three overwrites even
/// without a pin, so only further ones show that pinning works.
#[test]
fn root_presets_serve_their_clients_in_each_stage() {
    run_python("cluster-tests.web.presets", sized(&[], &["*", "--turns", "5"]));
}

#[test]
fn long_docker_and_podman_pull_as_the_guide_says() {
    run_python("cluster-tests.manual.engines", &[]);
}
