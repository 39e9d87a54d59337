//! A layer around a real file that makes it hang, fail and lie.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use nix::sys::eventfd::EventFd;
use parking_lot::{Condvar, Mutex};

use crate::disk::{BlockRead, Device, ReadQueue};

/// What the disk does with reads and writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Fault {
    #[default]
    None,
    Hangs,
    ReadsHang,
    /// The submission of a batch blocks its thread.
    SubmitHangs,
    /// The system accepts only the first read of each batch.
    SubmitIsRefused,
    /// Each operation takes 5 ms.
    IsSlow,
    /// Each read takes 50 ms.
    ReadsAreSlow,
    Fails,
    FlipsBits,
}

#[derive(Default)]
pub(super) struct Faults {
    now: Mutex<Fault>,
    changed: Condvar,
    /// Operations that hang.
    pub(super) hanging: AtomicUsize,
    pub(super) reads: AtomicUsize,
    pub(super) read_bytes: AtomicUsize,
    pub(super) writes: AtomicUsize,
    /// The number of reads in each batch that was submitted.
    pub(super) batches: Mutex<Vec<usize>>,
    /// Whether the device has only blocking reads.
    pub(super) lacks_queue: AtomicBool,
}

impl Faults {
    pub(super) fn set(&self, fault: Fault) {
        *self.now.lock() = fault;
        self.changed.notify_all();
    }

    /// Counts a read that has filled `buffer`, and damages it if the `fault` says so.
    fn note_read(&self, fault: Fault, buffer: &mut [u8]) {
        self.reads.fetch_add(1, Ordering::SeqCst);
        self.read_bytes.fetch_add(buffer.len(), Ordering::SeqCst);
        if fault == Fault::FlipsBits {
            buffer[buffer.len() / 2] ^= 1;
        }
    }

    fn pass(&self, is_read: bool) -> io::Result<Fault> {
        let mut fault = self.now.lock();
        self.hanging.fetch_add(1, Ordering::SeqCst);
        let hangs = |now: &mut Fault| *now == Fault::Hangs || (is_read && *now == Fault::ReadsHang);
        self.changed.wait_while(&mut fault, hangs);
        let now = *fault;
        drop(fault);
        self.hanging.fetch_sub(1, Ordering::SeqCst);
        match now {
            Fault::Fails => Err(io::Error::other("the disk is broken")),
            Fault::IsSlow => {
                std::thread::sleep(Duration::from_millis(5));
                Ok(now)
            }
            Fault::ReadsAreSlow if is_read => {
                std::thread::sleep(Duration::from_millis(50));
                Ok(now)
            }
            other => Ok(other),
        }
    }
}

pub(super) struct Faulty(pub(super) Box<dyn Device>, pub(super) Arc<Faults>);

impl Device for Faulty {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let fault = self.1.pass(true)?;
        self.0.read_at(buffer, offset)?;
        self.1.note_read(fault, buffer);
        Ok(())
    }

    fn read_queue<'a>(&'a self, eventfd: &'a Arc<EventFd>) -> Option<Box<dyn ReadQueue + 'a>> {
        if self.1.lacks_queue.load(Ordering::SeqCst) {
            return None;
        }
        let queue = self.0.read_queue(eventfd)?;
        Some(Box::new(FaultyQueue { queue, faults: &self.1, eventfd, delayed: Arc::default() }))
    }

    fn write_at(&self, slices: &mut [io::IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.1.pass(false)?;
        self.1.writes.fetch_add(1, Ordering::SeqCst);
        self.0.write_at(slices, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.1.pass(false)?;
        self.0.sync()
    }
}

/// Applies the faults to the completions of a real queue. As with a real drive, a read that hangs does not block its thread.
struct FaultyQueue<'a> {
    queue: Box<dyn ReadQueue + 'a>,
    faults: &'a Arc<Faults>,
    eventfd: &'a Arc<EventFd>,
    /// The reads that have passed a fault.
    delayed: Arc<Mutex<Vec<BlockRead>>>,
}

impl ReadQueue for FaultyQueue<'_> {
    fn submit(&mut self, reads: &mut Vec<BlockRead>) {
        self.faults.batches.lock().push(reads.len());
        let mut fault = self.faults.now.lock();
        self.faults.changed.wait_while(&mut fault, |now| *now == Fault::SubmitHangs);
        let refused = reads.split_off(if *fault == Fault::SubmitIsRefused { 1 } else { reads.len() });
        drop(fault);
        self.queue.submit(reads);
        reads.extend(refused);
    }

    fn collect(&mut self, completed: &mut Vec<BlockRead>) {
        let mut reads = Vec::new();
        self.queue.collect(&mut reads);
        for mut read in reads {
            if *self.faults.now.lock() == Fault::None {
                self.faults.note_read(Fault::None, read.buffer.as_mut());
                completed.push(read);
                continue;
            }
            let faults = Arc::clone(self.faults);
            let eventfd = Arc::clone(self.eventfd);
            let delayed = Arc::clone(&self.delayed);
            std::thread::spawn(move || {
                match faults.pass(true) {
                    Ok(fault) => faults.note_read(fault, read.buffer.as_mut()),
                    Err(problem) => read.result = Err(problem),
                }
                delayed.lock().push(read);
                eventfd.write(1).unwrap();
            });
        }
        completed.append(&mut self.delayed.lock());
    }
}
