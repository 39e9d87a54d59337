//! Four nodes pool their disks for a folder and for an HTTP origin.

use std::thread;

use cluster_tests::nginx::Nginx;

use crate::site::{DIRECTORY, MIB, ORIGIN, Site, address_of_web, assert_same, take};

const OWNERS: [u64; 4] = [3, 4, 5, 6];
/// More than the memory of a node.
const FILE: usize = 150 * MIB + 7;
const PATHS: [&str; 2] = ["files/a.bin", "web/a.bin"];

fn start(name: &str) -> (Site, Nginx) {
    let mut site = Site::prepare(name);
    let folder = format!("name = 'files'\npath = {:?}", site.path("files"));
    let web = format!("name = 'web'\nurl = 'http://{}/'", address_of_web());
    site.start(DIRECTORY);
    for node in [ORIGIN].into_iter().chain(OWNERS) {
        site.configure(node, &[DIRECTORY], "");
        let origin = if node == ORIGIN { &folder } else { &web };
        site.add_content(node, &format!("[[origin]]\n{origin}\npool_disks = 'site'\n"));
        site.start(node);
    }
    site.wait_owners(&OWNERS, 2);
    let web = site.start_web("");
    (site, web)
}

/// Returns the MiB that some nodes have fetched from origins.
fn fetched(site: &Site, nodes: &[u64]) -> usize {
    nodes.iter().map(|node| site.count(*node, "origin_bytes") as usize).sum::<usize>() / MIB
}

fn stored(site: &Site, nodes: &[u64]) -> usize {
    let bytes = |node: &u64| {
        site.admin(*node).status().unwrap()["content"]["store"]["disk"]["bytes"].as_u64().unwrap()
    };
    nodes.iter().map(bytes).sum::<u64>() as usize / MIB
}

#[test]
fn long_each_segment_is_stored_once_and_a_lost_owner_costs_its_share() {
    let (mut site, _web) = start("content-pooled");
    let (file, all) = (site.file("a.bin", FILE), 2 * FILE / MIB);
    for node in OWNERS {
        PATHS.iter().for_each(|path| assert_same(&site.read(node, path).body, &file));
        site.wait("the segments on the disks", |site| (stored(site, &OWNERS) >= all).then_some(()));
    }
    assert_eq!((fetched(&site, &OWNERS), stored(&site, &OWNERS)), (all, all));

    let mut nodes = OWNERS;
    nodes.sort_by_key(|node| stored(&site, &[*node]));
    let [survivors @ .., largest] = nodes;
    let readers = PATHS.map(|path| site.open(survivors[0], path));
    site.pause(largest);
    for mut reader in readers {
        assert_same(&take(&mut reader, FILE), &file);
    }
    for node in survivors {
        PATHS.iter().for_each(|path| assert_same(&site.read(node, path).body, &file));
    }
    assert!(fetched(&site, &survivors) <= all, "{} MiB", fetched(&site, &survivors));
}

#[test]
fn a_crowd_costs_the_origin_one_copy() {
    let (site, _web) = start("content-pooled-crowd");
    let (site, file) = (&site, &site.file("a.bin", FILE));
    for path in PATHS {
        let before = fetched(site, &OWNERS);
        thread::scope(|scope| {
            for node in OWNERS {
                scope.spawn(move || assert_same(&site.read(node, path).body, file));
            }
        });
        let cost = fetched(site, &OWNERS) - before;
        assert!(cost <= FILE / MIB * 9 / 8, "{path}: {cost} MiB");
    }
}
