//! Nodes that start with their stored configurations. Shared origins have fixed addresses, so each test has its own network.
//!
//! | path | since | contents |
//! |---|---|---|
//! | `mounted/1` | 0.4.0 | a recovered directory, whose records are a shared configuration, two purges and a revocation |
//! | `mounted/2`, `mounted/3` | 0.4.0 | caches with automatic ids, and a pooled file on three drives; node 3 has missed a purge |
//! | `mounted/4` | 0.4.0 | the revoked node |
//! | `mounted/backup` | 0.4.0 | a backup with the records |
//! | `kept/1` | 0.5.0 | an issuer whose shared configuration was rolled back |
//! | `kept/2` | 0.5.0 | an expired certificate with its valid predecessor, an index page, two variants and an immutable file |
//!
//! `kept/2` also has an HDFS block, which no test reads.

use std::fs;

use super::data::Data;
use super::origin::{self, File, POOLED, PURGED, REFETCHED, content};
use super::{enter_own_network, json, run, wait};
use crate::support::{Node, agent, assert_has, wait_true};

#[test]
fn root_the_records_and_pooled_disks_of_0_4_0_open() {
    assert_mounted_nodes("0.4.0");
}

#[test]
fn root_the_records_and_pooled_disks_of_0_5_0_open() {
    assert_mounted_nodes("0.5.0");
}

#[test]
fn root_the_records_and_pooled_disks_of_0_6_0_open() {
    assert_mounted_nodes("0.6.0");
}

#[test]
fn root_the_records_and_pooled_disks_of_0_7_0_open() {
    assert_mounted_nodes("0.7.0");
}

#[test]
fn root_the_records_and_pooled_disks_of_0_8_0_open() {
    assert_mounted_nodes("0.8.0");
}

#[test]
fn root_the_pages_and_certificates_of_0_5_0_open() {
    assert_kept_nodes("0.5.0");
}

#[test]
fn root_the_pages_and_certificates_of_0_6_0_open() {
    assert_kept_nodes("0.6.0");
}

#[test]
fn root_the_pages_and_certificates_of_0_7_0_open() {
    assert_kept_nodes("0.7.0");
}

#[test]
fn root_the_pages_and_certificates_of_0_8_0_open() {
    assert_kept_nodes("0.8.0");
}

/// Checks the replaced certificate, the cached pages and the rolled-back configuration.
fn assert_kept_nodes(release: &str) {
    enter_own_network();
    let data = Data::unpack(release);
    let cache = Node::start_file(&data.configuration("kept/2/etc/node.toml"));
    if data.is_younger_than_a_year() {
        // The issuer is down, so only the replaced certificate is valid.
        let certificate = data.folder.join("kept/2/data/pki/node.crt");
        wait_true("the replaced certificate", || {
            fs::read_to_string(&certificate).is_ok_and(|text| data.expected["kept"]["certificate"] == text)
        });
        // This origin lacks the file, so a revalidation would fail.
        let _origin = origin::start_at("127.35.2.1:35000");
        assert!(get(&cache, "released/a-1.0.whl", &[]) == Ok(content("a-1.0.whl", 4000)));
    }
    let page = get(&cache, "released/simple/a/", &[("host", "cache.test"), ("accept-encoding", "identity")])
        .unwrap();
    assert_has(
        &String::from_utf8(page).unwrap(),
        &["http://cache.test/released/a-1.0.whl", "\"/released/b-1.0.whl"],
    );
    for language in ["de", "fr"] {
        let body = get(&cache, "released/manual.txt", &[("accept-language", language)]);
        assert!(body == Ok(content(&format!("manual.txt{language}"), 4000)), "{language}");
    }
    let issuer = Node::start_file(&data.configuration("kept/1/etc/node.toml"));
    wait_true("the end of the origin that was rolled back", || {
        get(&issuer, "withdrawn/manual.txt", &[]) == Err(404)
    });
    drop((cache, issuer));
    fs::remove_dir_all(data.folder).unwrap();
}

/// Checks the caches, and the three places that store records. Each place is checked alone, because the others would repair it.
fn assert_mounted_nodes(release: &str) {
    enter_own_network();
    let data = Data::unpack(release);
    let _origin = origin::start_at("127.35.1.1:35000");
    let voter_data = data.folder.join("mounted/1");
    let local_records = data.folder.join("records");
    fs::rename(voter_data.join("records"), &local_records).unwrap();

    let voter = start_voter(&data, "the directory");
    let identity =
        data.expected["mounted"]["directory"].as_array().unwrap().iter().map(|part| part.as_str().unwrap());
    assert_eq!(json(&voter, "directory status")["directory"], Vec::from_iter(identity).join("-"));
    assert_caches(&data);
    drop(voter);

    fs::remove_dir_all(&voter_data).unwrap();
    run(&data.folder, "directory restore mounted/backup --config mounted/1.toml");
    drop(start_voter(&data, "the backup"));

    fs::remove_dir_all(&voter_data).unwrap();
    fs::create_dir(&voter_data).unwrap();
    fs::rename(local_records, voter_data.join("records")).unwrap();
    drop(start_voter(&data, "the node's own file"));
    fs::remove_dir_all(data.folder).unwrap();
}

/// Starts node 1, and waits until its directory has all records.
fn start_voter(data: &Data, source: &str) -> Node {
    let node = Node::start_file(&data.configuration("mounted/1.toml"));
    for (key, version) in data.expected["mounted"]["records"].as_object().unwrap() {
        wait_true(&format!("the record {key} from {source}"), || {
            let records = json(&node, "directory ls /record");
            records
                .as_array()
                .into_iter()
                .flatten()
                .any(|record| record["key"] == *key && record["version"] == *version)
        });
    }
    assert_has(json(&node, "config show 1")["text"].as_str().unwrap(), &["http://127.35.1.1:35000/plain/"]);
    node
}

fn assert_caches(data: &Data) {
    let [second, third, revoked] =
        [2, 3, 4].map(|number| Node::start_file(&data.configuration(&format!("mounted/{number}.toml"))));
    for (index, node) in [&second, &third].into_iter().enumerate() {
        assert_eq!(node.status()["directory"]["node"], data.expected["mounted"]["ids"][index]);
    }
    wait_true("the revocation", || revoked.http("/api/status").1.contains("this node was revoked"));
    wait("the missed purge", || get(&third, PURGED.0, &[]).err());
    // The origin sends no bodies, so the node must know its peer first.
    wait_true("both owners of the pooled file", || third.http("/api/status").1.contains("owners: 2"));
    for (node, File(path, length, ..)) in [(&third, POOLED), (&second, REFETCHED)] {
        assert!(get(node, path, &[]).unwrap() == content(path, length), "{path}");
    }
}

/// Returns the body of a file, or the status of a failure.
fn get(node: &Node, path: &str, headers: &[(&str, &str)]) -> Result<Vec<u8>, u16> {
    let mut request = agent().get(format!("http://{}/{path}", node.address("files http://")));
    for &(name, value) in headers {
        request = request.header(name, value);
    }
    let mut response = request.call().unwrap();
    match response.status().as_u16() {
        200 => Ok(response.body_mut().with_config().read_to_vec().unwrap()),
        status => Err(status),
    }
}
