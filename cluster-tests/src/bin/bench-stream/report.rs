//! What is printed and saved.

use std::collections::BTreeMap;

use cluster_tests::bench::comparison::Comparison;
use cluster_tests::bench::report::{self, Section};
use cluster_tests::bench::results::Run;
use cluster_tests::bench::spread::Spread;
use cluster_tests::bench::table::Table;
use serde::Serialize;

use crate::datagrams::Datagrams;
use crate::filter::Speeds;

/// One measurement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    /// Millions of records a second, over all clients.
    pub(crate) mrps: f64,
    /// Bytes that came into the rack of the consumers.
    pub(crate) spine_bytes: u64,
    /// Seconds of processor time of the nodes for a million records.
    pub(crate) cpu_s_per_million: f64,
}

/// The results of one call of the program.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// When, where and how.
    #[serde(flatten)]
    run: Run,
    /// Speed through the node, relative to direct access in the same round.
    ratio_to_direct: Ratios,
    /// Bytes between racks, relative to direct access of the same consumers.
    spine_share: Shares,
    /// Millions of records a second that one processor filters. Only an optimized driver measures it.
    pub(crate) filter_mrps: Option<Speeds>,
    /// How long records are on their way to another rack, at 10,000 records a second.
    delays: BTreeMap<&'static str, Delays>,
    rows: Vec<Row>,
    /// The cost of datagram filters.
    pub(crate) datagrams: Option<Datagrams>,
    /// Replays, a quota and a wide topic, with Java's client.
    pub(crate) loads: Option<Comparison>,
}

/// Milliseconds in each round.
#[derive(Debug, Default, Serialize)]
struct Delays {
    median: Vec<f64>,
    percentile_99: Vec<f64>,
}

#[derive(Debug, Default, Serialize)]
struct Ratios {
    produce: Option<Spread>,
    catch_up_1: Option<Spread>,
    catch_up_10: Option<Spread>,
}

#[derive(Debug, Default, Serialize)]
struct Shares {
    ten_consumers: Option<Spread>,
    view_1_percent: Option<Spread>,
    view_10_percent: Option<Spread>,
    view_100_percent: Option<Spread>,
}

/// All rounds of one way in one case.
#[derive(Debug, Serialize)]
struct Row {
    case: &'static str,
    way: &'static str,
    mrps: Vec<f64>,
    spine_bytes: Vec<f64>,
    cpu_s_per_million: Vec<f64>,
}

impl Report {
    /// An empty one, for here and now.
    pub(crate) fn begin(rounds: usize) -> Self {
        let (ratio_to_direct, spine_share, filter_mrps, delays, rows) = Default::default();
        Self {
            run: Run::begin(rounds),
            ratio_to_direct,
            spine_share,
            filter_mrps,
            delays,
            rows,
            datagrams: None,
            loads: None,
        }
    }

    /// Adds the delay of records in a round: its median and 99th percentile.
    pub(crate) fn delay(&mut self, way: &'static str, (median, percentile_99): (f64, f64)) {
        let delays = self.delays.entry(way).or_default();
        delays.median.push(median);
        delays.percentile_99.push(percentile_99);
    }

    /// Adds the measurement of a round.
    pub(crate) fn add(&mut self, case: &'static str, way: &'static str, sample: Sample) {
        let known = self.rows.iter().position(|row| (row.case, row.way) == (case, way));
        let at = known.unwrap_or_else(|| {
            let (mrps, spine_bytes, cpu_s_per_million) = Default::default();
            self.rows.push(Row { case, way, mrps, spine_bytes, cpu_s_per_million });
            self.rows.len() - 1
        });
        let row = &mut self.rows[at];
        row.mrps.push(sample.mrps);
        row.spine_bytes.push(sample.spine_bytes as f64);
        row.cpu_s_per_million.push(sample.cpu_s_per_million);
    }

    /// Compares with direct access, once everything is measured.
    pub(crate) fn compare(&mut self) {
        let speeds = |case, way| self.row(case, way).map_or(&[][..], |row| &row.mrps);
        let ratio = |case| Spread::of_ratios(speeds(case, "SmartSwitch"), speeds(case, "direct"));
        let bytes = |case, way| self.row(case, way).map_or(&[][..], |row| &row.spine_bytes);
        let share = |case, direct| Spread::of_ratios(bytes(case, "SmartSwitch"), bytes(direct, "direct"));
        let (produce, catch_up_1, catch_up_10) =
            (ratio("produce"), ratio("1 consumer"), ratio("10 consumers"));
        let shares = Shares {
            ten_consumers: share("10 consumers", "10 consumers"),
            view_1_percent: share("view of 1 %", "1 consumer"),
            view_10_percent: share("view of 10 %", "1 consumer"),
            view_100_percent: share("view of 100 %", "1 consumer"),
        };
        self.ratio_to_direct = Ratios { produce, catch_up_1, catch_up_10 };
        self.spine_share = shares;
    }

    fn row(&self, case: &str, way: &str) -> Option<&Row> {
        self.rows.iter().find(|row| (row.case, row.way) == (case, way))
    }
}

fn show(rounds: &[f64], digits: usize) -> String {
    Spread::of(rounds.iter().copied()).map_or_else(String::new, |spread| spread.show(digits))
}

impl report::Report for Report {
    fn run(&self) -> &Run {
        &self.run
    }

    fn sections(&self) -> Vec<Section> {
        let heads =
            ["case", "way", "million records/s", "MB between racks", "CPU seconds per million records"];
        let mut speeds = Table::new("Kafka", &heads);
        for row in &self.rows {
            let megabytes: Vec<f64> = row.spine_bytes.iter().map(|bytes| bytes / 1e6).collect();
            let numbers = [show(&row.mrps, 2), show(&megabytes, 1), show(&row.cpu_s_per_million, 2)];
            speeds.row([row.case, row.way].map(str::to_owned).into_iter().chain(numbers));
        }
        let mut compared = Table::new("Relative to direct access", &["figure", "ratio"]);
        for (name, spread, digits) in [
            ("speed of producers", &self.ratio_to_direct.produce, 2),
            ("speed of 1 consumer", &self.ratio_to_direct.catch_up_1, 2),
            ("speed of 10 consumers", &self.ratio_to_direct.catch_up_10, 2),
            ("bytes between racks, 10 consumers", &self.spine_share.ten_consumers, 3),
            ("bytes between racks, view of 1 %", &self.spine_share.view_1_percent, 3),
            ("bytes between racks, view of 10 %", &self.spine_share.view_10_percent, 3),
            ("bytes between racks, view of 100 %", &self.spine_share.view_100_percent, 3),
        ] {
            if let Some(spread) = spread {
                compared.row([name.to_owned(), spread.show(digits)]);
            }
        }
        let heads = ["way", "median in ms", "99th percentile in ms"];
        let mut delays =
            Table::new("From a producer to a consumer in another rack, at 10,000 records/s", &heads);
        for (way, Delays { median, percentile_99 }) in &self.delays {
            delays.row([(*way).to_owned(), show(median, 1), show(percentile_99, 1)]);
        }
        let mut filter = Table::new("Filter on one processor", &["predicate", "million records/s"]);
        if let Some(Speeds { text, number, both }) = self.filter_mrps {
            for (name, speed) in [("a text", text), ("a number", number), ("both", both)] {
                filter.row([name.to_owned(), format!("{speed:.1}")]);
            }
        }
        vec![
            Section::new("stream-kafka", [speeds, compared, delays]),
            Section::new("stream-loads", self.loads.iter().map(Comparison::table)),
            Section::new("stream-filter", [filter]),
            Section::new("stream-datagrams", self.datagrams.iter().flat_map(Datagrams::tables)),
        ]
    }
}
