//! Three nodes in two zones, with nginx as their origin, and a pool of two memcached servers.

use std::fs::{self, File};
use std::net::SocketAddrV4;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::Duration;

use cluster_tests::browser::curl;
use cluster_tests::config::{fabric_section, peer_section};
use cluster_tests::loopback::{Service, free_address};
use cluster_tests::nginx::Nginx;
use serde_json::Value;

use crate::support::{Node, fresh_directory, make_authority, said, smartswitch, wait};

pub(super) const MIB: u64 = 1 << 20;

/// The origins are `models`, `slow` with the same files at 2 MiB/s, and the folder `shared` of the first node. The pool is
/// `sessions`.
pub(super) struct Racks {
    pub(super) nodes: [Node; 3],
    downloads: Vec<Child>,
    folder: PathBuf,
    pub(super) servers: [Service; 2],
    origin_address: SocketAddrV4,
    origin: Option<Nginx>,
}

impl Racks {
    pub(super) fn start() -> Self {
        let folder = fresh_directory();
        for (path, mib) in
            [("www/small.bin", 2), ("www/large.bin", 256), ("www/secret.bin", 255), ("shared/small.bin", 2)]
        {
            let path = folder.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            let file = File::create(path).unwrap();
            file.set_len(mib * MIB).unwrap();
            // A file that has just been written may still change, and is cached with more care.
            file.set_modified(std::time::SystemTime::now() - Duration::from_secs(3600)).unwrap();
        }
        let [origin, addresses @ ..] = [(); 4].map(|()| free_address().unwrap());
        let servers = ["mc0", "mc1"].map(|name| Service::memcached(name, &folder).unwrap());
        let [mc0, mc1] = servers.each_ref().map(Service::address);
        let pki = folder.join("pki");
        make_authority(&pki);
        smartswitch(&["pki", "node", pki.to_str().unwrap(), "--id", "3"], 0);
        let here = folder.display();
        let nodes = [(1, "fra"), (2, "fra"), (3, "ams")].map(|(id, site): (usize, &str)| {
            let other = if id == 1 { 2 } else { 1 };
            let fabric = fabric_section(id, addresses[id - 1], &pki);
            let peer = peer_section(other, addresses[other - 1]);
            let shared = if id == 1 { format!(", {{ name = 'shared', path = '{here}/shared' }}") } else { String::new() };
            let admin = free_address().unwrap();
            let text = format!(
                "node = {{ name = 'tor-{id}', id = '{id}', rack = '{site}/row1/r{id}', data = '{here}/data-{id}' }}
                admin.listen = '{admin}'
                pool = [{{ name = 'sessions', listen = '127.0.0.1:0', coherence = 'fabric', server = [{{ name = '{mc0}' }}, {{ name = '{mc1}' }}] }}]
                embedded.listen = '127.0.0.1:0'
                content.listen = '127.0.0.1:0'
                directory.founders = ['1']
                origin = [{{ name = 'models', url = 'http://{origin}' }}, {{ name = 'slow', url = 'http://{origin}', bandwidth = '2MiB' }}{shared}]
                {fabric}{peer}"
            );
            let file = folder.join(format!("{id}.toml"));
            fs::write(&file, text).unwrap();
            Node::start_file(&file)
        });
        let mut racks =
            Self { nodes, downloads: Vec::new(), folder, servers, origin_address: origin, origin: None };
        racks.start_origin();
        for (index, node) in racks.nodes.iter().enumerate() {
            fleet_of(node, |fleet| super::health(fleet) == ["healthy"; 3]);
            wait("the folder", || {
                curl(&racks.url(index, "/shared/")).arg("-f").output().unwrap().status.success().then_some(())
            });
        }
        racks
    }

    pub(super) fn start_origin(&mut self) {
        let server = format!("root {:?};", self.folder.join("www"));
        self.origin = Some(Nginx::start(&self.folder, self.origin_address.into(), "", &server).unwrap());
    }

    pub(super) fn stop_origin(&mut self) {
        self.origin = None;
    }

    /// Starts a node that was stopped. It has the same admin address as before.
    pub(super) fn restart_node(&mut self, node: usize) {
        self.nodes[node] = Node::start_file(&self.file(node));
    }

    /// Returns the configuration file of a node.
    pub(super) fn file(&self, node: usize) -> PathBuf {
        self.folder.join(format!("{}.toml", node + 1))
    }

    fn url(&self, node: usize, path: &str) -> String {
        format!("http://{}{path}", self.nodes[node].address("files http://"))
    }

    /// Reads a path through a node.
    pub(super) fn get(&self, node: usize, path: &str) {
        said(curl(&self.url(node, path)).args(["-o", "/dev/null"]), 0);
    }

    /// Begins to read a path through a node, with further options of curl.
    pub(super) fn download(&mut self, node: usize, path: &str, options: &[&str]) {
        let child = curl(&self.url(node, path)).args(options).stdout(Stdio::null()).spawn();
        self.downloads.push(child.unwrap());
    }

    pub(super) fn remove_shared_folder(&self) {
        fs::remove_dir_all(self.folder.join("shared")).unwrap();
    }
}

impl Drop for Racks {
    fn drop(&mut self) {
        for download in &mut self.downloads {
            _ = download.kill();
            _ = download.wait();
        }
        _ = fs::remove_dir_all(&self.folder);
    }
}

/// Waits until a node's view of the fleet meets a condition, and returns it.
pub(super) fn fleet_of(node: &Node, condition: impl Fn(&Value) -> bool) -> Value {
    wait("a view of the fleet", || serde_json::from_str(&node.http("/api/fleet").1).ok().filter(&condition))
}
