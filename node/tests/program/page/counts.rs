//! The figures of the page are those of what clients have sent and got.

use std::iter::zip;

use cluster_tests::browser::Browser;
use cluster_tests::loopback::Service;
use serde_json::Value;

use super::racks::{Racks, fleet_of};
use crate::support::{Node, agent, ask, assert_has, fresh_directory, wait_true, write_config};

/// Waits until a pool has counted the `expected` requests, failures and lookups, and asserts that it has counted no more. Returns its hits.
fn assert_counts(node: &Node, pool: &str, expected: [u64; 3]) -> u64 {
    let count = |fleet: &Value, key: &str| {
        let mut upstreams = fleet["upstreams"].as_array().unwrap().iter();
        upstreams.find(|upstream| upstream["name"] == pool).unwrap()["traffic"][key].as_u64().unwrap()
    };
    let counts = |fleet: &Value| ["requests", "failures", "lookups"].map(|key| count(fleet, key));
    // A thread publishes its counters one after another, so a view can have an old value of any of them.
    let fleet = fleet_of(node, |fleet| zip(counts(fleet), expected).all(|(count, least)| count >= least));
    assert_eq!(counts(&fleet), expected, "pool {pool}");
    count(&fleet, "hits")
}

#[test]
fn a_pool_counts_each_request_of_its_clients_once() {
    let folder = fresh_directory();
    let mut servers = ["a", "b"].map(|name| Service::memcached(name, &folder).unwrap());
    let [a, b] = servers.each_ref().map(Service::address);
    let text = format!(
        "admin.listen = '127.0.0.1:0'
        pool = [
            {{ name = 'web', listen = '127.0.0.1:0', coherence = 'node', server = [{{ name = '{a}' }}, {{ name = '{b}' }}] }},
        ]"
    );
    let node = Node::start_file(&write_config("page-counts", &text));
    node.ask("set hot 0 0 1\r\n1\r\nversion\r\n");
    let mut gets = 0;
    wait_true("a hit", || {
        node.ask("get hot\r\n");
        gets += 1;
        node.metric("smartswitch_proxy_hits_total") > 0.0
    });
    let multi_get = "get hot c1 c2 c3 c4 c5 c6 c7 c8 c9\r\n";
    node.ask(&multi_get.repeat(50));
    let hits = assert_counts(&node, "web", [gets + 51, 0, gets + 500]);
    assert_eq!(hits as f64, node.metric("smartswitch_proxy_hits_total"));

    servers.iter_mut().for_each(Service::kill);
    node.ask(&"get d0 d1 d2 d3 d4 d5 d6 d7 d8 d9\r\nget e\r\nset e 0 0 1\r\n1\r\n".repeat(10));
    assert_counts(&node, "web", [gets + 51 + 30, 30, gets + 500 + 110]);
    wait_true("a hot key whose server is down", || {
        node.ask(&"get lost\r\n".repeat(100));
        node.status()["pools"][0]["hot_keys"][0]["key"] == "lost"
    });
}

#[test]
fn a_route_counts_a_request_for_the_pool_of_its_key_and_not_for_replicas() {
    let folder = fresh_directory();
    let mut servers = ["a", "b", "c"].map(|name| Service::memcached(name, &folder).unwrap());
    let [a, b, c] = servers.each_ref().map(Service::address);
    let text = format!(
        "admin.listen = '127.0.0.1:0'
        route = [{{ name = 'front', listen = '127.0.0.1:0', pool = 'a', replicas = ['b'], prefix = [{{ prefix = 'c:', pool = 'c' }}] }}]
        pool = [
            {{ name = 'a', server = [{{ name = '{a}' }}] }},
            {{ name = 'b', server = [{{ name = '{b}' }}] }},
            {{ name = 'c', server = [{{ name = '{c}' }}] }},
        ]"
    );
    let node = Node::start_file(&write_config("page-route", &text));
    servers[2].kill();
    ask(node.address("route front "), &"set key 0 0 1\r\n1\r\nget c:key\r\n".repeat(100));
    assert_eq!(assert_counts(&node, "a", [100, 0, 0]), 0);
    assert_eq!(assert_counts(&node, "c", [100, 100, 100]), 0);
    // The replica comes last, when all writes have been published.
    assert_eq!(assert_counts(&node, "b", [0, 0, 0]), 0);
}

#[test]
fn an_aborted_download_takes_no_hit_away_and_a_lone_node_shows_a_download() {
    let racks = Racks::start();
    let origin = std::fs::read_to_string(racks.file(0)).unwrap();
    let origin = origin.lines().find(|line| line.trim().starts_with("origin = ")).unwrap();
    let text = format!("admin.listen = '127.0.0.1:0'\ncontent.listen = '127.0.0.1:0'\n{origin}");
    let node = Node::start_file(&write_config("page-lone", &text));
    let open = |path: &str| {
        let url = format!("http://{}{path}", node.address("files http://"));
        agent().get(url).call().unwrap().into_body()
    };
    (0..4).for_each(|_| _ = open("/models/small.bin").read_to_vec().unwrap());
    let browser = Browser::start();
    browser.open(&format!("http://{}/#node", node.admin));
    browser.wait_for_row("#upstreams", "origin models", &[("Requests", "4"), ("Hit ratio", "75.0 %")]);

    let download = open("/slow/large.bin");
    browser.wait_for_text("#transfers", &["/slow/large.bin 256.0 MiB, 1 reader"]);
    drop(download);
    browser.wait("!document.querySelector('#transfers .card')");
    browser.wait_for_row("#node-traffic", "Local cache", &[("Bytes", "6.0 MiB")]);
    assert_has(&node.run("status --all", 0), &["6.00 MiB from the cache"]);
    assert_eq!((browser.count("nav a"), browser.errors()), (0, Vec::new()));
}
