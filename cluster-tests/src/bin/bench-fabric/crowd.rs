//! A flash crowd: many racks read the same new file at once, through nodes and through libtorrent.

use std::error::Error;
use std::fs;
use std::time::Duration;

use cluster_tests::bench::report::Section;
use cluster_tests::bench::spread::Spread;
use cluster_tests::bench::table::Table;
use cluster_tests::crowd::{Crowd, Fault, ORIGIN, Origin};
use serde::Serialize;

use crate::report::NODE;

/// The numbers of racks.
pub(crate) const SIZES: [usize; 3] = [4, 16, 48];
pub(crate) const DEFAULT_UPLINK_MBIT: u32 = 20;
/// The crowd of this size also reads from a distant origin and from a folder, and loses a node.
const ALL_CASES_AT: usize = 16;
/// The nodes of larger crowds have only memory, because each disk reserves 1 GiB.
const MOST_DISKS: usize = 16;
const FILE_MIB: usize = 20;
const LIBTORRENT: &str = "libtorrent";

/// The results of all crowds.
#[derive(Debug, Serialize)]
pub(crate) struct Crowds {
    uplink_mbit: u32,
    file_mib: usize,
    /// T: the time of one transfer from nginx over one uplink.
    transfer_s: f64,
    rows: Vec<Row>,
    pub(crate) failures: Vec<String>,
}

/// One transfer. Times are in T.
#[derive(Debug, Serialize)]
struct Row {
    #[serde(flatten)]
    case: Case,
    last_t: f64,
    median_t: f64,
    most_copies_sent: f64,
    origin_copies_sent: f64,
    /// The share of the machine's CPU time that was used.
    cpu_percent: f64,
}

#[derive(Clone, Copy, Debug, Serialize)]
struct Case {
    racks: usize,
    name: &'static str,
    program: &'static str,
    #[serde(skip)]
    origin: Origin,
    #[serde(skip)]
    fault: Fault,
    #[serde(skip)]
    round_trip: Option<Duration>,
}

/// Measures crowds of these sizes, once each.
pub(crate) fn measure(sizes: &[usize], uplink_mbit: u32) -> Result<Crowds, Box<dyn Error>> {
    let transfer_s = build(1, uplink_mbit)?.direct_read()?.as_secs_f64();
    let (mut rows, mut failures) = (Vec::new(), Vec::new());
    for case in sizes.iter().copied().flat_map(cases) {
        match case.measure(uplink_mbit, transfer_s) {
            Ok(row) => rows.push(row),
            Err(error) => {
                failures.push(format!("{} racks, {}, {}: {error}", case.racks, case.name, case.program))
            }
        }
    }
    Ok(Crowds { uplink_mbit, file_mib: FILE_MIB, transfer_s, rows, failures })
}

fn cases(racks: usize) -> Vec<Case> {
    let http = Case {
        racks,
        name: "HTTP origin",
        program: NODE,
        origin: Origin::Http,
        fault: Fault::None,
        round_trip: None,
    };
    let mut cases = vec![http, Case { name: "one seed", program: LIBTORRENT, ..http }];
    if racks == ALL_CASES_AT {
        let dies = Case { name: "first rack dies", fault: Fault::FirstDies, ..http };
        let folder = Case { name: "folder", origin: Origin::Folder, ..http };
        let far = Case { name: "100 ms to the origin", round_trip: Some(Duration::from_millis(100)), ..http };
        cases.extend([far, folder, dies, Case { program: LIBTORRENT, ..dies }]);
    }
    cases
}

fn build(racks: usize, uplink_mbit: u32) -> Result<Crowd, Box<dyn Error>> {
    let names: Vec<String> = (1..=racks).map(|rack| rack.to_string()).collect();
    Ok(Crowd::build(&names, uplink_mbit, FILE_MIB << 20)?)
}

impl Case {
    fn measure(self, uplink_mbit: u32, transfer_s: f64) -> Result<Row, Box<dyn Error>> {
        let mut crowd = build(self.racks, uplink_mbit)?;
        if let Some(round_trip) = self.round_trip {
            crowd.delay_origin(round_trip)?;
        }
        match self.program {
            NODE => crowd.start_nodes(self.origin, |_| self.racks <= MOST_DISKS)?,
            _ => start_libtorrent(&mut crowd)?,
        }
        let before = cpu_ticks()?;
        let transfer = crowd.transfer(&Vec::from_iter(1..=self.racks), self.fault)?;
        let after = cpu_ticks()?;
        let seconds = Spread::of(transfer.seconds.iter().copied()).ok_or("a crowd needs a rack")?;
        Ok(Row {
            case: self,
            last_t: seconds.max / transfer_s,
            median_t: seconds.median / transfer_s,
            most_copies_sent: transfer.most_sent(),
            origin_copies_sent: transfer.sent[ORIGIN],
            cpu_percent: 100.0 * (1.0 - (after.idle - before.idle) / (after.all - before.all)),
        })
    }
}

/// Starts a seed at the origin, and a peer in each rack. Each pair of them will have one connection.
fn start_libtorrent(crowd: &mut Crowd) -> Result<(), Box<dyn Error>> {
    let (script, torrent, file) = (crowd.path("torrent.py"), crowd.path("file.torrent"), crowd.file());
    fs::write(&script, include_str!("torrent.py"))?;
    let addresses: Vec<String> = crowd.racks().iter().map(|rack| rack.address.to_string()).collect();
    for rack in 0..addresses.len() {
        let name = file.file_name().ok_or("the file has no name")?;
        let own = if rack == ORIGIN { file.clone() } else { crowd.path(&format!("data-{rack}")).join(name) };
        let paths = [&script, &torrent, &own].map(|path| path.display().to_string());
        let peers = addresses[rack..].iter().chain([&addresses[ORIGIN]]);
        let arguments: Vec<&str> = paths.iter().chain(peers).map(String::as_str).collect();
        crowd.start(rack, "/usr/bin/python3", &arguments)?;
    }
    Ok(())
}

/// The clock ticks of all cores since the machine started.
struct Ticks {
    all: f64,
    idle: f64,
}

fn cpu_ticks() -> Result<Ticks, Box<dyn Error>> {
    // The columns are user, nice, system, idle, iowait, irq, softirq and steal; see proc_stat(5).
    let text = fs::read_to_string("/proc/stat")?;
    let ticks: Vec<f64> =
        text.split_whitespace().skip(1).take(8).map(str::parse).collect::<Result<_, _>>()?;
    Ok(Ticks { all: ticks.iter().sum(), idle: ticks.iter().skip(3).take(2).sum() })
}

impl Crowds {
    /// Returns a section for each number of racks. A rate other than the default is part of its name.
    pub(crate) fn sections(&self) -> impl Iterator<Item = Section> {
        self.rows.chunk_by(|one, next| one.case.racks == next.case.racks).map(|rows| {
            let racks = rows[0].case.racks;
            let name = match self.uplink_mbit {
                DEFAULT_UPLINK_MBIT => format!("fabric-crowd-{racks}"),
                mbit => format!("fabric-crowd-{racks}-at-{mbit}-mbit"),
            };
            Section::new(&name, [self.table(rows)])
        })
    }

    fn table(&self, rows: &[Row]) -> Table {
        let Self { uplink_mbit, file_mib, transfer_s, .. } = self;
        let title = format!(
            "A crowd reads a new file of {file_mib} MiB over uplinks of {uplink_mbit} Mbit/s; T = {transfer_s:.1} s; one round"
        );
        let heads = [
            "racks",
            "case",
            "program",
            "last rack, T",
            "median, T",
            "most copies from a rack",
            "copies from the origin",
            "CPUs busy",
        ];
        let mut table = Table::new(&title, &heads);
        for row @ Row { case, .. } in rows {
            let names = [case.racks.to_string(), case.name.to_owned(), case.program.to_owned()];
            let figures = [row.last_t, row.median_t, row.most_copies_sent, row.origin_copies_sent];
            let figures = figures.map(|figure| format!("{figure:.2}"));
            table.row(names.into_iter().chain(figures).chain([format!("{:.0} %", row.cpu_percent)]));
        }
        table
    }
}
