//! Files of any size, their versions, and files of HTTP origins.

use std::fs;
use std::path::PathBuf;

use cluster_tests::nginx::Nginx;
use cluster_tests::rack::{Driver, NODE_ADDRESS, Process, Rack, smartswitch_binary};
use cluster_tests::random::Random;
use cluster_tests::scratch::Scratch;
use cluster_tests::wait;

use super::face::Face;
use super::{FAR, PATIENCE, sections, tool};
use crate::support::fabric::{self, start};
use crate::support::smart;

const MIB: usize = 1 << 20;
/// The address of the HTTP server.
const WEB: &str = "10.77.0.201:80";

/// A switch with the HTTP origin `web`, and a node of another rack with the folder `site`.
struct Site {
    face: Face,
    _far: Process,
    rack: Rack,
    files: PathBuf,
    scratch: Scratch,
}

impl Site {
    fn start() -> Self {
        let scratch = Scratch::new("segments").unwrap();
        let (folder, files) = (scratch.path(), scratch.path().join("files"));
        fabric::certificates(folder, 2);
        fs::create_dir(&files).unwrap();
        fs::write(files.join("first"), "first").unwrap();
        let web = format!(
            "[[origin]]\nname = \"web\"\nurl = \"http://{WEB}/\"\nproxy = \"none\"\nstale_if_error = true\n"
        );
        let first = sections(1, "r1", &NODE_ADDRESS.to_string(), folder) + &web;
        let rack = smart(Driver::AfXdp, 1).host("web").host("far").configure(move |config| {
            config.dataplane.host_interface = Some("ss0".to_owned());
            config.more = first.parse().unwrap();
        });
        let rack = rack.build().unwrap();
        let origin = format!("[[origin]]\nname = \"site\"\npath = {files:?}\n");
        let far = start(rack.host("far"), folder, &(sections(2, "r2", FAR, folder) + &origin));
        let face = Face::open(rack.client(0));
        wait::until("the other node's origin", PATIENCE, || face.ask("/files/site/first")).unwrap();
        Self { face, _far: far, rack, files, scratch }
    }

    /// Makes or replaces a file by renaming.
    fn write(&self, name: &str, content: &[u8]) {
        fs::write(self.files.join("new"), content).unwrap();
        fs::rename(self.files.join("new"), self.files.join(name)).unwrap();
    }

    /// Waits for another version of a file, and checks that it is greater.
    fn next_version(&self, file: &str, old: &str) -> String {
        let is_new = |version: &String| version != old;
        let new = wait::until("a new version", PATIENCE, || self.face.version(file).filter(is_new)).unwrap();
        assert!(number(old) < number(&new) && number(&new) < 1 << 53, "{old} {new}");
        new
    }

    /// Waits until a name gets a Nack.
    #[track_caller]
    fn wait_nack(&self, name: &str) {
        wait::until_true(format!("a Nack for {name}"), PATIENCE, || self.face.ask_below(name).is_none())
            .unwrap();
    }

    /// Purges `ORIGIN/PATH` from all nodes.
    fn forget(&self, path: &str) {
        self.rack
            .switch_host()
            .exec(smartswitch_binary().unwrap().to_str().unwrap(), &["forget", path])
            .unwrap();
    }

    /// Returns the bytes that the switch has fetched from the other rack.
    fn fetched(&self) -> usize {
        let content = &self.rack.admin().status().unwrap()["content"];
        ["origin_bytes", "nodes_bytes"].iter().map(|name| content[name].as_u64().unwrap() as usize).sum()
    }
}

fn number(version: &str) -> u64 {
    version.rsplit_once("/v=").unwrap().1.parse().unwrap()
}

#[test]
fn files_of_any_size_have_segments() {
    let site = Site::start();
    let (face, long_name) = (&site.face, "n".repeat(255));
    fs::create_dir(site.files.join(&long_name)).unwrap();
    let long_path = format!("{long_name}/{long_name}");
    let files = [
        ("empty", 0),
        ("one", 1300),
        ("two", 2048),
        ("chunk", MIB),
        ("large", 3_000_000),
        (&long_path, 3000),
    ];
    for (name, len) in files {
        let (file, content) = (format!("/files/site/{name}"), Random::new(len as u64).bytes(len));
        site.write(name, &content);
        let version = face.version(&file).unwrap();
        assert!(face.read(&version).unwrap() == content, "{name} has other bytes");
        let first = face.ask(&format!("{version}/seg=0")).unwrap();
        assert_eq!(first.freshness_ms, 1000, "a forwarder hides a new version for so long");
        assert_eq!(face.ask_below(&file).as_ref(), Some(&first));
        assert_eq!(face.ask_below(&version).as_ref(), Some(&first));
        assert_eq!(face.ask(&file).map(|whole| whole.content), (len <= 1300).then_some(content));
        for missing in ["/seg=3000", "/seg=18446744073709551615", "0/seg=0", ""] {
            assert_eq!(face.ask(&format!("{version}{missing}")), None, "{name} {missing}");
        }
    }
    assert!(site.fetched() < 3_000_000 + MIB + 10_000, "a chunk came twice");

    assert_eq!(face.ask("/files/site/one/v=7/seg=0"), None);
}

#[test]
fn versions_grow_and_a_replaced_one_stays_readable() {
    let site = Site::start();
    let (face, large) = (&site.face, Random::new(1).bytes(2 * MIB + 1));
    let files = [("small", &b"old"[..]), ("large", &large)];
    let versions = files.map(|(name, old)| {
        site.write(name, old);
        let version = face.version(&format!("/files/site/{name}")).unwrap();
        site.write(name, b"new");
        version
    });
    site.write("older", b"older");
    site.write("newer", b"newer");
    let link = |target: &str| {
        std::os::unix::fs::symlink(target, site.files.join("new")).unwrap();
        fs::rename(site.files.join("new"), site.files.join("link")).unwrap();
    };
    link("newer");
    let newer = face.version("/files/site/link").unwrap();
    link("older");

    for ((name, old), version) in files.into_iter().zip(versions) {
        let new = site.next_version(&format!("/files/site/{name}"), &version);
        assert_eq!(face.read(&new).unwrap(), b"new");
        assert!(face.read(&version).unwrap() == old, "the old {name} file has other bytes");
    }
    assert_eq!(face.read(&site.next_version("/files/site/link", &newer)).unwrap(), b"older");
}

#[test]
fn long_a_deleted_file_takes_all_its_versions_with_it() {
    let site = Site::start();
    let face = &site.face;
    for (name, len) in [("small", 100), ("large", MIB + 1)] {
        let file = format!("/files/site/{name}");
        let first_segment = |version: &String| format!("{version}/seg=0");
        site.write(name, &vec![1; len]);
        let replaced = face.version(&file).unwrap();
        site.write(name, &vec![2; len]);
        let current = site.next_version(&file, &replaced);
        let segments = [&replaced, &current].map(first_segment);
        assert_eq!(segments.each_ref().map(|segment| face.ask(segment).unwrap().content[0]), [1, 2]);

        fs::remove_file(site.files.join(name)).unwrap();
        let others = [file.clone(), format!("{file}/32=metadata"), current.clone()];
        segments.iter().chain(&others).for_each(|name| site.wait_nack(name));
        assert_eq!(face.ask(&file), None);

        // If the deleted file is created again, it gets a higher version number, and its old versions stay unreadable.
        site.write(name, &vec![3; len]);
        assert_eq!(face.ask(&first_segment(&site.next_version(&file, &current))).unwrap().content[0], 3);
        // Workers remember a Nack for a second, but they know none for these names.
        if len > MIB {
            assert_eq!(
                [replaced, current].map(|version| face.ask(&format!("{version}/seg=1024"))),
                [None, None]
            );
        }
    }
}

#[test]
fn purged_content_is_not_served() {
    let site = Site::start();
    let (face, file) = (&site.face, "/files/site/a");
    site.write("a", &vec![1; MIB + 1]);
    let replaced = face.version(file).unwrap();
    site.write("a", b"new");
    let current = site.next_version(file, &replaced);
    assert!(face.ask_below(&replaced).is_some());
    site.forget("site/a");
    site.wait_nack(&replaced);
    assert_eq!(face.version(file), Some(current.clone()), "the origin keeps its file");
    assert_eq!(face.read(&current).unwrap(), b"new");

    // While the server is down, only the cache has its files.
    let server = format!("root {};", site.files.display());
    let web =
        site.rack.host("web").run(|| Nginx::start(site.scratch.path(), WEB.parse().unwrap(), "", &server));
    let [purged, kept] = ["a", "first"].map(|name| face.version(&format!("/files/web/{name}")).unwrap());
    drop(web.unwrap());
    site.forget("web/a");
    [&purged, "/files/web/a", "/files/web/a/32=metadata"].iter().for_each(|name| site.wait_nack(name));
    assert_eq!(face.read(&kept).unwrap(), b"first");
}

#[test]
fn interests_obey_the_rules_of_the_http_cache() {
    let site = Site::start();
    let (face, large) = (&site.face, Random::new(1).bytes(2 * MIB + 1));
    let places = [
        ("no-store", "add_header Cache-Control no-store;"),
        ("private", "add_header Cache-Control private;"),
        ("cookie", "add_header Set-Cookie a=b; etag off;"),
        ("no-cache", "add_header Cache-Control no-cache;"),
        ("no-validator", "etag off;"),
        ("no-ranges", "max_ranges 0;"),
        ("public", ""),
    ];
    let files = site.files.display();
    let mut server =
        format!("if (-f {files}/down) {{ return 503; }} location = /moved {{ return 302 /public/small; }}");
    server
        .extend(places.map(|(name, settings)| format!("location /{name}/ {{ alias {files}/; {settings} }}")));
    let web =
        site.rack.host("web").run(|| Nginx::start(site.scratch.path(), WEB.parse().unwrap(), "", &server));
    let web = web.unwrap();
    for (name, content) in [("empty", &b""[..]), ("small", b"small"), ("large", &large), ("changes", b"old")]
    {
        site.write(name, content);
    }
    let ask = |path: &str| face.ask(&format!("/files/web/{path}"));
    let read = |path: &str| face.read(&face.version(&format!("/files/web/{path}"))?);

    for place in ["no-store", "private", "cookie"] {
        assert_eq!(ask(&format!("{place}/small")), None, "a forwarder would keep it");
    }
    for place in ["no-cache", "no-validator"] {
        let path = format!("{place}/small");
        (0..3).for_each(|_| assert_eq!(ask(&path).unwrap().freshness_ms, 1));
        let requests = || web.answered().iter().filter(|line| line.contains(&path)).count();
        wait::until_true("a request for each Interest", PATIENCE, || requests() >= 3).unwrap();
        assert_eq!(read(&path).unwrap(), b"small");
    }
    assert_eq!(read("no-validator/large"), None);
    assert!(read("public/large").unwrap() == large && read("no-ranges/large").unwrap() == large);
    assert_eq!(read("public/empty").unwrap(), b"");
    assert_eq!(ask("moved").unwrap().content, b"small");
    let old = face.version("/files/web/public/changes").unwrap();
    site.write("changes", b"longer");
    assert_eq!(face.read(&site.next_version("/files/web/public/changes", &old)).unwrap(), b"longer");

    site.write("down", b"");
    assert_eq!(ask("public/small").unwrap().content, b"small", "public content outlasts an outage");
    for place in ["no-store", "private", "no-cache", "no-validator"] {
        assert_eq!(ask(&format!("{place}/small")), None, "{place} needs the server");
    }
    fs::remove_file(site.files.join("down")).unwrap();
    fs::remove_file(site.files.join("small")).unwrap();
    wait::until_true("the server's refusal", PATIENCE, || ask("public/small").is_none()).unwrap();
}

#[test]
fn long_real_clients_read_100_mb_from_another_rack() {
    const LEN: usize = 100_000_000;
    let site = Site::start();
    let content = Random::new(1).bytes(LEN);
    site.write("weights", &content);
    site.write("small", &content[..5000]);
    let (client, folder, node) = (site.rack.client(0), site.scratch.path(), &NODE_ADDRESS.to_string());
    let ndnts = |discovery: &str, name: &str| {
        let (script, copy) = (cluster_tests::cache().join("ndnts/get.js"), folder.join(discovery));
        client
            .exec("node", &[script.to_str().unwrap(), node, discovery, name, copy.to_str().unwrap()])
            .unwrap();
        fs::read(copy).unwrap()
    };
    std::thread::scope(|scope| {
        let python =
            scope.spawn(|| tool(client, folder, node, &["catchunks", "/files/site/weights/32=metadata"]));
        assert!(ndnts("metadata", "/files/site/weights") == content, "NDNts got other bytes");
        assert_eq!(ndnts("prefix", "/files/site/small"), content[..5000]);
        assert!(python.join().unwrap().unwrap() == content, "python-ndn got other bytes");
    });
    assert!((LEN..LEN + MIB).contains(&site.fetched()), "{} bytes came from the other rack", site.fetched());
}
