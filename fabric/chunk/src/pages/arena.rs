//! Cuts the mappings of full chunks from larger ones with transparent huge pages.
//!
//! A chunk has 257 small pages, and many drives take fewer in one request. In a huge page they are contiguous, so the drive reads the
//! chunk at once.
//!
//! # Safety
//!
//! An arena is private, anonymous memory, which the kernel initializes. Each of its pages goes to at most one [`Mapping`], which owns it as
//! a `Box<[u8]>` would, and unmaps it.

#![allow(unsafe_code, reason = "safe Rust cannot unmap a part of a mapping")]

use std::io::{self, ErrorKind};
use std::ptr::{self, NonNull};
use std::slice;

use parking_lot::Mutex;
use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous, munmap};
use rustix::param::page_size;

use super::{FULL, POOLED_LEN, START};

/// Mappings in one arena. The partial huge pages at its ends are then a small share of it.
const MAPPINGS: usize = 64;
/// With this size of pages, a huge page has 2 MiB. With larger ones it has up to 512 MiB, and a chunk has few pages anyway.
const SMALL_PAGE: usize = 4096;

/// The mappings of the newest arena that are not given out yet, the lowest last. Nothing has touched their pages.
static UNUSED: Mutex<Vec<Mapping>> = Mutex::new(Vec::new());

/// Whole pages with at least [`POOLED_LEN`] bytes.
pub(super) struct Mapping(NonNull<u8>);

// SAFETY: It owns its bytes, and any thread may unmap them.
unsafe impl Send for Mapping {}
// SAFETY: A shared reference allows only reads.
unsafe impl Sync for Mapping {}

fn mapping_len() -> usize {
    POOLED_LEN.next_multiple_of(page_size())
}

impl Mapping {
    /// Makes a mapping, with the pages that each full chunk needs.
    pub(super) fn new() -> io::Result<Self> {
        let mut unused = UNUSED.lock();
        if unused.is_empty() {
            *unused = map_arena()?;
        }
        let mapping = unused.pop().ok_or(ErrorKind::OutOfMemory)?;
        drop(unused);
        // One call costs half as much as a fault for each small page. Linux before 5.14 refuses it, and the pages then fault.
        // SAFETY: These pages belong to `mapping`, and the advice changes none of their bytes.
        _ = unsafe { madvise(mapping.0.as_ptr().cast(), START + 4 + FULL, Advice::LinuxPopulateWrite) };
        Ok(mapping)
    }
}

/// Maps an arena, and returns its mappings, the lowest last.
fn map_arena() -> io::Result<Vec<Mapping>> {
    let len = MAPPINGS * mapping_len();
    let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
    // SAFETY: The kernel chooses the address, so no other memory is replaced.
    let start = unsafe { mmap_anonymous(ptr::null_mut(), len, ProtFlags::READ | ProtFlags::WRITE, flags) }?;
    let advice = if page_size() == SMALL_PAGE { Advice::LinuxHugepage } else { Advice::LinuxNoHugepage };
    // A kernel without transparent huge pages refuses the advice.
    // SAFETY: This is the new arena, and the advice changes none of its bytes.
    _ = unsafe { madvise(start, len, advice) };
    let start = NonNull::new(start.cast::<u8>()).ok_or(ErrorKind::OutOfMemory)?;
    // SAFETY: Each offset lies inside the arena.
    let mapping = |index| Mapping(unsafe { start.add(index * mapping_len()) });
    Ok((0..MAPPINGS).rev().map(mapping).collect())
}

impl AsRef<[u8]> for Mapping {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: The bytes are initialized, and live as long as `self`.
        unsafe { slice::from_raw_parts(self.0.as_ptr(), POOLED_LEN) }
    }
}

impl AsMut<[u8]> for Mapping {
    fn as_mut(&mut self) -> &mut [u8] {
        // SAFETY: The bytes are initialized, and `self` is borrowed exclusively.
        unsafe { slice::from_raw_parts_mut(self.0.as_ptr(), POOLED_LEN) }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        let start = self.0.as_ptr().cast();
        // Linux frees a part of a huge page only once memory is short. This advice splits the page first, so that it is freed now.
        // SAFETY: These pages belong to `self` alone, and the advice changes none of their bytes.
        _ = unsafe { madvise(start, mapping_len(), Advice::LinuxCold) };
        // SAFETY: These pages belong to `self` alone, and nothing borrows it.
        _ = unsafe { munmap(start, mapping_len()) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mapping_keeps_its_bytes_when_its_neighbours_are_unmapped() {
        let filled = |byte: u8| {
            let mut mapping = Mapping::new().unwrap();
            mapping.as_mut().fill(byte);
            (byte, mapping)
        };
        let mut mappings: Vec<_> = (0..=MAPPINGS as u8).map(filled).collect();
        mappings.retain(|(byte, _)| byte % 2 == 0);
        for (byte, mapping) in &mappings {
            assert!(mapping.as_ref() == vec![*byte; POOLED_LEN], "mapping {byte}");
        }
    }
}
