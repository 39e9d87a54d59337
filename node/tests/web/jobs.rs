//! Whole things: prefetch, pins and purges of folders and origins, the list of cached files, and bandwidth limits.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::client::get;
use crate::nodes::Nodes;
use crate::origin::{Origin, Reply};
use crate::support::wait;
use crate::{MD5, MIB, random};

fn is_cached(nodes: &Nodes, node: usize, path: &str) -> bool {
    ["memory", "disk"].contains(&get(&nodes.url(node, path), &[]).header("x-cache"))
}

fn pinned(nodes: &Nodes, node: usize) -> usize {
    nodes[node].metric("smartswitch_content_pinned_bytes") as usize
}

#[test]
fn a_folder_comes_to_a_zone_with_all_below_it() {
    let nodes = Nodes::start("");
    nodes.shell.write("folder-0/set/large", random(1, 3 * MIB));
    nodes.shell.write("folder-0/set/a b/100%41?/small", "small");
    nodes.shell.run("cd folder-0; touch set/empty; mkdir set/none; echo 1 > set-2");
    let bring = |arguments| nodes.command(0, &format!("get {arguments}"));
    nodes.shell.assert_fails(&bring("folder-0/set --nodes zone:r"), "no node has a `rack` in the zone `r`");
    nodes.shell.assert_fails(&bring("folder-0/set/none --nodes all"), "has no files");
    let said = nodes.shell.run(&bring("folder-0/set --nodes zone:r2"));
    assert_eq!(said, "node 0000000000000002 has it, 3.00 MiB in 3 files");
    let paths = ["folder-0/set/large", "folder-0/set/a%20b/100%2541%3F/small", "folder-0/set-2"];
    assert_eq!(paths.map(|path| is_cached(&nodes, 1, path)), [true, true, false]);
    nodes.shell.run(&nodes.command(0, "forget folder-0"));
    assert_eq!(paths.map(|path| is_cached(&nodes, 1, path)), [false; 3]);
    nodes.shell.run("ln -s . folder-0/set/loop");
    nodes.shell.assert_fails(&bring("folder-0 --nodes all"), "check for a symbolic link loop");
}

#[test]
fn a_list_of_paths_is_prefetched_despite_passing_errors_and_its_missing_files_are_named() {
    let seen = std::sync::Mutex::new(std::collections::HashSet::new());
    let origin = Origin::start(move |request| {
        let is_first = seen.lock().unwrap().insert(request.target.clone());
        match request.target.as_str() {
            target if target.contains("missing") => Reply::new(404, ""),
            target if is_first && target.ends_with('7') => Reply::new(503, ""),
            target if is_first && target.ends_with('8') => Reply::new(429, "").with("retry-after", 1),
            _ => request.file("1", b"file"),
        }
    });
    let nodes = Nodes::start(&origin.section("web", ""));
    let names: String = (0..100).map(|number| format!("./a b/{number}\r\n")).collect();
    nodes.shell.write("list", names);
    let bring = nodes.command(0, "get web/sets/ --files-from - --nodes all");
    let said = nodes.shell.run(&format!("{bring} < list"));
    assert_eq!(said.matches("has it, 400 B in 100 files").count(), 2, "{said}");
    for (node, path) in [(0, "web/sets/a%20b/7"), (1, "web/sets/a%20b/98")] {
        assert!(is_cached(&nodes, node, path), "{path}");
    }
    let said =
        nodes.shell.run(&format!("printf 'missing-1\\na b/1\\nmissing-2' | {bring} 2>&1 || echo failed"));
    for expected in ["at /web/sets/missing-1", "at /web/sets/missing-2", "failed"] {
        assert!(said.contains(expected) && !said.contains("a%20b"), "{said}");
    }
    nodes.shell.assert_fails(&format!("printf 'a\\n../b' | {bring}"), "line 2: it leads out of PATH");
    let with_tab = format!("printf 'before\\nb\\t7\\n' | {bring}");
    nodes.shell.assert_fails(&with_tab, "line 2: it has the control character '\\t'");
    assert!(is_cached(&nodes, 1, "web/sets/before"));
}

#[test]
fn a_prefetch_with_keys_stores_public_objects_as_public() {
    const KEYS: [&str; 3] = ["1-public", "2-private", "3-public"];
    let origin = Origin::start(|request| {
        let is_signed = !request.header("authorization").is_empty();
        match request.target.split_once("prefix=") {
            Some((_, prefix)) if is_signed => {
                let prefix = prefix.replace("%2F", "/");
                let entry = |key| format!("<Contents><Key>{prefix}{key}</Key><Size>4</Size></Contents>");
                let entries = KEYS.map(entry).concat();
                Reply::new(
                    200,
                    format!("<ListBucketResult>{entries}<IsTruncated>false</IsTruncated></ListBucketResult>"),
                )
            }
            None if is_signed || request.target.ends_with("public") && !request.target.contains("closed") => {
                request.file(MD5, b"file")
            }
            _ => Reply::new(403, ""),
        }
    });
    let keys = "kind = 's3'\nhonor_max_age = true\nimmutable_paths = ['/lake/*']";
    let nodes = Nodes::start(&origin.section("s3", keys));
    let prefetch = |arguments: &str| {
        let command = nodes.command(0, &format!("get {arguments} --nodes all"));
        let said =
            nodes.shell.run(&format!("AWS_ACCESS_KEY_ID=alice AWS_SECRET_ACCESS_KEY=secret {command}"));
        assert_eq!(said.matches("in 3 files").count(), 2, "{said}");
    };
    nodes.shell.write("list", KEYS.join("\n"));
    for (folder, options) in [("set", ""), ("listed", "--files-from list")] {
        prefetch(&format!("s3/lake/{folder}/ {options}"));
        let before = origin.requests().len();
        for (node, key) in [(0, KEYS[0]), (0, KEYS[2]), (1, KEYS[0]), (1, KEYS[2])] {
            get(&nodes.url(node, &format!("s3/lake/{folder}/{key}")), &[]).assert(200, b"file");
        }
        assert_eq!(origin.requests().len(), before, "{folder}");
        get(&nodes.url(0, &format!("s3/lake/{folder}/{}", KEYS[1])), &[]).assert(403, b"");
    }
    let before = origin.requests().len();
    prefetch("s3/lake/closed/");
    let requests = origin.requests().split_off(before);
    assert_eq!(requests.iter().filter(|request| request.header("authorization").is_empty()).count(), 1);
}

#[test]
fn a_prefetch_orders_many_small_files_before_its_list_has_ended() {
    const FILES: usize = 32;
    let requested = std::sync::Mutex::new(std::collections::HashSet::new());
    let page = |keys: std::ops::Range<usize>, end: &str| {
        let object = |key| format!("<Contents><Key>set/{key}</Key><Size>4</Size></Contents>");
        Reply::new(
            200,
            format!("<ListBucketResult>{}{end}</ListBucketResult>", keys.map(object).collect::<String>()),
        )
    };
    let origin = Origin::start(move |request| {
        let target = &request.target;
        if target.contains("list-type") && !target.contains("continuation-token") {
            return page(
                0..FILES,
                "<IsTruncated>true</IsTruncated><NextContinuationToken>2</NextContinuationToken>",
            );
        }
        if !target.contains("list-type") {
            requested.lock().unwrap().insert(target.clone());
        }
        // Neither a file nor the second page arrives before all files of the first page are requested.
        wait("the orders of a whole page", || (requested.lock().unwrap().len() >= FILES).then_some(()));
        match target.contains("list-type") {
            true => page(FILES..FILES + 1, "<IsTruncated>false</IsTruncated>"),
            false => request.file("1", b"file"),
        }
    });
    let nodes = Nodes::start(&origin.section("s3", "kind = 's3'"));
    let said = nodes.shell.run(&nodes.command(0, "get s3/bucket/set/ --nodes 1"));
    assert!(said.ends_with("in 33 files"), "{said}");
}

#[test]
fn a_purge_costs_the_directory_no_request_for_each_file() {
    const FILES: usize = 60;
    let file = random(1, MIB + 1);
    let origin = Origin::start(move |request| request.file("1", file));
    let nodes = Nodes::start(&origin.section("web", ""));
    for number in 0..FILES {
        get(&nodes.url(0, &format!("web/{number}")), &[]).assert(200, file);
    }
    let names = || {
        let listing = nodes.shell.run(&nodes.command(0, "directory ls /web --json"));
        serde_json::from_str::<Vec<Value>>(&listing).unwrap().len()
    };
    let requests =
        || (0..2).map(|node| nodes[node].metric("smartswitch_directory_requests_total")).sum::<f64>();
    // Each file has a name for its record, and one for its body.
    wait("the names of the files", || (names() >= 2 * FILES).then_some(()));
    let before = requests();
    nodes.shell.run(&nodes.command(0, "forget web"));
    let mut listings = 0;
    wait("the withdrawal", || {
        listings += 1;
        (names() == 0).then_some(())
    });
    let cost = (requests() - before) as usize;
    assert!(cost < listings + FILES, "{cost} requests, of which {listings} are this test's listings");
}

#[test]
fn a_pin_outlasts_a_restart_and_ends_with_forget() {
    let file = random(1, 3 * MIB);
    let origin = Origin::start(move |request| request.file("1", file));
    let mut nodes = Nodes::start(&origin.section("web", ""));
    nodes.shell.write("folder-0/weights", file);
    // A file that is cached already can be pinned, too.
    get(&nodes.url(1, "web/a"), &[]).assert(200, file);
    for path in ["web/a", "folder-0/weights"] {
        let said = nodes.shell.run(&nodes.command(0, &format!("get {path} --nodes all --pin 24h")));
        assert_eq!(said.matches("has it, 3.00 MiB, pinned").count(), 2, "{said}");
    }
    nodes.restart(1);
    assert_eq!([0, 1].map(|node| pinned(&nodes, node) / MIB), [3, 6]);
    assert!(nodes.shell.run(&nodes.command(1, "ls web")).contains("100 % cached  a  (pinned until "));
    nodes.shell.run(&nodes.command(1, "forget web --nodes 2"));
    nodes.shell.run(&nodes.command(1, "forget folder-0/weights --nodes 2"));
    assert_eq!(pinned(&nodes, 1), 0);

    // The route of a plain prefetch pins nothing.
    let url = format!("http://{}/api/content/get?path=/web/a&nodes=2&pin_s=1000", nodes[1].admin);
    let reports = crate::client::send("POST", &url, &[("x-smartswitch", "1")], b"");
    assert_eq!((reports.status, pinned(&nodes, 1)), (200, 0));
}

#[test]
fn long_a_pin_beyond_the_share_of_the_disk_is_refused() {
    let nodes = Nodes::start("");
    nodes.shell.run("truncate -s 353M folder-0/large");
    let pin = nodes.command(0, "get folder-0/large --nodes 2 --pin 1h");
    nodes.shell.assert_fails(&pin, "it is fetched, but not pinned: pins may take 352 MiB of the disk");
    assert_eq!(pinned(&nodes, 1), 0);
}

#[test]
fn ls_shows_what_is_cached_and_forget_purges_one_origin() {
    let file = random(1, 2 * MIB);
    let origin = Origin::start(move |request| match request.target.as_str() {
        "/private" if request.header("authorization").is_empty() => Reply::new(401, ""),
        _ => request.file("1", file),
    });
    let other = Origin::start(|request| request.file("1", b"file"));
    let nodes = Nodes::start_each([&(origin.section("web", "") + &other.section("other", "")), ""]);
    let long = format!("web/long/{}", "a".repeat(2000));
    let paths = ["web/a/1", "web/a/b/2", &long, "other/a"];
    paths.iter().for_each(|path| _ = get(&nodes.url(1, path), &[]));
    get(&nodes.url(1, "web/a%1B%20b"), &[("range", "bytes=0-1048575")]);
    get(&nodes.url(1, "web/private"), &[("authorization", "Bearer good")]);
    let list = |arguments| nodes.shell.run(&nodes.command(1, &format!("ls {arguments}")));
    let lines = [
        "2.00 MiB   50 % cached  a\\u001b b",
        "4.00 MiB  100 % cached  a/",
        "2.00 MiB  100 % cached  private",
    ];
    assert_eq!(list("web").lines().map(str::trim).collect::<Vec<_>>(), lines);
    assert_eq!(
        serde_json::from_str::<Value>(&list("--json web/a/1")).unwrap(),
        json!([{"name": "1", "size": 2 * MIB, "cached": 2 * MIB, "pinned_until": null}])
    );

    nodes.shell.run(&nodes.command(0, "forget web/long/"));
    assert_eq!(paths.map(|path| is_cached(&nodes, 1, path)), [true, true, false, true]);
    nodes.shell.run(&nodes.command(0, "forget web"));
    assert_eq!(list("web"), "");
    assert_eq!(paths.map(|path| is_cached(&nodes, 1, path)), [false, false, false, true]);
}

/// Reads 3 MiB at a limit of 1 MiB a second. The last MiB may pass at once, and a busy machine only takes longer.
#[track_caller]
fn assert_limited(url: &str, file: &[u8]) {
    let start = Instant::now();
    get(url, &[]).assert(200, file);
    assert!(start.elapsed() > Duration::from_millis(1800), "{url} took {:?}", start.elapsed());
}

#[test]
fn a_reload_limits_the_bandwidth_toward_an_origin() {
    let file = random(1, 3 * MIB);
    let origin = Origin::start(move |request| request.file("1", file));
    let nodes = Nodes::start_each([&origin.section("web", ""), ""]);
    nodes.configure(0, &origin.section("web", "bandwidth = '1MiB'"));
    nodes.shell.run(&nodes.command(0, "reload"));
    assert_limited(&nodes.url(0, "web/a"), file);
    assert!(is_cached(&nodes, 0, "web/a"));
}

#[test]
fn a_reload_limits_the_bandwidth_toward_peers() {
    let file = random(1, 3 * MIB);
    let origin = Origin::start(move |request| request.file("1", file));
    let nodes = Nodes::start_each([&origin.section("web", ""), ""]);
    nodes.configure(0, &format!("peer_bandwidth = '1MiB'\n{}", origin.section("web", "")));
    nodes.shell.run(&nodes.command(0, "reload"));
    nodes.shell.write("folder-0/a", file);
    ["web/a", "folder-0/a"].iter().for_each(|path| assert_limited(&nodes.url(1, path), file));
}
