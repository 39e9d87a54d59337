//! One worker's queues of all ports.

use crate::congestion::CopySocket;
use crate::device::Device;
use crate::events::Events;
use crate::guest::Guest;
use crate::layout::LONGEST_ETHERNET_HEADER;
use crate::mbuf::Mbuf;
use crate::mempool::Mempool;
use crate::tap::TapQueue;
use fabric_dataplane::io::{PacketBuf as _, PacketIo, Packets, PortId};
use fabric_dataplane::packet::offload::{Found, finish_checksum};
use fabric_dataplane::time::Nanos;
use fabric_dpdk_sys as sys;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering, fence};
use std::sync::mpsc::Receiver;
use std::{io, mem};

/// A counter with one writer, which anyone may read.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, count: u64) {
        self.0.store(self.0.load(Ordering::Relaxed) + count, Ordering::Relaxed);
    }

    pub(crate) fn read(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// What one worker dropped at one port. On cache lines of its own, two because processors fetch them in pairs.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct Drops {
    pub(crate) too_long: Counter,
    pub(crate) refused: Counter,
    pub(crate) foreign: Counter,
}

/// A worker's way to one port.
#[derive(Debug)]
pub(crate) struct Lane {
    pub(crate) queue: Queue,
    /// Whether the port is an interface of the kernel. Its queue then tells of packets once the port is open.
    pub(crate) is_kernel_interface: bool,
    pub(crate) drops: Arc<Drops>,
    /// Whether frames wait in the transmit ring of an XDP socket, because its link was busy. Each round then flushes the socket.
    pub(crate) has_backlog: bool,
}

/// A worker's queue of a port. It keeps the port open.
#[derive(Debug)]
pub(crate) enum Queue {
    Dpdk(Arc<Device>),
    Host(TapQueue),
    Closed,
}

impl Queue {
    /// Returns the open files that tell of packets.
    fn files(&self, number: u16) -> impl Iterator<Item = RawFd> {
        let (of_device, of_tap) = match self {
            Self::Dpdk(device) => (device.files(number), None),
            Self::Host(tap) => (&[][..], Some(tap.file())),
            Self::Closed => (&[][..], None),
        };
        of_device.iter().copied().chain(of_tap)
    }
}

/// One worker's queue of each port. It can move to the worker's thread, and be used by one thread at a time.
///
/// Made by [`Ports::open`](crate::Ports::open).
#[derive(Debug)]
pub struct WorkerIo {
    lanes: Vec<Lane>,
    /// The queues of ports that were closed or opened again.
    changes: Receiver<(PortId, Queue)>,
    queue: u16,
    pool: Mempool,
    now: Nanos,
}

impl WorkerIo {
    /// The caller sees to it that each `queue` of a device has one `WorkerIo`.
    pub(crate) fn new(
        lanes: Vec<Lane>,
        changes: Receiver<(PortId, Queue)>,
        queue: u16,
        pool: Mempool,
    ) -> Self {
        Self { lanes, changes, queue, pool, now: Nanos(0) }
    }

    /// Returns what tells of packets in this worker's queues. `None` if a port cannot tell, and has to be polled.
    ///
    /// # Errors
    /// If the process has too many open files.
    pub fn events(&self) -> io::Result<Option<Events>> {
        let can_tell = |lane: &Lane| match &lane.queue {
            Queue::Closed => lane.is_kernel_interface,
            queue => queue.files(self.queue).next().is_some(),
        };
        if !self.lanes.iter().all(can_tell) {
            return Ok(None);
        }
        let events = Events::new()?;
        self.lanes
            .iter()
            .flat_map(|lane| lane.queue.files(self.queue))
            .try_for_each(|file| events.add(file))?;
        Ok(Some(events))
    }

    /// Gives up the queues of ports that are closing, and takes those of ports that were opened again. These then wake `events` too.
    pub fn follow_ports(&mut self, events: Option<&Events>) {
        while let Ok((port, queue)) = self.changes.try_recv() {
            if let Some(events) = events {
                // If this fails, the worker still finds the packets at its next tick.
                queue.files(self.queue).for_each(|file| _ = events.add(file));
            }
            self.lanes[usize::from(port.0)].queue = queue;
        }
    }

    /// Sets the current time before the ports are polled. It limits how often an idle host port is read, which takes a system call.
    #[inline]
    pub fn set_time(&mut self, now: Nanos) {
        self.now = now;
    }

    /// Has the next round read all ports. For a worker that its [`Events`] have woken.
    pub fn expect_packets(&mut self) {
        for lane in &mut self.lanes {
            if let Queue::Host(tap) = &mut lane.queue {
                tap.expect_packets();
            }
        }
    }

    /// Turns on or off the signal with which guests of `net_vhost` ports wake this worker. Each signal costs the guest time.
    /// Returns whether the worker has such ports.
    /// Packets that came earlier wake nobody, so the worker has to look once more before it sleeps.
    pub fn ask_guests_to_notify(&mut self, wanted: bool) -> bool {
        let mut has_guests = false;
        for lane in &self.lanes {
            let Queue::Dpdk(device) = &lane.queue else { continue };
            let Some(guest) = device.guest else { continue };
            // SAFETY: the port is open as long as `self` is.
            unsafe { guest.notify(device.number(), self.queue, wanted) };
            // Either the guest sees the request, or the next look sees its packet.
            fence(Ordering::SeqCst);
            has_guests = true;
        }
        has_guests
    }
}

/// Frees the packets that are of another pool: the port returns what it has sent to its own without a look.
#[cold]
fn drop_foreign(pool: Mempool, drops: &Drops, packets: &mut Packets<Mbuf>) {
    let count = packets.len() as u16;
    // SAFETY: `packets` holds `count` mbufs, and afterwards the same ones in another order.
    let own = unsafe { sys::fabric_partition_by_pool(pool.as_ptr(), packets.as_mut_ptr().cast(), count) };
    packets.truncate(usize::from(own));
    drops.foreign.add(u64::from(count - own));
}

/// Finishes the checksums of the packets from `first` on. Drops those that the driver has cut off, and returns their number.
fn finish(packets: &mut Packets<Mbuf>, first: usize, mtu: u16) -> u64 {
    let (mut index, mut dropped) = (first, 0);
    while let Some(packet) = packets.get_mut(index) {
        let frame = packet.bytes_mut();
        if finish_checksum(frame) == Found::CutOff
            && frame.len() > usize::from(mtu) + usize::from(LONGEST_ETHERNET_HEADER)
        {
            packets.remove(index);
            dropped += 1;
        } else {
            index += 1;
        }
    }
    dropped
}

// What `receive` and `transmit` cast between.
const _: () = assert!(mem::size_of::<Mbuf>() == mem::size_of::<*mut sys::rte_mbuf>());
const _: () = assert!(mem::align_of::<Mbuf>() == mem::align_of::<*mut sys::rte_mbuf>());
const _: () = assert!(fabric_dataplane::io::BURST <= u16::MAX as usize);

impl PacketIo for WorkerIo {
    type Packet = Mbuf;

    #[inline]
    fn ports(&self) -> u16 {
        self.lanes.len() as u16
    }

    fn is_connected(&self, port: PortId) -> bool {
        self.lanes.get(usize::from(port.0)).is_some_and(|lane| match &lane.queue {
            Queue::Dpdk(device) => device.guest.is_none_or(Guest::is_connected),
            Queue::Host(_) => true,
            Queue::Closed => false,
        })
    }

    #[inline]
    fn receive(&mut self, port: PortId, into: &mut Packets<Mbuf>) {
        let Some(lane) = self.lanes.get_mut(usize::from(port.0)) else { return };
        let device = match &mut lane.queue {
            Queue::Dpdk(device) => device,
            Queue::Host(tap) => return tap.receive(port, self.pool, self.now, into),
            Queue::Closed => return,
        };
        if device.is_bond() || lane.has_backlog {
            // Only during a transmit does a bond send its LACPDUs, and does `net_af_xdp` free the frames that have been sent.
            // SAFETY: the port is open as long as `self` is, and the queue is only ours. No packet is read.
            unsafe { sys::fabric_offer(device.number(), self.queue, into.as_mut_ptr().cast(), 0) };
            lane.has_backlog = device.copy_socket(self.queue).is_some_and(CopySocket::flush);
        }
        let (len, room) = (into.len(), into.remaining_capacity() as u16);
        if room == 0 {
            return;
        }
        let mut too_long = 0;
        // SAFETY: the port is open as long as `self` is, and the queue is only ours. `into` has room for `room` pointers
        // behind its `len`. The first `received` of them are then single-segment mbufs that DPDK handed over, each of a pool
        // that is never freed.
        unsafe {
            let free = into.as_mut_ptr().add(len).cast();
            let received =
                sys::fabric_receive(device.number(), self.queue, port.0, free, room, &mut too_long);
            into.set_len(len + usize::from(received));
        }
        if device.is_unfinished && into.len() > len {
            too_long += finish(into, len, device.info().mtu);
        }
        if too_long > 0 {
            lane.drops.too_long.add(too_long);
        }
    }

    #[inline]
    fn transmit(&mut self, port: PortId, packets: &mut Packets<Mbuf>) -> usize {
        let given = packets.len();
        let Some(lane) = self.lanes.get_mut(usize::from(port.0)) else {
            packets.clear();
            return given;
        };
        let device = match &mut lane.queue {
            Queue::Dpdk(device) if !device.would_wait(self.queue) => device,
            Queue::Host(tap) => return tap.transmit(self.now, packets),
            Queue::Dpdk(_) | Queue::Closed => {
                lane.drops.refused.add(given as u64);
                packets.clear();
                return given;
            }
        };
        if !Mempool::is_only_one() {
            drop_foreign(self.pool, &lane.drops, packets);
        }
        let own = packets.len();
        if own == 0 {
            return given;
        }
        // SAFETY: the port is open as long as `self` is, and the queue is only ours. The vector gives its mbufs up before they
        // are DPDK's, which sends or frees every one.
        let refused = unsafe {
            packets.set_len(0);
            let packets = packets.as_mut_ptr().cast();
            match device.guest {
                Some(guest) => guest.transmit(device.number(), self.queue, packets, own as u16),
                None => sys::fabric_transmit(device.number(), self.queue, packets, own as u16),
            }
        };
        lane.has_backlog = device.copy_socket(self.queue).is_some_and(CopySocket::flush);
        if refused > 0 {
            lane.drops.refused.add(u64::from(refused));
        }
        given - own + usize::from(refused)
    }

    #[inline]
    fn allocate(&mut self) -> Option<Mbuf> {
        self.pool.allocate()
    }
}
