//! The rounds put together.

use std::collections::BTreeMap;

use cluster_tests::bench::comparison::Comparison;
use cluster_tests::bench::report::{Report, Section};
use cluster_tests::bench::results::Run;
use cluster_tests::bench::rounds::{Failures, Rounds};
use cluster_tests::bench::spread::{Spread, show};
use cluster_tests::bench::table::Table;
use serde::Serialize;

use crate::arms::Arm;
use crate::hot_tcp;
use crate::measure::Sample;
use crate::point::{LONE_GET, Point, bytes};

/// All rounds of everything.
#[derive(Debug, Default)]
pub(crate) struct Samples {
    /// By point and arm, then by round.
    samples: BTreeMap<(Point, Arm), Rounds<Sample>>,
    pub(crate) failures: Failures,
}

/// What was measured.
#[derive(Debug, Serialize)]
pub(crate) struct Results {
    #[serde(flatten)]
    pub(crate) run: Run,
    /// Requests per processor second of SmartSwitch, relative to twemproxy.
    pub(crate) ratio_to_twemproxy: Ratios,
    /// Everything.
    pub(crate) rows: Vec<Row>,
    /// Stores with more data than memory.
    pub(crate) disk: Option<Comparison>,
    /// Pools that several racks share.
    pub(crate) racks: Option<Comparison>,
    /// Keys with copies, one of them slow.
    pub(crate) copies: Option<Comparison>,
    /// A million keys by Zipf's law, with sets.
    pub(crate) zipf: Option<Comparison>,
    /// The workloads of all parts, beside an older binary.
    pub(crate) old: Option<Comparison>,
    /// Hot keys that the kernel answers.
    pub(crate) hot_tcp: Option<hot_tcp::Results>,
    /// What could not be measured, and why.
    pub(crate) failures: Vec<String>,
}

/// The arms of SmartSwitch that are measured at each point.
#[derive(Debug, Serialize)]
pub(crate) struct Ratios {
    /// Cold keys, by default.
    pub(crate) miss: Option<Ratio>,
    /// Hot keys, by default.
    pub(crate) shared: Option<Ratio>,
    /// Hot keys, with the cache.
    pub(crate) hit: Option<Ratio>,
}

/// Over all points, the ratio of each being the median of its rounds.
#[derive(Debug, Serialize)]
pub(crate) struct Ratio {
    /// The least.
    pub(crate) min: f64,
    /// The point at which it is the least.
    pub(crate) min_at: String,
    /// The median.
    pub(crate) median: f64,
    /// How many points.
    pub(crate) points: usize,
}

/// One arm at one point.
#[derive(Debug, Serialize)]
pub(crate) struct Row {
    /// The point.
    #[serde(flatten)]
    pub(crate) point: Point,
    /// The arm.
    pub(crate) arm: Arm,
    /// Replies each second.
    pub(crate) rate: Spread,
    /// Median latency in microseconds.
    pub(crate) p50_us: Spread,
    /// The median latency, relative to that of twemproxy in the same round.
    pub(crate) p50_of_twemproxy: Option<Spread>,
    /// 99th percentile.
    pub(crate) p99_us: Spread,
    /// 99.9th percentile.
    pub(crate) p999_us: Spread,
    /// The share of keys that no server was asked for.
    pub(crate) hit_share: Spread,
    /// Replies for each second of the middle box's processor time.
    pub(crate) per_cpu_second: Option<Spread>,
    /// The same relative to twemproxy in the same round.
    pub(crate) of_twemproxy: Option<Spread>,
    /// The share of its core that the middle box used.
    pub(crate) core_share: Option<Spread>,
}

impl Samples {
    /// Adds a run.
    pub(crate) fn add(&mut self, point: Point, arm: Arm, round: usize, sample: Sample) {
        self.samples.entry((point, arm)).or_default().insert(round, sample);
    }

    /// Medians and extremes.
    pub(crate) fn summarize(self, run: Run) -> Results {
        let rows: Vec<Row> = self.samples.iter().filter_map(|entry| self.row(entry)).collect();
        let ratio = |arm| Ratio::of(rows.iter().filter(|row| row.arm == arm));
        let ratio_to_twemproxy =
            Ratios { miss: ratio(Arm::Miss), shared: ratio(Arm::Shared), hit: ratio(Arm::Hit) };
        let failures = self.failures.lines();
        Results {
            run,
            ratio_to_twemproxy,
            rows,
            disk: None,
            racks: None,
            copies: None,
            zipf: None,
            old: None,
            hot_tcp: None,
            failures,
        }
    }

    fn row(&self, ((point, arm), rounds): (&(Point, Arm), &Rounds<Sample>)) -> Option<Row> {
        let per_cpu_second = |sample: &Sample| Some(sample.middle_box?.per_cpu_second);
        let twemproxy = self.samples.get(&(*point, arm.baseline()));
        Some(Row {
            point: *point,
            arm: *arm,
            rate: rounds.spread(|sample| sample.rate)?,
            p50_us: rounds.spread(|sample| sample.p50_us)?,
            p50_of_twemproxy: twemproxy.and_then(|base| rounds.relative(base, |sample| sample.p50_us)),
            p99_us: rounds.spread(|sample| sample.p99_us)?,
            p999_us: rounds.spread(|sample| sample.p999_us)?,
            hit_share: rounds.spread(|sample| sample.hit_share)?,
            per_cpu_second: rounds.spread(per_cpu_second),
            of_twemproxy: twemproxy.and_then(|base| rounds.relative(base, per_cpu_second)),
            core_share: rounds.spread(|sample| Some(sample.middle_box?.core_share)),
        })
    }
}

impl Ratio {
    fn of<'a>(rows: impl Iterator<Item = &'a Row>) -> Option<Self> {
        let ratios: Vec<(f64, Point)> =
            rows.filter_map(|row| Some((row.of_twemproxy.as_ref()?.median, row.point))).collect();
        let (min, point) = ratios.iter().min_by(|one, other| one.0.total_cmp(&other.0))?;
        let median = Spread::of(ratios.iter().map(|(ratio, _)| *ratio))?.median;
        Some(Self { min: *min, min_at: point.to_string(), median, points: ratios.len() })
    }
}

impl Report for Results {
    fn run(&self) -> &Run {
        &self.run
    }

    fn sections(&self) -> Vec<Section> {
        vec![
            Section::new(
                "memcached-proxy",
                [self.ratio_table(), self.cost_table(), self.lone_get_table(), self.whole_table()],
            ),
            Section::new("memcached-disk", self.disk.as_ref().map(Comparison::table)),
            Section::new("memcached-racks", self.racks.as_ref().map(Comparison::table)),
            Section::new("memcached-copies", self.copies.as_ref().map(Comparison::table)),
            Section::new("memcached-zipf", self.zipf.as_ref().map(Comparison::table)),
            Section::new("memcached-old", self.old.as_ref().map(Comparison::table)),
            Section::new("memcached-hot-tcp", self.hot_tcp.as_ref().map(|hot_tcp| hot_tcp.rows.table())),
        ]
    }

    fn failures(&self) -> Vec<&str> {
        self.failures.iter().map(String::as_str).collect()
    }
}

impl Results {
    /// One arm at one point, if it was measured.
    pub(crate) fn row(&self, point: Point, arm: Arm) -> Option<&Row> {
        self.rows.iter().find(|row| row.point == point && row.arm == arm)
    }

    fn ratio_table(&self) -> Table {
        let title = "Requests per CPU-second, relative to twemproxy, over all points";
        let mut table = Table::new(title, &["arm", "least", "at", "median", "points"]);
        let Ratios { miss, shared, hit } = &self.ratio_to_twemproxy;
        for (arm, ratio) in [(Arm::Miss, miss), (Arm::Shared, shared), (Arm::Hit, hit)] {
            let Some(Ratio { min, min_at, median, points }) = ratio else { continue };
            table.row([
                arm.to_string(),
                format!("{min:.2}"),
                min_at.clone(),
                format!("{median:.2}"),
                points.to_string(),
            ]);
        }
        table
    }

    fn cost_table(&self) -> Table {
        let title = "Requests per CPU-second of the middle box (median, least..greatest)";
        let heads = [
            "keys",
            "value",
            "conn",
            "depth",
            "twemproxy",
            "default, cold keys",
            "ratio",
            "twemproxy, hot keys",
            "default, hot keys",
            "ratio",
            "cache, hot keys",
            "ratio",
        ];
        let mut table = Table::new(title, &heads);
        let mut points: Vec<Point> = self.rows.iter().map(|row| row.point).collect();
        points.dedup();
        for point in points {
            let cost = |arm| show(self.row(point, arm).and_then(|row| row.per_cpu_second.as_ref()), 0);
            let ratio = |arm| show(self.row(point, arm).and_then(|row| row.of_twemproxy.as_ref()), 2);
            let costs = [
                cost(Arm::Twemproxy),
                cost(Arm::Miss),
                ratio(Arm::Miss),
                cost(Arm::TwemproxyHot),
                cost(Arm::Shared),
                ratio(Arm::Shared),
                cost(Arm::Hit),
                ratio(Arm::Hit),
            ];
            table.row(cells(point).into_iter().chain(costs));
        }
        table
    }

    fn lone_get_table(&self) -> Table {
        let title = "Median latency of a lone get (one connection, one get at a time, 32 B values)";
        let mut table = Table::new(title, &["arm", "p50, us", "of twemproxy", "core"]);
        for row in self.rows.iter().filter(|row| row.point == LONE_GET) {
            table.row([
                row.arm.to_string(),
                row.p50_us.show(0),
                show(row.p50_of_twemproxy.as_ref(), 2),
                show(row.core_share.as_ref(), 2),
            ]);
        }
        table
    }

    fn whole_table(&self) -> Table {
        let title = "Requests per second, latency in microseconds, the share of its core that the middle box used, \
                     and of keys that it did not ask a server for";
        let heads =
            ["keys", "value", "conn", "depth", "arm", "requests/s", "p50", "p99", "p99.9", "core", "hits"];
        let mut table = Table::new(title, &heads);
        for row in &self.rows {
            table.row(cells(row.point).into_iter().chain([
                row.arm.to_string(),
                row.rate.show(0),
                row.p50_us.show(0),
                row.p99_us.show(0),
                row.p999_us.show(0),
                show(row.core_share.as_ref(), 2),
                if row.core_share.is_some() {
                    format!("{:.0} %", row.hit_share.median * 100.0)
                } else {
                    "-".to_owned()
                },
            ]));
        }
        table
    }
}

fn cells(point: Point) -> [String; 4] {
    [
        point.keys_per_get.to_string(),
        bytes(point.value_bytes),
        match point.gets_per_connection {
            Some(gets) => format!("{}, new after {gets} gets", point.connections),
            None => point.connections.to_string(),
        },
        point.depth.to_string(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measure::BoxSample;

    fn sample(per_cpu_second: f64) -> Sample {
        let middle_box = Some(BoxSample { per_cpu_second, core_share: 1.0 });
        Sample { rate: 1.0, p50_us: 1.0, p99_us: 1.0, p999_us: 1.0, hit_share: 0.0, middle_box }
    }

    #[test]
    fn ratios_are_of_the_same_round_and_the_least_names_its_point() {
        let [one, other] = [crate::point::all()[0], crate::point::all()[1]];
        let mut samples = Samples::default();
        for (round, twemproxy, miss) in [(0, 10.0, 20.0), (1, 100.0, 300.0), (2, 10.0, 40.0)] {
            samples.add(one, Arm::Twemproxy, round, sample(twemproxy));
            samples.add(one, Arm::Miss, round, sample(miss));
        }
        samples.add(other, Arm::Twemproxy, 1, sample(10.0));
        samples.add(other, Arm::Miss, 0, sample(1.0));
        samples.add(other, Arm::Miss, 1, sample(15.0));
        samples.failures.add("hit", "no such thing");
        let results = samples.summarize(Run::begin(3));
        let miss = results.ratio_to_twemproxy.miss.as_ref().unwrap();
        assert_eq!((miss.min, miss.median, miss.points), (1.5, 2.25, 2));
        assert_eq!(miss.min_at, other.to_string());
        assert!(results.ratio_to_twemproxy.hit.is_none());
        assert_eq!(results.failures, ["hit: no such thing"]);
    }
}
