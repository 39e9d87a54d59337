//! Each crate may use the layers below its own, and nothing beside or above it. ARCHITECTURE.md has the picture.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

/// Folders of crates by layer, the highest first. A crate may also use crates of its own folder, such as `naming/directory/client`
/// in `naming/directory/part`.
const LAYERS: [&[&str]; 8] = [
    &["node"],
    // Each other folder at the top is a part in this layer.
    &[],
    &["fabric/content"],
    &["fabric/switch"],
    &["naming/directory", "fabric/dpdk", "fabric/store"],
    &["fabric/chunk", "fabric/dataplane", "fabric/quic", "fabric/netlink", "fabric/dpdk-sys"],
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
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--no-deps", "--offline", "--format-version=1"])
        .output()
        .unwrap();
    let workspace: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    let root = workspace["workspace_root"].as_str().unwrap();
    // Crates of other people have no folder, and what tests share is in no layer.
    let folder = |path: &Value| {
        let folder =
            Path::new(path.as_str()?).strip_prefix(root).ok()?.to_str()?.trim_end_matches("/Cargo.toml");
        (!folder.starts_with("cluster-tests")).then(|| folder.to_owned())
    };
    let mut uses = Vec::new();
    for member in workspace["packages"].as_array().unwrap() {
        let dependencies =
            member["dependencies"].as_array().unwrap().iter().filter(|used| used["kind"].is_null());
        uses.extend(
            dependencies.filter_map(|used| folder(&member["manifest_path"]).zip(folder(&used["path"]))),
        );
    }
    let violations: Vec<_> = uses.iter().filter_map(|(member, used)| violation(member, used)).collect();
    assert!(!uses.is_empty() && violations.is_empty(), "{violations:#?}");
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

#[test]
fn modules_of_the_http_cache_form_no_cycle() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fabric/content/part/src/web");
    let read = |path: std::path::PathBuf| {
        let text = std::fs::read_to_string(&path).unwrap();
        let imports = text.lines().filter_map(|line| line.strip_prefix("use super::"));
        // `use super::{a, b};` and `use super::a::{B, c};`
        let used =
            imports.flat_map(|import| import.split("::").next().unwrap().split(['{', ',', ' ', '}', ';']));
        (path.file_stem().unwrap().to_str().unwrap().to_owned(), used.map(str::to_owned).collect::<Vec<_>>())
    };
    // In a subfolder, `super` is the module of that name.
    let paths = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let mut left: Vec<_> = paths.filter(|path| path.is_file()).map(read).collect();
    assert!(left.iter().any(|(module, used)| module == "get" && used.iter().any(|used| used == "serve")));
    while let Some(leaf) =
        left.iter().position(|(_, used)| left.iter().all(|(module, _)| !used.contains(module)))
    {
        left.remove(leaf);
    }
    assert!(left.is_empty(), "{left:?}");
}
