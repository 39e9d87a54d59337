//! The packet buffers in the rings of an XDP socket.
//!
//! `net_af_xdp` does not free them when it closes a port: 2048 or more for each queue. A port that is opened again a few times would
//! empty the pool. DPDK does not show the rings, so they are found among the memory mappings of the process.

use std::collections::BTreeSet;
use std::fs;
use std::os::fd::RawFd;
use std::ptr::{self, NonNull};

use fabric_dpdk_sys as sys;
use nix::libc;

use crate::mempool::Mempool;

/// The bits of a ring's entry that name a buffer. The others are an offset in it.
const ADDRESS_BITS: u64 = (1 << 48) - 1;

/// Buffers that a closing port has. They return to their pool when this is dropped, which must be after the port is closed.
pub(crate) struct Leftovers(Vec<NonNull<sys::rte_mbuf>>);

impl Leftovers {
    /// Finds the buffers in the rings of `sockets`.
    ///
    /// # Safety
    /// The sockets are open, and are those of a port of `net_af_xdp` with this pool. Nobody polls the port any more.
    pub(crate) unsafe fn find(pool: Mempool, sockets: impl Iterator<Item = RawFd>) -> Self {
        let maps = fs::read_to_string("/proc/self/maps").unwrap_or_default();
        let rings = sockets.filter_map(|socket| rings(socket, &maps)).flatten();
        // The kernel may move a buffer from one ring to another meanwhile. The set has it once.
        // SAFETY: the driver unmaps the rings only when the port is closed.
        let addresses: BTreeSet<u64> = rings.flat_map(|ring| unsafe { ring.addresses() }).collect();
        // SAFETY: pools are never freed. The shim checks the address, and nobody but the driver has the buffer.
        let hold = |address| NonNull::new(unsafe { sys::fabric_mbuf_hold(pool.as_ptr(), address) });
        Self(addresses.into_iter().filter_map(hold).collect())
    }
}

impl Drop for Leftovers {
    fn drop(&mut self) {
        // SAFETY: each buffer is held once, and its port is closed.
        self.0.iter().for_each(|buffer| unsafe { sys::fabric_mbuf_release(buffer.as_ptr()) });
    }
}

/// A ring that the process shares with the kernel.
struct Ring {
    start: usize,
    len: usize,
    layout: libc::xdp_ring_offset,
    entry_bytes: usize,
}

/// Returns the rings of a socket. `maps` is the text of `/proc/self/maps`.
fn rings(socket: RawFd, maps: &str) -> Option<Vec<Ring>> {
    let name = fs::read_link(format!("/proc/self/fd/{socket}")).ok()?;
    // SAFETY: the struct has only integers.
    let layouts: libc::xdp_mmap_offsets =
        unsafe { crate::events::option(socket, libc::SOL_XDP, libc::XDP_MMAP_OFFSETS) }?;
    let ring = |line: &str| {
        let [range, _, offset, _, _, file] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            return None;
        };
        let hexadecimal = |text| u64::from_str_radix(text, 16).ok();
        let (start, end) = range.split_once('-').filter(|_| name.as_os_str() == file)?;
        let (start, end) = (hexadecimal(start)? as usize, hexadecimal(end)? as usize);
        // The offsets `XDP_PGOFF_*` and `XDP_UMEM_PGOFF_*` of `linux/if_xdp.h`.
        let (layout, entry_bytes) = match hexadecimal(offset)? {
            0 => (layouts.rx, size_of::<libc::xdp_desc>()),
            0x8000_0000 => (layouts.tx, size_of::<libc::xdp_desc>()),
            0x1_0000_0000 => (layouts.fr, size_of::<u64>()),
            0x1_8000_0000 => (layouts.cr, size_of::<u64>()),
            _ => return None,
        };
        Some(Ring { start, len: end - start, layout, entry_bytes })
    };
    Some(maps.lines().filter_map(ring).collect())
}

impl Ring {
    /// Returns the addresses in the entries that were produced and not consumed.
    ///
    /// # Safety
    /// The ring is mapped.
    unsafe fn addresses(&self) -> Vec<u64> {
        let at = |offset: u64| ptr::with_exposed_provenance::<u8>(self.start + offset as usize);
        // A ring has a power of two of entries. The rest of its last page is shorter than DPDK's rings.
        let Some(bits) = ((self.len - self.layout.desc as usize) / self.entry_bytes).checked_ilog2() else {
            return Vec::new();
        };
        // SAFETY: the kernel has named these places in the mapping, and aligns them.
        let read_index = |offset| unsafe { at(offset).cast::<u32>().read_volatile() };
        let first = read_index(self.layout.consumer);
        let count = read_index(self.layout.producer).wrapping_sub(first).min(1 << bits);
        std::sync::atomic::fence(std::sync::atomic::Ordering::Acquire);
        let address = |number: u32| {
            let index = u64::from(first.wrapping_add(number) % (1 << bits));
            // SAFETY: the entry is inside the mapping. Each kind of entry begins with an aligned address.
            unsafe { at(self.layout.desc + index * self.entry_bytes as u64).cast::<u64>().read_volatile() }
        };
        (0..count).map(|number| address(number) & ADDRESS_BITS).collect()
    }
}
