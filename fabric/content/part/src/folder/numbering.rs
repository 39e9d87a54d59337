//! Numbers the versions of files for NDN, where a greater version is a newer one.
//!
//! A number is the time of the file's change in microseconds since 1970, so it outlasts a restart, and fits the 53 bits that JavaScript
//! reads. Its last digits come from a hash of the version, because files can have the same time.

use std::time::{Duration, SystemTime};

use naming::{Name, NameRef};
use node_budget::{limit, unix_time};
use parking_lot::Mutex;
use quick_cache::unsync::Cache;

/// Bits of a number.
pub(crate) const NUMBER_BITS: u32 = 53;
/// Files whose last version is remembered. Others get the number of their time, also if an earlier version had a greater one.
const FILES: usize = 100_000;

/// The hash and the number of each file's last version.
pub(crate) struct Numbering(Mutex<Cache<Name, (u64, u64)>>);

impl Default for Numbering {
    fn default() -> Self {
        Self(Mutex::new(Cache::new(limit::scaled_len(FILES))))
    }
}

impl Numbering {
    /// Returns the number of a file's current version. `changed` is its time since 1970, or zero if that is unknown.
    pub(crate) fn assign(&self, file: NameRef<'_>, hash: u64, changed: Duration) -> u64 {
        let mut files = self.0.lock();
        let last = match files.get(file.as_bytes()).copied() {
            Some((last_hash, number)) if last_hash == hash => return number,
            last => last.map_or(0, |(_, number)| number),
        };
        let now = || number_at(unix_time(SystemTime::now()), hash);
        // An older file has replaced a newer one, for example by a symbolic link.
        let number = number_at(changed, hash).filter(|number| *number > last).or_else(now);
        let number = number.unwrap_or(0).max(last + 1);
        files.insert(file.to_name(), (hash, number));
        number
    }
}

fn number_at(time: Duration, hash: u64) -> Option<u64> {
    let unit = if time.subsec_nanos() == 0 { 1_000_000 } else { 1000 };
    let micros = u64::try_from(time.as_micros()).ok().filter(|micros| *micros > 0)?;
    (micros - micros % unit).checked_add(hash % unit).filter(|number| number >> NUMBER_BITS == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_grow_whatever_the_times_are() {
        let (numbering, file) = (Numbering::default(), "/a".parse::<Name>().unwrap());
        let time = Duration::from_millis(1_700_000_000_123);
        let mut last = 0;
        for (hash, changed) in
            [(9, time), (3, time), (9, time), (4, time / 2), (5, Duration::ZERO), (6, Duration::MAX)]
        {
            let number = numbering.assign(file.as_name(), hash, changed);
            assert!(last < number && number >> NUMBER_BITS == 0, "{last} {number}");
            assert_eq!(numbering.assign(file.as_name(), hash, changed), number);
            last = number;
        }
        assert_eq!(Numbering::default().assign(file.as_name(), 9, time), 1_700_000_000_123_009);
    }

    #[test]
    fn a_restart_keeps_the_numbers_and_their_order() {
        let file = "/a".parse::<Name>().unwrap();
        let after_restart = |(hash, changed)| Numbering::default().assign(file.as_name(), hash, changed);
        // Folders have times in nanoseconds, and HTTP origins in seconds. The hashes fall, so that they cannot make the numbers grow.
        let start = Duration::from_secs(1_700_000_000);
        for (first, step) in
            [(start, Duration::from_secs(1)), (start + Duration::from_nanos(1), Duration::from_millis(1))]
        {
            let versions = [(999_999, first), (500, first + step), (0, first + 2 * step)];
            let running = Numbering::default();
            let numbers = versions.map(|(hash, changed)| running.assign(file.as_name(), hash, changed));
            assert!(numbers.is_sorted_by(|earlier, later| earlier < later), "{numbers:?}");
            assert_eq!(versions.map(after_restart), numbers);
        }
    }

    #[test]
    fn numbers_grow_after_a_time_in_the_future() {
        let (numbering, [file, other]) =
            (Numbering::default(), ["/a", "/b"].map(|name| name.parse::<Name>().unwrap()));
        let (future, past) = (Duration::from_secs(8_000_000_000), Duration::from_secs(1_700_000_000));
        let first = numbering.assign(file.as_name(), 1, future);
        assert_eq!(numbering.assign(file.as_name(), 2, past), first + 1);
        assert_eq!(numbering.assign(other.as_name(), 2, past), 1_700_000_000_000_002);
    }
}
