//! Bounds the time of the last write through this node to a file in `permission_folders` or `immutable_paths`.
//!
//! Peers have not seen such a write, and still take their copy for current. So the node trusts a peer's copy only if the origin has
//! confirmed it since. The writes before the start of the process are unknown, so that start counts as a write to all files.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use naming::Name;

use crate::permit::Listed;
use crate::{Request, Rules, immutable, name};

/// The number of slots. A write also counts for the other paths in its slot, so none is ever forgotten.
const SLOTS: usize = 8192;

/// The times of the last writes.
pub struct WriteTimes {
    started: Instant,
    /// Seconds since `started`, rounded up, by a hash of the path.
    slots: Box<[AtomicU32]>,
}

impl WriteTimes {
    /// Creates the table of a process that starts now.
    pub fn new(now: Instant) -> Self {
        Self { started: now, slots: (0..SLOTS).map(|_| AtomicU32::new(0)).collect() }
    }

    /// Notes a write to the path of a cache key.
    pub fn note(&self, rules: &Rules, key: &Name, now: Instant) {
        if is_covered(rules, key) {
            let seconds = u32::try_from((now - self.started).as_secs() + 1).unwrap_or(u32::MAX);
            self.slot(key).fetch_max(seconds, Ordering::SeqCst);
        }
    }

    /// Returns the age from which a peer's confirmation of a version does not count. `asked` is a time before the request to the peer.
    pub fn max_age(&self, request: &Request, listed: Listed, asked: Instant) -> Duration {
        if !is_covered(&request.rules, &request.key)
            || listed == Listed::Same
            || immutable::has_random_name(request)
        {
            return Duration::MAX;
        }
        let written = Duration::from_secs(self.slot(&request.key).load(Ordering::SeqCst).into());
        (asked - self.started).saturating_sub(written)
    }

    fn slot(&self, key: &Name) -> &AtomicU32 {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(name::path_of(key.as_name()));
        &self.slots[hash as usize % SLOTS]
    }
}

fn is_covered(rules: &Rules, key: &Name) -> bool {
    rules.reads_lists()
        && std::str::from_utf8(name::path_of(key.as_name()))
            .is_ok_and(|path| rules.may_spare_revalidations(path))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_confirmation_counts_only_after_the_start_and_the_last_write() {
        let started = Instant::now();
        let at = |seconds| started + Duration::from_secs(seconds);
        let times = WriteTimes::new(started);
        let [written, other, undeclared] = ["/sets/1", "/sets/2", "/logs/1"].map(|path| {
            let mut request = crate::request::tests::request("s3", path, &[]);
            Arc::make_mut(&mut request.rules).immutable_paths = vec!["/sets/*".into()];
            request
        });
        times.note(&written.rules, &written.key, at(9));
        let ages =
            [written, other, undeclared].map(|request| times.max_age(&request, Listed::Unknown, at(60)));
        assert_eq!(ages, [Duration::from_secs(50), Duration::from_secs(60), Duration::MAX]);
    }
}
