//! Fills: the node asks a server for the value of a hot key, and puts it into the table of hot keys.
//!
//! `mg <key> v f c t` brings value, flags, CAS and remaining life in one reply. The epochs of the key are read before the request
//! leaves. The reply enters the table only if they are still the same, because then no write has begun in between.

use std::time::Duration;

use arrayvec::ArrayVec;
use fabric_dataplane::time::Nanos;

use super::{HotTable, Inserted, Item};
use crate::coherence::Stamp;
use crate::protocol::MAX_KEY_LEN;
use crate::protocol::reply::MetaGetReply;

/// The longest step of memcached's clock. It counts whole seconds, and its ticks are a little more than a second apart. So it skips a
/// second now and then.
const CLOCK_STEP: Duration = Duration::from_secs(2);

/// A value is asked for again in the last eighth of its life.
pub fn refresh_window(lease: Duration) -> Duration {
    lease / 8
}

/// A key, held inline.
pub type KeyBytes = ArrayVec<u8, MAX_KEY_LEN>;

/// A request for the value of a hot key.
#[derive(Debug)]
pub struct Fill {
    /// The key.
    pub key: KeyBytes,
    /// The hash of the key.
    pub hash: u64,
    /// The key's epochs before the request was sent.
    pub stamp: Stamp,
    /// When the request was sent.
    pub sent: Nanos,
    /// Until when other nodes let this one answer for the key.
    pub until: Nanos,
}

/// Outcome of a fill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Filled {
    /// The value is in the table.
    Installed,
    /// The server has no value, or one that is marked as stale.
    Missed,
    /// The value is too large, expires too soon, or the reply is an error.
    Unfit,
    /// A write has begun since the request was sent.
    Overtaken,
}

impl Fill {
    /// Puts the value in `reply` into `table`. `is_current` tells whether the key's epochs are still those of the stamp. Fills
    /// that failed are not tried again for a lease.
    pub fn install(
        &self,
        reply: MetaGetReply<'_>,
        is_current: bool,
        table: &mut HotTable,
        attempts: &mut Attempts,
        lease: Duration,
        now: Nanos,
    ) -> Filled {
        let filled = match reply {
            MetaGetReply::Hit { value, flags, cas, ttl, stale: false, .. } => {
                match expiry(self.sent, ttl, lease).min(self.until) {
                    expires if expires <= now => Filled::Unfit,
                    _ if !is_current => Filled::Overtaken,
                    expires => {
                        let (key, stamp, installed) = (&self.key[..], self.stamp, self.sent);
                        let item = Item { key, flags, cas, value, installed, expires, stamp };
                        match table.insert(self.hash, item) {
                            Inserted::New | Inserted::Replaced => Filled::Installed,
                            Inserted::TooLarge => Filled::Unfit,
                        }
                    }
                }
            }
            MetaGetReply::Hit { .. } | MetaGetReply::Miss => Filled::Missed,
            MetaGetReply::Error => Filled::Unfit,
        };
        let may_try_again = matches!(filled, Filled::Installed | Filled::Overtaken);
        attempts.note(self.hash, if may_try_again { now } else { now + lease });
        filled
    }
}

/// Keys for which a fill was tried lately. Direct-mapped: a collision allows one fill too many.
#[derive(Debug)]
pub struct Attempts {
    cells: Box<[(u64, Nanos)]>,
}

impl Default for Attempts {
    fn default() -> Self {
        Self { cells: vec![(0, Nanos(0)); Self::CELLS].into_boxed_slice() }
    }
}

impl Attempts {
    const CELLS: usize = 1024;

    /// Returns whether the key may be filled now: no fill is under way, and none has failed lately.
    pub fn allowed(&self, hash: u64, now: Nanos) -> bool {
        let (noted, until) = self.cells[hash as usize % Self::CELLS];
        noted != hash || until <= now
    }

    /// Allows no fill of the key before `until`.
    pub fn note(&mut self, hash: u64, until: Nanos) {
        self.cells[hash as usize % Self::CELLS] = (hash, until);
    }
}

/// Returns until when a value may be served that was asked for at `sent` and lives for `ttl` seconds (`None`: for ever).
fn expiry(sent: Nanos, ttl: Option<u32>, lease: Duration) -> Nanos {
    let certain = |seconds: u32| Duration::from_secs(seconds.into()).saturating_sub(CLOCK_STEP);
    sent + ttl.map_or(lease, certain).min(lease)
}
