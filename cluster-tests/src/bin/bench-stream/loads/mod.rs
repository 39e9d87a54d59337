//! Kafka's common loads with Java's client: replays, a quota, and a wide topic. Each runs with direct access and through a node.

mod clients;
mod live;
mod replays;
mod site;

use std::error::Error;
use std::time::Duration;

use clap::ValueEnum;
use cluster_tests::bench::comparison::{Comparison, Sheet};
use cluster_tests::bench::progress::Progress;
use cluster_tests::bench::rounds::Rounds;

use site::{Access, Site};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The round-trip time to the distant broker.
const DISTANT_ROUND_TRIP: Duration = Duration::from_millis(70);

/// The loads that share a broker, and the delay of its link. A broker takes long to start.
/// The quota of `Throttled` stays, so that load is the last of its broker.
const SITES: [(&[Load], Option<Duration>); 3] = [
    (&[Load::Distant], Some(DISTANT_ROUND_TRIP)),
    (&[Load::CatchUp, Load::Together, Load::Throttled], None),
    (&[Load::Wide, Load::Idle], None),
];

const SHEET: Sheet<4> = Sheet {
    title: "Java consumers, with direct access and through a node with default settings",
    arm: ("figure", "load and figure"),
    figures: [
        ("direct", "direct", 2),
        ("node", "through a node", 2),
        ("of_direct", "of direct", 2),
        ("uplink_of_direct", "uplink bytes, of direct", 2),
    ],
};

/// A load that the command line can select.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Load {
    /// A lone replay from a distant broker, with large fetches.
    Distant,
    /// Fifty consumers share the partitions of a backlog.
    CatchUp,
    /// Ten consumers replay the same topic at once.
    Together,
    /// A consumer reads new records beside a throttled replay.
    Throttled,
    /// A consumer reads new records from 2,000 partitions.
    Wide,
    /// Thirty consumers share 2,000 partitions, and no record comes.
    Idle,
}

/// One round of a load with one kind of access.
#[derive(Debug)]
struct Sample {
    /// The figures, in the order of [`Load::figure_names`].
    figures: Vec<f64>,
    /// Bytes on the uplink of the consumers' host, in both directions.
    uplink_bytes: f64,
}

impl Load {
    fn figure_names(self) -> &'static [&'static str] {
        match self {
            Self::Distant => &["a replay from a broker 70 ms away, MB/s"],
            Self::CatchUp => &["50 consumers catch up, uplink bytes for each byte read"],
            Self::Together => &["10 consumers replay together, uplink bytes for each byte of the topic"],
            Self::Throttled => &["beside a throttled replay, median latency in ms"],
            Self::Wide => &[
                "2,000 partitions, median latency in ms",
                "2,000 partitions, kB between the client and its server for a record",
            ],
            Self::Idle => &["2,000 partitions and 30 idle consumers, uplink kB/s"],
        }
    }

    /// Runs the load once. Its first run also creates its topics, before it measures.
    fn run(self, site: &mut Site, access: Access) -> Result<Sample> {
        match self {
            Self::Distant => replays::distant(site, access),
            Self::CatchUp => replays::catch_up(site, access),
            Self::Together => replays::together(site, access),
            Self::Throttled => live::beside_throttled_replay(site, access),
            Self::Wide => live::wide(site, access),
            Self::Idle => live::idle(site, access),
        }
    }
}

/// Measures the `selected` loads, or all if none is selected.
pub(crate) fn measure(selected: &[Load], rounds: usize) -> Result<Comparison> {
    let is_wanted = |load: &&Load| selected.is_empty() || selected.contains(load);
    let count = Load::value_variants().iter().filter(is_wanted).count();
    let bar = Progress.bar("loads", (count * rounds) as u64);
    let mut rows = Vec::new();
    for (loads, round_trip) in SITES {
        let loads: Vec<&Load> = loads.iter().filter(is_wanted).collect();
        if loads.is_empty() {
            continue;
        }
        let mut site = Site::build(round_trip)?;
        for load in loads {
            let mut direct = Rounds::default();
            let mut node = Rounds::default();
            for round in 0..rounds {
                for (access, samples) in [(Access::Direct, &mut direct), (Access::Node, &mut node)] {
                    let sample = load.run(&mut site, access);
                    samples.insert(round, sample.map_err(|error| format!("{load:?}, {access:?}: {error}"))?);
                }
                bar.inc(1);
            }
            for (index, name) in load.figure_names().iter().enumerate() {
                let figure = |sample: &Sample| sample.figures[index];
                let uplink = node.relative(&direct, |sample| sample.uplink_bytes);
                let ratio = node.relative(&direct, figure);
                rows.push((*name, [direct.spread(figure), node.spread(figure), ratio, uplink]));
            }
        }
    }
    bar.finish_and_clear();
    Ok(SHEET.fill(rows))
}
