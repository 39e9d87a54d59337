//! Servers and nodes are killed while a job reads. The job ends with the right result.

use std::net::{SocketAddr, TcpStream};

use cluster_tests::fleet::id;
use cluster_tests::hadoop::{
    DATANODE, EXAMPLES, HadoopRacks, NAMENODE, PATIENCE, SERVERS, Site, server_settings, with,
};
use cluster_tests::rack::Process;
use cluster_tests::wait;
use nix::sys::signal::{self, Signal};
use nix::unistd::Pid;

use crate::jobs::job;
use crate::{MEMORY, check_web, content};

/// Rows of 100 bytes.
const ROWS: &str = "400000";

/// Bytes of each chunk that a node publishes.
const CHUNK: u64 = 1 << 20;
/// The sum that TeraValidate computes of these rows.
const CHECKSUM: &str = "checksum\t30da3e1de11e8";

/// Kills a process. Its `Process` stays, so that no other one gets the id.
fn kill(process: u32) {
    signal::kill(Pid::from_raw(process.cast_signed()), Signal::SIGKILL).unwrap();
}

/// Fails if rows are missing, damaged or out of order. `run` runs a program of Hadoop.
fn assert_sorted(folder: &str, run: impl Fn(&[&str]) -> String) {
    let report = format!("{folder}-report");
    run(&[EXAMPLES, "teravalidate", folder, &report]);
    let shell = "org.apache.hadoop.fs.FsShell";
    let printed = run(&[shell, "-cat", &format!("{report}/part-r-00000")]);
    // Other lines name rows that are out of order.
    assert_eq!(printed.trim_end(), CHECKSUM);
}

#[test]
fn long_a_job_outlives_the_node() {
    let site = Site::start("hdfs-node-killed", MEMORY, &[]);
    job(&site.hadoop, "client", &[EXAMPLES, "teragen", ROWS, "/in"]);
    let node = site.node_id();
    site.during(|hadoop| job(hadoop, "client", &[EXAMPLES, "terasort", "/in", "/out"]), |_| kill(node));
    assert_sorted("/out", |arguments| site.hadoop.run("job", "client", arguments));
}

#[test]
fn long_a_job_outlives_a_data_node() {
    let mut site = Site::start("hdfs-data-node-killed", MEMORY, &[]);
    site.add_data_nodes(1);

    let twice = "-Ddfs.replication=2";
    job(&site.hadoop, "client", &[EXAMPLES, "teragen", twice, ROWS, "/in"]);
    let data_node = site.hadoop.process("datanode").id();
    site.during(
        |hadoop| job(hadoop, "client", &[EXAMPLES, "terasort", twice, "/in", "/out"]),
        |_| kill(data_node),
    );
    assert_sorted("/out", |arguments| site.hadoop.run("job", "client", arguments));
    assert!(site.count("served_bytes") >= 100 * ROWS.parse::<u64>().unwrap());
}

#[test]
fn long_a_job_outlives_the_node_of_another_rack() {
    let mut racks = HadoopRacks::start("hdfs-rack-killed");
    racks.run_near(&[EXAMPLES, "teragen", "-Dmapreduce.job.maps=1", ROWS, "/in"]);
    // Node 5 gets all of it.
    racks.run_beside(5, "node-5", &[EXAMPLES, "wordmean", "/in", "/mean"]);
    let from_nodes = |racks: &HadoopRacks, node: u64| {
        let status = racks.fleet.admin(node).status().unwrap();
        status["content"]["nodes_bytes"].as_u64().unwrap_or_else(|| panic!("no bytes in {status}"))
    };
    // Node 5 need not have published all of its copies.
    let half = 100 * ROWS.parse::<u64>().unwrap() / CHUNK / 2;
    racks.fleet.wait("copies in the directory", |fleet| {
        let status = fleet.admin(5).status().ok()?;
        (status["content"]["published_copies"].as_u64()? >= half).then_some(())
    });
    let victim = racks.fleet.process_id(5);
    std::thread::scope(|scope| {
        let racks = &racks;
        let sort = scope.spawn(|| racks.run_beside(3, "node-3", &[EXAMPLES, "terasort", "/in", "/out"]));
        let reads = || sort.is_finished() || from_nodes(racks, 3) > 0;
        wait::until_true("a read from the other rack", PATIENCE, reads).unwrap();
        assert!(!sort.is_finished(), "the job read nothing from node {}, or was too quick", id(5));
        kill(victim);
    });
    racks.fleet.kill(5);
    assert_sorted("/out", |arguments| racks.run_near(arguments));
}

#[test]
fn long_a_standby_takes_over_during_a_job() {
    let mut site = Site::prepare("hdfs-standby", MEMORY);
    // On one address: a NameNode takes the address from which a DataNode connects for its own.
    let namenodes = [8020, 8030].map(|port| SocketAddr::from((SERVERS, port)));
    let at = |port: u16| format!("{SERVERS}:{port}");
    let settings = with(
        server_settings(SERVERS),
        &[
            ("dfs.nameservices", "cluster"),
            ("dfs.ha.namenodes.cluster", "first,second"),
            ("dfs.ha.namenode.id", "${server}"),
            ("dfs.namenode.rpc-address.cluster.first", &at(8020)),
            ("dfs.namenode.rpc-address.cluster.second", &at(8030)),
            ("dfs.namenode.http-address.cluster.first", &at(9870)),
            ("dfs.namenode.http-address.cluster.second", &at(9871)),
            ("dfs.namenode.shared.edits.dir", &format!("qjournal://{SERVERS}:8485/cluster")),
            ("dfs.ha.fencing.methods", "shell(/bin/true)"),
            // The DataNode is a client itself when it serves WebHDFS.
            (
                "dfs.client.failover.proxy.provider.cluster",
                "org.apache.hadoop.hdfs.server.namenode.ha.ConfiguredFailoverProxyProvider",
            ),
        ],
    );
    site.hadoop.configure("server", "cluster", &settings);
    site.hadoop.start("journal", "server", None, &["org.apache.hadoop.hdfs.qjournal.server.JournalNode"]);
    site.hadoop.run("first", "server", &[NAMENODE, "-format", "-nonInteractive"]);
    let start = |site: &mut Site, name, address| {
        site.hadoop.start(name, "server", None, &[NAMENODE]);
        let answers = |_: &Process| TcpStream::connect(address).is_ok();
        site.hadoop.process(name).wait_ready("its port", PATIENCE, answers).unwrap();
    };
    start(&mut site, "first", namenodes[0]);
    site.hadoop.run("second", "server", &[NAMENODE, "-bootstrapStandby", "-nonInteractive"]);
    start(&mut site, "second", namenodes[1]);
    let admin = "org.apache.hadoop.hdfs.tools.DFSHAAdmin";
    site.hadoop.run("admin", "server", &[admin, "-transitionToActive", "first"]);
    site.hadoop.start("datanode", "server", None, &[DATANODE]);
    site.start_node(&namenodes);
    site.hadoop.wait_data_node("first");
    site.hadoop.wait_data_node("second");

    let mut client = site.shell("returning");
    let (file, other) = (content(1), content(2));
    client.write("-put", &file, "/file");
    client.write("-put", &other, "/other");
    assert!(client.read("/file") == file);
    client.run("-mkdir /sort");
    job(&site.hadoop, "client", &[EXAMPLES, "teragen", ROWS, "/sort/in"]);
    let first = site.hadoop.process("first").id();
    site.during(
        |hadoop| job(hadoop, "client", &[EXAMPLES, "terasort", "/sort/in", "/sort/out"]),
        |hadoop| {
            kill(first);
            hadoop.run("admin", "server", &[admin, "-transitionToActive", "--forceactive", "second"]);
        },
    );
    assert_sorted("/sort/out", |arguments| site.hadoop.run("job", "client", arguments));
    let origin = site.count("origin_bytes");
    site.wait_served(|| assert!(client.read("/file") == file, "cached"));
    assert!(client.read("/other") == other);
    assert_eq!(site.count("origin_bytes"), origin + other.len() as u64, "the bridge serves both");
    let printed = site.command(&["prefetch", "/file"]);
    assert!(printed.contains("1 file cached"), "{printed}");

    // WebHDFS finds the active NameNode behind a standby.
    start(&mut site, "first", namenodes[0]);
    assert_eq!(site.hadoop.run("admin", "server", &[admin, "-getServiceState", "first"]), "standby\n");
    check_web(&site);
}
