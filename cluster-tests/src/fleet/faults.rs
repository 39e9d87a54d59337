//! Faults: cut networks, paused nodes, full and lost disks.

use std::fs::File;
use std::io::Write as _;
use std::path::PathBuf;

use nix::mount::{MntFlags, MsFlags, mount, umount2};

use super::{Fleet, address};
use crate::rack::ip;

/// A file system in memory, mounted here; unmounted when this is dropped.
pub(super) struct SmallDisk(PathBuf);

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = umount2(&self.0, MntFlags::MNT_DETACH);
    }
}

impl Fleet {
    /// Stops a node from running (SIGSTOP), until it is resumed.
    pub fn pause(&mut self, node: u64) {
        self.nodes.get_mut(&node).unwrap().pause().unwrap();
    }

    /// Lets a paused node run on.
    pub fn resume(&mut self, node: u64) {
        self.nodes.get_mut(&node).unwrap().resume();
    }

    /// Takes away what a node that does not run had on its disk.
    pub fn lose_disk(&self, node: u64) {
        std::fs::remove_dir_all(self.data(node)).unwrap();
    }

    /// Nothing gets from one to the other any more, either way.
    pub fn cut(&self, one: u64, other: u64) {
        self.cut_one_way(one, other);
        self.cut_one_way(other, one);
    }

    pub fn cut_one_way(&self, from: u64, to: u64) {
        ip(&format!("rule add pref 10 from {} to {} blackhole", address(from), address(to))).unwrap();
    }

    /// Drops TCP segments between nodes by their `dport` or `sport`. QUIC still passes.
    pub fn block_tcp(&self, port: &str) {
        ip(&format!("rule add pref 10 ipproto tcp {port} 6364 blackhole")).unwrap();
    }

    /// Everything gets everywhere again.
    pub fn heal(&self) {
        while ip("rule del pref 10").is_ok() {}
    }

    /// Gives a node's data a file system of its own with so many bytes.
    pub fn small_disk(&mut self, node: u64, bytes: u64) {
        let data = self.data(node);
        std::fs::create_dir_all(&data).unwrap();
        let options = format!("size={bytes}");
        mount(Some("tmpfs"), &data, Some("tmpfs"), MsFlags::empty(), Some(options.as_str())).unwrap();
        self.small_disks.push(SmallDisk(data));
    }

    /// Leaves no byte free there.
    pub fn fill_disk(&self, node: u64) {
        let mut file = File::create(self.filler(node)).unwrap();
        while file.write_all(&[0; 4096]).is_ok() {}
    }

    pub fn clear_disk(&self, node: u64) {
        std::fs::remove_file(self.filler(node)).unwrap();
    }

    fn filler(&self, node: u64) -> PathBuf {
        self.data(node).join("filler")
    }
}
