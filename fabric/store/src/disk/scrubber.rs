//! Reads all chunks slowly, to find damage before a reader does, and then rests.
//!
//! The index has its progress. So a restart neither shortens the rest, nor keeps a long pass from reaching the last regions.

use std::io;

use super::read::Check;
use super::row::Scrubbed;
use super::{Disk, file, pins};

/// The scrubber counts a chunk as at least so many bytes, because each costs a read.
const MIN_READ: u64 = 16 << 10;
/// A resting scrubber reads the file's header once in so many steps, so that the failure of an idle drive shows.
const STEPS_PER_PROBE: u64 = 10;

#[derive(Default)]
pub(super) struct Scrubber {
    /// `None` until it is read from the index.
    progress: Option<Scrubbed>,
    /// The offset of the next chunk in its region.
    offset: u32,
    resting_steps: u64,
}

impl Scrubber {
    /// Checks the next chunks, unless it rests.
    pub(super) fn step(&mut self, disk: &Disk) -> io::Result<()> {
        let progress = self.progress(disk)?;
        let now = pins::now();
        let rest_s = disk.tuning.scrub_rest.as_secs();
        // A rest that ends even later was noted by a wrong clock.
        if (1..=rest_s).contains(&progress.rests_until.saturating_sub(now)) {
            self.resting_steps += 1;
            return if self.resting_steps.is_multiple_of(STEPS_PER_PROBE) {
                read_header(disk)
            } else {
                Ok(())
            };
        }
        let Some(sequence) = disk.regions.first_from(progress.sequence) else {
            self.advance(disk, Scrubbed { sequence: 0, rests_until: now.saturating_add(rest_s) });
            return read_header(disk);
        };
        if sequence != progress.sequence {
            self.advance(disk, Scrubbed { sequence, rests_until: 0 });
        }
        self.check(disk, sequence)
    }

    fn progress(&mut self, disk: &Disk) -> io::Result<Scrubbed> {
        if let Some(progress) = self.progress {
            return Ok(progress);
        }
        let _operation = disk.health.start("reading the index", disk.tuning.write_limit);
        Ok(*self.progress.insert(disk.index.scrubbed()?.unwrap_or_default()))
    }

    /// Moves to the start of a region.
    fn advance(&mut self, disk: &Disk, progress: Scrubbed) {
        self.progress = Some(progress);
        self.offset = 0;
        let _operation = disk.health.start("writing", disk.tuning.write_limit);
        // Without the row, a restart only repeats some checks. That is no reason to bypass a disk that still serves reads.
        _ = disk.index.set_scrubbed(progress);
    }

    /// Checks the next chunks of a region.
    fn check(&mut self, disk: &Disk, sequence: u64) -> io::Result<()> {
        let working = || disk.health.start("checking a chunk", disk.tuning.write_limit);
        let operation = working();
        let page =
            disk.index.page(sequence, self.offset, disk.tuning.scrub_step.div_ceil(MIN_READ) as usize)?;
        drop(operation);
        if page.is_empty() {
            self.advance(disk, Scrubbed { sequence: sequence.saturating_add(1), rests_until: 0 });
        }
        let mut bytes = 0;
        for content in page {
            self.offset = content.offset.saturating_add(1);
            let name = content.name.as_name();
            let _operation = working();
            if let Some(row) = disk.index.get(name)?.filter(|row| content.is_at(row))
                && let Some(reader) = disk.regions.read(row.region)
            {
                disk.plan_row(content.name, row, reader, Check::Strongest)?.run(disk)?;
                disk.counting.scrubbed.add(1);
            }
            bytes += u64::from(content.length).max(MIN_READ);
            if bytes >= disk.tuning.scrub_step {
                break;
            }
        }
        Ok(())
    }
}

fn read_header(disk: &Disk) -> io::Result<()> {
    let _operation = disk.health.start("a probe", disk.tuning.write_limit);
    file::read_id(&*disk.storage()?.device, disk.tuning.region).map(drop)
}
