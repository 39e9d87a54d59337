//! Each format that a node stores. `data.tar.gz` has:
//!
//! | path | contents |
//! |---|---|
//! | `pki` | an authority and three certificates, made for this test |
//! | `node1` to `node3` | a directory of two shards; `node1` also has 1,000 items of memcached, and chunks of an HTTP origin |
//! | `alone` | a directory of one node |
//! | `monday.backup` | a backup of the directory of the three nodes |
//! | `expected.json` | the names and shards that the release showed |

use std::fs;
use std::net::SocketAddr;
use std::process::Command;

use axum::Router;
use axum::http::{Method, StatusCode};
use axum::routing::any;
use cluster_tests::loopback::free_address;
use serde_json::Value;
use tokio::runtime::Runtime;

use super::{download, json, released, run, start, stores, wait};
use crate::support::{Node, fresh_directory, said};

/// Path, length and ETag.
const FILES: [(&str, usize, &str); 2] =
    [("models/weights.txt", 2_600_000, "\"w-1\""), ("models/small.txt", 700, "\"s-1\"")];
const ALONE: &str = "listen = \"127.0.0.1:0\"\n";

#[test]
fn all_released_data_opens() {
    let folder = fresh_directory();
    // The files get the time of now, because items are dropped after an hour.
    said(Command::new("tar").arg("-xzmf").arg(released("data.tar.gz")).current_dir(&folder), 0);
    let expected: Value = serde_json::from_slice(&fs::read(folder.join("expected.json")).unwrap()).unwrap();
    (1..=3).for_each(|id| _ = run(&folder, &format!("pki node pki --id {id} --renew --days 1")));
    assert_directory(&start(&folder, "alone", 1, ALONE), &expected["alone"]);

    let runtime = Runtime::new().unwrap();
    let origin =
        format!("[[origin]]\nname = \"web\"\nurl = \"http://{}/files/\"\n", runtime.block_on(origin()));
    let addresses = [(); 3].map(|()| free_address().unwrap());
    let nodes = [1, 2, 3].map(|id| {
        let mut text = format!("listen = \"{}\"\n", addresses[id - 1]);
        for peer in (1..=3).filter(|peer| *peer != id) {
            text += &format!("[[fabric.peer]]\nid = \"{peer}\"\naddress = \"{}\"\n", addresses[peer - 1]);
        }
        if id == 1 {
            text += &(stores(&folder.join("node1"), "127.0.0.1:0") + &origin);
        }
        start(&folder, &format!("node{id}"), id, &text)
    });
    assert_directory(&nodes[1], &expected);
    for number in 0..1000 {
        let length = if number % 100 == 0 { 3000 } else { 20 + number % 50 };
        let (key, value) = (format!("key:{number:04}"), &format!("value {number} ").repeat(length)[..length]);
        assert_eq!(
            nodes[0].ask(&format!("get {key}\r\n")),
            format!("VALUE {key} {number} {length}\r\n{value}\r\nEND\r\n")
        );
    }
    for (path, length, _) in FILES {
        let bytes = (0..).flat_map(|line| format!("{path} {:06}\n", line / 4096).into_bytes()).take(length);
        assert!(bytes.eq(download(&nodes[0], &format!("web/{path}"))), "{path}");
    }
    drop(nodes);

    run(&folder, "directory restore monday.backup --data restored");
    wait_names(&start(&folder, "restored", 1, ALONE), &expected);
    fs::remove_dir_all(folder).unwrap();
}

/// Starts an origin that describes the files, and sends none of them.
async fn origin() -> SocketAddr {
    let router = FILES.into_iter().fold(Router::new(), |router, (path, length, tag)| {
        let answer = move |method: Method| async move {
            let headers = [("etag", tag), ("accept-ranges", "bytes")];
            (method == Method::HEAD)
                .then(|| (headers, vec![0; length]))
                .ok_or(StatusCode::SERVICE_UNAVAILABLE)
        };
        router.route(&format!("/files/{path}"), any(answer))
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(axum::serve(listener, router).into_future());
    address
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

/// Waits for all names but those of nodes, which end with their leases, and that of the HTTP origin, which has another port now.
fn wait_names(node: &Node, expected: &Value) {
    let names = expected["names"].as_array().unwrap().iter().filter(|name| {
        !["/node/", "/origin/web/"].iter().any(|start| name.as_str().unwrap().starts_with(start))
    });
    wait("the stored names", || {
        let entries = json(node, "directory ls /");
        names
            .clone()
            .all(|name| entries.as_array().unwrap().iter().any(|entry| entry["name"] == *name))
            .then_some(())
    });
}
