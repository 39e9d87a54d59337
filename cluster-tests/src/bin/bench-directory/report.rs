//! The results, as tables and as JSON.

use std::collections::BTreeMap;

use cluster_tests::bench::report::{self, Section};
use cluster_tests::bench::results::Run;
use cluster_tests::bench::spread::{self, Spread};
use cluster_tests::bench::table::Table;
use serde::Serialize;

use crate::etcd::Etcd;
use crate::failover::Outage;
use crate::nodes::Nodes;
use crate::system::System;

/// The figures of all rounds, by row and by system.
type Figures = BTreeMap<&'static str, BTreeMap<&'static str, Vec<f64>>>;

const FIRST_CLIENT: &str = "first client";

#[derive(Debug, Serialize)]
pub(crate) struct Report {
    #[serde(flatten)]
    run: Run,
    /// The median of each load.
    ratio_to_etcd: BTreeMap<&'static str, f64>,
    /// The time until SmartSwitch's first client writes again.
    failover_ms: Option<Spread>,
    names_per_s: Figures,
    outage_ms: Figures,
}

impl Report {
    pub(crate) fn begin(rounds: usize) -> Self {
        let (ratio_to_etcd, failover_ms, names_per_s, outage_ms) = Default::default();
        Self { run: Run::begin(rounds), ratio_to_etcd, failover_ms, names_per_s, outage_ms }
    }

    pub(crate) fn add(&mut self, point: &'static str, system: &'static str, names_per_s: f64) {
        self.names_per_s.entry(point).or_default().entry(system).or_default().push(names_per_s);
    }

    pub(crate) fn add_outages(&mut self, system: &'static str, outages: &[Outage]) {
        for outage in outages {
            for (row, time) in [(FIRST_CLIENT, outage.first_client), ("all clients", outage.all_clients)] {
                self.outage_ms
                    .entry(row)
                    .or_default()
                    .entry(system)
                    .or_default()
                    .push(time.as_secs_f64() * 1e3);
            }
        }
    }

    /// Compares with etcd, once everything is measured.
    pub(crate) fn compare(&mut self) {
        self.ratio_to_etcd =
            self.names_per_s.iter().filter_map(|(point, by)| Some((*point, ratio(by)?.median))).collect();
        self.failover_ms =
            self.outage_ms.get(FIRST_CLIENT).and_then(|by| Spread::of(by[Nodes::NAME].clone()));
    }
}

fn ratio(by_system: &BTreeMap<&str, Vec<f64>>) -> Option<Spread> {
    Spread::of_ratios(&by_system[Nodes::NAME], &by_system[Etcd::NAME])
}

fn table(title: &str, figures: &Figures) -> Table {
    let mut table = Table::new(title, &["", Etcd::NAME, Nodes::NAME, "of etcd"]);
    for (row, by) in figures {
        let show = |system| spread::show(Spread::of(by[system].clone()).as_ref(), 0);
        table.row([
            (*row).to_owned(),
            show(Etcd::NAME),
            show(Nodes::NAME),
            spread::show(ratio(by).as_ref(), 2),
        ]);
    }
    table
}

impl report::Report for Report {
    fn run(&self) -> &Run {
        &self.run
    }

    fn sections(&self) -> Vec<Section> {
        let tables = [
            table("Names a second", &self.names_per_s),
            table("Milliseconds from kill -9 of the leader to new writes", &self.outage_ms),
        ];
        vec![Section::new("directory", tables)]
    }
}
