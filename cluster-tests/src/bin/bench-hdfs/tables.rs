//! parquet-java reads tables behind a link with a delay: directly, and twice through a node on its own host.

use std::error::Error;
use std::net::SocketAddr;
use std::thread::sleep;
use std::time::Duration;

use cluster_tests::bench::spread::{Spread, show};
use cluster_tests::bench::table::Table;
use cluster_tests::hadoop::{DATANODE, Hadoop, NAMENODE, Shell, client_settings, server_settings, with};
use cluster_tests::linked::{DelayedCable, Linked, NETWORK};
use cluster_tests::rack::Process;
use serde::Serialize;

const ROUND_TRIP: Duration = Duration::from_millis(2);
/// The link counts as idle after this time without a frame. Bytes that nobody reads still arrive after a query has ended.
const QUIET: Duration = Duration::from_millis(50);
/// Rounds that only warm up the JVMs.
const WARM_UP_ROUNDS: usize = 2;
const RPC_PORT: u16 = 8020;
const MIB: f64 = (1 << 20) as f64;

/// A query, with a table that no other one reads.
struct Query {
    name: &'static str,
    files: u32,
    /// Rows of each file. A row has 16 columns, and about 105 bytes.
    rows: u32,
    /// The arguments of `read` in `clients/parquet/Queries.java` behind the table.
    selection: &'static str,
}

const QUERIES: [Query; 7] = [
    Query { name: "footers, 24 files of 3 MB", files: 24, rows: 30_000, selection: "-" },
    Query { name: "2 of 16 columns, 12 files of 3 MB", files: 12, rows: 30_000, selection: "country,price" },
    Query {
        name: "2 of 16 columns, 2 files of 105 MB",
        files: 2,
        rows: 1_000_000,
        selection: "country,price",
    },
    Query { name: "one row by the page index", files: 1, rows: 1_000_000, selection: "* 654321" },
    Query { name: "40 whole files of 45 KB", files: 40, rows: 400, selection: "*" },
    Query { name: "scan of 12 files of 3 MB", files: 12, rows: 30_000, selection: "*" },
    Query { name: "scan of 105 MB", files: 1, rows: 1_000_000, selection: "*" },
];

/// All rounds of a query.
#[derive(Debug, Serialize)]
pub(crate) struct Row {
    query: &'static str,
    direct: Series,
    first: Series,
    second: Series,
}

/// One value for each round.
#[derive(Debug, Default, Serialize)]
struct Series {
    seconds: Vec<f64>,
    /// MiB that have crossed the link towards the client.
    link_mib: Vec<f64>,
}

impl Row {
    fn all() -> Vec<Self> {
        let empty = |query: &Query| Self {
            query: query.name,
            direct: Series::default(),
            first: Series::default(),
            second: Series::default(),
        };
        QUERIES.iter().map(empty).collect()
    }
}

/// Runs all queries. Moves the calling thread to another network namespace.
pub(crate) fn measure(rounds: usize) -> Result<Vec<Row>, Box<dyn Error + Send + Sync>> {
    let (hosts, cable) = Linked::with_delay(ROUND_TRIP)?;
    hosts.clients.enter()?;
    let mut hadoop = start_servers(&hosts);
    hadoop.release = "parquet";
    // Clients run long enough for the better compiler.
    hadoop.flags = ["-Xms1g", "-Xmx1g", "-XX:+UseSerialGC"].map(str::to_owned).to_vec();
    let mut client = |name: &str, port: u16| {
        hadoop.client("clients/parquet/Queries.java", name, name, None, (hosts.clients.address, port).into())
    };
    let mut direct = client("direct", 7001);
    let mut cached = client("cached", 7002);
    for (table, Query { files, rows, .. }) in QUERIES.iter().enumerate() {
        direct.run(&format!("write /{table} {files} {rows}"));
    }
    direct.run("write /warm-up 1 1");

    let mut rows = Row::all();
    for round in 0..WARM_UP_ROUNDS + rounds {
        if round == WARM_UP_ROUNDS {
            rows = Row::all();
        }
        let _node = start_node(&hosts)?;
        for (table, (query, row)) in QUERIES.iter().zip(&mut rows).enumerate() {
            let command = format!("read /{table} {} {}", query.files, query.selection);
            let expected = run(&mut direct, &command, &cable, &mut row.direct)?;
            for series in [&mut row.first, &mut row.second] {
                if run(&mut cached, &command, &cable, series)? != expected {
                    return Err(format!("{}: the node gives another result", query.name).into());
                }
            }
        }
    }
    Ok(rows)
}

/// Starts HDFS on the far host, and writes the configurations `direct` and `cached` for clients.
fn start_servers(hosts: &Linked) -> Hadoop {
    let mut hadoop = Hadoop::new(&hosts.path("hadoop"));
    let namenode = SocketAddr::from((hosts.nodes.address, RPC_PORT));
    let node = SocketAddr::from((hosts.clients.address, RPC_PORT));
    let far = Some(hosts.nodes.namespace.as_str());
    hadoop.configure("server", &namenode.to_string(), &server_settings(hosts.nodes.address));
    hadoop.run_in(far, "namenode", "server", &[NAMENODE, "-format", "-nonInteractive"]);
    hadoop.start("namenode", "server", far, &[NAMENODE]);
    hadoop.start("datanode", "server", far, &[DATANODE]);
    hadoop.wait_data_node("namenode");
    let usual_blocks = [("dfs.blocksize", "134217728")];
    hadoop.configure("direct", "cluster", &with(client_settings(&[namenode]), &usual_blocks));
    // Both addresses are the node's, so that the client stays with it after a restart.
    hadoop.configure("cached", "cluster", &client_settings(&[node, node]));
    hadoop
}

/// Starts a node with an empty cache beside the clients.
fn start_node(hosts: &Linked) -> Result<Process, Box<dyn Error + Send + Sync>> {
    let near = hosts.clients.address;
    let far = hosts.nodes.address;
    let sections = format!(
        "[content]\nmemory = \"1GiB\"\n\
        [hdfs]\ncluster = \"bench\"\nnamenodes = [\"{far}:{RPC_PORT}\"]\n\
        listen = \"{near}:{RPC_PORT}\"\ndata = \"{near}:9866\"\nclients = [\"{NETWORK}\"]\n"
    );
    let file = hosts.configure(RPC_PORT, &sections)?;
    let binary = cluster_tests::rack::smartswitch_binary()?.display().to_string();
    Ok(hosts.serve(&hosts.clients, RPC_PORT, &binary, &["run", "--config", &file])?)
}

/// Runs a query, adds its costs to `series`, and returns its checksum.
fn run(
    client: &mut Shell,
    command: &str,
    cable: &DelayedCable,
    series: &mut Series,
) -> Result<String, String> {
    // This opens the connections to the NameNode and the DataNode, which a running job would have.
    client.run("read /warm-up 1 -");
    let before = settled_bytes(cable);
    let printed = client.run(command);
    let unreadable = || format!("the client printed no result: {printed}");
    let (seconds, checksum) = printed.split_once(' ').ok_or_else(unreadable)?;
    series.seconds.push(seconds.parse().map_err(|_| unreadable())?);
    series.link_mib.push((settled_bytes(cable) - before) as f64 / MIB);
    Ok(checksum.to_owned())
}

/// Waits until the link is idle, and returns the bytes that it has carried towards the clients.
fn settled_bytes(cable: &DelayedCable) -> u64 {
    loop {
        let before = cable.bytes_to_clients();
        sleep(QUIET);
        if cable.bytes_to_clients() == before {
            return before;
        }
    }
}

/// Returns the tables of the times and of the bytes.
pub(crate) fn tables(rows: &[Row]) -> [Table; 2] {
    [
        table("Seconds for a Parquet query at a round trip of 2 ms and 1 Gbit/s", rows, |series| {
            &series.seconds
        }),
        table("MiB on the link, with the replies of the NameNode", rows, |series| &series.link_mib),
    ]
}

fn table(title: &str, rows: &[Row], values: fn(&Series) -> &[f64]) -> Table {
    let heads = ["query", "direct", "first read", "second read", "first / direct", "second / direct"];
    let mut table = Table::new(title, &heads);
    for row in rows {
        let amount = |series| show(Spread::of(values(series).iter().copied()).as_ref(), 2);
        let ratio = |series| show(Spread::of_ratios(values(series), values(&row.direct)).as_ref(), 2);
        table.row([
            row.query.to_owned(),
            amount(&row.direct),
            amount(&row.first),
            amount(&row.second),
            ratio(&row.first),
            ratio(&row.second),
        ]);
    }
    table
}
