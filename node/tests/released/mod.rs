//! Compatibility with all releases. The folder of each release has its interfaces and the data that it stored. These files never change.

mod data;
mod fleets;
mod interfaces;
mod origin;

use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sched::{CloneFlags, unshare};
use serde_json::Value;

use crate::support::{DEADLINE, Node, SMARTSWITCH, said};

fn released(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released").join(file)
}

/// Moves this thread into a new network namespace, in which all ports of the loopback interface are free.
fn enter_own_network() {
    unshare(CloneFlags::CLONE_NEWNET).expect("this test needs root");
    said(Command::new("ip").args(["link", "set", "lo", "up"]), 0);
}

/// Runs a command in a folder. Spaces part its words.
fn run(folder: &Path, words: &str) -> String {
    said(Command::new(SMARTSWITCH).args(words.split_whitespace()).current_dir(folder), 0)
}

/// Asks until there is an answer. The limit is a time, because each question starts a program.
fn wait<T>(what: &str, ask: impl FnMut() -> Option<T>) -> T {
    cluster_tests::wait::until(what, 3 * DEADLINE, ask).unwrap()
}

/// Repeats a command until the node answers it.
fn json(node: &Node, words: &str) -> Value {
    wait(words, || {
        let output = node.command(words).arg("--json").output().unwrap();
        output.status.success().then(|| serde_json::from_slice(&output.stdout).unwrap())
    })
}

/// Starts a node with its data in `folder/data`, and its certificate in `folder/pki`. `more` begins within `[fabric]`.
fn start(folder: &Path, data: &str, id: usize, more: &str) -> Node {
    let (file, folder) = (folder.join(format!("{data}.toml")), folder.display());
    let text = format!(
        "[node]\nid = \"{id}\"\nrack = \"row1/rack{id}\"\ndata = \"{folder}/{data}\"\n[admin]\nlisten = \"127.0.0.1:0\"\n[directory]\n\
         [fabric]\nca = \"{folder}/pki/ca.crt\"\ncertificate = \"{folder}/pki/{id:016}.crt\"\nkey = \"{folder}/pki/{id:016}.key\"\n{more}"
    );
    std::fs::write(&file, text).unwrap();
    Node::start_file(&file)
}

/// Returns `[embedded]` and `[content]` with their disks in `folder`.
fn stores(folder: &Path, memcached: &str) -> String {
    let folder = folder.display();
    format!(
        "[embedded]\nlisten = \"{memcached}\"\nmemory = \"32MiB\"\ndisk = \"{folder}/keys\"\ncapacity = \"64MiB\"\n\
         [content]\nlisten = \"127.0.0.1:0\"\nmemory = \"64MiB\"\ndisk = \"{folder}/content\"\ncapacity = \"1GiB\"\n"
    )
}

fn download(node: &Node, path: &str) -> Vec<u8> {
    ureq::get(format!("http://{}/{path}", node.address("files http://")))
        .call()
        .unwrap()
        .body_mut()
        .read_to_vec()
        .unwrap()
}
