//! Ranged reads of a large file, as readers of Parquet make them: unaligned, of mixed sizes, and other ones in each pass.

use std::error::Error;
use std::fs;
use std::ops::Range;
use std::path::Path;

use fastrand::Rng;

use crate::ground::{FIRST, Ground, LOGGED, Revalidation, in_turn, random_file};
use crate::reader;
use crate::report::{NGINX, NODE, Report};

/// The sizes of the first pass. Each doubling is equally likely.
const SIZES_BYTES: Range<u64> = 4 << 10..4 << 20;
/// Each range of the first pass is followed by a gap of up to so many times its size.
const GAP_TIMES: u64 = 2;
/// The second pass has so many ranges inside each range of the first.
const REREADS: usize = 4;
const READERS: usize = 8;

/// Measures two passes over a file of so many MiB. The number of the round is the seed of its ranges.
pub(crate) fn measure(
    files: &Path,
    mib: u64,
    rounds: usize,
    report: &mut Report,
) -> Result<(), Box<dyn Error>> {
    let (path, bytes) = (format!("{LOGGED}/table"), mib << 20);
    fs::create_dir_all(files.join(LOGGED))?;
    random_file(&files.join(&path), bytes)?;
    let file = fs::File::open(files.join(&path))?;
    for round in 0..rounds {
        let mut random = Rng::with_seed(round as u64);
        let first = scattered(&mut random, bytes);
        let second = inside(&mut random, &first);
        for &program in in_turn(&[NODE, NGINX], round) {
            let mut ground = Ground::new(files)?;
            let cache = match program {
                NODE => ground.node(FIRST, 2 * bytes, bytes, ""),
                // With `tcp_nopush`, nginx serves cached ranges at a fifth of the throughput.
                _ => ground.nginx_with(Revalidation::EachTime, "tcp_nopush off;")?,
            };
            for (pass, ranges) in [("first", &first), ("second", &second)] {
                let before = ground.logged_bytes()?;
                let measured = reader::measure([&cache], READERS, |reader| {
                    let share = ranges.iter().skip(reader).step_by(READERS);
                    reader::read_ranges(cache.address, &format!("/{path}"), share, &file)
                })?;
                report.add_ranges(pass, program, measured, ground.logged_bytes()? - before);
            }
        }
    }
    Ok(())
}

/// Returns ranges that do not overlap and cover about half of a file, in random order.
fn scattered(random: &mut Rng, file_bytes: u64) -> Vec<Range<u64>> {
    let (mut ranges, mut start) = (Vec::new(), 0);
    while start < file_bytes {
        let least = 1 << random.u32(SIZES_BYTES.start.ilog2()..SIZES_BYTES.end.ilog2());
        let size = random.u64(least..2 * least);
        ranges.push(start..file_bytes.min(start + size));
        start += size + random.u64(..=GAP_TIMES * size);
    }
    random.shuffle(&mut ranges);
    ranges
}

/// Returns other ranges inside `earlier`, in random order.
fn inside(random: &mut Rng, earlier: &[Range<u64>]) -> Vec<Range<u64>> {
    let part = |outer: &Range<u64>| {
        let length = outer.end - outer.start;
        let size = random.u64(SIZES_BYTES.start.min(length)..=length);
        let start = random.u64(outer.start..=outer.end - size);
        start..start + size
    };
    let mut ranges: Vec<_> = earlier.iter().cycle().take(REREADS * earlier.len()).map(part).collect();
    random.shuffle(&mut ranges);
    ranges
}
