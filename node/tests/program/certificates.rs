//! Certificates of nodes are read again at a reload: a peer that was believed is believed no more, and the other way round.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::support::{DEADLINE, Node, assert_has, fresh_directory, make_authority, write_config};
use cluster_tests::config::fabric_section;
use cluster_tests::wait::until_counting_pauses;
use fabric_quic::{Builder, Config, Files, Identity, Messages, SendError, Services, Unreachable};
use naming::NodeId;
use tokio::runtime::Runtime;

/// What the node's peers send with; its number is part of the protocol.
const REQUEST: Messages = Messages::new(3, "directory-request");
/// The file names of node 1's certificate and key, which `fabric_section` expects.
const CERTIFICATE: &str = "0000000000000001.crt";
const KEY: &str = "0000000000000001.key";

/// Makes an authority with certificates for nodes 1 and 2.
fn authority() -> PathBuf {
    let dir = fresh_directory().join("pki");
    make_authority(&dir);
    dir
}

fn id(node: u64) -> NodeId {
    NodeId::new(node).unwrap()
}

fn files(authority: &Path, node: u64) -> Files {
    let file = |ending: &str| authority.join(format!("{}.{ending}", id(node)));
    Files { ca: authority.join("ca.crt"), certificate: file("crt"), key: file("key") }
}

/// Puts the node's files where its configuration says they are.
fn install(authority: &Path, place: &Path) {
    let Files { ca, certificate, key } = files(authority, 1);
    for (from, to) in [(ca, "ca.crt"), (certificate, CERTIFICATE), (key, KEY)] {
        std::fs::copy(from, place.join(to)).unwrap();
    }
}

/// The configuration of node 1 with its files in `place`.
fn configuration(place: &Path) -> String {
    let at = place.display();
    let fabric = fabric_section(1, "127.0.0.1:0", place);
    format!(
        "[admin]\nlisten = \"127.0.0.1:0\"\n[node]\nid = \"1\"\ndata = \"{at}/data\"\n[directory]\n{fabric}"
    )
}

/// Connects to the node as node 2 of this authority; why not, if it does not come about.
fn connect(authority: &Path, address: SocketAddr) -> Result<(), String> {
    let runtime = Runtime::new().unwrap();
    let _context = runtime.enter();
    let identity = Identity::open(&files(authority, 2)).unwrap();
    let mut services = Services::default();
    let _inbox = services.messages(&REQUEST);
    let endpoint =
        Builder::new(identity, Config::default(), services).bind("127.0.0.1:0".parse().unwrap()).unwrap();
    endpoint.set_addresses(id(1), &[address]).unwrap();
    let what = "a connection, or a reason why there is none";
    let outcome = until_counting_pauses(what, DEADLINE, Duration::from_millis(5), || {
        // Whatever it says: there is a connection, or none. Again and again, lest the reason why not is over unseen.
        let sent = endpoint.send(id(1), &REQUEST, Vec::new().into());
        if let Err(SendError::Unreachable(Unreachable::Resting { why, .. })) = sent {
            return Some(Err(why.to_string()));
        }
        (endpoint.connections() > 0).then_some(Ok(()))
    });
    runtime.block_on(endpoint.close());
    outcome.unwrap()
}

#[test]
fn a_reload_takes_on_what_is_in_the_files_unless_it_is_of_no_use() {
    let (old, new, place) = (authority(), authority(), fresh_directory());
    install(&old, &place);
    let node = Node::start_file(&write_config("certificates", &configuration(&place)));
    let address = node.address("directory ");
    connect(&old, address).unwrap();
    let why = connect(&new, address).unwrap_err();
    assert!(why.contains("UnknownIssuer"), "{why}");

    // What is half there changes nothing.
    std::fs::write(place.join(CERTIFICATE), "-----BEGIN CERTIFICATE-----\n").unwrap();
    assert_has(&node.run("reload", 1), &[CERTIFICATE]);
    connect(&old, address).unwrap();

    install(&new, &place);
    node.run("reload", 0);
    connect(&new, address).unwrap();
    let why = connect(&old, address).unwrap_err();
    assert!(why.contains("UnknownIssuer"), "{why}");
}

#[test]
fn a_reload_takes_on_new_peers_and_founders() {
    let (authority, place) = (authority(), fresh_directory());
    install(&authority, &place);
    let text = configuration(&place);
    let file = write_config("peers", &text);
    let node = Node::start_file(&file);
    node.wait_metric("smartswitch_directory_leads", 1.0);

    let text = text.replace("[directory]", "[directory]\nfounders = [\"1\"]");
    std::fs::write(&file, text + "[[fabric.peer]]\nid = \"2\"\naddress = \"127.0.0.1:1\"\n").unwrap();
    assert_has(&node.run("reload", 0), &["changes that took effect: 3\n"]);
    let status: serde_json::Value = serde_json::from_str(&node.run("directory status --json", 0)).unwrap();
    assert_eq!(status["silent"], serde_json::json!(["0000000000000002"]));
}
