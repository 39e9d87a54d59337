//! The time of one core for a redirect, a reply, a hit and a filtered datagram, beside the floor and testpmd.

use std::collections::BTreeMap;
use std::error::Error;

use cluster_tests::bench::progress::Progress;
use cluster_tests::bench::spread::{Spread, show};
use cluster_tests::bench::table::Table;
use serde::Serialize;

use crate::Plan;
use crate::replay::KeyLength::{Bytes, Mixed};
use crate::replay::Traffic::{Hits, Redirects, Replies, Syslog};
use crate::replay::{CACHE, Case, NEVER_HOT, Replay, Samples};

const REDIRECT: Case = Case::new("redirect, keys of 16 B", Redirects(Bytes(16)));
const HIT: Case =
    Case::new("hit, keys of 16 B", Hits { keys: Bytes(16), value_bytes: 32 }).with_setting(CACHE);
const FILTER: Case = Case::new("datagrams of syslog, filtered by a text", Syslog).with_pools(0);

const CASES: [Case; 11] = [
    REDIRECT,
    Case::new("redirect, keys of 8 B", Redirects(Bytes(8))).with_setting(NEVER_HOT),
    Case::new("redirect, keys of 20 to 60 B", Redirects(Mixed)).with_setting(NEVER_HOT),
    Case::new("a server's reply passes", Replies),
    Case::new("hit, keys of 8 B", Hits { keys: Bytes(8), value_bytes: 32 }).with_setting(CACHE),
    HIT,
    Case::new("hit, keys of 20 to 60 B", Hits { keys: Mixed, value_bytes: 32 }).with_setting(CACHE),
    Case::new("hit, keys of 100 B", Hits { keys: Bytes(100), value_bytes: 32 }).with_setting(CACHE),
    Case::new("hit, keys of 250 B", Hits { keys: Bytes(250), value_bytes: 32 }).with_setting(CACHE),
    Case::new("hit, keys of 16 B, values of 1024 B", Hits { keys: Bytes(16), value_bytes: 1024 })
        .with_setting(CACHE),
    FILTER,
];

/// The results of the section. Rates are in millions of packets for each second of CPU time.
#[derive(Debug, Serialize)]
pub(crate) struct Capacity {
    /// The median rate of [`REDIRECT`].
    redirect_mpps: f64,
    /// The median rate of [`HIT`].
    hit_mpps: f64,
    /// The median rate of testpmd's `macswap`, with the frames of [`REDIRECT`].
    macswap_mpps: f64,
    /// The median rate of [`FILTER`].
    filter_mpps: f64,
    all: Vec<Row>,
}

/// One row of the table. The row of testpmd has only times and rates.
#[derive(Debug, Serialize)]
struct Row {
    name: String,
    /// The time for a packet.
    ns: Spread,
    /// The floor's time for a packet.
    floor_ns: Option<Spread>,
    /// The best of `ns`, divided by the best of `floor_ns`.
    of_floor: Option<f64>,
    /// The time for a packet of the binary in `SMARTSWITCH_OLD_BIN`.
    old_ns: Option<Spread>,
    /// The best of `ns`, divided by the best of `old_ns`.
    of_old: Option<f64>,
    mpps: Spread,
    /// The rate, divided by that of `macswap` in the same round.
    of_macswap: Spread,
    /// The share of the frames that the cache answered in the last round.
    hit_share: f64,
    /// The share of the time in which the worker had its core.
    core_share: Option<Spread>,
    /// The growth of the node's counters in the best period of the last round.
    counters: BTreeMap<String, u64>,
}

/// Measures each case in each round.
pub(crate) fn measure(plan: &Plan) -> Result<Capacity, Box<dyn Error>> {
    let replay = Replay::new()?;
    let bar = Progress.bar("capacity", (plan.rounds * CASES.len()) as u64);
    let mut testpmd_ns = Vec::new();
    let mut samples = CASES.map(|_| Samples::default());
    for _ in 0..plan.rounds {
        testpmd_ns.push(replay.testpmd_ns(REDIRECT.traffic)?);
        for (case, samples) in CASES.iter().zip(&mut samples) {
            bar.set_message(case.label);
            replay.measure(case, samples)?;
            bar.inc(1);
        }
    }
    bar.finish_and_clear();
    Ok(Capacity::new(&samples, &testpmd_ns).ok_or("no rounds")?)
}

impl Row {
    /// Returns `None` if there are no `times`.
    fn new(name: String, times: &[f64], samples: &Samples, testpmd_ns: &[f64]) -> Option<Self> {
        let ns = Spread::of(times.iter().copied())?;
        let floor_ns = Spread::of(samples.floor_ns.clone());
        let old_ns = Spread::of(samples.old_ns.clone());
        let last = samples.node.last();
        Some(Self {
            name,
            of_floor: floor_ns.as_ref().map(|floor| ns.min / floor.min),
            of_old: old_ns.as_ref().map(|old| ns.min / old.min),
            ns,
            floor_ns,
            old_ns,
            mpps: Spread::of(times.iter().map(|ns| 1000.0 / ns))?,
            of_macswap: Spread::of_ratios(testpmd_ns, times)?,
            hit_share: last.map_or(0.0, |period| period.hit_share),
            core_share: Spread::of(samples.node.iter().map(|period| period.core_share)),
            counters: last.map(|period| period.counters.clone()).unwrap_or_default(),
        })
    }
}

impl Capacity {
    fn new(samples: &[Samples], testpmd_ns: &[f64]) -> Option<Self> {
        let testpmd = Row::new("testpmd macswap".to_owned(), testpmd_ns, &Samples::default(), testpmd_ns)?;
        let macswap_mpps = testpmd.mpps.median;
        let mut all = vec![testpmd];
        for (case, samples) in CASES.iter().zip(samples) {
            all.push(Row::new(case.name(), &samples.node_ns(), samples, testpmd_ns)?);
        }
        let mpps = |case: Case| all.iter().find(|row| row.name == case.name()).map(|row| row.mpps.median);
        Some(Self {
            redirect_mpps: mpps(REDIRECT)?,
            hit_mpps: mpps(HIT)?,
            macswap_mpps,
            filter_mpps: mpps(FILTER)?,
            all,
        })
    }

    pub(crate) fn table(&self) -> Table {
        let mut table = Table::new(
            "Capacity of one core (net_pcap, 4096 frames, huge pages; `best` divides the least times)",
            &[
                "path",
                "ns",
                "floor, ns",
                "best of floor",
                "old binary, ns",
                "best of old",
                "M packets/s",
                "of macswap",
                "core",
            ],
        );
        let show_ratio = |ratio: Option<f64>| ratio.map_or("-".to_owned(), |ratio| format!("{ratio:.2}"));
        for row in &self.all {
            table.row([
                row.name.clone(),
                row.ns.show(0),
                show(row.floor_ns.as_ref(), 0),
                show_ratio(row.of_floor),
                show(row.old_ns.as_ref(), 0),
                show_ratio(row.of_old),
                row.mpps.show(2),
                row.of_macswap.show(2),
                show(row.core_share.as_ref(), 2),
            ]);
        }
        table
    }
}
