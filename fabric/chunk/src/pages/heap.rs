//! Whole pages from the allocator. This module, `arena` and `loan` have the only `unsafe` blocks of the crate.
//!
//! # Safety
//!
//! A [`HeapPages`] owns its allocation as a `Box<[u8]>` would, and initializes all of it. The allocation begins and ends at a border of
//! the kernel's pages, so no other value, and no metadata of the allocator, shares a page with it.
//!
//! The allocator's memory is private and anonymous. `MADV_DONTNEED` takes such pages out of the process, and the next access gets new
//! ones with zeros. For Rust, that is a write to owned bytes. A socket that refers to the former pages keeps them unchanged.

#![allow(unsafe_code, reason = "safe Rust can neither choose an alignment at run time nor call madvise")]

use std::alloc::{Layout, alloc, dealloc};
use std::io::{self, ErrorKind};
use std::ptr::NonNull;
use std::slice;

use rustix::mm::{Advice, madvise};
use rustix::param::page_size;

pub(super) struct HeapPages {
    start: NonNull<u8>,
    layout: Layout,
}

// SAFETY: It owns its bytes, and any thread may free them.
unsafe impl Send for HeapPages {}
// SAFETY: A shared reference allows only reads.
unsafe impl Sync for HeapPages {}

impl HeapPages {
    /// Allocates at least `len` bytes.
    pub(super) fn new(len: usize) -> io::Result<Self> {
        let layout =
            Layout::from_size_align(len.max(1), page_size()).map_err(io::Error::other)?.pad_to_align();
        // SAFETY: The layout has at least one page.
        let start = NonNull::new(unsafe { alloc(layout) }).ok_or(ErrorKind::OutOfMemory)?;
        // With `alloc_zeroed`, jemalloc would give the pages to the kernel, and each one would fault again. `black_box` keeps the
        // optimizer from choosing that function.
        // SAFETY: The allocation has this size.
        unsafe { std::hint::black_box(start).write_bytes(0, layout.size()) };
        Ok(Self { start, layout })
    }

    /// Frees the addresses, and leaves the pages to the sockets that refer to them.
    pub(super) fn abandon(self) {
        // SAFETY: These are whole pages that belong to `self` alone, and nothing borrows it.
        let result =
            unsafe { madvise(self.start.as_ptr().cast(), self.layout.size(), Advice::LinuxDontNeed) };
        if result.is_err() {
            // Linux refuses locked memory, which the node does not use. A leak is better than sending another file's bytes.
            std::mem::forget(self);
        }
    }
}

impl AsRef<[u8]> for HeapPages {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: The bytes are initialized, and live as long as `self`.
        unsafe { slice::from_raw_parts(self.start.as_ptr(), self.layout.size()) }
    }
}

impl AsMut<[u8]> for HeapPages {
    fn as_mut(&mut self) -> &mut [u8] {
        // SAFETY: The bytes are initialized, and `self` is borrowed exclusively.
        unsafe { slice::from_raw_parts_mut(self.start.as_ptr(), self.layout.size()) }
    }
}

impl Drop for HeapPages {
    fn drop(&mut self) {
        // SAFETY: `alloc` has returned this pointer for this layout.
        unsafe { dealloc(self.start.as_ptr(), self.layout) };
    }
}
