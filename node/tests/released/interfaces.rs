//! Commands, flags, keys, routes, fields of JSON and metrics. `interfaces.txt` has one on each line.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use cluster_tests::loopback::free_address;
use serde_json::Value;

use super::{download, json, released, run, start, stores, wait};
use crate::support::{Node, ask, fresh_directory};

#[test]
fn all_released_interfaces_are_there() {
    let text = fs::read_to_string(released("0.1.0/interfaces.txt")).unwrap();
    let of_kind = |kind: &'static str| text.lines().filter_map(move |line| line.strip_prefix(kind));
    let folder = fresh_directory();
    let node = node_with_all_parts(&folder);
    let mut found = keys(&run(&folder, "help config"));
    for command in of_kind("command smartswitch") {
        found.extend(options(&format!("smartswitch{command}"), &run(&folder, &format!("{command} --help"))));
    }
    for route in of_kind("route ") {
        // No route has this method. So it changes nothing, and a route that exists answers 405.
        let answer =
            ureq::delete(format!("http://{}{}", node.admin, route.split_once(' ').unwrap().1)).call();
        found.extend(matches!(answer, Err(ureq::Error::StatusCode(405))).then(|| format!("route {route}")));
    }
    let sources: BTreeSet<&str> = of_kind("field ").map(|field| field.rsplit_once(' ').unwrap().0).collect();
    for source in sources {
        let value = if source.starts_with('/') {
            serde_json::from_str(&node.http(source).1).unwrap()
        } else {
            json(&node, source)
        };
        fields(&value, format!("field {source} "), &mut found);
    }
    found.extend(metrics(&node.http("/metrics").1));
    drop(node);
    fs::remove_dir_all(folder).unwrap();
    let gone: Vec<&str> = text.lines().filter(|line| !found.contains(*line)).collect();
    assert!(gone.is_empty(), "{gone:#?}");
}

/// Starts a node with all parts but the packet path, and uses it: some fields and metrics exist only then.
fn node_with_all_parts(folder: &Path) -> Node {
    run(folder, "pki init pki");
    run(folder, "pki node pki --id 1");
    let files = folder.join("files");
    fs::create_dir(&files).unwrap();
    fs::write(files.join("one.txt"), "one\n").unwrap();
    let [memcached, kafka, nobody] = [(); 3].map(|()| free_address().unwrap().to_string());
    let stores = stores(folder, &memcached);
    let sections = format!(
        r#"listen = "127.0.0.1:0"
        {stores}
        [[origin]]
        name = "docs"
        path = {files:?}
        [[pool]]
        name = "web"
        listen = "127.0.0.1:0"
        server = [{{ name = "mc1", address = "{memcached}" }}]
        [[route]]
        name = "front"
        listen = "127.0.0.1:0"
        pool = "web"
        prefix = [{{ prefix = "user:", pool = "web" }}]
        [hdfs]
        cluster = "test"
        namenodes = ["{nobody}"]
        listen = "127.0.0.1:0"
        data = "127.0.0.1:0"
        [kafka]
        brokers = ["{nobody}"]
        listen = "{kafka}"
        view = [{{ topic = "errors", source = "clicks", where = "value.status >= 500" }}]"#
    );
    let node = start(folder, "data", 1, &sections);
    for listener in ["pool web ", "route front "] {
        wait(listener, || {
            ask(node.address(listener), "set a 0 0 1\r\n1\r\nget a\r\n").contains("VALUE").then_some(())
        });
    }
    download(&node, "docs/one.txt");
    node.wait_metric("smartswitch_directory_leads", 1.0);
    wait("the origin's name", || json(&node, "directory ls /origin").get(0).map(drop));
    node
}

/// Lists the keys on the page of `help config`. Another test compares that page with what the program reads.
fn keys(page: &str) -> BTreeSet<String> {
    let (mut keys, mut section) = (BTreeSet::new(), "");
    for line in page.lines() {
        if line.starts_with('[') {
            section = line.trim_start_matches('[').split(']').next().unwrap();
        }
        keys.extend(
            line.trim_start_matches("# ").split_once(" = ").map(|(key, _)| format!("key {section}.{key}")),
        );
    }
    keys
}

/// Lists a command with the arguments and flags in its help.
fn options(command: &str, help: &str) -> Vec<String> {
    let arguments = help.lines().filter(|line| line.starts_with("Usage:")).flat_map(str::split_whitespace);
    let flags =
        help.lines().flat_map(|line| line.split_whitespace().take_while(|word| word.starts_with('-')));
    let flags = flags.map(|flag| format!("flag {command} {}", flag.trim_end_matches(',')));
    arguments
        .map(|word| format!("argument {command} {word}"))
        .chain(flags)
        .chain([format!("command {command}")])
        .collect()
}

fn fields(value: &Value, path: String, found: &mut BTreeSet<String>) {
    match value {
        Value::Object(object) => {
            object.iter().for_each(|(key, value)| fields(value, format!("{path}.{key}"), found))
        }
        Value::Array(items) => {
            items.iter().for_each(|item| fields(item, format!("{path}[]"), found));
            found.insert(path + "[]");
        }
        _ => _ = found.insert(path),
    }
}

/// Lists metrics with the names of their labels and their type.
fn metrics(text: &str) -> Vec<String> {
    let types: BTreeMap<&str, &str> =
        text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')).collect();
    let describe = |line: &str| {
        let (name, rest) = line.split_once(['{', ' ']).unwrap();
        let labels: BTreeSet<&str> =
            rest.split(',').filter_map(|label| Some(label.split_once('=')?.0)).collect();
        let kind = types.get(name).unwrap_or_else(|| &types[name.rsplit_once('_').unwrap().0]);
        format!("metric {name}{{{}}} {kind}", Vec::from_iter(labels).join(","))
    };
    text.lines().filter(|line| !line.starts_with('#')).map(describe).collect()
}
