//! Fills: the node gets the value of a hot key, and puts it into the table of hot keys.
//!
//! `mg <key> v f c t` brings value, flags, CAS and remaining life in one reply. The epochs of the key are read before the request
//! leaves. The reply enters the table only if they are still the same, because then no write has begun in between.
//! The reply `EN` enters it in the same way, as a cached miss.
//!
//! A thread uses the nearest current value:
//!
//! 1. [`Tracking::adopt`] copies a value that the node has.
//! 2. [`Tracking::begin_fill`] lets the thread ask the server. If other nodes serve the pool, the key's home is asked instead.
//! 3. [`Tracking::next_fill`] returns the keys that their homes have told this node to fetch.

use std::time::Duration;

use arrayvec::ArrayVec;
use fabric_dataplane::time::Nanos;

use super::{HotTable, Inserted, Item, KeyHasher};
use crate::coherence::{Stamp, Tracking};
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

/// The server that a value comes from. Threads and nodes share a value only if they would have asked the same server for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Source {
    /// A hash of the server's address.
    pub(crate) id: u64,
    /// Whether the address means another server on another host.
    pub(crate) is_local: bool,
    /// Whether the value is fetched by a DPDK worker. A worker must not block, so it skips the shared cache while that is locked.
    pub(crate) is_on_path: bool,
}

impl Source {
    /// Returns the source for a server that is reached over TCP or a Unix socket.
    pub fn of_address(address: &str) -> Self {
        const LOCAL: [&str; 6] = ["unix:", "127.", "localhost", "0.0.0.0", "[::1]", "[::]"];
        let is_local = LOCAL.iter().any(|start| address.starts_with(start));
        Self { id: KeyHasher::new(0).hash(0, address.as_bytes()), is_local, is_on_path: false }
    }

    /// Returns the source for a server on the packet path.
    pub fn of_mac(mac: [u8; 6], port: u16) -> Self {
        Self { id: KeyHasher::new(0).hash(port, &mac), is_local: false, is_on_path: true }
    }
}

/// A hot key whose value a thread wants.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// The key.
    pub key: KeyBytes,
    /// The hash of the key.
    pub hash: u64,
    /// The key's server.
    pub source: Source,
}

impl Wanted {
    /// Returns a hash of key and source.
    pub(crate) fn id(&self) -> u64 {
        self.hash ^ self.source.id
    }
}

/// A request for the value of a hot key.
#[derive(Debug)]
pub struct Fill {
    /// The key.
    pub key: KeyBytes,
    /// The hash of the key.
    pub hash: u64,
    /// The key's server.
    pub source: Source,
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
    /// The server has no item, and that miss is in the table.
    Absent,
    /// The item is marked as stale, so nothing is cached.
    Stale,
    /// The value is too large, expires too soon, its server has a [marker](crate::coherence::marker), or the reply is an error.
    Unfit,
    /// A write has begun since the request was sent.
    Overtaken,
}

impl Tracking {
    /// Copies the node's value of a key into a thread's `table`, if it is current and lasts beyond `beyond`. Returns whether it did.
    pub fn adopt(&self, wanted: &Wanted, beyond: Nanos, table: &mut HotTable, now: Nanos) -> bool {
        let view = self.coherence.snapshot(now);
        let adopted = self.cache.read(wanted, |item| {
            let is_usable = item.expires > now && self.coherence.is_current(&view, wanted.hash, item.stamp);
            is_usable.then(|| item.expires > beyond && table.insert(wanted.hash, item) != Inserted::TooLarge)
        });
        let counts = self.cache.counts();
        if counts.is_cached(wanted.hash) != adopted.is_some() {
            counts.set_cached(wanted.hash, adopted.is_some(), now);
        }
        adopted == Some(true)
    }

    /// Returns the fill that the caller is to send now. `None` if one is under way or has failed lately, if the key is being written, or if
    /// the key's home is asked.
    pub fn begin_fill(&self, wanted: Wanted, lease: Duration, now: Nanos) -> Option<Fill> {
        let needs_lease = self.coherence.needs_lease(now);
        // `is_worth_a_lease` adds this read to the key's balance, so it must run even if a later check fails.
        if needs_lease && !self.coherence.is_worth_a_lease(wanted.hash) {
            return None;
        }
        if !self.cache.may_fill(&wanted, now) {
            return None;
        }
        if needs_lease {
            self.cache.defer_fill(&wanted, now + lease / 32);
            self.coherence.request_lease(wanted);
            return None;
        }
        self.fill(wanted, lease, now)
    }

    /// Returns the next fill that a home has ordered: for a worker of the packet path if `is_on_path`, or else for a thread with
    /// connections. The caller sends it only if the key still has the same [`Source`].
    pub fn next_fill(&self, is_on_path: bool, lease: Duration, now: Nanos) -> Option<Fill> {
        let mut orders = std::iter::from_fn(|| self.coherence.next_order(is_on_path));
        orders.find_map(|wanted| self.fill(wanted, lease, now))
    }

    fn fill(&self, wanted: Wanted, lease: Duration, now: Nanos) -> Option<Fill> {
        let stamp = self.coherence.may_fill(&self.coherence.snapshot(now), wanted.hash)?;
        // A server that is slow is not asked again before the value could have been used.
        self.cache.defer_fill(&wanted, now + lease / 8);
        let until = self.coherence.leased_until(wanted.hash);
        let Wanted { key, hash, source } = wanted;
        Some(Fill { key, hash, source, stamp, sent: now, until })
    }
}

impl Fill {
    /// Puts the value or the miss in `reply` into a thread's `table`, and into the node's. Fills that failed are not tried again for a lease.
    pub fn install(
        &self,
        reply: MetaGetReply<'_>,
        tracking: &Tracking,
        table: &mut HotTable,
        lease: Duration,
        now: Nanos,
    ) -> Filled {
        let Tracking { coherence, cache, .. } = tracking;
        let wanted = Wanted { key: self.key.clone(), hash: self.hash, source: self.source };
        let key = &self.key[..];
        let filled = match reply {
            MetaGetReply::Hit { value, flags, cas, ttl, stale: false, .. } => {
                let expires = expiry(self.sent, ttl, lease).min(self.until);
                let item = Item {
                    key,
                    flags,
                    cas,
                    value,
                    is_absent: false,
                    installed: self.sent,
                    expires,
                    stamp: self.stamp,
                };
                insert(&wanted, item, tracking, table, now)
            }
            MetaGetReply::Miss => {
                let expires = (self.sent + lease).min(self.until);
                insert(&wanted, Item::absent(key, self.sent, expires, self.stamp), tracking, table, now)
            }
            MetaGetReply::Hit { .. } => Filled::Stale,
            MetaGetReply::Error => Filled::Unfit,
        };
        let may_try_again = matches!(filled, Filled::Installed | Filled::Absent | Filled::Overtaken);
        cache.defer_fill(&wanted, if may_try_again { now } else { now + lease });
        coherence.report_fill(wanted.id(), filled);
        if !self.source.is_on_path && coherence.needs_lease(now) {
            coherence.hurry();
        }
        filled
    }
}

/// Puts the item of a fill into a thread's `table` and into the node's, if it may be cached.
fn insert(wanted: &Wanted, item: Item<'_>, tracking: &Tracking, table: &mut HotTable, now: Nanos) -> Filled {
    let Tracking { coherence, cache, .. } = tracking;
    if item.expires <= now || coherence.is_marked(item.installed) {
        return Filled::Unfit;
    }
    if !coherence.is_current(&coherence.snapshot(now), wanted.hash, item.stamp) {
        return Filled::Overtaken;
    }
    cache.insert(wanted, item, now);
    match table.insert(wanted.hash, item) {
        Inserted::TooLarge => Filled::Unfit,
        Inserted::New | Inserted::Replaced if item.is_absent => Filled::Absent,
        Inserted::New | Inserted::Replaced => Filled::Installed,
    }
}

/// Returns until when a value may be served that was asked for at `sent` and lives for `ttl` seconds (`None`: for ever).
fn expiry(sent: Nanos, ttl: Option<u32>, lease: Duration) -> Nanos {
    let certain = |seconds: u32| Duration::from_secs(seconds.into()).saturating_sub(CLOCK_STEP);
    sent + ttl.map_or(lease, certain).min(lease)
}
