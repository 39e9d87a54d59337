//! HDFS and nodes in three racks with slow uplinks. The servers of HDFS are in the first rack, and each rack has a node.

use std::net::SocketAddr;

use super::{DATANODE, Hadoop, NAMENODE, client_settings, server_settings};
use crate::fleet::{Fleet, address};

/// The nodes, one in each rack.
const NODES: [u64; 3] = [1, 3, 5];
/// The address of the servers, which is free beside the first node.
const SERVERS: u64 = 2;

/// The racks. Clients with the configuration `direct` use the servers, those with `node-3` use node 3.
pub struct HadoopRacks {
    // Ends before the folder of the fleet.
    pub hadoop: Hadoop,
    pub fleet: Fleet,
}

impl HadoopRacks {
    pub fn start(name: &str) -> Self {
        Self::start_with(name, "")
    }

    /// The same with `more` keys in `[hdfs]`.
    pub fn start_with(name: &str, more: &str) -> Self {
        let mut fleet = Fleet::prepare_racks(name, true).unwrap();
        let namenode = SocketAddr::from((address(SERVERS), 8020));
        let mut hadoop = Hadoop::new(&fleet.path("hadoop"));
        for node in NODES {
            let at = address(node);
            fleet.add_content(
                node,
                &format!(
                    "[hdfs]\ncluster = \"racks\"\nnamenodes = [\"{namenode}\"]\nlisten = \"{at}:8020\"\ndata = \"{at}:9866\"\n\
                     clients = [\"10.64.0.0/24\"]\n{more}\n"
                ),
            );
            fleet.start(node);
            let bridge = SocketAddr::from((at, 8020));
            hadoop.configure(&format!("node-{node}"), "cluster", &client_settings(&[bridge, namenode]));
        }
        hadoop.configure("direct", "cluster", &client_settings(&[namenode]));
        hadoop.configure("server", &namenode.to_string(), &server_settings(address(SERVERS)));
        let near = Some(fleet.namespace(SERVERS));
        hadoop.run_in(near, "namenode", "server", &[NAMENODE, "-format", "-nonInteractive"]);
        hadoop.start("namenode", "server", near, &[NAMENODE]);
        hadoop.start("datanode", "server", near, &[DATANODE]);
        hadoop.wait_data_node("namenode");
        Self { hadoop, fleet }
    }

    /// Runs a job beside the servers, which reads from them.
    pub fn run_near(&self, arguments: &[&str]) -> String {
        self.hadoop.run_in(Some(self.fleet.namespace(SERVERS)), "job", "direct", arguments)
    }

    /// Runs a job in the rack of a node.
    pub fn run_beside(&self, node: u64, configuration: &str, arguments: &[&str]) -> String {
        self.hadoop.run_in(Some(self.fleet.namespace(node)), "job", configuration, arguments)
    }
}
