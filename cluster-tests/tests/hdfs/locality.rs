//! A client on the host of a DataNode writes and reads there, although the NameNode sees only the node.

use cluster_tests::fleet::address;
use cluster_tests::hadoop::{DATANODE, HadoopRacks, PATIENCE, server_settings};
use cluster_tests::rack::Process;

/// The hosts of the NameNode with the first DataNode, and of the client with the second one.
const SERVERS: u64 = 2;
const WORKER: u64 = 5;

#[test]
fn long_a_worker_writes_and_reads_its_own_replicas() {
    let mut racks = HadoopRacks::start("hdfs-locality");
    // The DataNode takes the address and the port of this node. The client uses the node of another rack, which has another address.
    racks.fleet.kill(WORKER);
    let (hadoop, worker) = (&mut racks.hadoop, Some(racks.fleet.namespace(WORKER)));
    let (own, other) = (address(WORKER), address(SERVERS));
    hadoop.configure("worker", &format!("{other}:8020"), &server_settings(own));
    hadoop.start("worker", "worker", worker, &[DATANODE]);
    let mut client = hadoop.shell("client", "node-3", worker, (own, 7000).into());
    let has_reported = |process: &Process| process.log_tail().contains("Successfully sent block report");
    hadoop.process("worker").wait_ready("its report", PATIENCE, has_reported).unwrap();

    let file = [7; 20 * 4096];
    client.write("-D dfs.blocksize=4096 -put", &file, "/once");
    assert_eq!(client.run("hosts /once"), format!("{own}\n").repeat(20));
    // The cached file system would keep the settings of the first command.
    client.write(
        "-D fs.hdfs.impl.disable.cache=true -D dfs.blocksize=4096 -D dfs.replication=2 -put",
        &file,
        "/twice",
    );
    assert_eq!(client.run("hosts /twice"), format!("{own} {other}\n").repeat(20));
    assert!(client.read("/twice") == file);
}
