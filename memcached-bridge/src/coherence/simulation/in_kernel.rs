//! The kernel's program in the simulation: a reader on another processor, between whose steps a worker may write.

use std::sync::atomic::{AtomicU64, Ordering};

use fabric_dataplane::time::Nanos;

use super::{Broken, Event, Floors, Simulation, Violation, hash_of};
use crate::coherence::{PoolView, Stamp};
use crate::hot::kernel::{Place, SLOT, Slot, Value, Values};

/// Fewer slots than keys, so that values make way for others.
const SLOTS: usize = 2;

/// The values of one worker.
pub(super) struct Shared {
    values: Values,
    /// The value that the worker is writing.
    writes: Option<Entry>,
}

/// A version of a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entry {
    pub(super) key: usize,
    pub(super) version: u64,
    pub(super) stamp: Stamp,
}

/// A value that the program has found, before it has read it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Found {
    worker: usize,
    key: usize,
    way: usize,
    version: u64,
    floors: Floors,
}

impl Shared {
    pub(super) fn new() -> Self {
        // Stays, as the memory of the kernel does: some kilobytes for each seed.
        let words = |count: usize| -> &'static [AtomicU64] {
            Box::leak((0..count).map(|_| AtomicU64::new(0)).collect::<Box<[_]>>())
        };
        Self { values: Values::new(words(SLOTS * SLOT), words(1)), writes: None }
    }
}

/// The reply names key and version.
fn value<'a>(entry: Entry, name: &'a [u8; 1], reply: &'a [u8; 8]) -> Value<'a> {
    Value {
        key: name,
        hash: 0,
        reply,
        sum: 0,
        stamp: entry.stamp,
        bucket: Place(0),
        refresh: Nanos(u64::MAX),
        expires: Nanos(u64::MAX),
    }
}

fn reply(entry: Entry) -> [u8; 8] {
    ((entry.key as u64) << 56 | entry.version).to_le_bytes()
}

impl Simulation {
    /// The worker begins to write a value for the kernel.
    pub(super) fn begin_share(&mut self, worker: usize, entry: Entry) {
        let (name, reply) = ([entry.key as u8], reply(entry));
        let value = value(entry, &name, &reply);
        self.shared[worker].values.slot_for(&value, self.now).begin(&value);
        self.shared[worker].writes = Some(entry);
        let time = self.micros(100);
        self.after(time, Event::Share { worker });
    }

    pub(super) fn end_share(&mut self, worker: usize) {
        let Some(entry) = self.shared[worker].writes.take() else { return };
        let (name, reply) = ([entry.key as u8], reply(entry));
        let value = value(entry, &name, &reply);
        self.shared[worker].values.slot_for(&value, self.now).end(&value);
    }

    /// A read reaches the program. Returns whether it answers.
    pub(super) fn look_in_kernel(&mut self, worker: usize, key: usize) -> bool {
        let is_closed = |word: &AtomicU64| {
            let word = word.load(Ordering::Acquire);
            word != 0 && (self.now.0 >> 26) + 1 >= word >> 32
        };
        let epochs = &self.coherence.epochs;
        let closes = is_closed(epochs.closed().0) || is_closed(epochs.flushes().0);
        let view = PoolView { epoch: epochs.gate().read().epoch, open: true, fills: false, at: self.now };
        let may_answer = |slot: Slot<'_>| {
            let version = slot.version();
            let is_whole = version.is_multiple_of(2) || self.broken == Broken::KernelReadsWhileWritten;
            let stamp = slot.stamp_of(&[key as u8]).filter(|_| is_whole)?;
            let is_current = self.coherence.is_current(&view, hash_of(key), stamp);
            let is_open = !closes || self.broken == Broken::KernelIgnoresClosing;
            (is_open && is_current || self.broken == Broken::KernelIgnoresEpochs).then_some(version)
        };
        let slots = self.shared[worker].values.slots_of(0);
        let found = slots.into_iter().enumerate().find_map(|(way, slot)| Some((way, may_answer(slot)?)));
        let Some((way, version)) = found else { return false };
        let floors = self.floors;
        let time = self.micros(100);
        self.after(time, Event::KernelAnswer(Found { worker, key, way, version, floors }));
        true
    }

    /// The program reads the value and answers, unless the slot has changed since.
    pub(super) fn answer_in_kernel(&mut self, found: Found) -> Result<(), Violation> {
        let slot = self.shared[found.worker].values.slots_of(0)[found.way];
        let reply = u64::from_le_bytes(slot.reply());
        if slot.version() != found.version && self.broken != Broken::KernelLooksOnce {
            return Ok(());
        }
        self.tally.kernel_hits += 1;
        let (key, floor) = (found.key, found.floors[found.key]);
        let version = reply & ((1 << 56) - 1);
        if reply >> 56 != key as u64 || version < floor {
            return Err(Violation { at: self.now, key, version, floor });
        }
        Ok(())
    }
}
