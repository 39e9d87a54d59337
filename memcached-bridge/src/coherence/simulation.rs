//! Workers, clients and a memcached server over a network that loses, delays and reorders, in one thread and by
//! one seed. Half of the reads meet the kernel's program first, which has the workers' values. Breaking any single rule of the contract makes it
//! fail: that is tested, too.

mod in_kernel;
mod offered;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use fabric_dataplane::time::Nanos;

use super::*;
use crate::hot::{HotTable, Item};
use crate::random::Random;

const KEYS: usize = 5;
const WORKERS: usize = 3;
const LEASE: Duration = Duration::from_millis(60);
const QUARANTINE: Duration = Duration::from_millis(200);
const FLUSH_DELAY: Duration = Duration::from_millis(300);
const END: Duration = Duration::from_secs(4);
const SEEDS: u64 = 250;

/// The rule that is broken on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Broken {
    Nothing,
    /// Neither end of a write changes the epoch.
    EpochsStay,
    /// A write does not change the epoch when it begins.
    EpochStaysAtBegin,
    /// Fills leave while writes are pending.
    FillsWhilePending,
    /// A fill is stamped when its reply arrives.
    StampsOnArrival,
    /// A reply nobody knows is forwarded like any other.
    UnknownRepliesPass,
    /// A late reply is forwarded without a bump.
    LateRepliesPass,
    /// A write whose reply looks like a get's does not say so.
    ValuesAreNotExpected,
    /// The snapshot is older than the burst.
    OldSnapshots,
    /// The cache stays open over a delayed flush.
    OpenOverFlush,
    /// Writes without a reply are not counted.
    QuietWritesPass,
    /// A write is forwarded before it is counted.
    CountsAfterForwarding,
    /// The kernel answers without a look at the epochs.
    KernelIgnoresEpochs,
    /// The kernel answers while the cache is closed.
    KernelIgnoresClosing,
    /// The kernel reads slots that are being written.
    KernelReadsWhileWritten,
    /// The kernel does not look at the version again after it has read a value.
    KernelLooksOnce,
    /// The kernel answers over TCP without a look at the guards.
    OffersIgnoreGuards,
    /// An offer lasts into a time in which the cache is closed.
    OffersIgnoreClosing,
}

/// How clients number their requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ids {
    /// Each id once.
    Unique,
    /// A handful, over and over, while in flight and while late.
    Reused,
    /// Like `Reused`, and also by writes whose reply looks like a get's. No reply is duplicated, because that is a known limit.
    ReusedWithValues,
}

#[derive(Clone, Copy, Debug)]
enum Scope {
    Key(usize),
    All,
}

#[derive(Clone, Copy, Debug)]
struct Write {
    scope: Scope,
    /// `None` if it asks for no reply.
    id: Option<WriteId>,
    delay: Duration,
    begun: Nanos,
    /// Whether its reply looks like a get's, as that to `gat` does.
    returns_value: bool,
}

#[derive(Clone, Copy, Debug)]
enum Packet {
    Read { key: usize },
    Write { write: Write },
    Reply { id: WriteId, write: Write, version: u64 },
    Fill { key: usize, version: u64, stamp: Stamp },
}

/// The versions below which a hit is too old.
type Floors = [u64; KEYS];

#[derive(Clone, Copy, Debug)]
enum Event {
    ClientRead,
    ClientWrite,
    Arrive {
        worker: usize,
        packet: Packet,
    },
    Process {
        worker: usize,
        packet: Packet,
        view: PoolView,
        floors: Floors,
    },
    Count {
        write: Write,
    },
    ServerWrite {
        write: Write,
    },
    ServerFlush {
        in_time: bool,
    },
    ServerGet {
        worker: usize,
        key: usize,
        stamp: Stamp,
    },
    /// The program has found a value that it may answer, and goes on to read it.
    KernelAnswer(in_kernel::Found),
    /// The worker ends to write a value for the kernel.
    Share {
        worker: usize,
    },
    Tick,
}

/// A hit on `key` was of `version`, though what is at least `floor` had to be seen.
#[derive(Debug)]
#[expect(dead_code, reason = "printed")]
struct Violation {
    at: Nanos,
    key: usize,
    version: u64,
    floor: u64,
}

#[derive(Debug, Default)]
struct Tally {
    hits: u64,
    /// The hits that were cached misses.
    absent_hits: u64,
    kernel_hits: u64,
    offer_hits: u64,
    fills: u64,
    unknown: u64,
    doubtful: u64,
    refused: u64,
}

struct Simulation {
    random: Random,
    broken: Broken,
    ids: Ids,
    now: Nanos,
    sequence: u64,
    events: BinaryHeap<Reverse<(Nanos, u64, usize)>>,
    bodies: Vec<Event>,
    coherence: Arc<Coherence>,
    tables: Vec<HotTable>,
    /// By worker and key, the version that the last fill has read. A cached miss does not name it.
    filled: [[u64; KEYS]; WORKERS],
    shared: Vec<in_kernel::Shared>,
    offered: offered::Offered,
    old_view: PoolView,
    /// The server: each key's version; a write or flush makes the next one.
    versions: Floors,
    last_version: u64,
    /// Acknowledged, or executed within the lease if ids are unique.
    floors: Floors,
    tally: Tally,
}

/// Distinct in the bits that place records and in those that choose buckets.
fn hash_of(key: usize) -> u64 {
    (key as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// Whether a version is the absence of an item, as after a delete.
fn is_absent(version: u64) -> bool {
    version.is_multiple_of(4)
}

impl Simulation {
    fn new(seed: u64, ids: Ids, broken: Broken) -> Self {
        let limits = CoherenceLimits {
            buckets: 4,
            in_flight: 256,
            lease: LEASE,
            quarantine: QUARANTINE,
            seed,
            shared: false,
        };
        let coherence = Coherence::new(limits, None);
        Self {
            random: Random(seed),
            broken,
            ids,
            now: Nanos(0),
            sequence: 0,
            events: BinaryHeap::new(),
            bodies: Vec::new(),
            old_view: coherence.snapshot(Nanos(0)),
            coherence,
            tables: (0..WORKERS).map(|_| HotTable::new(100_000)).collect(),
            filled: [[0; KEYS]; WORKERS],
            shared: (0..WORKERS).map(|_| in_kernel::Shared::new()).collect(),
            offered: offered::Offered::new(),
            versions: [0; KEYS],
            last_version: 0,
            floors: [0; KEYS],
            tally: Tally::default(),
        }
    }

    fn run(mut self) -> Result<Tally, Violation> {
        for client in [Event::ClientRead, Event::ClientWrite, Event::Tick] {
            self.after(Duration::ZERO, client);
        }
        while let Some(Reverse((at, _, body))) = self.events.pop() {
            self.now = at;
            let event = self.bodies[body];
            self.handle(event)?;
        }
        self.check_rest();
        Ok(self.tally)
    }

    /// Once everything has come to rest nothing is pending and nothing is remembered.
    fn check_rest(&self) {
        let statistics = self.coherence.statistics();
        assert_eq!((statistics.in_flight, statistics.late), (0, 0));
        for key in 0..KEYS {
            assert_eq!(self.coherence.epochs.of_key(hash_of(key)).pending, 0);
        }
        assert_eq!(self.coherence.epochs.gate().read().pending, 0);
    }

    fn after(&mut self, delay: Duration, event: Event) {
        self.sequence += 1;
        self.bodies.push(event);
        self.events.push(Reverse((self.now + delay, self.sequence, self.bodies.len() - 1)));
    }

    fn micros(&mut self, most: u64) -> Duration {
        Duration::from_micros(self.random.below(most))
    }

    /// Mostly short; sometimes beyond the lease; rarely beyond the quarantine, unless that is a stated limit.
    fn network_delay(&mut self) -> Duration {
        let long = match self.ids {
            Ids::Unique => 600_000,
            Ids::Reused | Ids::ReusedWithValues => 110_000,
        };
        match self.random.below(100) {
            0..3 => self.micros(long),
            3..15 => self.micros(80_000),
            _ => self.micros(3_000),
        }
    }

    /// Runs until all is over: new requests come only before the end.
    fn again(&mut self, most: u64, event: Event) {
        if self.now < Nanos(0) + END {
            let pause = self.micros(most);
            self.after(pause, event);
        }
    }

    fn handle(&mut self, event: Event) -> Result<(), Violation> {
        match event {
            Event::ClientRead => {
                let key = self.random.below(KEYS as u64) as usize;
                let worker = self.random.below(WORKERS as u64) as usize;
                self.read_offer(key)?;
                if self.random.chance(50) || !self.look_in_kernel(worker, key) {
                    self.after(Duration::ZERO, Event::Arrive { worker, packet: Packet::Read { key } });
                }
                self.again(1_500, Event::ClientRead);
            }
            Event::ClientWrite => {
                let write = self.write();
                let worker = self.random.below(WORKERS as u64) as usize;
                self.after(Duration::ZERO, Event::Arrive { worker, packet: Packet::Write { write } });
                self.again(30_000, Event::ClientWrite);
            }
            Event::Tick => {
                self.coherence.sweep(self.now, 64);
                if self.random.chance(20) {
                    self.old_view = self.coherence.snapshot(self.now);
                }
                if self.now < Nanos(0) + END + Duration::from_secs(3) {
                    self.after(Duration::from_millis(2), Event::Tick);
                }
            }
            Event::Arrive { worker, packet } => {
                let fresh = self.coherence.snapshot(self.now);
                let view = if self.broken == Broken::OldSnapshots { self.old_view } else { fresh };
                let floors = self.floors;
                let rest_of_burst = self.micros(1_000);
                self.after(rest_of_burst, Event::Process { worker, packet, view, floors });
            }
            Event::Process { worker, packet, view, floors } => self.process(worker, packet, view, floors)?,
            Event::Count { write } => drop(self.count(write)),
            Event::ServerWrite { write } => self.server_write(write),
            Event::ServerFlush { in_time } => self.execute(Scope::All, in_time),
            Event::KernelAnswer(found) => self.answer_in_kernel(found)?,
            Event::Share { worker } => self.end_share(worker),
            Event::ServerGet { worker, key, stamp } => {
                let packet = Packet::Fill { key, version: self.versions[key], stamp };
                self.transmit(Event::Arrive { worker, packet });
            }
        }
        Ok(())
    }

    fn write(&mut self) -> Write {
        let key = self.random.below(KEYS as u64) as usize;
        let request = match self.ids {
            Ids::Unique => self.sequence,
            Ids::Reused | Ids::ReusedWithValues => self.random.below(3),
        };
        let id = Some(self.coherence.write_id(IpAddr::from([10, 0, 0, 1]), 11_211, request, 0));
        let now = Write {
            scope: Scope::Key(key),
            id,
            delay: Duration::ZERO,
            begun: Nanos(0),
            returns_value: false,
        };
        match self.random.below(100) {
            0..3 => Write { scope: Scope::All, ..now },
            3..5 => Write { scope: Scope::All, delay: FLUSH_DELAY, ..now },
            5..7 => Write { scope: Scope::All, id: None, ..now },
            7..20 => Write { id: None, ..now },
            20..26 if self.ids != Ids::Reused => Write { returns_value: true, ..now },
            _ => now,
        }
    }

    /// Loses one packet in fifteen.
    fn transmit(&mut self, event: Event) {
        if self.random.below(15) != 0 {
            let delay = self.network_delay();
            self.after(delay, event);
        }
    }

    fn process(
        &mut self,
        worker: usize,
        packet: Packet,
        view: PoolView,
        floors: Floors,
    ) -> Result<(), Violation> {
        self.end_share(worker);
        match packet {
            Packet::Read { key } => return self.read(worker, key, view, floors),
            Packet::Write { write } => self.begin(write),
            Packet::Reply { id, write, version } if write.returns_value => {
                self.end_by_value(id, write, version)
            }
            Packet::Reply { id, write, version } => self.end(id, write.scope, version),
            Packet::Fill { key, version, stamp } => {
                let on_arrival = self.coherence.may_fill(&view, hash_of(key)).unwrap_or(stamp);
                let stamp = if self.broken == Broken::StampsOnArrival { on_arrival } else { stamp };
                let name = [key as u8];
                let value = version.to_le_bytes();
                let item = Item {
                    key: &name,
                    flags: 0,
                    cas: 0,
                    value: &value,
                    is_absent: false,
                    installed: self.now,
                    expires: self.now,
                    stamp,
                };
                let miss = Item::absent(&name, self.now, self.now, stamp);
                self.tables[worker].insert(hash_of(key), if is_absent(version) { miss } else { item });
                self.filled[worker][key] = version;
                self.tally.fills += 1;
                self.begin_share(worker, in_kernel::Entry { key, version, stamp });
            }
        }
        Ok(())
    }

    fn read(&mut self, worker: usize, key: usize, view: PoolView, floors: Floors) -> Result<(), Violation> {
        let hash = hash_of(key);
        if let Some(hit) = self.tables[worker].find(hash, &[key as u8])
            && self.coherence.is_current(&view, hash, hit.stamp())
        {
            let version = match hit.stored() {
                Some(item) => u64::from_le_bytes(item.value.try_into().unwrap()),
                None => self.filled[worker][key],
            };
            assert_eq!(hit.is_absent(), is_absent(version));
            self.tally.absent_hits += u64::from(hit.is_absent());
            self.tally.hits += 1;
            let stamp = hit.stamp();
            self.offer(key, version, stamp);
            let floor = floors[key];
            return if version < floor {
                Err(Violation { at: self.now, key, version, floor })
            } else {
                Ok(())
            };
        }
        if let Some(stamp) = self.stamp(&view, hash) {
            self.transmit(Event::ServerGet { worker, key, stamp });
        }
        Ok(())
    }

    fn stamp(&self, view: &PoolView, hash: u64) -> Option<Stamp> {
        if self.broken == Broken::FillsWhilePending && view.open {
            let bucket_epoch = self.coherence.epochs.of_key(hash).epoch;
            return Some(Stamp { bucket_epoch, pool_epoch: view.epoch });
        }
        self.coherence.may_fill(view, hash)
    }

    fn begin(&mut self, write: Write) {
        let write = Write { begun: self.now, ..write };
        if self.broken == Broken::CountsAfterForwarding && write.delay == Duration::ZERO {
            self.after(Duration::ZERO, Event::ServerWrite { write });
            self.after(Duration::from_millis(1), Event::Count { write });
            return;
        }
        if self.count(write).is_err() {
            self.tally.refused += 1;
            return;
        }
        if write.delay > Duration::ZERO && self.broken != Broken::OpenOverFlush {
            self.coherence.close(self.now + FLUSH_DELAY, self.now + FLUSH_DELAY + LEASE);
        }
        self.transmit(Event::ServerWrite { write });
    }

    fn count(&mut self, write: Write) -> Result<(), InFlightFull> {
        let coherence = &self.coherence;
        if write.returns_value && self.broken != Broken::ValuesAreNotExpected {
            coherence.expect_value(self.now);
        }
        match (write.scope, write.id) {
            (_, None) if self.broken == Broken::QuietWritesPass => return Ok(()),
            (Scope::Key(key), Some(id)) => coherence.begin_write(id, hash_of(key), self.now)?,
            (Scope::Key(key), None) => coherence.begin_write_without_reply(hash_of(key), self.now)?,
            (Scope::All, id) => coherence.begin_write_all(id, self.now)?,
        }
        if matches!(self.broken, Broken::EpochsStay | Broken::EpochStaysAtBegin) && write.id.is_some() {
            self.coherence.epochs.word(self.target(write.scope)).unbump();
        }
        Ok(())
    }

    fn target(&self, scope: Scope) -> Target {
        match scope {
            Scope::Key(key) => self.coherence.target_of(hash_of(key)),
            Scope::All => Target::GATE,
        }
    }

    fn end(&mut self, id: WriteId, scope: Scope, version: u64) {
        let target = self.target(scope);
        let before = self.coherence.epochs.word(target).read();
        let ended = self.coherence.end_write(id);
        let after = self.coherence.epochs.word(target).read();
        let late = after.pending == before.pending && after.epoch != before.epoch;
        match ended {
            Ended::Unknown => {
                self.tally.unknown += 1;
                if self.broken != Broken::UnknownRepliesPass {
                    self.coherence.bump_pool();
                }
            }
            Ended::Matched if late => {
                self.tally.doubtful += 1;
                if self.broken == Broken::LateRepliesPass {
                    self.coherence.epochs.word(target).unbump();
                }
            }
            Ended::Matched if self.broken == Broken::EpochsStay => {
                self.coherence.epochs.word(target).unbump()
            }
            Ended::Matched => {}
        }
        self.raise_floors(scope, version);
    }

    fn end_by_value(&mut self, id: WriteId, write: Write, version: u64) {
        if self.coherence.expects_value(self.now) {
            _ = self.coherence.may_end_write(id);
        }
        // A later reply is a known limit.
        if self.now < write.begun + LEASE + QUARANTINE {
            self.raise_floors(write.scope, version);
        }
    }

    fn server_write(&mut self, write: Write) {
        // Executed within the lease: nothing older may be answered from here on. Where ids are used again, a reply may have been
        // taken for this write's before, so only the acknowledgement counts.
        let in_time = self.ids == Ids::Unique && self.now <= write.begun + LEASE;
        if write.delay > Duration::ZERO {
            self.after(write.delay, Event::ServerFlush { in_time });
            // Its reply acknowledges no more than that the flush will come.
            self.reply(write, 0);
            return;
        }
        self.execute(write.scope, in_time);
        self.reply(write, self.last_version);
    }

    fn execute(&mut self, scope: Scope, in_time: bool) {
        self.last_version += 1;
        match scope {
            Scope::Key(key) => self.versions[key] = self.last_version,
            Scope::All => self.versions = [self.last_version; KEYS],
        }
        if in_time {
            self.raise_floors(scope, self.last_version);
        }
    }

    /// One reply in thirty is duplicated on its way.
    fn reply(&mut self, write: Write, version: u64) {
        let Some(id) = write.id else { return };
        let copies = if self.random.below(30) == 0 && self.ids != Ids::ReusedWithValues { 2 } else { 1 };
        for _ in 0..copies {
            let worker = self.random.below(WORKERS as u64) as usize;
            self.transmit(Event::Arrive { worker, packet: Packet::Reply { id, write, version } });
        }
    }

    fn raise_floors(&mut self, scope: Scope, version: u64) {
        match scope {
            Scope::Key(key) => self.floors[key] = self.floors[key].max(version),
            Scope::All => self.floors.iter_mut().for_each(|floor| *floor = (*floor).max(version)),
        }
    }
}

fn run(seed: u64, ids: Ids, broken: Broken) -> Result<Tally, Violation> {
    Simulation::new(seed, ids, broken).run()
}

fn holds_for_all_seeds(ids: Ids) {
    let mut total = Tally::default();
    for seed in 0..SEEDS {
        match run(seed, ids, Broken::Nothing) {
            Ok(tally) => {
                total.hits += tally.hits;
                total.absent_hits += tally.absent_hits;
                total.kernel_hits += tally.kernel_hits;
                total.offer_hits += tally.offer_hits;
                total.fills += tally.fills;
                total.unknown += tally.unknown;
                total.doubtful += tally.doubtful;
                total.refused += tally.refused;
            }
            Err(violation) => panic!("seed {seed}, {ids:?}: {violation:?}"),
        }
    }
    println!("{ids:?}: {total:?}");
    assert!(
        total.hits > 300 * SEEDS
            && total.absent_hits > 50 * SEEDS
            && total.kernel_hits > 100 * SEEDS
            && total.offer_hits > 100 * SEEDS
            && total.fills > 300 * SEEDS
            && total.doubtful > 5 * SEEDS
    );
    assert!(total.unknown > 5 * SEEDS || ids != Ids::Unique);
    assert_eq!(total.refused, 0);
}

#[test]
fn no_hit_is_older_than_an_acknowledged_write() {
    holds_for_all_seeds(Ids::Unique);
}

#[test]
fn no_hit_is_older_than_an_acknowledged_write_when_ids_are_reused() {
    holds_for_all_seeds(Ids::Reused);
    holds_for_all_seeds(Ids::ReusedWithValues);
}

#[test]
fn every_broken_rule_is_found() {
    for broken in [
        Broken::EpochsStay,
        Broken::EpochStaysAtBegin,
        Broken::FillsWhilePending,
        Broken::StampsOnArrival,
        Broken::UnknownRepliesPass,
        Broken::LateRepliesPass,
        Broken::ValuesAreNotExpected,
        Broken::OldSnapshots,
        Broken::OpenOverFlush,
        Broken::QuietWritesPass,
        Broken::CountsAfterForwarding,
        Broken::KernelIgnoresEpochs,
        Broken::KernelIgnoresClosing,
        Broken::KernelReadsWhileWritten,
        Broken::KernelLooksOnce,
        Broken::OffersIgnoreGuards,
        Broken::OffersIgnoreClosing,
    ] {
        let tried = 20;
        let found: Vec<_> = (0..tried).filter_map(|seed| run(seed, Ids::Unique, broken).err()).collect();
        println!("{broken:?}: found by {} of {tried} seeds: {:?}", found.len(), found.first());
        assert!(!found.is_empty(), "{broken:?} was not found");
    }
}
