//! NDN clients read files from nodes with a packet path.

mod face;
mod segments;

use std::path::Path;
use std::time::Duration;

use crate::support::fabric::{self, start};
use crate::support::{ping, smart};
use cluster_tests::admin::AdminClient;
use cluster_tests::rack::{ADMIN, Driver, Form, Host, NODE_ADDRESS};
use cluster_tests::scratch::Scratch;
use cluster_tests::wait;
use cluster_tests::wire::{Capture, UdpView};

const PATIENCE: Duration = Duration::from_secs(60);
/// The address of the second node with a packet path.
const NEAR: &str = "10.77.0.253";
/// The address of the node with the files. It is in another rack, and serves over its kernel's sockets only.
const FAR: &str = "10.77.0.202";

/// Returns the sections of a node that knows the first one.
fn sections(number: u32, rack: &str, address: &str, folder: &Path) -> String {
    fabric::sections(number, rack, address, folder)
        + &format!(
            "[content]\nlisten = \"{address}:9340\"\nclients = [\"10.77.0.0/24\"]\ndisk = {:?}\ncapacity = \"1GiB\"\n",
            folder.join(format!("{number}-content")),
        )
}

/// Runs a tool of `python-ndn` at a client. Returns what it writes to its file.
fn tool(client: &Host, folder: &Path, node: &str, arguments: &[&str]) -> Option<Vec<u8>> {
    let file = folder.join("content");
    _ = std::fs::remove_file(&file);
    let mut command = client.command("python3").unwrap();
    command.args(["-m", "ndn.bin.tools"]).args(arguments).args(["-o", file.to_str().unwrap()]);
    command.env("PYTHONPATH", cluster_tests::cache().join("ndn/python")).env("HOME", folder);
    let output = command.env("NDN_CLIENT_TRANSPORT", format!("udp4://{node}:6363")).output().unwrap();
    let content = std::fs::read(file).ok();
    if content.is_none() {
        eprintln!("{arguments:?}: {output:?}");
    }
    content
}

/// Returns the MAC address of the node that answered last.
fn answerer(capture: &Capture) -> [u8; 6] {
    let is_answer = |frame: &&Vec<u8>| UdpView::parse(frame).is_some_and(|udp| udp.from.port() == 6363);
    capture.frames().iter().rfind(is_answer).unwrap()[6..12].try_into().unwrap()
}

#[test]
fn a_node_beside_the_kernel_answers_interests() {
    let scratch = Scratch::new("interests").unwrap();
    let files = scratch.path().join("files");
    std::fs::create_dir(&files).unwrap();
    let content = vec![b'x'; 20_000];
    std::fs::write(files.join("a"), &content).unwrap();
    let sections =
        format!("[content]\nclients = ['10.77.0.0/24']\n[[origin]]\nname = 'site'\npath = {files:?}");
    for form in [Form::BesideBridge, Form::Interface] {
        let more = sections.parse().unwrap();
        let rack =
            smart(Driver::AfXdp, 1).form(form).configure(move |config| config.more = more).build().unwrap();
        let arguments = ["catchunks", "-l", "1000", "-r", "5", "/files/site/a/32=metadata"];
        let read = || tool(rack.client(0), scratch.path(), &NODE_ADDRESS.to_string(), &arguments);
        assert!(wait::until("the file", PATIENCE, read).unwrap() == content);
    }
}

#[test]
fn a_node_that_demands_client_certificates_answers_interests_with_a_nack() {
    let scratch = Scratch::new("interests").unwrap();
    fabric::certificates(scratch.path(), 1);
    let [files, pki] = ["files", "pki"].map(|name| scratch.path().join(name));
    std::fs::create_dir(&files).unwrap();
    std::fs::write(files.join("a"), "a").unwrap();
    let [certificate, key] = ["ca.crt", "ca.key"].map(|name| pki.join(name));
    for (guard, is_served) in [(String::new(), true), (format!("client_ca = {certificate:?}"), false)] {
        let sections = format!(
            "[content]\nclients = ['10.77.0.0/24']\n[content.tls]\ncertificate = {certificate:?}\nkey = {key:?}\n{guard}\n\
             [[origin]]\nname = 'site'\npath = {files:?}"
        );
        let rack = smart(Driver::AfXdp, 1).configure(move |config| {
            config.dataplane.host_interface = Some("ss0".to_owned());
            config.more = sections.parse().unwrap();
        });
        let rack = rack.build().unwrap();
        assert_eq!(face::Face::open(rack.client(0)).ask("/files/site/a").is_some(), is_served);
    }
}

#[test]
fn the_nearest_node_answers_interests() {
    let scratch = Scratch::new("interests").unwrap();
    let folder = scratch.path().to_owned();
    fabric::certificates(&folder, 3);

    let first = sections(1, "r1", &NODE_ADDRESS.to_string(), &folder);
    let rack = smart(Driver::AfXdp, 1).host("near").host("far").configure(move |config| {
        config.dataplane.host_interface = Some("ss0".to_owned());
        config.more = first.parse().unwrap();
    });
    let rack = rack.build().unwrap();

    let files = folder.join("files");
    std::fs::create_dir(&files).unwrap();
    for name in ["a", "b"] {
        std::fs::write(files.join(name), format!("content of {name}")).unwrap();
    }
    std::fs::write(files.join("large"), [b'x'; 2000]).unwrap();
    let origin = format!("[[origin]]\nname = \"site\"\npath = {files:?}\n");
    let _far = start(rack.host("far"), &folder, &(sections(3, "r2", FAR, &folder) + &origin));
    let near = rack.host("near");
    near.exec("ip", &["address", "flush", "dev", "eth0"]).unwrap();
    let path = "[dataplane]\ncores = [0]\nhuge_pages = \"never\"\nhost_interface = \"ss0\"\nmemory_mib = 128\n\
         [[dataplane.port]]\nname = \"up\"\ndevice = \"net_af_xdp0,iface=eth0\"\n";
    let on_switch = format!("[node]\naddress = \"{NEAR}/24\"\n");
    let _near =
        start(near, &folder, &(sections(2, "r1", NEAR, &folder).replace("[node]\n", &on_switch) + path));

    let client = rack.client(0);
    ping(client, NEAR);
    let node = NODE_ADDRESS.to_string();
    let capture = Capture::open(client, "udp").unwrap();
    let interests = |admin: &AdminClient, counter: &str| {
        admin.status().unwrap()["content"]["interests"][counter].as_u64().unwrap()
    };
    // A node learns of the origins of others a little later.
    let read = |node: &str, name: &str| {
        wait::until(name, PATIENCE, || tool(client, &folder, node, &["peek", "-l", "1000", name])).unwrap()
    };

    assert_eq!(read(&node, "/files/site/a"), b"content of a");
    let first_mac = answerer(&capture);
    let by_version = ["catchunks", "-l", "1000", "-r", "5", "/files/site/a/32=metadata"];
    assert_eq!(tool(client, &folder, &node, &by_version).unwrap(), b"content of a");
    assert_eq!(answerer(&capture), first_mac);
    let answered = interests(&rack.admin(), "answered");
    assert_eq!(tool(client, &folder, &node, &by_version).unwrap(), b"content of a");
    assert!(interests(&rack.admin(), "answered") >= answered + 2);

    // The neighbour has the second file. The first node passes Interests on to it.
    assert_eq!(read(NEAR, "/files/site/b"), b"content of b");
    let near_mac = answerer(&capture);
    assert_ne!(near_mac, first_mac);
    // A node that does not know of the copy yet would fetch one of its own.
    wait::until("the neighbour's copy in the directory", PATIENCE, || {
        let found = rack.admin().get("/api/content/where?name=/files/site/b").ok()?;
        serde_json::from_str::<serde_json::Value>(&found).ok()?["copies"]["0000000000000002"].as_u64()
    })
    .unwrap();
    wait::until_true("an answer of the neighbour", PATIENCE, || {
        assert_eq!(read(&node, "/files/site/b"), b"content of b");
        answerer(&capture) == near_mac
    })
    .unwrap();
    assert!(interests(&rack.admin(), "passed_on") > 0);
    let near_admin = AdminClient::new(near.clone(), ADMIN);
    assert!(interests(&near_admin, "answered") > 1);

    for missing in ["/files/site/large", "/files/site/none", "/files/none/a", "/other"] {
        assert_eq!(tool(client, &folder, &node, &["peek", "-l", "3000", missing]), None);
    }
    assert!(interests(&rack.admin(), "not_found") >= 4);
}
