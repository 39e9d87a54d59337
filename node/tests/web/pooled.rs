//! Two nodes pool their disks for an origin.

use crate::client::{get, sha256};
use crate::nodes::{LISTEN, Nodes};
use crate::origin::{Flag, Origin, Reply};
use crate::s3::Store;
use crate::support::{assert_has, wait};
use crate::{MD5, MIB, random};

const POOLED: &str = "pool_disks = 'row'";
/// Five slices.
const LENGTH: usize = 64 * MIB + 5;

pub(crate) fn start(origin: &Origin, more: &str) -> Nodes {
    let nodes =
        Nodes::start(&format!("memory = '64MiB'\n{}", origin.section("web", &format!("{POOLED}\n{more}"))));
    wait_for_owners(&nodes);
    nodes
}

fn wait_for_owners(nodes: &Nodes) {
    wait("both owners", || {
        (0..2).all(|node| nodes[node].status()["content"]["disk_pools"][0]["nodes"] == 2).then_some(())
    });
}

/// Returns the sum of a field of both disks, in MiB.
fn on_disks(nodes: &Nodes, field: &str) -> usize {
    (0..2)
        .map(|node| nodes[node].status()["content"]["store"]["disk"][field].as_u64().unwrap() as usize)
        .sum::<usize>()
        / MIB
}

#[test]
fn the_origin_authorizes_each_reader_and_decides_the_version() {
    let (old, new, is_new) = (random(1, LENGTH), random(2, LENGTH), Flag::new());
    let origin = Origin::start(move |request| match request.header("authorization") {
        "Bearer good" if is_new.is_set() => request.file(&MD5.replace('0', "1"), new),
        "Bearer good" => request.file(MD5, old),
        _ => Reply::new(403, "no"),
    });
    let (nodes, good) = (start(&origin, ""), ("authorization", "Bearer good"));
    get(&nodes.url(0, "web/a"), &[good]).assert(200, old);
    let sent = origin.sent();
    for url in [1, 0].map(|node| nodes.url(node, "web/a")) {
        for start in (1..5).map(|slice| slice * 16 * MIB - 3) {
            let range = ("range", &*format!("bytes={start}-{}", start + 5));
            get(&url, &[good, range]).assert(206, &old[start..start + 6]);
            get(&url, &[("authorization", "Bearer bad"), range]).assert(403, b"no");
        }
        get(&url, &[good]).assert(200, old);
    }
    assert!(origin.sent() - sent < MIB);
    is_new.set();
    (0..2).for_each(|node| get(&nodes.url(node, "web/a"), &[good]).assert(200, new));
}

/// The manual advises these sizes, because a signed range cannot be split between owners.
#[test]
fn signed_parts_of_8_or_16_mib_find_a_prefetched_file() {
    let file = random(1, LENGTH);
    let origin = Origin::start(move |request| request.file(MD5, file));
    let nodes = start(&origin, "");
    nodes.shell.run(&nodes.command(0, "get web/a --nodes all"));
    let before = origin.sent();
    let signature =
        ("authorization", "AWS4-HMAC-SHA256 Credential=a/b, SignedHeaders=host;range, Signature=1");
    for (node, part_bytes) in [(0, 8 * MIB), (1, 16 * MIB)] {
        for start in (0..LENGTH).step_by(part_bytes) {
            let end = LENGTH.min(start + part_bytes);
            let range = format!("bytes={start}-{}", end - 1);
            get(&nodes.url(node, "web/a"), &[signature, ("range", &range)]).assert(206, &file[start..end]);
        }
    }
    assert!(origin.sent() - before < MIB, "{} bytes", origin.sent() - before);
}

#[test]
fn bodies_that_cannot_be_split_or_cached_arrive_whole() {
    let body = random(1, 33 * MIB);
    let origin = Origin::start(move |request| match &*request.target {
        "/ignores" => Reply::new(200, body).with("etag", "\"a\""),
        "/refuses" if !request.header("range").is_empty() => Reply::new(403, ""),
        "/no-store" => request.file("a", body).with("cache-control", "no-store"),
        "/empty" => request.file("a", b""),
        _ => request.file("a", body),
    });
    let nodes = start(&origin, "");
    for node in [0, 1, 0] {
        for path in ["web/ignores", "web/refuses", "web/no-store"] {
            get(&nodes.url(node, path), &[]).assert(200, body);
        }
        get(&nodes.url(node, "web/empty"), &[]).assert(200, b"");
    }
}

#[test]
fn pins_where_and_purges_follow_the_owners_which_serve_in_an_outage() {
    let body = random(1, LENGTH);
    let origin = Origin::start(move |request| request.file("a", body));
    let mut nodes = start(&origin, "stale_if_error = true");
    let said = nodes.shell.run(&nodes.command(0, "get web/a --nodes 1 --pin 1h"));
    assert_has(&said, &["01 has a share of it", "02 has a share of it"]);
    assert_eq!(["bytes", "pinned_bytes"].map(|field| on_disks(&nodes, field)), [LENGTH / MIB; 2]);
    wait("all chunks in `where`", || {
        let found: serde_json::Value =
            nodes[0].http("/api/content/where?name=/files/web/a").1.parse().ok()?;
        (found["chunks"]
            == found["copies"].as_object()?.values().filter_map(|chunks| chunks.as_u64()).sum::<u64>())
        .then_some(())
    });
    origin.leave();
    nodes.restart(1);
    wait_for_owners(&nodes);
    for node in 0..2 {
        wait("the file", || (get(&nodes.url(node, "web/a"), &[]).body == body).then_some(()));
    }
    nodes.shell.run(&nodes.command(0, "forget web/a --nodes 1"));
    assert_eq!(["bytes", "pinned_bytes"].map(|field| on_disks(&nodes, field)), [0; 2]);
}

#[test]
fn owners_drop_a_body_with_a_wrong_digest() {
    let (layer, wrong, is_mended) = (random(1, LENGTH), random(2, LENGTH), Flag::new());
    let origin = Origin::start(move |request| request.range(if is_mended.is_set() { layer } else { wrong }));
    let nodes = start(&origin, "digest_paths = ['/{sha256}']");
    let path = format!("web/{}", sha256(layer));
    nodes.shell.assert_fails(&nodes.command(0, &format!("get {path} --nodes all")), "digest");
    assert!(!get(&nodes.url(0, &path), &[]).is_whole);
    is_mended.set();
    (0..2).for_each(|node| get(&nodes.url(node, &path), &[]).assert(200, layer));
}

#[test]
fn a_rack_keeps_a_copy_of_what_it_reads_again_and_again() {
    let body = random(1, 4 * MIB);
    let origin = Origin::start(move |request| request.file("a", body));
    let nodes = start(&origin, "");
    let epoch = || {
        let before = nodes[1].metric("smartswitch_content_sent_bytes_total");
        (0..40).for_each(|file| get(&nodes.url(0, &format!("web/{file}")), &[]).assert(200, body));
        (nodes[1].metric("smartswitch_content_sent_bytes_total") - before) as usize / MIB
    };
    assert!(epoch() > 0 && epoch() > 0 && on_disks(&nodes, "bytes") <= 160);
    // A chunk that stays in memory for some epochs gets its third fetch, and so its copy, that much later.
    assert!((0..8).any(|_| epoch() < 16));
    assert_eq!(origin.sent() / MIB, 160);
}

/// The aws command signs the ranges of 8 MiB that it requests. The objects take three quarters of what both disks always hold.
#[test]
fn long_signed_reads_of_more_than_one_disk_holds_come_from_the_pool() {
    const OBJECTS: usize = 104;
    let store = Store::start_with("", |origin| {
        origin.section("objects", &format!("kind = 's3'\n{LISTEN}\n{POOLED}"))
    });
    wait_for_owners(&store.nodes);
    store.shell.write("file", random(1, 10 * MIB));
    store.run(0, &format!("mkdir set; for n in $(seq {OBJECTS}); do ln file set/$n; done; aws s3 mb s3://alice; aws s3 sync --quiet set s3://alice"));
    let epochs = [0, 0, 1].map(|node| {
        let before = store.origin.sent();
        store.run(node, "aws s3 sync --quiet s3://alice copy; diff -r set copy; rm -r copy");
        (store.origin.sent() - before) as f64 / (OBJECTS * 10 * MIB) as f64
    });
    println!("the origin has sent {epochs:.3?} of each epoch");
    assert!(epochs[0] <= 1.1 && epochs[1].max(epochs[2]) <= 0.05);
}
