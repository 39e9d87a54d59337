//! `make soak` at its shortest.

use std::process::Command;

use cluster_tests::rack::smartswitch_binary;

#[test]
fn long_three_nodes_outlast_each_fault_once() {
    let mut soak = Command::new("python3");
    soak.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    soak.args(["-B", "-m", "cluster-tests.soak", "--minutes", "0"]);
    assert!(soak.arg(smartswitch_binary().unwrap()).status().unwrap().success());
}
