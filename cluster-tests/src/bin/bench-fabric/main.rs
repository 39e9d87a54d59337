//! `bench-fabric`: large files, ranges, small files and an image through nodes, beside nginx as a caching proxy in front of the same
//! server; files from another node, beside nginx with TLS; the growth of costs with the cache; Interests answered by one core, beside
//! testpmd; and a crowd of racks, beside libtorrent.
//!
//! All of it runs on this machine.

mod byte_costs;
mod costs;
mod crowd;
mod epochs;
mod ground;
mod growth;
mod host_port;
mod idle;
mod image;
mod interests;
mod lone;
mod ranges;
mod reader;
mod report;
mod segments;
mod small;
#[cfg(test)]
mod tests;

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::RangedU64ValueParser;
use clap::{Parser, Subcommand, ValueEnum};
use cluster_tests::bench::progress::Progress;
use cluster_tests::bench::report::Output;
use cluster_tests::open_files;
use cluster_tests::scratch::Scratch;

use report::Report;

/// Files that a process may open. nginx keeps each slice open until the reply ends.
const OPEN_FILES: u64 = 16_384;
/// The round trip to a distant origin.
const ROUND_TRIP: Duration = Duration::from_millis(20);

#[derive(Debug, Parser)]
#[command(about = "Measures how a node serves files, beside nginx, Varnish and libtorrent")]
struct Arguments {
    #[command(flatten)]
    output: Output,
    /// Size in MiB of the image, and of the files of `ranges` and `host-port`.
    #[arg(long, default_value_t = 1024)]
    mib: u64,
    /// Number of objects in the larger caches of `growth`. The smaller ones have a tenth.
    #[arg(long, default_value_t = 200_000, value_parser = RangedU64ValueParser::<usize>::new().range(10..))]
    objects: usize,
    /// Number of times that each case is measured. `crowd` always runs once.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Only this case; may be repeated.
    #[arg(long, value_enum, value_name = "CASE")]
    only: Vec<Case>,
    /// Number of racks in a crowd; may be repeated.
    #[arg(long, default_values_t = crowd::SIZES)]
    racks: Vec<usize>,
    /// Rate of each uplink in a crowd, in Mbit/s. Lower it if the CPUs are the limit.
    #[arg(long, default_value_t = crowd::DEFAULT_UPLINK_MBIT)]
    uplink_mbit: u32,
    #[command(subcommand)]
    hidden: Option<Hidden>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Case {
    /// Interests on one core.
    Interests,
    /// Segments of a large file on one core.
    Segments,
    /// Many racks read the same new file at once.
    Crowd,
    /// CPU time without a disk: through two nodes, and from the origin.
    Costs,
    /// Large files through a lone node: a first read, a read from disk, and hits.
    #[value(alias = "large")]
    Bytes,
    /// Unaligned ranges of a large file, then other ranges inside them.
    Ranges,
    /// Files of 4 KB: first reads, hits, and files in a folder.
    #[value(aliases = ["folder", "small-costs"])]
    Small,
    /// Epochs over a data set of small files, with 20 ms to the origin.
    #[value(alias = "far")]
    Epochs,
    /// A hit, a first read, a pin, a purge and a start, by the number of objects and by capacity.
    Growth,
    /// 50 clients in three racks pull an image.
    Image,
    /// TCP from, to and through a node that is a switch.
    HostPort,
}

impl Case {
    /// Returns `false` if the case times the node's code inside this program, and this program is not optimized.
    fn is_measurable(self) -> bool {
        !(cfg!(debug_assertions) && matches!(self, Self::Interests | Self::Segments))
    }
}

#[derive(Debug, Subcommand)]
#[command(disable_help_subcommand = true)]
enum Hidden {
    /// Answers the Interests of a capture file.
    #[command(hide = true)]
    Interests { file: PathBuf },
    /// The same for the segments of a large file.
    #[command(hide = true)]
    Segments { lifetime_ms: u64, file: PathBuf },
}

fn main() -> Result<(), Box<dyn Error>> {
    let Arguments { output, mib, objects, rounds, only, racks, uplink_mbit, hidden } = Arguments::parse();
    match hidden {
        Some(Hidden::Interests { file }) => return interests::work(&file),
        Some(Hidden::Segments { lifetime_ms, file }) => return segments::work(lifetime_ms, &file),
        None => {}
    }
    open_files::allow(OPEN_FILES)?;
    let mut report = Report::begin(if only == [Case::Crowd] { 1 } else { rounds });
    let cases = if only.is_empty() { Case::value_variants() } else { &only };
    let bar = Progress.bar("fabric", cases.len() as u64);
    for case in cases {
        if !case.is_measurable() {
            let problem = format!("the case {case:?} needs a release build of bench-fabric");
            if !only.is_empty() {
                return Err(problem.into());
            }
            bar.suspend(|| eprintln!("skipped: {problem}"));
            bar.inc(1);
            continue;
        }
        let files = Scratch::new("bench-fabric-files")?;
        match case {
            Case::Interests => report.capacity = Some(interests::measure(rounds)?),
            Case::Segments => {
                report.first_segments = Some(segments::measure(segments::FIRST_LIFETIME_MS, rounds)?);
                report.segments = Some(segments::measure(segments::REPEATED_LIFETIME_MS, rounds)?);
            }
            Case::Crowd => report.crowd = Some(crowd::measure(&racks, uplink_mbit)?),
            Case::Costs => report.costs = Some(costs::measure(files.path(), rounds)?),
            Case::Bytes => report.bytes = Some(byte_costs::measure(files.path(), rounds)?),
            Case::Ranges => ranges::measure(files.path(), mib, rounds, &mut report)?,
            Case::Small => small::measure(files.path(), objects, rounds, &mut report)?,
            Case::Epochs => report.epochs = Some(epochs::measure(files.path(), epochs::FILES, rounds)?),
            Case::Growth => report.growth = Some(growth::measure(files.path(), objects, rounds)?),
            Case::Image => image::measure(files.path(), mib, rounds, &mut report)?,
            Case::HostPort => host_port::measure(files.path(), mib, rounds, &mut report)?,
        }
        bar.inc(1);
    }
    bar.finish_and_clear();
    report.compare();
    output.publish(&report)?;
    Ok(())
}
