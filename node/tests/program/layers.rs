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
    &["fabric/chunk", "fabric/dataplane", "fabric/quic", "fabric/tc", "fabric/dpdk-sys"],
    &["node/part", "fabric/netlink"],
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

/// Returns the source text of a module and of all modules inside it.
fn module_text(module: &Path) -> String {
    let mut text = std::fs::read_to_string(module.with_extension("rs")).unwrap();
    for entry in std::fs::read_dir(module).into_iter().flatten() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "rs") {
            text += &module_text(&path.with_extension(""));
        }
    }
    text
}

/// Returns the names that `text` imports through `prefix`. For `crate::`, both `crate::a::B` and `crate::{a, b}` yield `a`.
fn names_after<'a>(text: &'a str, prefix: &str) -> Vec<&'a str> {
    let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    let paths = code.filter_map(|line| line.split_once(prefix)?.1.split("::").next());
    paths.flat_map(|path| path.split(['{', ',', ' ', '}', ';'])).collect()
}

/// `lib.rs` and `http.rs` each begin with a table of their modules. A module may import only those in later rows.
#[test]
fn modules_of_the_content_part_use_only_those_below_them() {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fabric/content/part/src");
    for (parent, folder, prefix) in [("lib.rs", "", "crate::"), ("http.rs", "http", "crate::http::")] {
        let documentation = std::fs::read_to_string(source.join(parent)).unwrap();
        let rows = documentation.lines().skip_while(|line| !line.contains("|---|")).skip(1);
        let modules: Vec<&str> = rows.map_while(|row| row.split('`').nth(1)).collect();
        let mut imports = 0;
        for (index, module) in modules.iter().enumerate() {
            let path = source.join(folder).join(module);
            let own_file = std::fs::read_to_string(path.with_extension("rs")).unwrap();
            let all_files = module_text(&path);
            for used in [names_after(&own_file, "super::"), names_after(&all_files, prefix)].concat() {
                assert!(
                    !modules[..index].contains(&used),
                    "{module} uses {used}, which is above it in {parent}"
                );
                imports += usize::from(modules.contains(&used));
            }
        }
        assert!(imports > modules.len(), "{parent}: {imports} imports between {modules:?}");
    }
}
