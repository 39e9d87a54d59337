//! Real memcached servers and a node before them.

use std::fmt::Write as _;

use cluster_tests::loopback::Service;

use super::{Node, ask, fresh_directory, write_config};

/// A pool `web` of real servers behind a node.
pub struct Fleet {
    pub servers: Vec<Service>,
    pub node: Node,
}

impl Fleet {
    /// `pool` are further lines of `[[pool]]`.
    pub fn start(name: &str, servers: usize, pool: &str) -> Self {
        Self::start_beside(name, servers, pool, "")
    }

    /// The same with further sections.
    pub fn start_beside(name: &str, servers: usize, pool: &str, sections: &str) -> Self {
        let (logs, limits) = (fresh_directory(), ["-t", "2", "-I", "128m", "-m", "512", "-c", "8192"]);
        let start = |index| Service::memcached_with(&format!("mc{index}"), &logs, &limits).unwrap();
        let servers: Vec<Service> = (0..servers).map(start).collect();
        let mut text = String::from("[admin]\nlisten = \"127.0.0.1:0\"\n[proxy]\nthreads = 2\n");
        writeln!(text, "[[pool]]\nname = \"web\"\nlisten = \"127.0.0.1:0\"\n{pool}").unwrap();
        for (index, server) in servers.iter().enumerate() {
            let address = server.address();
            writeln!(text, "[[pool.server]]\nname = \"mc{index}\"\naddress = \"{address}\"").unwrap();
        }
        text.push_str(sections);
        Self { servers, node: Node::start_file(&write_config(name, &text)) }
    }

    /// Keys that are each at another server, by the server's index.
    pub fn key_of_each(&self) -> Vec<String> {
        let mut keys = vec![None; self.servers.len()];
        for number in 0.. {
            let key = format!("key-{number}");
            assert_eq!(self.node.ask(&format!("set {key} 0 0 1\r\n1\r\n")), "STORED\r\n");
            for (index, server) in self.servers.iter().enumerate() {
                if ask(server.address().into(), &format!("get {key}\r\n")) != "END\r\n" {
                    keys[index].get_or_insert(key.clone());
                }
            }
            if keys.iter().all(Option::is_some) {
                break;
            }
        }
        keys.into_iter().flatten().collect()
    }
}
