//! What is printed and saved.

use cluster_tests::bench::report::{self, Section};
use cluster_tests::bench::results::Run;
use cluster_tests::bench::spread::{self, Spread};
use cluster_tests::bench::table::Table;
use serde::Serialize;

use crate::tables;

/// What clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Case {
    Cold,
    Evicting,
    Hot,
    Positions,
    Many,
    Opens,
    Far,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Server {
    Node,
    DataNode,
    Relay,
}

/// One measurement. Its unit is bytes, or files that are opened.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub(crate) per_s: f64,
    /// Seconds of processor time of the server for each unit.
    pub(crate) cpu_s: f64,
}

/// One run of a job in a rack far from the DataNode.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Job {
    pub(crate) seconds: f64,
    /// The bytes that came over the uplink of the job's rack, divided by its input.
    pub(crate) uplink_share: f64,
}

/// The runs of the job in one round.
#[derive(Debug, Serialize)]
pub(crate) struct JobRound {
    /// Reads from the DataNode.
    pub(crate) direct: Job,
    /// Reads through the node in the job's rack, whose cache is empty.
    pub(crate) first: Job,
    /// Reads through that node again.
    pub(crate) second: Job,
}

/// The results of one call of the program.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// When, where and how.
    #[serde(flatten)]
    run: Run,
    /// Speed of the node, relative to the DataNode in the same round.
    ratio_to_local_datanode: Ratios,
    /// The same for a DataNode in another rack.
    ratio_to_far_datanode: FarRatios,
    pub(crate) jobs: Vec<JobRound>,
    rows: Vec<Row>,
    pub(crate) tables: Vec<tables::Row>,
}

#[derive(Debug, Default, Serialize)]
struct Ratios {
    hot: Option<Spread>,
    cold: Option<Spread>,
    evicting: Option<Spread>,
    positions: Option<Spread>,
    many_readers: Option<Spread>,
    opens: Option<Spread>,
}

#[derive(Debug, Default, Serialize)]
struct FarRatios {
    cold: Option<Spread>,
}

/// All rounds of one server in one case.
#[derive(Debug, Serialize)]
struct Row {
    case: Case,
    server: Server,
    per_s: Vec<f64>,
    cpu_s: Vec<f64>,
}

impl Case {
    fn name(self) -> &'static str {
        match self {
            Self::Cold => "first read",
            Self::Evicting => "first read into a full cache",
            Self::Hot => "second read",
            Self::Positions => "64 KB at random positions",
            Self::Many => "the same, 64 readers",
            Self::Opens => "open, 8 clients",
            Self::Far => "first read from another rack",
        }
    }

    /// The name of what is counted, and how many make one.
    fn unit(self) -> (&'static str, f64) {
        if self == Self::Opens { ("thousand files", 1e3) } else { ("GB", 1e9) }
    }
}

impl Report {
    /// An empty one, for here and now.
    pub(crate) fn begin(rounds: usize) -> Self {
        Self {
            run: Run::begin(rounds),
            ratio_to_local_datanode: Ratios::default(),
            ratio_to_far_datanode: FarRatios::default(),
            jobs: Vec::new(),
            rows: Vec::new(),
            tables: Vec::new(),
        }
    }

    /// Adds the measurement of a round.
    pub(crate) fn add(&mut self, case: Case, server: Server, sample: Sample) {
        let known = self.rows.iter().position(|row| (row.case, row.server) == (case, server));
        let at = known.unwrap_or_else(|| {
            self.rows.push(Row { case, server, per_s: Vec::new(), cpu_s: Vec::new() });
            self.rows.len() - 1
        });
        self.rows[at].per_s.push(sample.per_s);
        self.rows[at].cpu_s.push(sample.cpu_s);
    }

    /// Compares both servers, once everything is measured.
    pub(crate) fn compare(&mut self) {
        let speeds = |case, server| {
            let row = self.rows.iter().find(|row| (row.case, row.server) == (case, server));
            row.map_or(&[][..], |row| &row.per_s)
        };
        let ratio = |case| Spread::of_ratios(speeds(case, Server::Node), speeds(case, Server::DataNode));
        self.ratio_to_local_datanode = Ratios {
            hot: ratio(Case::Hot),
            cold: ratio(Case::Cold),
            evicting: ratio(Case::Evicting),
            positions: ratio(Case::Positions),
            many_readers: ratio(Case::Many),
            opens: ratio(Case::Opens),
        };
        self.ratio_to_far_datanode = FarRatios { cold: ratio(Case::Far) };
    }

    fn job_table(&self) -> Table {
        let heads = ["reads from", "run", "seconds", "uplink bytes, % of the input"];
        let mut table = Table::new("A job in another rack", &heads);
        if self.jobs.is_empty() {
            return table;
        }
        let mut add_row = |from: &str, run: &str, job_of: fn(&JobRound) -> Job| {
            let seconds = Spread::of(self.jobs.iter().map(|round| job_of(round).seconds));
            let percent = Spread::of(self.jobs.iter().map(|round| job_of(round).uplink_share * 100.0));
            table.row([
                from.to_owned(),
                run.to_owned(),
                spread::show(seconds.as_ref(), 2),
                spread::show(percent.as_ref(), 1),
            ]);
        };
        add_row("DataNode", "1", |round| round.direct);
        add_row("node", "1", |round| round.first);
        add_row("node", "2", |round| round.second);
        table
    }
}

fn show(rounds: &[f64], factor: f64) -> String {
    Spread::of(rounds.iter().map(|value| value * factor)).map_or_else(String::new, |spread| spread.show(2))
}

impl report::Report for Report {
    fn run(&self) -> &Run {
        &self.run
    }

    fn sections(&self) -> Vec<Section> {
        let heads = [
            "case",
            "server",
            "a second",
            "CPU seconds of the server for each",
            "speed relative to the DataNode",
            "CPU time relative to it",
        ];
        let mut reads = Table::new("Reads by a Hadoop client", &heads);
        for row in &self.rows {
            let (unit, count) = row.case.unit();
            let data_node =
                self.rows.iter().find(|other| other.case == row.case && other.server == Server::DataNode);
            let (server, base) = match row.server {
                Server::Node => ("node", data_node),
                Server::Relay => ("plain relay", data_node),
                Server::DataNode => ("DataNode", None),
            };
            let ratio = base.and_then(|base| Spread::of_ratios(&row.per_s, &base.per_s));
            let cpu_ratio = base.and_then(|base| Spread::of_ratios(&row.cpu_s, &base.cpu_s));
            reads.row([
                row.case.name().to_owned(),
                server.to_owned(),
                format!("{} {unit}", show(&row.per_s, 1.0 / count)),
                show(&row.cpu_s, count),
                ratio.map(|ratio| ratio.show(2)).unwrap_or_default(),
                cpu_ratio.map(|ratio| ratio.show(2)).unwrap_or_default(),
            ]);
        }
        vec![
            Section::new("hdfs-reads", [reads]),
            Section::new("hdfs-job", [self.job_table()]),
            Section::new("hdfs-tables", tables::tables(&self.tables)),
        ]
    }
}
