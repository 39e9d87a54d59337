//! Lends the pages of a chunk to a pipe, from which they can move on to a socket without a copy.

#![allow(unsafe_code, reason = "after `vmsplice`, the kernel reads memory that Rust no longer borrows")]

use std::io::{self, PipeWriter};
use std::sync::atomic::Ordering;

use rustix::pipe::{IoSliceRaw, SpliceFlags, vmsplice};

use super::Lender;

impl Lender {
    /// Puts the start of `bytes` into `pipe` without a copy and without waiting. Returns the length of that start.
    ///
    /// # Errors
    /// If the pipe is full, or the system refuses `vmsplice`.
    ///
    /// # Panics
    /// If `bytes` are not a part of this lender's chunk.
    pub fn lend(&self, bytes: &[u8], pipe: &PipeWriter) -> io::Result<usize> {
        let chunk = &self.0.addresses;
        let start = bytes.as_ptr().addr();
        assert!(
            chunk.start <= start && start + bytes.len() <= chunk.end,
            "the bytes belong to another chunk"
        );
        self.0.is_lent.store(true, Ordering::Relaxed);
        // SAFETY: At the write end of a pipe, the kernel only reads the bytes. They lie in a frozen chunk, which nobody writes. The
        // chunk is now marked as lent, so its pages leave the process when it is dropped, and are never reused.
        Ok(unsafe { vmsplice(pipe, &[IoSliceRaw::from_slice(bytes)], SpliceFlags::NONBLOCK) }?)
    }
}
