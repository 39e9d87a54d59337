//! A store with a disk that is slow, fails and is restarted, beside a map that knows the newest value of each key.

use std::collections::HashMap;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use fabric_dataplane::time::Nanos;
use memcached_bridge::random::Random;

use super::*;
use crate::store::read::Read;
use crate::store::remove::Delete;
use crate::store::walk::{Next, Walk};
use crate::store::write::{Mode, Write};
use crate::store::{Limits, Metadata, NotNow};

const KEYS: u64 = 400;
/// Bytes on disk: about half of what the items take.
const CAPACITY: u64 = 256 << 10;

struct World {
    random: Random,
    store: Store,
    disk: Vec<u8>,
    now: Now,
    newest: HashMap<u64, Vec<u8>>,
    /// Items on their way from the disk.
    readings: Vec<Reading>,
    hits: u64,
    misses: u64,
}

fn store() -> Store {
    Store::new(Limits { memory_bytes: 64 << 10, item_bytes: 4 << 10 }).with_disk(CAPACITY)
}

/// Reads what is missing of a record.
fn read(reading: &mut Reading, disk: &[u8]) {
    while reading.missing() > 0 {
        let (from, missing) = (reading.offset() as usize, reading.missing());
        reading.bytes.extend_from_slice(&disk[from..from + missing]);
    }
}

fn carry_out(job: Job, store: &Store, disk: &mut [u8], fails: bool, now: Now) {
    match job {
        Job::Write { segment, offset, bytes } => {
            if !fails {
                disk[offset as usize..][..bytes.len()].copy_from_slice(&bytes);
            }
            drop(bytes);
            store.wrote(segment, !fails);
        }
        Job::Empty { segment, offset, length } => {
            let records = &disk[offset as usize..][..length];
            store.empty(segment, (!fails).then_some(records), now);
        }
    }
}

impl World {
    fn new(seed: u64) -> Self {
        let now = Now { at: Nanos(0), unix: 1_800_000_000 };
        let (disk, newest) = (vec![0xaa; CAPACITY as usize], HashMap::new());
        let (readings, hits, misses) = (Vec::new(), 0, 0);
        let store = store();
        store.begin(now);
        Self { random: Random(seed), store, disk, now, newest, readings, hits, misses }
    }

    fn set(&mut self, key: u64) {
        let value = vec![self.random.below(256) as u8; self.random.below(2000) as usize];
        self.set_to(key, value);
    }

    fn set_to(&mut self, key: u64, value: Vec<u8>) {
        let write = Write { mode: Mode::Set, value: &value, flags: 7, ..Write::default() };
        let name = key.to_be_bytes();
        let Ok(mut entry) = self.store.entry_if(&name, self.now, Patience::Wait, true) else {
            panic!("a set waits")
        };
        entry.write(write);
        drop(entry);
        self.newest.insert(key, value);
    }

    /// Reads a key. Goes on elsewhere while the disk is read, and then maybe never comes back to it.
    fn get(&mut self, key: u64) {
        let name = key.to_be_bytes();
        loop {
            match self.store.entry_if(&name, self.now, Patience::Wait, false) {
                Ok(mut entry) => {
                    let value = entry.read(Read::default(), |seen| seen.item.value().to_vec());
                    drop(entry);
                    match value {
                        Some(value) => {
                            assert_eq!(Some(&value), self.newest.get(&key), "an old value of key {key}");
                            self.hits += 1;
                        }
                        None => self.misses += u64::from(self.newest.contains_key(&key)),
                    }
                    return;
                }
                Err(NotNow::Busy | NotNow::NoMemory(_)) => panic!("a patient caller was turned away"),
                Err(NotNow::OnDisk(wanted)) => {
                    let mut reading = self.store.read_from_disk(wanted).unwrap();
                    read(&mut reading, &self.disk);
                    if self.random.below(3) == 0 {
                        self.readings.push(reading);
                        return;
                    }
                    self.store.restore(&reading, self.now);
                }
            }
        }
    }

    fn step(&mut self) {
        let key = self.random.below(KEYS);
        let name = key.to_be_bytes();
        match self.random.below(100) {
            0..25 => self.set(key),
            25..70 => self.get(key),
            70..73 => {
                // A delete waits for the disk as a get does.
                self.get(key);
                if let Ok(mut entry) = self.store.entry_if(&name, self.now, Patience::Wait, false) {
                    entry.delete(Delete::default());
                    drop(entry);
                    self.newest.remove(&key);
                }
            }
            73..85 if !self.readings.is_empty() => {
                let reading = self.random.below(self.readings.len() as u64) as usize;
                let mut reading = self.readings.swap_remove(reading);
                if self.random.below(10) == 0 {
                    reading.bytes.truncate(9);
                }
                self.store.restore(&reading, self.now);
            }
            85..99 => {
                let job = self.store.disk.as_ref().and_then(|disk| disk.log().next_job());
                let fails = self.random.below(20) == 0;
                job.into_iter().for_each(|job| carry_out(job, &self.store, &mut self.disk, fails, self.now));
            }
            _ => self.now.at = self.now.at + Duration::from_secs(1),
        }
    }

    /// Does what there is to do with the disk.
    fn catch_up(&mut self) {
        while let Some(job) = self.store.disk.as_ref().and_then(|disk| disk.log().next_job()) {
            carry_out(job, &self.store, &mut self.disk, false, self.now);
        }
    }

    /// Ends the store in order and begins it anew, or only the latter.
    fn restart(&mut self, in_order: bool) {
        self.readings.clear();
        let mut next = store();
        if in_order {
            let saved = close(&self.store, &mut self.disk, self.now);
            next.load(&saved[..]).unwrap();
        }
        next.begin(self.now);
        self.store = next;
    }
}

fn close(store: &Store, disk: &mut Vec<u8>, now: Now) -> Vec<u8> {
    let disk = Mutex::new(disk);
    thread::scope(|scope| {
        scope.spawn(|| {
            while let Some(job) = store.next_job() {
                carry_out(job, store, &mut disk.lock().unwrap(), false, now);
            }
        });
        store.close(now, Instant::now() + Duration::from_secs(60));
    });
    let mut saved = Vec::new();
    store.save(&mut saved).unwrap();
    saved
}

impl World {
    /// Takes steps of a walk until it ends, or until one after which `stops` is true. Returns the keys that it meets.
    fn walk(&self, walk: &mut Walk, stops: impl Fn(&Walk) -> bool) -> Vec<u64> {
        let mut met = Vec::new();
        while !stops(walk) {
            let key = |item: Metadata<'_>| met.push(u64::from_be_bytes(item.key.try_into().unwrap()));
            match self.store.walk(walk, self.now, key).unwrap() {
                Next::Step => {}
                Next::Read(Stretch { offset, length }) => {
                    walk.has_read(self.disk[offset as usize..][..length].to_vec());
                }
                Next::End => break,
            }
        }
        met.sort_unstable();
        met
    }

    fn has(&self, key: u64) -> bool {
        match self.store.entry_if(&key.to_be_bytes(), self.now, Patience::Wait, false) {
            Ok(mut entry) => entry.inspect(|_, _| ()).is_some(),
            Err(NotNow::OnDisk(_)) => true,
            Err(NotNow::Busy | NotNow::NoMemory(_)) => panic!("a patient caller was turned away"),
        }
    }
}

#[test]
fn a_walk_meets_each_item_once_wherever_it_is() {
    for seed in 0..40 {
        let mut world = World::new(seed);
        (0..3000).for_each(|_| world.step());
        if seed % 4 == 0 {
            world.restart(true);
        }
        let expected: Vec<u64> = (0..KEYS).filter(|key| world.has(*key)).collect();
        assert_eq!(world.walk(&mut Walk::default(), |_| false), expected, "seed {seed}");
    }
}

#[test]
fn a_walk_meets_items_that_go_to_disk_meanwhile() {
    let (mut world, mut walk) = (World::new(1), Walk::default());
    (0..60).for_each(|key| world.set_to(key, vec![0; 500]));
    let mut met = world.walk(&mut walk, Walk::is_in_memory);
    assert!(met.is_empty());
    (60..160).for_each(|key| world.set_to(key, vec![0; 500]));
    met.extend(world.walk(&mut walk, |_| false));
    assert!(world.store.disk_usage().unwrap().items > 40);
    assert!((0..60).all(|key| met.contains(&key)), "{met:?}");
}

#[test]
fn no_old_value_comes_back_whatever_the_disk_does() {
    let (mut hits, mut misses) = (0, 0);
    for seed in 0..60 {
        let mut world = World::new(seed);
        for step in 0..6000 {
            world.step();
            if step % 1500 == 1499 {
                world.restart(seed % 3 > 0);
            }
        }
        (hits, misses) = (hits + world.hits, misses + world.misses);
    }
    assert!(hits > misses, "{hits} hits and {misses} misses: the disk is of little use");
}

#[test]
fn a_read_that_took_longer_than_its_segment_lived_brings_no_old_value() {
    let (mut world, mut readings) = (World::new(1), HashMap::new());
    for round in 0..=u8::MAX {
        world.set_to(0, vec![round; 500]);
        for filler in 1.. {
            world.set_to(1 + filler % 300, vec![0; 500]);
            world.catch_up();
            let place = world.store.entry_if(&[0; 8], world.now, Patience::Wait, false).map(drop);
            if let Err(NotNow::OnDisk(wanted)) = place {
                let mut reading = world.store.read_from_disk(wanted).unwrap();
                read(&mut reading, &world.disk);
                if let Some(slow) = readings.insert(wanted.place.offset(), reading) {
                    world.store.restore(&slow, world.now);
                    return world.get(0);
                }
                break;
            }
        }
    }
    panic!("the item was never at the same place again");
}

#[test]
fn after_an_orderly_restart_all_items_are_there() {
    let mut world = World::new(1);
    for key in 0..100 {
        world.set(key);
        world.catch_up();
    }
    for shards_of in [64 << 10, 1 << 20] {
        let saved = close(&world.store, &mut world.disk, world.now);
        let limits = Limits { memory_bytes: shards_of, item_bytes: 4 << 10 };
        world.store = Store::new(limits).with_disk(CAPACITY);
        world.store.load(&saved[..]).unwrap();
        world.store.begin(world.now);
        for key in 0..100 {
            world.get(key);
            world.catch_up();
        }
        while let Some(reading) = world.readings.pop() {
            world.store.restore(&reading, world.now);
        }
        assert_eq!(world.misses, 0);
    }
    assert_eq!(world.store.disk_usage().unwrap().lost, 0);
}

#[test]
fn a_damaged_file_is_told_from_a_good_one() {
    let mut world = World::new(1);
    (0..100).for_each(|key| world.set(key));
    let saved = close(&world.store, &mut world.disk, world.now);
    for at in [0, 20, 60, saved.len() / 2, saved.len() - 1] {
        let mut damaged = saved.clone();
        damaged[at] ^= 1;
        let mut store = store();
        assert!(store.load(&damaged[..]).is_err(), "byte {at}");
        assert!(store.load(&saved[..at]).is_err(), "cut at {at}");
        assert_eq!(store.disk_usage().unwrap().items, 0);
    }
}
