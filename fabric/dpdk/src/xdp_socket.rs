//! Frees what `net_af_xdp` leaks when a port closes: the packet buffers in its rings, and its sockets.
//!
//! This is sound only after the kernel has unbound a socket, because its interface was deleted or moved. The kernel then uses the
//! rings no more. DPDK does not show the rings, so they are found among the mappings of the process. The kernel's
//! `Documentation/networking/af_xdp.rst` describes them.

use std::collections::BTreeSet;
use std::fs;
use std::os::fd::RawFd;
use std::ptr;

use fabric_dpdk_sys as sys;
use nix::errno::Errno;
use nix::libc;

use crate::events::option;
use crate::mempool::Mempool;

/// An XDP socket without an interface.
pub(crate) struct UnboundSocket {
    fd: RawFd,
    /// Its name in `/proc`, such as `socket:[1234]`.
    name: String,
}

/// Memory that the process shares with a socket.
struct Mapping {
    start: *mut u8,
    len: usize,
    /// Tells which ring it is.
    offset: u64,
}

/// The indexes of a ring, and the buffer's address in each of its entries.
struct Ring {
    producer: u32,
    consumer: u32,
    addresses: Vec<u64>,
}

impl UnboundSocket {
    /// Returns `None` if the XDP socket `fd` still has its interface.
    pub(crate) fn new(fd: RawFd) -> Option<Self> {
        // SAFETY: no bytes are sent, so the pointer is not read.
        let sent = Errno::result(unsafe { libc::send(fd, ptr::null(), 0, libc::MSG_DONTWAIT) });
        Some(Self { fd, name: name(fd).filter(|_| sent == Err(Errno::ENXIO))? })
    }

    /// Returns the buffers in the rings to `pool`.
    ///
    /// # Safety
    /// The socket is one of a port with this pool, and has a UMEM of its own. The port is not closed yet, and nobody polls it again.
    /// This is called once.
    pub(crate) unsafe fn free_buffers(&self, pool: Mempool) {
        for address in self.buffers().unwrap_or_default() {
            // SAFETY: the rings own the buffer, nobody reads them again, and a set has no address twice.
            unsafe { sys::fabric_xdp_free_buffer(pool.as_ptr(), address) };
        }
    }

    /// Unmaps and closes what the driver has left of the socket.
    ///
    /// # Safety
    /// The port is closed.
    pub(crate) unsafe fn close(self) {
        for mapping in mappings(&self.name) {
            // SAFETY: only the closed port has used this memory.
            unsafe { libc::munmap(mapping.start.cast(), mapping.len) };
        }
        if name(self.fd) == Some(self.name) {
            // SAFETY: the number is still that of the socket, which only the closed port has used.
            unsafe { libc::close(self.fd) };
        }
    }

    /// Returns the offsets in the UMEM of the buffers that the rings own.
    fn buffers(&self) -> Option<BTreeSet<u64>> {
        // SAFETY: all three have only integers.
        let (layout, statistics, memory): (libc::xdp_mmap_offsets, libc::xdp_statistics, [u32; 3]) = unsafe {
            (
                option(self.fd, libc::SOL_XDP, libc::XDP_MMAP_OFFSETS)?,
                option(self.fd, libc::SOL_XDP, libc::XDP_STATISTICS)?,
                option(self.fd, libc::SOL_SOCKET, libc::SO_MEMINFO)?,
            )
        };
        let mappings = mappings(&self.name);
        let ring = |offset: u64, layout, entry_len| {
            Ring::read(mappings.iter().find(|mapping| mapping.offset == offset)?, layout, entry_len)
        };
        let (address_len, descriptor_len) = (size_of::<u64>(), size_of::<libc::xdp_desc>());
        let fill = ring(libc::XDP_UMEM_PGOFF_FILL_RING, layout.fr, address_len)?;
        let completion = ring(libc::XDP_UMEM_PGOFF_COMPLETION_RING, layout.cr, address_len)?;
        let receive = ring(libc::XDP_PGOFF_RX_RING as u64, layout.rx, descriptor_len)?;
        let transmit = ring(libc::XDP_PGOFF_TX_RING as u64, layout.tx, descriptor_len)?;
        // After a failed send, the consumer's index of the transmit ring lags, and buffers behind it may have been freed already.
        // Counts the TX descriptors that the kernel has consumed: the completed and the invalid ones. Exact only if no packet is in flight.
        let taken = completion.producer.wrapping_add(statistics.tx_invalid_descs as u32);
        let is_in_flight = memory[libc::SK_MEMINFO_WMEM_ALLOC as usize] > 0;
        let unsent = if is_in_flight { 0 } else { transmit.producer.wrapping_sub(taken).min(transmit.len()) };
        let waiting = [&fill, &receive, &completion].into_iter().flat_map(|ring| ring.newest(ring.len()));
        Some(waiting.chain(transmit.newest(unsent)).collect())
    }
}

/// Returns the number of frames that have found the receive ring of a socket full, or `None` if `fd` is no XDP socket.
pub(crate) fn ring_overflows(fd: RawFd) -> Option<u64> {
    // SAFETY: the struct has only integers.
    let statistics: libc::xdp_statistics = unsafe { option(fd, libc::SOL_XDP, libc::XDP_STATISTICS) }?;
    Some(statistics.rx_ring_full)
}

/// Returns the address of the flags of an XDP socket's transmit ring. It is valid while the socket's port is open.
pub(crate) fn transmit_flags(fd: RawFd) -> Option<*mut u32> {
    // SAFETY: the struct has only integers.
    let layout: libc::xdp_mmap_offsets = unsafe { option(fd, libc::SOL_XDP, libc::XDP_MMAP_OFFSETS) }?;
    let mappings = mappings(&name(fd)?);
    let ring = mappings.iter().find(|mapping| mapping.offset == libc::XDP_PGOFF_TX_RING as u64)?;
    Some(ring.start.wrapping_add(layout.tx.flags as usize).cast())
}

/// Returns the memory that the process shares with the socket of this name.
fn mappings(socket: &str) -> Vec<Mapping> {
    let mapping = |line: &str| {
        let [range, _, offset, _, _, name] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            return None;
        };
        let (start, end) = range.split_once('-').filter(|_| name == socket)?;
        let [start, end, offset] = [start, end, offset].map(|text| u64::from_str_radix(text, 16).ok());
        let len = end?.checked_sub(start?)? as usize;
        Some(Mapping { start: ptr::with_exposed_provenance_mut(start? as usize), len, offset: offset? })
    };
    let maps = fs::read("/proc/self/maps").unwrap_or_default();
    String::from_utf8_lossy(&maps).lines().filter_map(mapping).collect()
}

impl Ring {
    fn read(mapping: &Mapping, layout: libc::xdp_ring_offset, entry_len: usize) -> Option<Self> {
        // The number of entries is a power of two. The driver's rings are longer than a page, so the rest of the last page does not
        // double it.
        let first = layout.desc as usize;
        let entries = 1 << (mapping.len.checked_sub(first)? / entry_len).checked_ilog2()?;
        // SAFETY: the ring is mapped while the port is open. The kernel has named the offsets, which are aligned, and the entries end
        // inside the mapping. Each entry begins with an address.
        unsafe {
            let index = |offset: u64| mapping.start.add(offset as usize).cast::<u32>().read_volatile();
            let (producer, consumer) = (index(layout.producer), index(layout.consumer));
            let address =
                |entry: usize| mapping.start.add(first + entry * entry_len).cast::<u64>().read_volatile();
            // The upper bits are the offset of the packet in its buffer.
            let addresses =
                (0..entries).map(|entry| address(entry) & libc::XSK_UNALIGNED_BUF_ADDR_MASK).collect();
            Some(Self { producer, consumer, addresses }).filter(|ring| ring.len() as usize <= entries)
        }
    }

    /// Returns the number of entries that wait for the consumer.
    fn len(&self) -> u32 {
        self.producer.wrapping_sub(self.consumer)
    }

    /// Returns the addresses in the last `count` entries that were produced.
    fn newest(&self, count: u32) -> impl Iterator<Item = u64> {
        (1..=count).map(|age| self.addresses[self.producer.wrapping_sub(age) as usize % self.addresses.len()])
    }
}

fn name(fd: RawFd) -> Option<String> {
    fs::read_link(format!("/proc/self/fd/{fd}")).ok()?.into_os_string().into_string().ok()
}
