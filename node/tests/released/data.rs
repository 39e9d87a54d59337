//! Each format that a node stores. `data.tar.gz` has:
//!
//! | path | contents |
//! |---|---|
//! | `pki` | an authority and three certificates, made for this test |
//! | `node1` to `node3` | a directory of two shards; `node1` also has 1,000 items of memcached, and chunks of an HTTP origin |
//! | `alone` | a directory of one node |
//! | `monday.backup` | a backup of the directory of the three nodes |
//! | `expected.json` | the names and shards that the release showed |
//!
//! That of 0.2.0 also has:
//!
//! | path | contents |
//! |---|---|
//! | `node1/content` | records of URLs, and bodies that are named by an ETag, a digest, a date, a login, a variant and a range |
//! | `node2/content` | copies of node 1's folder and of its HTTP origin, and the note of that origin |
//!
//! That of 0.3.0 also has nodes from `init` and `join`:
//!
//! | path | contents |
//! |---|---|
//! | `joined/1` | the issuer, whose ledger has a revoked token and a revoked node |
//! | `joined/2` | a cache with a sparse object and a pin |
//!
//! The archives since 0.4.0 have all of this, and the nodes that [`super::fleets`] describes.
//! Since 0.6.0, `joined/2` also has a range of a file whose ETag has no quotes, and a record with a header from a `HEAD`.
//! No archive has the optional fields that 0.8.0 added to a record: the confirmations of a folder, and the mark of `ignore_no_store`.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::UNIX_EPOCH;

use cluster_tests::loopback::free_address;
use serde_json::Value;

use super::origin::{self, ARTIFACT, FILES, File, PRIVATE, SMALL, SPARSE, TAGGED, WEIGHTS, content};
use super::{download, json, released, run, start, stores, wait};
use crate::support::{Node, agent, fresh_directory, said, wait_true};

const ALONE: &str = "listen = \"127.0.0.1:0\"\n";

#[test]
fn the_data_of_0_1_0_opens() {
    let (data, (_origin, address)) = (Data::unpack("0.1.0"), origin::start());
    let nodes = data.start_all(&format!("[[origin]]\nname = \"web\"\nurl = \"http://{address}/files/\"\n"));
    for File(path, length, ..) in [WEIGHTS, SMALL] {
        assert!(download(&nodes[0], &format!("web/{path}")) == content(path, length), "{path}");
    }
    drop(nodes);
    data.assert_other_directories();
}

#[test]
fn the_data_of_0_2_0_opens() {
    assert_caches_and_directories("0.2.0");
}

#[test]
fn the_data_of_0_3_0_opens() {
    assert_caches_and_directories("0.3.0");
}

#[test]
fn the_data_of_0_4_0_opens() {
    assert_caches_and_directories("0.4.0");
}

#[test]
fn the_data_of_0_5_0_opens() {
    assert_caches_and_directories("0.5.0");
}

#[test]
fn the_data_of_0_6_0_opens() {
    assert_caches_and_directories("0.6.0");
}

#[test]
fn the_data_of_0_7_0_opens() {
    assert_caches_and_directories("0.7.0");
}

#[test]
fn the_data_of_0_8_0_opens() {
    assert_caches_and_directories("0.8.0");
}

#[test]
fn the_shared_range_and_the_completed_record_of_0_6_0_open() {
    assert_shared_range_and_completed_record("0.6.0");
}

#[test]
fn the_shared_range_and_the_completed_record_of_0_7_0_open() {
    assert_shared_range_and_completed_record("0.7.0");
}

#[test]
fn the_shared_range_and_the_completed_record_of_0_8_0_open() {
    assert_shared_range_and_completed_record("0.8.0");
}

fn assert_shared_range_and_completed_record(release: &str) {
    let data = Data::unpack(release);
    let (origin, address) = origin::start();
    let node = start_joined_cache(&data, address);
    let packages = format!("http://{}/packages", node.address("files http://"));
    let whole = content(ARTIFACT.0, ARTIFACT.1);
    for (user, first, last) in [("Bearer b", 1_200_000_usize, 1_200_099), ("Bearer a", 500_000, 2_499_999)] {
        let request = agent().get(format!("{packages}/{}", ARTIFACT.0)).header("authorization", user);
        let mut response = request.header("range", format!("bytes={first}-{last}")).call().unwrap();
        assert!(response.body_mut().read_to_vec().unwrap() == whole[first..=last], "{user}");
    }
    drop(origin);
    let response = agent().head(format!("{packages}/headed.txt")).call().unwrap();
    assert_eq!(response.headers()["x-amz-meta-release"], "1");
    drop(node);
    fs::remove_dir_all(data.folder).unwrap();
}

#[test]
fn ranges_pins_and_ledgers_open() {
    for release in ["0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0"] {
        println!("release {release}");
        let data = Data::unpack(release);
        assert_ranges_and_pin(&data);
        assert_ledger(&data);
        fs::remove_dir_all(data.folder).unwrap();
    }
}

/// Starts a lone node with the cache of `joined/2`. It reaches its origin through the proxy at `address`.
fn start_joined_cache(data: &Data, address: SocketAddr) -> Node {
    let sections = stores(&data.folder.join("joined/2/data"), "127.0.0.1:0");
    let text = format!(
        "{ALONE}{sections}[[origin]]\nname = \"packages\"\nkind = \"packages\"\n\
         url = \"http://127.35.0.1:35000/\"\nproxy = \"http://{address}\"\n"
    );
    start(&data.folder, "alone", 1, &text)
}

fn assert_ranges_and_pin(data: &Data) {
    let (_origin, address) = origin::start();
    let node = start_joined_cache(data, address);
    let url = format!("http://{}/packages/{}", node.address("files http://"), SPARSE.0);
    let whole = content(SPARSE.0, SPARSE.1);
    for (first, last) in [(1500_usize, 2499), (2_050_000, 3_200_000), (4_999_990, 4_999_999)] {
        let mut response = agent().get(&url).header("range", format!("bytes={first}-{last}")).call().unwrap();
        assert!(response.body_mut().read_to_vec().unwrap() == whole[first..=last], "from byte {first}");
    }
    if data.is_younger_than_a_year() {
        assert!(node.metric("smartswitch_content_pinned_bytes") >= 1_100_000.0);
    }
}

fn assert_ledger(data: &Data) {
    let file = data.configuration("joined/1/etc/node.toml");
    let expected = &data.expected["joined"];
    let mut text = fs::read_to_string(&file).unwrap();
    for port in [6364, 6365, 9311, 9340] {
        text = text.replace(&format!("127.35.0.1:{port}"), &free_address().unwrap().to_string());
    }
    fs::write(&file, text).unwrap();
    let ledger = json(&Node::start_file(&file), "token list");
    let revoked = |rows: &Value| {
        rows.as_array().unwrap().iter().find(|row| row["state"] == "revoked").unwrap()["id"].clone()
    };
    for kind in ["tokens", "nodes"] {
        assert_eq!(revoked(&ledger[kind]), revoked(&expected["ledger"][kind]), "{kind}");
    }
}

/// Checks the data that each release since 0.2.0 has.
fn assert_caches_and_directories(release: &str) {
    let (data, (origin, address)) = (Data::unpack(release), origin::start());
    // Stored bodies are named by the origin's URL. A proxy lets the origin have any free port.
    let web = |proxy: SocketAddr| {
        let port = &data.expected["origin_port"];
        format!(
            "[[origin]]\nname = \"web\"\nurl = \"http://127.0.0.1:{port}/files/\"\nproxy = \"http://{proxy}\"\nstale_if_error = true\n"
        )
    };
    // Only a note on its disk tells node 2 of this origin. An unknown one would be 404, and the note allows no stale file.
    let alone = data.start(2, "");
    let url = format!("http://{}/web/{}", alone.address("files http://"), SMALL.0);
    wait_true("the noted origin", || agent().get(&url).call().is_ok_and(|response| response.status() == 502));
    drop(alone);

    // Without the directory, node 1 and the origin, node 2 has only its disk.
    let alone = data.start(2, &web(free_address().unwrap().into()));
    assert_cached(&alone, "web", SMALL.0, SMALL.1);
    // The stored description of a folder's file allows no stale service by itself.
    let url = format!("http://{}/folder/note.txt", alone.address("files http://"));
    wait_true("a refusal that names the key", || {
        let Ok(mut response) = agent().get(&url).call() else { return false };
        assert_eq!(response.status(), 502);
        response.body_mut().read_to_string().is_ok_and(|text| text.contains("stale_if_error"))
    });
    drop(alone);

    let folder = data.folder.join("folder");
    fs::create_dir(&folder).unwrap();
    let section = format!("[[origin]]\nname = \"folder\"\npath = {folder:?}\nstale_if_error = true\n");
    let nodes = data.start_all(&(web(address) + &section));
    FILES.iter().for_each(|file| assert_eq!(read(&nodes[0], file).as_deref(), Some("disk"), "{}", file.0));
    // During an outage, a public body stays public and a private one private.
    drop(origin);
    assert!(read(&nodes[0], &TAGGED).is_some() && read(&nodes[0], &PRIVATE).is_none());

    // The folder is empty, so node 2 can have its files and their descriptions only from its disk.
    let [first, second, third] = nodes;
    wait_true("the folder's key in the directory", || {
        json(&second, "directory ls /origin/folder").to_string().contains("stale-if-error")
    });
    drop(first);
    assert_cached(&second, "folder", "note.txt", 900);
    assert_cached(&second, "folder", "deep/table.txt", 1_300_000);
    drop((second, third));
    data.assert_other_directories();
}

/// Waits until a node serves a file whose origin is unreachable, and checks its bytes.
fn assert_cached(node: &Node, origin: &str, path: &str, length: usize) {
    let url = format!("http://{}/{origin}/{path}", node.address("files http://"));
    let mut response = wait(path, || ureq::get(&url).call().ok());
    assert!(response.body_mut().read_to_vec().unwrap() == content(path, length), "{path}");
}

/// Reads a file of the HTTP origin, and checks its bytes and headers. Returns where it came from, or `None` if it is refused.
fn read(node: &Node, &File(path, length, headers, asked): &File) -> Option<String> {
    let request = agent().get(format!("http://{}/web/{path}", node.address("files http://")));
    let mut response =
        asked.iter().fold(request, |request, &(name, value)| request.header(name, value)).call().unwrap();
    let range = match response.status().as_u16() {
        200 => 0..length,
        206 => 100_000..200_000,
        _ => return None,
    };
    assert!(response.body_mut().read_to_vec().unwrap() == content(path, length)[range], "{path}");
    headers.iter().for_each(|&(name, value)| assert_eq!(response.headers()[name], value, "{path}"));
    Some(response.headers()["x-cache"].to_str().unwrap().to_owned())
}

/// The unpacked data of a release.
pub(super) struct Data {
    pub(super) folder: PathBuf,
    pub(super) expected: Value,
    addresses: [String; 3],
}

impl Data {
    pub(super) fn unpack(release: &str) -> Self {
        let (folder, archive) = (fresh_directory(), released(release).join("data.tar.gz"));
        // The files get the time of now, because items are dropped after an hour.
        said(Command::new("tar").arg("-xzmf").arg(archive).current_dir(&folder), 0);
        let expected = serde_json::from_slice(&fs::read(folder.join("expected.json")).unwrap()).unwrap();
        (1..=3).for_each(|id| _ = run(&folder, &format!("pki node pki --id {id} --renew --days 1")));
        Self { folder, expected, addresses: [(); 3].map(|()| free_address().unwrap().to_string()) }
    }

    /// Points the paths in a stored configuration at the unpacked data, and returns its file.
    pub(super) fn configuration(&self, path: &str) -> PathBuf {
        let file = self.folder.join(path);
        let old_folder = self.expected["joined"]["folder"].as_str().unwrap();
        let text = fs::read_to_string(&file).unwrap();
        fs::write(&file, text.replace(old_folder, self.folder.to_str().unwrap())).unwrap();
        file
    }

    /// Returns whether the pins, TTLs and certificates of joined nodes are still valid. They last a year.
    pub(super) fn is_younger_than_a_year(&self) -> bool {
        let expiry_s = self.expected["joined"]["time"].as_u64().unwrap() + 364 * 86_400;
        UNIX_EPOCH.elapsed().unwrap().as_secs() < expiry_s
    }

    /// Starts one of the three nodes, with the stores that it had.
    fn start(&self, id: usize, more: &str) -> Node {
        let (name, mut text) = (format!("node{id}"), format!("listen = \"{}\"\n", self.addresses[id - 1]));
        for peer in (1..=3).filter(|peer| *peer != id) {
            text +=
                &format!("[[fabric.peer]]\nid = \"{peer}\"\naddress = \"{}\"\n", self.addresses[peer - 1]);
        }
        if self.folder.join(&name).join("content").exists() {
            text += &stores(&self.folder.join(&name), "127.0.0.1:0");
        }
        start(&self.folder, &name, id, &(text + more))
    }

    /// Starts the three nodes, the first with `origins`. Checks their directory and the items of memcached.
    fn start_all(&self, origins: &str) -> [Node; 3] {
        let nodes = [1, 2, 3].map(|id| self.start(id, if id == 1 { origins } else { "" }));
        assert_directory(&nodes[1], &self.expected);
        for number in 0..1000 {
            let length = if number % 100 == 0 { 3000 } else { 20 + number % 50 };
            let (key, value) =
                (format!("key:{number:04}"), &format!("value {number} ").repeat(length)[..length]);
            assert_eq!(
                nodes[0].ask(&format!("get {key}\r\n")),
                format!("VALUE {key} {number} {length}\r\n{value}\r\nEND\r\n")
            );
        }
        nodes
    }

    /// Checks the directory of one node, and the backup. Then removes the data.
    fn assert_other_directories(self) {
        assert_directory(&start(&self.folder, "alone", 1, ALONE), &self.expected["alone"]);
        run(&self.folder, "directory restore monday.backup --data restored");
        wait_names(&start(&self.folder, "restored", 1, ALONE), &self.expected);
        fs::remove_dir_all(self.folder).unwrap();
    }
}

/// Checks that the shards are the same, and that none of them began anew.
fn assert_directory(node: &Node, expected: &Value) {
    wait_names(node, expected);
    let now = json(node, "directory status");
    for (index, before) in expected["status"]["shards"].as_array().unwrap().iter().enumerate() {
        let shard = &now["shards"][index];
        assert!(
            shard["id"] == before["id"] && shard["term"].as_u64() >= before["term"].as_u64(),
            "{shard} was {before}"
        );
    }
}

/// Waits for all names but those of nodes and pools, which end with their leases, and those of origins, which have
/// another port or path now.
fn wait_names(node: &Node, expected: &Value) {
    let names = expected["names"].as_array().unwrap().iter().filter(|name| {
        !["/node/", "/pool/", "/origin/web/", "/origin/folder/"]
            .iter()
            .any(|start| name.as_str().unwrap().starts_with(start))
    });
    wait_true("the stored names", || {
        let entries = json(node, "directory ls /");
        names.clone().all(|name| entries.as_array().unwrap().iter().any(|entry| entry["name"] == *name))
    });
}
