//! Each crate may use the layers below its own, and nothing beside or above it. ARCHITECTURE.md has the picture.

use std::collections::BTreeMap;
use std::path::Path;

/// Folders of crates by layer, the highest first. A crate may also use crates of its own folder, such as `naming/directory/client`
/// in `naming/directory/part`.
const LAYERS: [&[&str]; 7] = [
    &["node"],
    // Each other folder at the top is a part in this layer.
    &[],
    &["fabric/switch", "fabric/content"],
    &["naming/directory", "fabric/dpdk", "fabric/store"],
    &["fabric/dataplane", "fabric/quic", "fabric/dpdk-sys"],
    &["node/part"],
    &["naming"],
];

/// Returns the layer of the crate in `folder`, and the folder that stands for its part.
fn place(folder: &str) -> (usize, &str) {
    let all =
        LAYERS.iter().enumerate().flat_map(|(layer, parts)| parts.iter().map(move |part| (layer, *part)));
    let holds = |part: &str| folder == part || folder.starts_with(&format!("{part}/"));
    let listed = all.filter(|(_, part)| holds(part)).max_by_key(|(_, part)| part.len());
    listed.unwrap_or((1, folder.split_once('/').map_or(folder, |(top, _)| top)))
}

/// Returns what is wrong with a crate in `folder` that uses the crate in `used`.
fn violation(folder: &str, used: &str) -> Option<String> {
    let ((layer, part), (used_layer, used_part)) = (place(folder), place(used));
    (part != used_part && used_layer <= layer)
        .then(|| format!("{folder} (layer {}) uses {used} (layer {})", layer + 1, used_layer + 1))
}

#[test]
fn crates_use_only_layers_below_them() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let read = |folder: &str| -> toml::Table {
        std::fs::read_to_string(root.join(folder).join("Cargo.toml")).unwrap().parse().unwrap()
    };
    let workspace = read("");
    let folders: BTreeMap<&String, &str> = workspace["workspace"]["dependencies"]
        .as_table()
        .unwrap()
        .iter()
        .filter_map(|(name, dependency)| Some((name, dependency.get("path")?.as_str()?)))
        .collect();
    let members = workspace["workspace"]["members"].as_array().unwrap();
    let members =
        members.iter().filter_map(toml::Value::as_str).filter(|member| !member.starts_with("cluster-tests"));
    let mut violations = Vec::new();
    for member in members {
        let manifest = read(member);
        let dependencies = manifest.get("dependencies").and_then(toml::Value::as_table);
        let used = dependencies.into_iter().flatten().filter_map(|(name, _)| folders.get(name));
        // Programs that only test may use what tests share.
        let used = used.filter(|used| !used.starts_with("cluster-tests"));
        violations.extend(used.filter_map(|used| violation(member, used)));
    }
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn a_crate_that_uses_a_layer_above_it_is_found() {
    assert!(violation("naming/directory/server", "memcached-bridge").is_some());
    assert!(violation("memcached-bridge/part", "node").is_some());
    assert!(
        violation("fabric/quic", "fabric/dataplane").is_some(),
        "crates beside it are none of its business"
    );
    assert!(violation("redis/part", "stream").is_some() && violation("fabric/store", "redis").is_some());
    assert_eq!(violation("redis/part", "fabric/content"), None);
    assert_eq!(violation("memcached-bridge/part", "memcached-bridge"), None);
    assert_eq!(violation("naming/directory/part", "fabric/quic"), None);
}
