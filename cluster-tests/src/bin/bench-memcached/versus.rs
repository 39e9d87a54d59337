//! The CPU time for a request with two binaries: an older one, and the one that is measured.
//!
//! The speed of a virtual machine drifts within seconds, by more than the binaries differ. So both run at once, and their clients take short turns.

use std::any::Any;
use std::error::Error;
use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use cluster_tests::RackError;
use cluster_tests::bench::comparison::{Comparison, Sheet};
use cluster_tests::bench::cpu_time;
use cluster_tests::bench::rounds::Failures;
use cluster_tests::bench::selection::Selection;
use cluster_tests::bench::spread::Spread;
use cluster_tests::load::Closed;
use cluster_tests::loopback::Service;
use cluster_tests::rack::smartswitch_binary;

use crate::Plan;

/// How long one binary is loaded before the other one is.
const TURN: Duration = Duration::from_millis(50);
const SHEET: Sheet<3> = Sheet {
    title: "CPU time for a request, beside an older binary (median, least..greatest)",
    arm: ("workload", "workload"),
    figures: [("old_cpu_us", "CPU us, old", 2), ("cpu_us", "CPU us, new", 2), ("of_old", "new / old", 3)],
};

/// One of the two binaries.
#[derive(Clone, Debug)]
pub(crate) struct Binary {
    /// `old` or `new`, for the names of files.
    pub(crate) label: &'static str,
    pub(crate) path: PathBuf,
}

impl Binary {
    /// Returns the binary that the benchmark measures.
    pub(crate) fn measured() -> Result<Self, RackError> {
        Ok(Self { label: "new", path: smartswitch_binary()? })
    }

    /// Returns the keys of a `[[pool]]` without a cache. The measured binary needs none, but release 0.8.0 caches by default.
    pub(crate) fn uncached_pool(&self) -> &'static str {
        if self.is_old() { "cache = 0" } else { "" }
    }

    pub(crate) fn is_old(&self) -> bool {
        self.label == "old"
    }

    /// Starts a node of this binary, like [`Service::node`].
    pub(crate) fn start(
        &self,
        name: &str,
        folder: &Path,
        listen: SocketAddrV4,
        sections: &str,
    ) -> Result<Service, RackError> {
        Service::node_of(&self.path, &format!("{name}-{}", self.label), folder, listen, sections)
    }
}

/// Sends requests for about the given time, and waits for all replies. Returns their number.
type Load<'a> = dyn FnMut(Duration) -> Result<u64, Box<dyn Error>> + 'a;

/// The nodes of one binary, with their clients.
pub(crate) struct Contender<'a> {
    /// The processes whose CPU time counts.
    processes: Vec<u32>,
    load: Box<Load<'a>>,
    /// Keeps the processes running, and their files.
    _owner: Box<dyn Any>,
}

impl<'a> Contender<'a> {
    pub(crate) fn new(
        processes: Vec<u32>,
        owner: impl Any,
        load: impl FnMut(Duration) -> Result<u64, Box<dyn Error>> + 'a,
    ) -> Self {
        Self { processes, load: Box::new(load), _owner: Box::new(owner) }
    }

    pub(crate) fn with_closed_loop(processes: Vec<u32>, owner: impl Any, mut load: Closed<'a>) -> Self {
        Self::new(processes, owner, move |time| Ok(load.run(time)?.replies + load.drain()?))
    }
}

/// The comparison of two binaries. Each part adds its workloads.
pub(crate) struct Versus<'a> {
    pub(crate) plan: &'a Plan,
    selection: &'a Selection,
    /// The old binary, and the new one.
    binaries: [Binary; 2],
    rows: Vec<(String, [Option<Spread>; 3])>,
    failures: Failures,
}

impl<'a> Versus<'a> {
    pub(crate) fn new(plan: &'a Plan, selection: &'a Selection, old: &Path) -> Result<Self, Box<dyn Error>> {
        let old = Binary { label: "old", path: old.canonicalize()? };
        let new = Binary::measured()?;
        Ok(Self { plan, selection, binaries: [old, new], rows: Vec::new(), failures: Failures::default() })
    }

    /// Returns the old binary's output for `--version`.
    pub(crate) fn old_version(&self) -> Result<String, Box<dyn Error>> {
        let printed = Command::new(&self.binaries[0].path).arg("--version").output()?.stdout;
        Ok(String::from_utf8(printed)?.trim().to_owned())
    }

    /// Whether the command line selects the workload of this name.
    pub(crate) fn chooses(&self, name: &str) -> bool {
        self.selection.chooses(name)
    }

    /// Measures a workload, if it is selected. `start` is called for each binary in each round, and `warm_up` is the time for each binary.
    pub(crate) fn compare<'c>(
        &mut self,
        name: &str,
        warm_up: Duration,
        mut start: impl FnMut(&Binary) -> Result<Contender<'c>, Box<dyn Error>>,
    ) {
        self.compare_pair(name, warm_up, |[old, new]| Ok([start(old)?, start(new)?]));
    }

    /// Like [`Self::compare`], but `start` starts both binaries.
    pub(crate) fn compare_pair<'c>(
        &mut self,
        name: &str,
        warm_up: Duration,
        mut start: impl FnMut(&[Binary; 2]) -> Result<[Contender<'c>; 2], Box<dyn Error>>,
    ) {
        if !self.chooses(name) {
            return;
        }
        let mut samples = Vec::new();
        for _ in 0..self.plan.rounds {
            let sample = start(&self.binaries).and_then(|mut contenders| {
                take_turns(&mut contenders, warm_up)?;
                take_turns(&mut contenders, self.plan.measure)
            });
            match sample {
                Ok([old_us, new_us]) => samples.push([old_us, new_us, new_us / old_us]),
                Err(error) => self.failures.add(name, error),
            }
        }
        let spreads = std::array::from_fn(|index| Spread::of(samples.iter().map(|sample| sample[index])));
        self.rows.push((name.to_owned(), spreads));
    }

    /// Returns the figures, and a line for each failure.
    pub(crate) fn finish(self) -> (Comparison, Vec<String>) {
        let rows = self.rows.iter().map(|(name, spreads)| (name.as_str(), spreads.clone()));
        (SHEET.fill(rows), self.failures.lines())
    }
}

/// Loads each contender for about `time`. Returns their CPU times for a request, in µs.
fn take_turns(contenders: &mut [Contender<'_>; 2], time: Duration) -> Result<[f64; 2], Box<dyn Error>> {
    let cpu_of = |contender: &Contender<'_>| cpu_time::of_all(&contender.processes);
    let cpu_before = [cpu_of(&contenders[0])?, cpu_of(&contenders[1])?];
    let mut requests = [0; 2];
    let began = Instant::now();
    while began.elapsed() < 2 * time {
        // The second of two turns may find the server's items in the CPU's cache, so each contender goes first as often as the other.
        for index in [0, 1, 1, 0] {
            requests[index] += (contenders[index].load)(TURN)?;
        }
    }
    let mut cpu_us = [0.0; 2];
    for (index, contender) in contenders.iter().enumerate() {
        if requests[index] == 0 {
            return Err("no request got a reply".into());
        }
        let cpu = cpu_of(contender)?.saturating_sub(cpu_before[index]);
        cpu_us[index] = cpu.as_secs_f64() * 1e6 / requests[index] as f64;
    }
    Ok(cpu_us)
}
