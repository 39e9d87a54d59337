//! Jobs of Hadoop: they give the same results with and without the node, and the node serves what they read.

use cluster_tests::hadoop::{EXAMPLES, Hadoop, HadoopRacks, PATIENCE, SERVERS, Shell, Site};
use cluster_tests::rack::Process;

use crate::MEMORY;

/// Rows of 100 bytes.
const ROWS: u64 = 200_000;

pub(crate) fn job(hadoop: &Hadoop, configuration: &str, arguments: &[&str]) {
    hadoop.run("job", configuration, arguments);
}

#[test]
fn long_jobs_give_the_same_results() {
    let mut site = Site::start("hdfs-jobs", MEMORY, &[]);
    let mut client = site.shell("client");
    client.run("-mkdir /sort");
    job(
        &site.hadoop,
        "client",
        &[EXAMPLES, "teragen", "-Dmapreduce.job.maps=2", &ROWS.to_string(), "/sort/in"],
    );
    let results = ["client", "direct"].map(|configuration| {
        let served = site.count("served_bytes");
        let place = |name: &str| format!("/sort/{configuration}-{name}");
        let (sorted, report, words) = (place("sorted"), place("report"), place("words"));
        job(
            &site.hadoop,
            configuration,
            &[EXAMPLES, "terasort", "-Dmapreduce.job.reduces=2", "/sort/in", &sorted],
        );
        job(&site.hadoop, configuration, &[EXAMPLES, "teravalidate", &sorted, &report]);
        job(&site.hadoop, configuration, &[EXAMPLES, "wordcount", &report, &words]);
        let served = site.count("served_bytes") - served;
        (served, [report, words].map(|folder| client.run(&format!("-cat {folder}/part-r-00000"))))
    });
    let [(bridged, from_bridge), (direct, from_servers)] = results;
    assert_eq!(from_bridge, from_servers);
    assert!(from_bridge[0].contains("checksum") && !from_bridge[0].contains("error"), "{from_bridge:?}");
    // Sorting and validation read everything once. The client prints results over the bridge in both cases.
    assert!(bridged >= 2 * 100 * ROWS && direct < 100 * ROWS, "{bridged} and {direct} bytes");

    let io = "org.apache.hadoop.fs.TestDFSIO";
    let results = site.hadoop.folder().join("io").display().to_string();
    let amount = ["-nrFiles", "2", "-fileSize", "8MB", "-resFile", &results];
    job(&site.hadoop, "client", &[&[io, "-write"][..], &amount].concat());
    let served = site.count("served_bytes");
    job(&site.hadoop, "client", &[&[io, "-read"][..], &amount].concat());
    assert!(site.count("served_bytes") - served >= 16 << 20);

    // Compares the checksums of both files.
    job(&site.hadoop, "client", &["org.apache.hadoop.tools.DistCp", "/sort/in", "/copy"]);
    let checksum = |client: &mut Shell, folder: &str| {
        let printed = client.run(&format!("-checksum {folder}/part-m-00000"));
        printed.split_whitespace().last().unwrap().to_owned()
    };
    assert_eq!(checksum(&mut client, "/copy"), checksum(&mut client, "/sort/in"));
    assert_eq!(site.count("refused_requests"), 0);
}

#[test]
fn long_spark_reads_from_the_node() {
    let mut site = Site::start("hdfs-spark", MEMORY, &[]);
    let mut client = site.shell("client");
    let text = "to be or not to be\n".repeat(400_000);
    client.write("-put", text.as_bytes(), "/text");
    site.hadoop.release = "spark";
    site.hadoop.flags[0] = "-Xmx512m".to_owned();
    // Spark asks for the address of the machine's name, which this network does not know.
    site.hadoop.environment.push(("SPARK_LOCAL_IP", "127.0.0.1".to_owned()));
    site.hadoop.compile("clients/spark/Words.java");
    let results = ["client", "direct"].map(|configuration| {
        let served = site.count("served_bytes");
        let words =
            site.hadoop.run("spark", configuration, &["Words", "/text", &format!("/{configuration}")]);
        (words, site.count("served_bytes") - served)
    });
    let [(bridged, served), (direct, 0)] = results else { panic!("the node served a direct client") };
    assert_eq!([bridged, direct], ["2400000\n"; 2]);
    // Sorting reads the beginning of each part once more.
    assert!(served >= text.len() as u64, "{served} bytes");
    let counts = ["client", "direct"].map(|folder| client.run(&format!("-cat /{folder}/part-*")));
    assert_eq!(counts, ["(be,800000)\n(not,400000)\n(or,400000)\n(to,800000)\n"; 2]);

    // An executor works on without the node, and comes back to it.
    site.hadoop.compile("clients/spark/Rereads.java");
    site.hadoop.start("executor", "returning", None, &["Rereads", "/text"]);
    site.wait_served(|| {});
    site.kill_node();
    let jobs = |executor: &Process| executor.output().matches("lines: 400000").count();
    let executor = site.hadoop.process("executor");
    let before = jobs(executor);
    executor
        .wait_ready("a whole job without the node", PATIENCE, |executor| jobs(executor) > before + 1)
        .unwrap();
    site.start_node(&[(SERVERS, 8020).into()]);
    site.wait_served(|| {});
}

#[test]
fn long_a_job_reads_more_than_one_disk_holds_from_the_pool() {
    // Three quarters of what the three disks always hold.
    const FILES: u64 = 12;
    const FILE_MIB: u64 = 130;
    let (racks, nodes) = (HadoopRacks::start_with("hdfs-pooled", "pool_disks = 'site'"), [1, 3, 5]);
    racks.fleet.wait_owners(&nodes, 1);
    let results = racks.hadoop.folder().join("io");
    let io = |mode| {
        format!(
            "org.apache.hadoop.fs.TestDFSIO -Ddfs.blocksize=4m {mode} -nrFiles {FILES} -size {FILE_MIB}MB -resFile {}",
            results.display()
        )
    };
    racks.run_near(&Vec::from_iter(io("-write").split(' ')));
    let count = |counter: &str| {
        nodes
            .map(|node| racks.fleet.admin(node).status().unwrap()["hdfs"][counter].as_u64().unwrap())
            .iter()
            .sum::<u64>()
            >> 20
    };
    let [first, both] = [1, 3].map(|node| {
        racks.run_beside(node, &format!("node-{node}"), &Vec::from_iter(io("-read").split(' ')));
        count("origin_bytes")
    });
    let all = FILES * FILE_MIB;
    println!("two epochs over {all} MiB cost the DataNode {first} and {} MiB", both - first);
    assert!(count("served_bytes") >= 2 * all && first <= all + all / 10 && both - first <= all / 20);
}
