//! Reads through the kernel's asynchronous I/O. One `io_submit` starts a batch, and an eventfd signals each completion.
//!
//! io_uring is no cheaper for this, and container runtimes block it by default.
//!
//! # Safety
//!
//! The kernel writes to the buffer of a read at any time between its submission and its completion event. During that time the read
//! is in [`Aio::in_flight`], where nothing accesses or frees its bytes. They are on the heap or in a mapping, so they stay in place
//! when the read itself moves. A read that hangs therefore keeps its buffer, even after its caller has given up.

#![allow(unsafe_code, reason = "after `io_submit`, the kernel writes to memory that Rust no longer borrows")]

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::ptr;

use nix::errno::Errno;
use nix::libc::{self, c_long, c_ulong, syscall};
use nix::sys::eventfd::EventFd;

use super::file::ReadQueue;
use super::plan::BlockRead;

/// Maximum number of reads in flight. Each counts against the sysctl `fs.aio-max-nr`.
const MAX_IN_FLIGHT: usize = 128;
const IOCB_CMD_PREAD: u16 = 0;
/// Makes the kernel signal [`ControlBlock::eventfd`] when the read completes.
const IOCB_FLAG_RESFD: u32 = 1;

/// `struct iocb` of `<linux/aio_abi.h>`.
#[derive(Default)]
#[repr(C)]
struct ControlBlock {
    /// Returned in [`Event::data`].
    data: u64,
    key_and_rw_flags: u64,
    opcode: u16,
    priority: i16,
    file: u32,
    buffer: u64,
    len: u64,
    offset: u64,
    reserved: u64,
    flags: u32,
    eventfd: u32,
}

/// `struct io_event` of `<linux/aio_abi.h>`.
#[derive(Clone, Copy, Default)]
#[repr(C)]
struct Event {
    data: u64,
    control_block: u64,
    /// The number of bytes that were read, or a negated `errno`.
    result: i64,
    second_result: i64,
}

/// An AIO context for the reads of one thread from one file.
pub(super) struct Aio<'a> {
    context: c_ulong,
    file: &'a File,
    eventfd: &'a EventFd,
    /// The reads that the kernel has accepted. [`Event::data`] is an index into this table.
    in_flight: Vec<Option<BlockRead>>,
    events: Vec<Event>,
}

impl<'a> Aio<'a> {
    /// Creates a context.
    ///
    /// # Errors
    /// If the kernel lacks AIO, if a sandbox refuses any of its system calls, or if `fs.aio-max-nr` is reached.
    pub(super) fn new(file: &'a File, eventfd: &'a EventFd) -> io::Result<Self> {
        let mut context: c_ulong = 0;
        // SAFETY: The kernel writes one `aio_context_t`, which is an unsigned long.
        Errno::result(unsafe { syscall(libc::SYS_io_setup, MAX_IN_FLIGHT, &raw mut context) })?;
        let in_flight = std::iter::repeat_with(|| None).take(MAX_IN_FLIGHT).collect();
        let events = vec![Event::default(); MAX_IN_FLIGHT];
        let mut aio = Self { context, file, eventfd, in_flight, events };
        // SAFETY: There is no control block.
        unsafe { aio.io_submit(&mut []) }?;
        aio.io_getevents()?;
        Ok(aio)
    }

    /// Starts reads, and returns how many of the first ones the kernel has accepted.
    ///
    /// # Safety
    /// The buffer of each accepted read must stay allocated and unused until its event is collected, or the context is destroyed.
    unsafe fn io_submit(&self, blocks: &mut [ControlBlock]) -> nix::Result<usize> {
        let pointers: Vec<_> = blocks.iter_mut().map(ptr::from_mut).collect();
        // SAFETY: Each pointer refers to a control block, which the kernel uses only during the call. The caller vouches for the buffers.
        let count = unsafe { syscall(libc::SYS_io_submit, self.context, pointers.len(), pointers.as_ptr()) };
        Errno::result(count).map(|count| count as usize)
    }

    /// Fills the start of `events` without waiting, and returns their number.
    fn io_getevents(&mut self) -> nix::Result<usize> {
        let timeout = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        let min_events: c_long = 0;
        let events = self.events.as_mut_ptr();
        // SAFETY: `events` has space for `MAX_IN_FLIGHT` events, and any bytes are a valid event.
        let count = unsafe {
            syscall(
                libc::SYS_io_getevents,
                self.context,
                min_events,
                MAX_IN_FLIGHT,
                events,
                &raw const timeout,
            )
        };
        Errno::result(count).map(|count| count as usize)
    }
}

impl ReadQueue for Aio<'_> {
    fn submit(&mut self, reads: &mut Vec<BlockRead>) {
        let free_count = self.in_flight.iter().filter(|slot| slot.is_none()).count();
        let free_slots = self.in_flight.iter_mut().enumerate().filter(|(_, slot)| slot.is_none());
        let mut blocks = Vec::with_capacity(reads.len());
        let count = reads.len().min(free_count);
        for ((index, slot), read) in free_slots.zip(reads.drain(..count)) {
            let read = slot.insert(read);
            let buffer = read.buffer.as_mut();
            blocks.push(ControlBlock {
                data: index as u64,
                opcode: IOCB_CMD_PREAD,
                file: self.file.as_raw_fd().cast_unsigned(),
                len: buffer.len() as u64,
                buffer: buffer.as_mut_ptr().expose_provenance() as u64,
                offset: read.offset,
                flags: IOCB_FLAG_RESFD,
                eventfd: self.eventfd.as_raw_fd().cast_unsigned(),
                ..ControlBlock::default()
            });
        }
        // SAFETY: Each buffer is in `in_flight`. An accepted read leaves that table only in `collect` and `drop`.
        let accepted = unsafe { self.io_submit(&mut blocks) }.unwrap_or(0);
        reads
            .extend(blocks[accepted..].iter().filter_map(|block| self.in_flight[block.data as usize].take()));
    }

    fn collect(&mut self, completed: &mut Vec<BlockRead>) {
        let count = self.io_getevents().unwrap_or(0);
        for event in &self.events[..count] {
            let Some(mut read) = self.in_flight[event.data as usize].take() else { continue };
            read.result = match usize::try_from(event.result) {
                Ok(len) if len == read.buffer.len() => Ok(()),
                Ok(_) => Err(ErrorKind::UnexpectedEof.into()),
                Err(_) => Err(io::Error::from_raw_os_error(-event.result as i32)),
            };
            completed.push(read);
        }
    }
}

impl Drop for Aio<'_> {
    fn drop(&mut self) {
        // SAFETY: The context is not used again. On success, the call has waited for all reads in flight.
        if unsafe { syscall(libc::SYS_io_destroy, self.context) } != 0 {
            std::mem::forget(std::mem::take(&mut self.in_flight));
        }
    }
}
