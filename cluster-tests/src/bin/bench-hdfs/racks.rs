//! Reads and jobs in another rack than the servers of HDFS. The links between racks are slow.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use cluster_tests::bench::cpu_time;
use cluster_tests::fleet::address;
use cluster_tests::hadoop::{EXAMPLES, HadoopRacks};

use crate::report::{Case, Job, JobRound, Report, Server};
use crate::sample;

/// The node beside the reader.
const READER: u64 = 3;
/// A free address beside the reader.
const CLIENTS: u64 = 4;
/// Hadoop's MapReduce job for measuring reads and writes.
const SCAN: &str = "org.apache.hadoop.fs.TestDFSIO";
/// Bytes of a row that TeraGen writes.
const ROW: u64 = 100;

/// Reads files of `mib` MiB for the first time.
pub(crate) fn read_files(
    racks: &mut HadoopRacks,
    mib: u64,
    rounds: usize,
    report: &mut Report,
) -> Result<(), String> {
    let rows = ((mib << 20) / ROW).to_string();
    let generate =
        |folder: &str| [EXAMPLES, "teragen", "-Dmapreduce.job.maps=1", &rows, folder].map(str::to_owned);
    let far = racks.fleet.namespace(READER).to_owned();
    let mut shell = |configuration: &str, port: u16| {
        racks.hadoop.shell(
            configuration,
            configuration,
            Some(&far),
            SocketAddr::from((address(CLIENTS), port)),
        )
    };
    let mut shells = [(Server::Node, shell("node-3", 7001)), (Server::DataNode, shell("direct", 7002))];
    for round in 0..=rounds {
        let folder = format!("/in-{round}");
        racks.run_near(&generate(&folder).each_ref().map(String::as_str));
        shells.rotate_left(1);
        for (server, shell) in &mut shells {
            let process = match server {
                Server::Node => racks.fleet.process_id(READER),
                Server::DataNode | Server::Relay => racks.hadoop.process("datanode").id(),
            };
            let used = || cpu_time::of(process).unwrap_or(Duration::ZERO);
            let before = used();
            let printed = shell.run(&format!("stream {folder}/part-m-00000 1"));
            // The first round warms the clients up.
            if round > 0 {
                report.add(Case::Far, *server, sample(&printed, used().saturating_sub(before))?);
            }
        }
    }
    Ok(())
}

/// Runs a job that scans `mib` MiB once from the DataNode, and twice from the node in its rack. It computes nothing, so the uplink
/// limits it.
pub(crate) fn run_jobs(racks: &HadoopRacks, mib: u64) -> JobRound {
    let size = format!("{mib}MB");
    let results = racks.hadoop.folder().join("scan").display().to_string();
    let job = |mode| {
        [SCAN, "-Ddfs.blocksize=134217728", mode, "-nrFiles", "1", "-size", &size, "-resFile", &results]
    };
    racks.run_near(&job("-write"));
    let run = |configuration: &str| {
        let received = || racks.fleet.uplinks()[1].received;
        let before = received();
        let begun = Instant::now();
        racks.run_beside(READER, configuration, &job("-read"));
        let seconds = begun.elapsed().as_secs_f64();
        Job { seconds, uplink_share: (received() - before) as f64 / (mib << 20) as f64 }
    };
    JobRound { direct: run("direct"), first: run("node-3"), second: run("node-3") }
}
