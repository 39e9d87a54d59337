//! The growth of a lone node's costs with the number of its objects, and with the capacity of its drive.

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use cluster_tests::bench::spread::Spread;
use cluster_tests::bench::table::Table;
use cluster_tests::fleet::PATIENCE;
use cluster_tests::rack::{find_program, run};
use cluster_tests::wait;
use serde::Serialize;

use crate::ground::{Ground, fresh_paths, in_turn, random_file};
use crate::idle::{self, Meter};
use crate::lone::{LoneNode, Settings};
use crate::reader;
use crate::report::{show, show_ratio};
use crate::small::{FILE_BYTES, HOT_FILES, read_hot};

const CAPACITIES: [(&str, u64); 2] = [("1 GiB", 1 << 30), ("15 TB", 15_000_000_000_000)];
/// The memory of a node. It holds all objects, so work that grows with the names in memory shows.
const MEMORY_BYTES: u64 = 1 << 30;
/// The size of the tmpfs below each cache. It limits a node that ignores the preloaded library.
const TMPFS_BYTES: u64 = 2 << 30;
/// The origin's file for the measured reads.
const FILE: &str = "small";
/// The origin's file for the objects that fill a cache.
const FILLER: &str = "f";
/// The length of the filler. 200,000 objects of 4 KB would not fit into 1 GiB.
const FILLER_BYTES: u64 = 16;
/// Maximum number of first reads, or of scattered hits, in one measurement.
const READS: usize = 500;
/// The number of pins, or of purges, in one measurement.
const JOBS: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum Figure {
    HitCpuUs,
    ScatteredHitCpuUs,
    HitAfterStartCpuUs,
    FirstReadCpuUs,
    PinCpuUs,
    PurgeCpuUs,
    IdleSecondCpuUs,
    StartCpuMs,
    StartMs,
}

impl Figure {
    fn label(self) -> &'static str {
        match self {
            Self::HitCpuUs => "a hit, CPU µs",
            Self::ScatteredHitCpuUs => "a hit on any object, CPU µs",
            Self::HitAfterStartCpuUs => "the same after a start, CPU µs",
            Self::FirstReadCpuUs => "a first read, CPU µs",
            Self::PinCpuUs => "a pin, CPU µs",
            Self::PurgeCpuUs => "a purge, CPU µs",
            Self::IdleSecondCpuUs => "an idle second, CPU µs",
            Self::StartCpuMs => "a start, CPU ms",
            Self::StartMs => "a start, elapsed ms",
        }
    }
}

/// The results of all nodes. The first has the fewest objects and the small drive.
#[derive(Debug, Serialize)]
pub(crate) struct Growth(Vec<Column>);

/// All rounds of one node.
#[derive(Debug, Serialize)]
struct Column {
    objects: usize,
    capacity: &'static str,
    #[serde(flatten)]
    figures: BTreeMap<Figure, Vec<f64>>,
}

/// Measures nodes with `objects` and with a tenth of them, each with both capacities.
pub(crate) fn measure(files: &Path, objects: usize, rounds: usize) -> Result<Growth, Box<dyn Error>> {
    random_file(&files.join(FILE), FILE_BYTES)?;
    random_file(&files.join(FILLER), FILLER_BYTES)?;
    let mut ground = Ground::new(files)?;
    let library = compile_large_drive(&ground)?;
    let mut nodes = Vec::new();
    let mut columns = Vec::new();
    for (capacity, capacity_bytes) in CAPACITIES {
        for objects in [objects / 10, objects] {
            let settings = Settings {
                node: nodes.len() as u64 + 1,
                memory_bytes: MEMORY_BYTES,
                capacity_bytes,
                keys: "honor_max_age = true",
                environment: &[("LD_PRELOAD", library.as_os_str())],
            };
            ground.fleet.small_disk(settings.node, TMPFS_BYTES);
            nodes.push(start_filled(&ground, &settings, objects)?);
            columns.push(Column { objects, capacity, figures: BTreeMap::new() });
        }
    }
    let indexes = Vec::from_iter(0..nodes.len());
    for round in 0..rounds {
        let meters = Meter::calibrate(nodes.iter().map(|node| &node.cache));
        for &index in in_turn(&indexes, round) {
            columns[index].measure_hits(&nodes[index], &meters[index], round)?;
            columns[index].measure_changes(&nodes[index], &meters[index], round, objects.min(READS))?;
        }
    }
    // The starts come last, because they empty the memory.
    for round in 0..rounds {
        for &index in in_turn(&indexes, round) {
            columns[index].measure_start(&mut nodes[index])?;
        }
        let meters = Meter::calibrate(nodes.iter().map(|node| &node.cache));
        for &index in in_turn(&indexes, round) {
            let cpu_us = columns[index].scattered_hit_cpu_us(&nodes[index], &meters[index], round)?;
            columns[index].add(Figure::HitAfterStartCpuUs, cpu_us);
        }
    }
    Ok(Growth(columns))
}

/// Compiles `large_drive.c`, and returns the library's path.
fn compile_large_drive(ground: &Ground) -> Result<PathBuf, Box<dyn Error>> {
    let library = ground.fleet.path("large_drive.so");
    let mut command = Command::new(find_program("cc")?);
    command.args(["-std=gnu23", "-shared", "-fPIC", "-x", "c", "-", "-o"]).arg(&library);
    run(&mut command, include_str!("large_drive.c"))?;
    Ok(library)
}

/// Starts a node, and fills its memory and its disk with so many objects.
fn start_filled(
    ground: &Ground,
    settings: &Settings<'_>,
    objects: usize,
) -> Result<LoneNode, Box<dyn Error>> {
    let node = LoneNode::start(ground, settings)?;
    if node.status()?["store"]["disk"]["is_short_of_space"] != false {
        return Err("the node has not loaded the library that simulates a large drive; use a dynamically linked binary".into());
    }
    reader::fill(node.cache.address, &filler_paths(objects))?;
    idle::wait_quiet(&node.cache)?;
    let store = node.status()?["store"].take();
    let has_all = |place: &str| store[place]["chunks"].as_u64() >= Some(objects as u64);
    if !has_all("memory") || !has_all("disk") || store["counters"]["evicted"] != 0 {
        return Err(
            format!("the node does not hold {objects} objects; lower --objects. Its store: {store}").into()
        );
    }
    Ok(node)
}

fn filler_paths(objects: usize) -> Vec<String> {
    fresh_paths("f", objects, FILLER)
}

impl Column {
    fn add(&mut self, figure: Figure, value: f64) {
        self.figures.entry(figure).or_default().push(value);
    }

    fn measure_hits(
        &mut self,
        node: &LoneNode,
        meter: &Meter<'_>,
        round: usize,
    ) -> Result<(), Box<dyn Error>> {
        self.add(Figure::IdleSecondCpuUs, meter.idle_load * 1e6);
        self.add(Figure::ScatteredHitCpuUs, self.scattered_hit_cpu_us(node, meter, round)?);
        let measured = meter.net(read_hot(&node.cache, &fresh_paths("hot", HOT_FILES, FILE), 1)?);
        self.add(Figure::HitCpuUs, measured.cpu_s * 1e6 / (measured.bytes / FILE_BYTES) as f64);
        Ok(())
    }

    /// Reads objects from all over the cache, each once, and returns the CPU time of one hit.
    fn scattered_hit_cpu_us(
        &self,
        node: &LoneNode,
        meter: &Meter<'_>,
        round: usize,
    ) -> Result<f64, Box<dyn Error>> {
        let step = self.objects.div_ceil(READS);
        let scattered: Vec<_> =
            filler_paths(self.objects).into_iter().skip(round % step).step_by(step).collect();
        let fetched = node.status()?["origin_bytes"].take();
        let measured = meter.reads(|| reader::read(node.cache.address, &scattered))?;
        if node.status()?["origin_bytes"] != fetched {
            return Err("the node has fetched objects that it should have cached".into());
        }
        Ok(measured.cpu_s * 1e6 / scattered.len() as f64)
    }

    /// Reads so many new files. Then pins some of them, and purges those again, each with a command of its own.
    fn measure_changes(
        &mut self,
        node: &LoneNode,
        meter: &Meter<'_>,
        round: usize,
        reads: usize,
    ) -> io::Result<()> {
        let paths = fresh_paths(&format!("new{round}"), reads, FILE);
        let measured = meter.writes(|| reader::read(node.cache.address, &paths))?;
        self.add(Figure::FirstReadCpuUs, measured.cpu_s * 1e6 / reads as f64);

        let pin: &[&str] = &["get", "--nodes", "all", "--pin", "1h"];
        for (figure, command) in [(Figure::PinCpuUs, pin), (Figure::PurgeCpuUs, &["forget"])] {
            let measured = meter.writes(|| {
                for path in &paths[..JOBS] {
                    node.run(&[command, &[&format!("files{path}")]].concat()).map_err(io::Error::other)?;
                }
                Ok(0)
            })?;
            self.add(figure, measured.cpu_s * 1e6 / JOBS as f64);
        }
        Ok(())
    }

    /// Restarts the node. The start ends when the status shows the objects on the disk.
    fn measure_start(&mut self, node: &mut LoneNode) -> Result<(), Box<dyn Error>> {
        node.stop()?;
        let begun = Instant::now();
        node.start_again()?;
        wait::until_true("the cached objects after a start", PATIENCE, || {
            let chunks = node.status().ok().and_then(|status| status["store"]["disk"]["chunks"].as_u64());
            chunks >= Some(self.objects as u64)
        })?;
        self.add(Figure::StartMs, begun.elapsed().as_secs_f64() * 1e3);
        self.add(Figure::StartCpuMs, node.cache.cpu_s() * 1e3);
        Ok(())
    }
}

impl Growth {
    pub(crate) fn tables(&self) -> [Table; 2] {
        let head = |column: &Column| format!("{} objects, {}", column.objects, column.capacity);
        let names: Vec<String> = self.0.iter().map(head).collect();
        let heads: Vec<&str> = ["cost"].into_iter().chain(names.iter().map(String::as_str)).collect();
        let mut costs = Table::new("Growth: the costs of a lone node", &heads);
        let mut ratios = Table::new("Growth: the same costs relative to the first column", &heads);
        for (figure, base) in &self.0[0].figures {
            let label = || [figure.label().to_owned()].into_iter();
            let columns = || self.0.iter().map(|column| &column.figures[figure]);
            costs.row(label().chain(columns().map(|rounds| show(rounds, 0))));
            ratios.row(
                label().chain(columns().map(|rounds| show_ratio(Spread::of_ratios(rounds, base).as_ref()))),
            );
        }
        [costs, ratios]
    }
}
