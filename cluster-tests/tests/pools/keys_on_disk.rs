//! The built-in memcached with ten times more items than memory, while it is stopped, killed and started again, and while its disk is
//! damaged or full. `SEEDS=100` runs more seeds than the few of every day.

use std::fs::{self, OpenOptions};
use std::net::SocketAddrV4;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::support::seeds;
use cluster_tests::loopback::{Service, free_address};
use cluster_tests::memcached::TcpClient;
use cluster_tests::random::Random;
use cluster_tests::scratch::Scratch;
use nix::mount::{MntFlags, MsFlags, mount, umount2};

const KEYS: usize = 4000;
/// Of each value. All values are ten times the node's memory.
const VALUE_BYTES: usize = 2500;

struct Node {
    service: Service,
    scratch: Scratch,
    client: TcpClient,
    /// Version of each key that was stored last. `None` if the key was deleted.
    newest: Vec<Option<u64>>,
    version: u64,
}

/// What became of all keys.
#[derive(Debug, Default, PartialEq)]
struct Found {
    hits: usize,
    misses: usize,
}

fn start(folder: &Path, disk: &Path, address: SocketAddrV4) -> Service {
    let config = format!(
        "[node]\nname = \"keys\"\n[admin]\nlisten = \"127.0.0.1:0\"\n[embedded]\nlisten = \"{address}\"\nmemory = \"1MiB\"\n\
         max_item = \"64KiB\"\ndisk = \"{}\"\ncapacity = \"64MiB\"\n",
        disk.display()
    );
    Service::node("node", folder, address, &config).unwrap()
}

impl Node {
    fn start(name: &str, disk: Option<PathBuf>) -> Self {
        let scratch = Scratch::new(name).unwrap();
        let address = free_address().unwrap();
        let disk = disk.unwrap_or_else(|| scratch.path().join("disk"));
        let service = start(scratch.path(), &disk, address);
        let client = TcpClient::connect(address).unwrap();
        Self { service, scratch, client, newest: vec![None; KEYS], version: 0 }
    }

    fn items(&self) -> PathBuf {
        self.scratch.path().join("disk/smartswitch-keys")
    }

    fn restart(&mut self) {
        self.service.restart().unwrap();
        self.client = TcpClient::connect(self.service.address()).unwrap();
    }

    fn set(&mut self, key: usize) {
        self.version += 1;
        let value = format!("{:0VALUE_BYTES$}", self.version);
        let request = format!("set k{key} 0 0 {VALUE_BYTES}\r\n{value}\r\n");
        assert_eq!(self.client.ask_text(&request, "\r\n").unwrap(), "STORED\r\n");
        self.newest[key] = Some(self.version);
    }

    fn delete(&mut self, key: usize) {
        self.client.ask_text(&format!("delete k{key}\r\n"), "\r\n").unwrap();
        self.newest[key] = None;
    }

    /// Reads a key. Returns whether it was there, which it may be only with its newest value.
    fn get(&mut self, key: usize) -> bool {
        let reply = self.client.ask_text(&format!("get k{key}\r\n"), "END\r\n").unwrap();
        if reply == "END\r\n" {
            return false;
        }
        let version = reply.lines().nth(1).and_then(|value| value.parse().ok());
        assert_eq!(version, self.newest[key], "key {key}");
        true
    }

    /// Reads all keys that should be there.
    fn read_all(&mut self) -> Found {
        let mut found = Found::default();
        for key in 0..KEYS {
            let expected = self.newest[key].is_some();
            let hit = self.get(key);
            found.hits += usize::from(hit);
            found.misses += usize::from(expected && !hit);
        }
        found
    }

    fn work(&mut self, random: &mut Random, steps: usize) {
        for _ in 0..steps {
            let key = random.below(KEYS);
            match random.below(10) {
                0..5 => self.set(key),
                5 => self.delete(key),
                _ => _ = self.get(key),
            }
        }
    }
}

#[test]
fn items_outlive_a_restart_and_no_old_one_comes_back_after_a_kill() {
    for seed in seeds(test_kit::size::sized(1, 3)) {
        let (mut node, mut random) = (Node::start(&format!("keys-{seed}"), None), Random::new(seed));
        (0..KEYS).for_each(|key| node.set(key));
        assert_eq!(node.read_all(), Found { hits: KEYS, misses: 0 }, "seed {seed}");
        for round in 0..4 {
            node.work(&mut random, 3000);
            // The first two rounds have one restart of each kind.
            if round == 0 || round > 1 && random.one_in(2) {
                node.service.stop(Duration::from_secs(60)).unwrap();
                node.restart();
                let found = node.read_all();
                assert_eq!(found.misses, 0, "seed {seed}, round {round}: {found:?}");
            } else {
                node.service.kill();
                node.restart();
                node.read_all();
                (0..KEYS).for_each(|key| node.set(key));
            }
        }
    }
}

#[test]
fn all_keys_are_listed_wherever_they_are() {
    let (mut node, mut random) = (Node::start("listed", None), Random::new(1));
    (0..KEYS).for_each(|key| node.set(key));
    node.work(&mut random, 3000);
    let list = node.client.ask_text("lru_crawler mgdump all\r\n", "EN\r\n").unwrap();
    let mut listed: Vec<&str> = list.lines().filter_map(|line| line.strip_prefix("mg ")).collect();
    listed.sort_unstable();
    let mut expected: Vec<String> =
        (0..KEYS).filter(|key| node.newest[*key].is_some()).map(|key| format!("k{key}")).collect();
    expected.sort_unstable();
    assert_eq!(listed, expected);
}

#[test]
fn damaged_items_are_misses() {
    let mut node = Node::start("damaged", None);
    (0..KEYS).for_each(|key| node.set(key));
    let file = OpenOptions::new().write(true).open(node.items()).unwrap();
    for megabyte in (0..16).step_by(2) {
        file.write_all_at(&[0xff; 1 << 20], megabyte << 20).unwrap();
    }
    let found = node.read_all();
    assert!(found.hits > KEYS / 4 && found.misses > KEYS / 4, "{found:?}");
    // The disk goes on to be used.
    (0..KEYS).for_each(|key| node.set(key));
    assert_eq!(node.read_all().misses, 0);
}

#[test]
fn a_full_disk_costs_hits() {
    let scratch = Scratch::new("full").unwrap();
    let small = Tmpfs::mount(scratch.path().join("small"), "16m");
    let mut node = Node::start("full-node", Some(small.0.clone()));
    (0..KEYS).for_each(|key| node.set(key));
    let found = node.read_all();
    assert!(found.hits > 100 && found.misses > KEYS / 2, "{found:?}");
    node.service.stop(Duration::from_secs(60)).unwrap();
}

/// A small filesystem, until it is dropped.
struct Tmpfs(PathBuf);

impl Tmpfs {
    fn mount(folder: PathBuf, size: &str) -> Self {
        fs::create_dir(&folder).unwrap();
        let options = format!("size={size}");
        mount(Some("tmpfs"), &folder, Some("tmpfs"), MsFlags::empty(), Some(options.as_str())).unwrap();
        Self(folder)
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        _ = umount2(&self.0, MntFlags::MNT_DETACH);
    }
}
