//! `bench-hdfs`: Hadoop's clients read from a node and from a DataNode, both on this machine, in turns. Then jobs run in three racks
//! with slow uplinks, with and without the nodes. At last, Parquet queries run behind a link with a delay.

mod racks;
mod relay;
mod report;
mod tables;

use std::error::Error;
use std::net::Ipv4Addr;
use std::time::Duration;

use clap::Parser;
use cluster_tests::bench::cpu_time;
use cluster_tests::bench::progress::Progress;
use cluster_tests::bench::report::Output;
use cluster_tests::hadoop::{HadoopRacks, SERVERS, Shell, Site};

use report::{Case, Report, Sample, Server};

/// Readers at once.
const MANY: usize = 64;
/// The DataNode's host name. Only the relay's client uses it, in place of the DataNode's address.
const RELAY: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
const DATA_PORT: u16 = 9866;

#[derive(Debug, Parser)]
#[command(about = "Measures how a node serves blocks of HDFS, beside a DataNode")]
struct Arguments {
    #[command(flatten)]
    output: Output,
    /// Size of the file in MiB.
    #[arg(long, default_value_t = 256)]
    mib: u64,
    /// Size of the files that are read from another rack, in MiB.
    #[arg(long, default_value_t = 64)]
    far_mib: u64,
    /// Size of the input of the job in another rack, in MiB.
    #[arg(long, default_value_t = 512)]
    job_mib: u64,
    /// Run only that job.
    #[arg(long)]
    only_job: bool,
    /// Run only the Parquet queries.
    #[arg(long, conflicts_with = "only_job")]
    only_tables: bool,
    /// Number of times that each read and each job is measured.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments = Arguments::parse();
    let mut report = Report::begin(arguments.rounds);
    if !arguments.only_job && !arguments.only_tables {
        measure_blocks(&arguments, &mut report)?;
    }
    if !arguments.only_tables {
        measure_jobs(&arguments, &mut report)?;
    }
    if !arguments.only_job {
        let measured = std::thread::spawn(move || tables::measure(arguments.rounds)).join();
        let rows = measured.map_err(|_| "a server or a client failed")?;
        report.tables = rows.map_err(|error| error.to_string())?;
    }
    report.compare();
    arguments.output.publish(&report)?;
    Ok(())
}

/// Measures the reads of whole blocks.
fn measure_blocks(arguments: &Arguments, report: &mut Report) -> Result<(), Box<dyn Error>> {
    let bar = Progress.bar("hdfs", arguments.rounds as u64 + 1);
    // Each part has a thread of its own, because it moves to another network namespace.
    std::thread::scope(|scope| {
        let measured = scope.spawn(|| {
            let mut ground = Ground::build(arguments)?;
            for round in 0..arguments.rounds {
                ground.measure(round, report)?;
                bar.inc(1);
            }
            ground.measure_full(arguments, report)
        });
        measured.join().map_err(|_| "a server or a client failed")?
    })?;
    std::thread::scope(|scope| {
        let measured = scope.spawn(|| {
            let mut racks = HadoopRacks::start("bench-hdfs-racks");
            racks::read_files(&mut racks, arguments.far_mib, arguments.rounds, report)
        });
        measured.join().map_err(|_| "a server or a client failed")?
    })?;
    bar.finish_and_clear();
    Ok(())
}

/// Measures the job. Each round has new racks, so that its first run finds an empty cache.
fn measure_jobs(arguments: &Arguments, report: &mut Report) -> Result<(), Box<dyn Error>> {
    let bar = Progress.bar("job", arguments.rounds as u64);
    let mib = arguments.job_mib;
    for _ in 0..arguments.rounds {
        let measured =
            std::thread::spawn(move || racks::run_jobs(&HadoopRacks::start("bench-hdfs-job"), mib));
        report.jobs.push(measured.join().map_err(|_| "a server or a job failed")?);
        bar.inc(1);
    }
    bar.finish_and_clear();
    Ok(())
}

/// The servers, and a client for each.
struct Ground {
    site: Site,
    node: Shell,
    data_node: Shell,
    relayed: Shell,
    file: Vec<u8>,
}

impl Ground {
    fn build(arguments: &Arguments) -> Result<Self, String> {
        let memory_mib = arguments.mib * (arguments.rounds as u64 + 1) * 5 / 4;
        let mut site =
            Site::start("bench-hdfs", memory_mib, &[("dfs.datanode.hostname", &RELAY.to_string())]);
        relay::start((RELAY, DATA_PORT).into(), (SERVERS, DATA_PORT).into())
            .map_err(|error| format!("the relay: {error}"))?;
        let by_name = [("dfs.client.use.datanode.hostname".to_owned(), "true".to_owned())];
        site.hadoop.configure("relayed", &format!("{SERVERS}:8020"), &by_name);
        // Clients run long enough for the better compiler.
        site.hadoop.flags = ["-Xmx768m", "-XX:+UseSerialGC"].map(str::to_owned).to_vec();
        let [node, data_node, relayed] =
            ["client", "direct", "relayed"].map(|configuration| site.shell(configuration));
        let mut file = vec![0; (arguments.mib << 20) as usize];
        fastrand::fill(&mut file);
        let mut ground = Self { site, node, data_node, relayed, file };
        ground.put("/warm-up");
        for _ in 0..2 {
            ground.run(Server::Node, "stream", "/warm-up", 1)?;
            ground.run(Server::DataNode, "stream", "/warm-up", 1)?;
            ground.run(Server::Relay, "stream", "/warm-up", 1)?;
        }
        Ok(ground)
    }

    fn put(&mut self, path: &str) {
        // Blocks of the usual size.
        self.data_node.write("-D dfs.blocksize=134217728 -put", &self.file, path);
    }

    fn measure(&mut self, round: usize, report: &mut Report) -> Result<(), String> {
        let path = format!("/{round}");
        self.put(&path);
        for (case, way, readers) in [
            (Case::Cold, "stream", 1),
            (Case::Hot, "stream", 1),
            (Case::Positions, "positions", 1),
            (Case::Many, "positions", MANY),
            (Case::Opens, "opens", 8),
        ] {
            for server in turns(round) {
                report.add(case, server, self.run(server, way, &path, readers)?);
            }
        }
        Ok(())
    }

    /// Reads the file of each round through a new node, whose cache is full of another file.
    fn measure_full(&mut self, arguments: &Arguments, report: &mut Report) -> Result<(), String> {
        self.site.stop_node();
        self.site.memory = arguments.mib;
        self.site.start_node(&[(SERVERS, 8020).into()]);
        self.run(Server::Node, "stream", "/warm-up", 1)?;
        for round in 0..arguments.rounds {
            let before = self.site.count("origin_bytes");
            for server in turns(round).into_iter().chain([Server::Relay]) {
                report.add(Case::Evicting, server, self.run(server, "stream", &format!("/{round}"), 1)?);
            }
            if self.site.count("origin_bytes") - before < self.file.len() as u64 {
                return Err("the client has left the node at its restart".to_owned());
            }
        }
        Ok(())
    }

    fn run(&mut self, server: Server, way: &str, path: &str, readers: usize) -> Result<Sample, String> {
        let (process, client) = match server {
            Server::Node => (self.site.node_id(), &mut self.node),
            Server::DataNode => (self.site.hadoop.process("datanode").id(), &mut self.data_node),
            Server::Relay => (std::process::id(), &mut self.relayed),
        };
        let used = || cpu_time::of(process).unwrap_or(Duration::ZERO);
        let before = used();
        let printed = client.run(&format!("{way} {path} {readers}"));
        sample(&printed, used().saturating_sub(before))
    }
}

/// Returns the servers in their order for a round. They take turns in being the first.
fn turns(round: usize) -> [Server; 2] {
    let mut servers = [Server::Node, Server::DataNode];
    servers.rotate_left(round % 2);
    servers
}

/// Reads what a client prints: an amount and seconds. `cpu` is the time that the server used for it.
fn sample(printed: &str, cpu: Duration) -> Result<Sample, String> {
    let mut numbers = printed.split(' ').filter_map(|number| number.parse::<f64>().ok());
    let (Some(amount), Some(seconds)) = (numbers.next(), numbers.next()) else {
        return Err(format!("a client of HDFS printed no numbers: {printed}"));
    };
    Ok(Sample { per_s: amount / seconds, cpu_s: cpu.as_secs_f64() / amount })
}
