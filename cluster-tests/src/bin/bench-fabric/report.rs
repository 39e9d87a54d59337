//! What is printed and saved.

use std::collections::BTreeMap;

use cluster_tests::bench::comparison::Comparison;
use cluster_tests::bench::report::{self, Section};
use cluster_tests::bench::results::Run;
use cluster_tests::bench::spread::Spread;
use cluster_tests::bench::table::Table;
use serde::Serialize;

use crate::costs::Costs;
use crate::crowd::Crowds;
use crate::growth::Growth;
use crate::interests::Capacity;
use crate::reader::Measured;
use crate::small::FILE_BYTES;

pub(crate) const NODE: &str = "SmartSwitch";
/// A node without peers and without a directory.
pub(crate) const LONE_NODE: &str = "SmartSwitch, lone node";
pub(crate) const NGINX: &str = "nginx";

/// One measurement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    /// Gigabytes (10^9) a second.
    pub(crate) gb_per_s: f64,
    /// Seconds of processor time of the server for each of them.
    pub(crate) cpu_s_per_gb: Option<f64>,
}

/// The results of one call of the program.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// When, where and how.
    #[serde(flatten)]
    run: Run,
    /// Speed of SmartSwitch, relative to nginx in the same round.
    ratio_to_nginx: Ratios,
    /// CPU time for files of 4 KB, relative to nginx in the same round, by case and program.
    small_files_cpu_ratio: BTreeMap<String, BTreeMap<&'static str, Spread>>,
    /// Interests on the packet path.
    pub(crate) capacity: Option<Capacity>,
    /// First Interests for the segments of a large file on the packet path.
    pub(crate) first_segments: Option<Capacity>,
    /// Repeated Interests for the segments of a large file on the packet path.
    pub(crate) segments: Option<Capacity>,
    /// Many racks that read the same new file.
    pub(crate) crowd: Option<Crowds>,
    /// CPU time with a full cache.
    pub(crate) costs: Option<Costs>,
    /// The cost of a byte, for the cache and for the machine.
    pub(crate) bytes: Option<Comparison>,
    /// Epochs over small files from a distant origin.
    pub(crate) epochs: Option<Comparison>,
    /// Costs by the number of objects and by capacity.
    pub(crate) growth: Option<Growth>,
    /// TCP from, to and through a switch.
    rows: Vec<Row>,
    /// Ranges of the large file, by pass and program.
    ranges: BTreeMap<&'static str, BTreeMap<&'static str, Passes>>,
    /// Files of 4 KB, by case and program.
    small_files: BTreeMap<String, BTreeMap<&'static str, Requests>>,
    /// Pulls of the image, by the origin's place and by program.
    image: BTreeMap<&'static str, BTreeMap<&'static str, Pulls>>,
}

#[derive(Debug, Default, Serialize)]
struct Ratios {
    /// By pass.
    ranges: BTreeMap<&'static str, Spread>,
    /// By case.
    small_files: BTreeMap<String, Spread>,
    /// By the origin's place.
    image: BTreeMap<&'static str, Spread>,
}

/// All rounds of one program in one pass over ranges.
#[derive(Debug, Default, Serialize)]
struct Passes {
    gb_per_s: Vec<f64>,
    cpu_s_per_gb: Vec<f64>,
    read_bytes: Vec<u64>,
    origin_bytes: Vec<u64>,
}

/// All rounds of one program with small files.
#[derive(Debug, Default, Serialize)]
struct Requests {
    requests_per_s: Vec<f64>,
    cpu_us_per_request: Vec<f64>,
}

/// All rounds of one program with the image.
#[derive(Debug, Default, Serialize)]
struct Pulls {
    seconds: Vec<f64>,
    /// Processor time of the three caches together.
    cpu_s: Vec<f64>,
    origin_bytes: Vec<u64>,
}

/// All rounds of one program in one case.
#[derive(Debug, Serialize)]
struct Row {
    case: &'static str,
    program: &'static str,
    gb_per_s: Vec<f64>,
    cpu_s_per_gb: Vec<f64>,
}

impl Report {
    /// An empty one, for here and now.
    pub(crate) fn begin(rounds: usize) -> Self {
        Self {
            run: Run::begin(rounds),
            ratio_to_nginx: Ratios::default(),
            small_files_cpu_ratio: BTreeMap::new(),
            capacity: None,
            first_segments: None,
            segments: None,
            crowd: None,
            costs: None,
            bytes: None,
            epochs: None,
            growth: None,
            rows: Vec::new(),
            ranges: BTreeMap::new(),
            small_files: BTreeMap::new(),
            image: BTreeMap::new(),
        }
    }

    /// Adds a round with a switch.
    pub(crate) fn add_host_port(&mut self, case: &'static str, program: &'static str, sample: Sample) {
        let known = self.rows.iter().position(|row| (row.case, row.program) == (case, program));
        let at = known.unwrap_or_else(|| {
            self.rows.push(Row { case, program, gb_per_s: Vec::new(), cpu_s_per_gb: Vec::new() });
            self.rows.len() - 1
        });
        self.rows[at].gb_per_s.push(sample.gb_per_s);
        self.rows[at].cpu_s_per_gb.extend(sample.cpu_s_per_gb);
    }

    /// Adds a pass over ranges.
    pub(crate) fn add_ranges(
        &mut self,
        pass: &'static str,
        program: &'static str,
        measured: Measured,
        origin_bytes: u64,
    ) {
        let rounds = self.ranges.entry(pass).or_default().entry(program).or_default();
        let gigabytes = measured.bytes as f64 / 1e9;
        rounds.gb_per_s.push(gigabytes / measured.seconds);
        rounds.cpu_s_per_gb.push(measured.cpu_s / gigabytes);
        rounds.read_bytes.push(measured.bytes);
        rounds.origin_bytes.push(origin_bytes);
    }

    /// Adds a round with small files.
    pub(crate) fn add_small(&mut self, case: &str, program: &'static str, measured: Measured) {
        let rounds = self.small_files.entry(case.to_owned()).or_default().entry(program).or_default();
        let requests = (measured.bytes / FILE_BYTES) as f64;
        rounds.requests_per_s.push(requests / measured.seconds);
        rounds.cpu_us_per_request.push(measured.cpu_s * 1e6 / requests);
    }

    /// Adds a round with the image.
    pub(crate) fn add_image(
        &mut self,
        origin: &'static str,
        program: &'static str,
        measured: Measured,
        origin_bytes: u64,
    ) {
        let rounds = self.image.entry(origin).or_default().entry(program).or_default();
        rounds.seconds.push(measured.seconds);
        rounds.cpu_s.push(measured.cpu_s);
        rounds.origin_bytes.push(origin_bytes);
    }

    /// Compares with nginx, once everything is measured.
    pub(crate) fn compare(&mut self) {
        let ranges = self.ranges.iter().filter_map(|(pass, by)| {
            Some((*pass, Spread::of_ratios(&by[NODE].gb_per_s, &by[NGINX].gb_per_s)?))
        });
        let small_files = self.small_files.iter().filter_map(|(case, by)| {
            Some((case.clone(), Spread::of_ratios(&by.get(NODE)?.requests_per_s, &by[NGINX].requests_per_s)?))
        });
        let image = self.image.iter().filter_map(|(origin, by)| {
            Some((*origin, Spread::of_ratios(&by[NGINX].seconds, &by[NODE].seconds)?))
        });
        self.ratio_to_nginx =
            Ratios { ranges: ranges.collect(), small_files: small_files.collect(), image: image.collect() };
        for (case, programs) in &self.small_files {
            let nodes = programs.iter().filter(|(program, _)| **program != NGINX);
            let ratios = nodes.filter_map(|(program, rounds)| {
                Some((
                    *program,
                    Spread::of_ratios(&rounds.cpu_us_per_request, &programs[NGINX].cpu_us_per_request)?,
                ))
            });
            self.small_files_cpu_ratio.insert(case.clone(), ratios.collect());
        }
    }

    fn host_port_table(&self) -> Table {
        let mut table = Table::new("A file", &["case", "program", "GB/s", "CPU seconds per GB"]);
        for row in &self.rows {
            let speed = show(&row.gb_per_s, 2);
            let cpu = show(&row.cpu_s_per_gb, 2);
            table.row([row.case.to_owned(), row.program.to_owned(), speed, cpu]);
        }
        table
    }

    fn interests_table(&self) -> Table {
        let heads = ["program", "M packets/s", "of macswap"];
        let mut capacity = Table::new(
            "Interests on one core (net_pcap, 4096 Interests by Zipf 0.99, files of 32 B)",
            &heads,
        );
        if let Some(Capacity { hit_mpps, macswap_mpps, of_macswap }) = &self.capacity {
            let ratio = show_ratio(of_macswap.as_ref());
            capacity.row(["testpmd macswap".to_owned(), format!("{macswap_mpps:.2}"), "1.00".to_owned()]);
            capacity.row(["SmartSwitch, answered".to_owned(), format!("{hit_mpps:.2}"), ratio]);
        }
        capacity
    }

    fn ranges_table(&self) -> Table {
        let heads = [
            "pass",
            "program",
            "GB/s",
            "CPU seconds per GB",
            "MiB read",
            "MiB from the origin",
            "relative to nginx",
        ];
        let mut table =
            Table::new("Unaligned ranges of 4 KiB to 4 MiB; both programs revalidate each request", &heads);
        for (&pass, programs) in &self.ranges {
            for (&program, Passes { gb_per_s, cpu_s_per_gb, read_bytes, origin_bytes }) in programs {
                table.row([
                    pass.to_owned(),
                    program.to_owned(),
                    show(gb_per_s, 2),
                    show(cpu_s_per_gb, 2),
                    show_mib(read_bytes, 0),
                    show_mib(origin_bytes, 1),
                    show_ratio(self.ratio_to_nginx.ranges.get(pass).filter(|_| program == NODE)),
                ]);
            }
        }
        table
    }

    fn small_table(&self) -> Table {
        let heads = [
            "case",
            "program",
            "requests/s",
            "CPU µs per request",
            "speed relative to nginx",
            "CPU time relative to nginx",
        ];
        let mut table = Table::new("Files of 4 KB", &heads);
        for (case, programs) in &self.small_files {
            for (&program, Requests { requests_per_s, cpu_us_per_request }) in programs {
                let speed = Spread::of_ratios(requests_per_s, &programs[NGINX].requests_per_s);
                table.row([
                    case.clone(),
                    program.to_owned(),
                    show(requests_per_s, 0),
                    show(cpu_us_per_request, 0),
                    show_ratio(speed.as_ref().filter(|_| program != NGINX)),
                    show_ratio(self.small_files_cpu_ratio[case].get(program)),
                ]);
            }
        }
        table
    }

    fn image_table(&self) -> Table {
        let heads = [
            "origin",
            "program",
            "seconds",
            "CPU seconds",
            "MiB from the origin",
            "speed relative to nginx",
            "CPU time relative to nginx",
        ];
        let mut table = Table::new("50 clients in three racks pull an image", &heads);
        for (&origin, programs) in &self.image {
            for (&program, Pulls { seconds, cpu_s, origin_bytes }) in programs {
                let ratio = show_ratio(self.ratio_to_nginx.image.get(origin).filter(|_| program == NODE));
                table.row([
                    origin.to_owned(),
                    program.to_owned(),
                    show(seconds, 1),
                    show(cpu_s, 1),
                    show_mib(origin_bytes, 0),
                    ratio,
                    show_ratio(
                        Spread::of_ratios(cpu_s, &programs[NGINX].cpu_s).filter(|_| program == NODE).as_ref(),
                    ),
                ]);
            }
        }
        table
    }
}

pub(crate) fn show(rounds: &[f64], digits: usize) -> String {
    Spread::of(rounds.iter().copied()).map_or_else(String::new, |spread| spread.show(digits))
}

fn show_mib(rounds: &[u64], digits: usize) -> String {
    show(&rounds.iter().map(|bytes| *bytes as f64 / f64::from(1 << 20)).collect::<Vec<_>>(), digits)
}

pub(crate) fn show_ratio(ratio: Option<&Spread>) -> String {
    ratio.map_or_else(String::new, |ratio| ratio.show(2))
}

impl report::Report for Report {
    fn run(&self) -> &Run {
        &self.run
    }

    fn sections(&self) -> Vec<Section> {
        let segments = self
            .first_segments
            .as_ref()
            .zip(self.segments.as_ref())
            .map(|(first, repeated)| crate::segments::table(first, repeated));
        let mut sections = vec![
            Section::new("fabric-costs", self.costs.iter().flat_map(Costs::tables)),
            Section::new("fabric-epochs", self.epochs.as_ref().map(Comparison::table)),
            Section::new("fabric-bytes", self.bytes.as_ref().map(Comparison::table)),
            Section::new("fabric-host-port", [self.host_port_table()]),
            Section::new("fabric-ranges", [self.ranges_table()]),
            Section::new("fabric-small", [self.small_table()]),
            Section::new("fabric-image", [self.image_table()]),
            Section::new("fabric-interests", [self.interests_table()]),
            Section::new("fabric-growth", self.growth.iter().flat_map(Growth::tables)),
            Section::new("fabric-segments", segments),
        ];
        sections.extend(self.crowd.iter().flat_map(Crowds::sections));
        sections
    }

    fn failures(&self) -> Vec<&str> {
        self.crowd.iter().flat_map(|crowds| &crowds.failures).map(String::as_str).collect()
    }
}
