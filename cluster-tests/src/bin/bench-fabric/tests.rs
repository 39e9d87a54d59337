//! The cases of small files and growth at a tiny size. They need root, and check no time.

use cluster_tests::bench::report::Report as _;
use cluster_tests::scratch::Scratch;
use serde_json::json;

use crate::report::{LONE_NODE, NGINX, NODE, Report};
use crate::{epochs, growth, small};

const OBJECTS: usize = 100;

#[test]
fn long_small_files_are_compared_with_nginx() {
    let files = Scratch::new("bench-fabric-files").unwrap();
    let mut report = Report::begin(1);
    small::measure(files.path(), OBJECTS, 1, &mut report).unwrap();
    report.compare();
    let saved = json!(report);
    for (case, node) in
        [("first read", LONE_NODE), ("hit", LONE_NODE), ("hit, revalidated", NODE), ("in a folder", NODE)]
    {
        assert!(saved["small_files"][case][NGINX]["cpu_us_per_request"][0].is_number(), "{case}");
        assert!(saved["small_files_cpu_ratio"][case][node]["median"].is_number(), "{case}");
    }
    assert!(report.to_markdown().contains("sum of three nodes"));
}

#[test]
fn long_epochs_are_compared_with_nginx() {
    let files = Scratch::new("bench-fabric-files").unwrap();
    let saved = json!(epochs::measure(files.path(), OBJECTS, 1).unwrap());
    for epoch in 0..3 {
        assert!(saved[epoch]["speed_ratio"]["median"].is_number(), "{epoch}");
    }
}

#[test]
fn long_the_table_of_growth_has_each_cost_of_each_node() {
    let files = Scratch::new("bench-fabric-files").unwrap();
    let growth = growth::measure(files.path(), OBJECTS, 1).unwrap();
    let saved = json!(growth);
    for (index, (objects, capacity)) in
        [(10, "1 GiB"), (100, "1 GiB"), (10, "15 TB"), (100, "15 TB")].iter().enumerate()
    {
        assert_eq!(saved[index]["objects"], *objects);
        assert_eq!(saved[index]["capacity"], *capacity);
        for figure in [
            "hit_cpu_us",
            "hit_after_start_cpu_us",
            "first_read_cpu_us",
            "pin_cpu_us",
            "purge_cpu_us",
            "start_cpu_ms",
        ] {
            assert!(saved[index][figure][0].is_number(), "{figure}");
        }
    }
    assert!(growth.tables()[1].to_string().contains("100 objects, 15 TB"));
}
