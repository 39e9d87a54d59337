//! Opens the file and the index, and finds the chunks of earlier runs. A disk that cannot be opened is bypassed, and each probe tries again.

use std::fs::File;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use node_budget::private_file;

use super::index::{self, Condition};
use super::{Device, Disk, FILES, file, pins};
use crate::{OpenError, space};

/// In a build with debug assertions, the index stays loading while its drive's folder has this file. Tests of whole nodes create it.
const HOLD_FILE: &str = "smartswitch-hold-load";
/// The polling interval for [`HOLD_FILE`].
const HOLD_POLL: Duration = Duration::from_millis(10);

/// The open file of regions.
pub(super) struct Storage {
    /// For its lock and its space.
    pub(super) file: File,
    /// For its bytes.
    pub(super) device: Box<dyn Device>,
}

/// The store was closed while its index was loading. That is no damage: the next start loads it again.
#[derive(Debug, thiserror::Error)]
#[error("the store is closed")]
struct Stopped;

fn is_stop(problem: &io::Error) -> bool {
    problem.get_ref().and_then(|cause| cause.downcast_ref::<Stopped>()).is_some()
}

impl Disk {
    pub(super) fn storage(&self) -> io::Result<&Storage> {
        self.storage.get().ok_or_else(|| io::Error::other("the disk is not open"))
    }

    /// Opens the disk for the first time. It is bypassed if that fails for a reason that may pass.
    pub(super) fn open(&self) -> Result<(), OpenError> {
        let operation = self.health.start("opening", self.tuning.write_limit);
        let problem = self.attach().err();
        drop(operation);
        let is_empty = match &problem {
            None => self.regions.totals().chunks == 0,
            Some(problem) if problem.kind() == io::ErrorKind::ResourceBusy => {
                return Err(OpenError::InUse { path: self.settings.path.clone() });
            }
            Some(problem) if is_stop(problem) => return Ok(()),
            Some(_) if self.has_no_space() => true,
            Some(_) => {
                self.counting.disk_errors.add(1);
                false
            }
        };
        self.is_new.store(is_empty, Ordering::SeqCst);
        self.health.opened(problem);
        Ok(())
    }

    /// Opens the disk. After an error, none of its files is open.
    pub(super) fn attach(&self) -> io::Result<()> {
        let file = file::open(&self.settings.path)?;
        FILES.iter().try_for_each(|name| private_file::restrict(&self.settings.path.join(name)))?;
        let storage = Storage { device: (self.wrap)(&self.settings.path, Box::new(file.try_clone()?)), file };
        if let Err(problem) = self.restore(&storage) {
            self.index.close();
            self.regions.reset(0);
            self.pins.clear();
            return Err(problem);
        }
        // Only one thread attaches at a time.
        _ = self.storage.set(storage);
        self.has_no_space.store(false, Ordering::SeqCst);
        Ok(())
    }

    /// Sizes the file, and reads the index. Regions that hold chunks stay, even if the filesystem is below its floor.
    fn restore(&self, Storage { file, device }: &Storage) -> io::Result<()> {
        let (path, region) = (&self.settings.path, self.tuning.region);
        let wanted = self.wanted_regions();
        let keep_free = self.settings.keep_free_percent;
        let usable = file::regions_in(space::usable(path, &FILES, keep_free)?, region).min(wanted);
        let count = file::resize(file, region, usable)?;
        if count == 0 {
            self.has_no_space.store(true, Ordering::SeqCst);
            return Err(io::Error::other(match keep_free {
                Some(_) => "the filesystem has no space beyond `keep_free_percent`",
                None => "the filesystem is full",
            }));
        }
        self.regions.reset(count.min(wanted));
        match self.open_index(&**device).and_then(|()| self.read_index(count)) {
            Err(problem) if is_stop(&problem) => return Err(problem),
            Err(problem) if index::is_damage(&problem) => {
                // If the whole disk fails, the index may be sound.
                file::probe(&**device)?;
                self.discard(&**device, &problem)?;
            }
            // The index needs space to open. Each attempt gives one region back. RocksDB's errors have only a text.
            Err(problem)
                if problem.to_string().contains("No space left") && count > usable.max(file::MIN_REGIONS) =>
            {
                file.set_len(file::START + (count - 1) * region)?;
                return Err(problem);
            }
            result => result?,
        }
        // Without the four free regions and the open one, eviction would begin at once.
        let needed = self.regions.full().len() as u64 + 5;
        let count = self.regions.trim(usable.max(file::MIN_REGIONS).max(needed).min(wanted));
        if count < wanted {
            tracing::warn!(
                "{} has less space than `capacity`: {} MiB are used",
                path.display(),
                (count * region) >> 20
            );
        }
        file.set_len(file::START + count * region)
    }

    /// Opens the index, and checks that it belongs to the file. Gives both an id if they are new.
    pub(super) fn open_index(&self, device: &dyn Device) -> io::Result<()> {
        self.index.reopen()?;
        match (file::read_id(device, self.tuning.region)?, self.index.id()?) {
            (None, None) => self.clear(device),
            (file, index) if file == index => Ok(()),
            _ => Err(io::Error::other("the index does not match the content")),
        }
    }

    /// Returns the number of regions that the capacity allows.
    pub(super) fn wanted_regions(&self) -> u64 {
        file::regions_in(self.settings.capacity, self.tuning.region)
    }

    /// Finds out which chunks are pinned, and which of the file's `count` regions have content.
    fn read_index(&self, count: u64) -> io::Result<()> {
        let (kept, ended): (Vec<_>, Vec<_>) =
            self.index.pins()?.into_iter().partition(|(_, _, until)| *until > pins::now());
        if !kept.is_empty() {
            // If the capacity was lowered, eviction moves the pinned chunks before it truncates the file.
            self.regions.reset(count);
        }
        // Regions that the capacity has no space for any more, or that are older than another in their slot.
        let mut void = Vec::new();
        let mut rows = 0_usize;
        self.index.contents(|content| {
            if rows.is_multiple_of(index::PAGE_ROWS) {
                self.continue_loading()?;
            }
            rows += 1;
            let gone = self.regions.restore(content.region);
            self.regions.add(content.region, 1, content.length.into());
            void.extend(gone.filter(|gone| void.last() != Some(gone)));
            Ok(())
        })?;
        for page in void.iter().flat_map(|region| self.pages(region.sequence)) {
            self.continue_loading()?;
            let page = page?;
            self.leaving.tell(self.index.leave(page.clone())?);
            self.index.forget(&page)?;
        }
        self.index.sync()?;
        kept.into_iter().for_each(|(prefix, bytes, until)| self.pins.restore(&prefix, bytes, until));
        self.index.remove_pins(ended.iter().map(|(prefix, ..)| prefix))
    }

    /// Notes that the load of the index makes progress. Fails with [`Stopped`] if the store is closing.
    fn continue_loading(&self) -> io::Result<()> {
        self.health.note_loading();
        while cfg!(debug_assertions)
            && self.settings.path.join(HOLD_FILE).exists()
            && self.health.pause(HOLD_POLL)
        {
            self.health.note_loading();
        }
        if self.health.pause(self.tuning.load_pause) { Ok(()) } else { Err(io::Error::other(Stopped)) }
    }

    /// Throws away a damaged index, and with it all chunks and pins.
    pub(super) fn discard(&self, device: &dyn Device, problem: &io::Error) -> io::Result<()> {
        *self.index_condition() = Condition::Damaged;
        self.clear(device)?;
        *self.index_condition() = Condition::Sound;
        tracing::warn!(
            "{}: {problem}; the disk begins empty, and without pins",
            self.settings.path.display()
        );
        self.counting.index_resets.add(1);
        Ok(())
    }

    fn clear(&self, device: &dyn Device) -> io::Result<()> {
        let (regions, id) = ([self.regions.full(), self.regions.surplus()].concat(), fastrand::u64(1..));
        self.regions.close(&regions);
        self.pins.clear();
        let cleared = self.index.clear(id).and_then(|()| file::write_id(device, self.tuning.region, id));
        match cleared {
            Ok(()) => self.regions.free(&regions),
            Err(_) => self.regions.stay(&regions),
        }
        cleared
    }
}
