//! The port to the host's kernel: a TAP interface with segmentation offload, and one queue for each worker.
//!
//! The kernel hands over up to 64 KiB of TCP or UDP with one system call, and the worker cuts them into frames. DPDK's `net_tap` takes
//! a system call and a signal for each frame. In the other direction, the worker joins the TCP segments of a burst.
//!
//! With a VLAN, the TAP is an access port: the kernel gets only the frames of that VLAN, and never sees the tag.

use std::fs::File;
use std::io::{IoSlice, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, RawFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use fabric_dataplane::io::{BURST, PacketBuf as _, Packets, PortId};
use fabric_dataplane::packet::offload::{Coalesced, Offloaded};
use fabric_dataplane::packet::{MacAddr, ethernet};
use fabric_dataplane::time::Nanos;
use nix::libc;

use crate::interface::{Interface, Request};
use crate::mbuf::Mbuf;
use crate::mempool::Mempool;
use crate::port::{PortInfo, PortProblem, PortStatistics};
use crate::ports::PortsConfig;
use crate::spec::PortSpec;
use crate::worker_io::Counter;

/// The size of the read buffer: a packet of 64 KiB from segmentation offload, and its headers.
const BUFFER_BYTES: usize = 65_536 + 256;
/// The longest time between two reads of a silent TAP. Each read is a system call, which would slow down the other ports.
const LONGEST_PAUSE: Duration = Duration::from_micros(50);
/// The pause between two reads is the time since the last packet, divided by this.
const SILENCE_PER_PAUSE: u64 = 8;

/// An open TAP interface. The kernel removes it when this is dropped.
#[derive(Debug)]
pub(crate) struct Tap {
    pub(crate) info: PortInfo,
    interface: Interface,
    vlan: Option<u16>,
    queues: Vec<(File, Counters)>,
}

/// The counters of one queue, on cache lines of their own.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Counters {
    rx_packets: Counter,
    rx_bytes: Counter,
    rx_errors: Counter,
    rx_no_mbuf: Counter,
    rx_too_long: Counter,
    tx_packets: Counter,
    tx_bytes: Counter,
    tx_errors: Counter,
}

impl Tap {
    /// Creates the interface. It is down, and has no IP address.
    pub(crate) fn open(spec: &PortSpec, config: &PortsConfig) -> Result<Self, PortProblem> {
        let name = spec.interface().unwrap_or_default();
        let failed = |error: io::Error| PortProblem::NoTap(error.to_string());
        let mac = spec.argument("mac").unwrap_or_default().parse::<MacAddr>();
        let mac = mac.map_err(|error| PortProblem::NoTap(error.to_string()))?;
        let vlan = spec
            .argument("vlan")
            .map(str::parse::<u16>)
            .transpose()
            .map_err(|error| PortProblem::NoTap(error.to_string()))?;
        let queues = (0..config.workers).map(|_| Ok((open_queue(name, mac)?, Counters::default())));
        let queues = queues.collect::<io::Result<_>>().map_err(failed)?;
        let interface = Interface::find(name).map_err(failed)?;
        crate::egress::remove_stale_filter(name);
        let (name, mtu) = (spec.name().to_owned(), config.mtu.unwrap_or(crate::device::DEFAULT_MTU));
        Ok(Self {
            info: PortInfo {
                name,
                mac: mac.0,
                mtu,
                lowered_from_mtu: None,
                queues: config.workers,
                promiscuous: true,
            },
            interface,
            vlan,
            queues,
        })
    }

    pub(crate) fn is_up(&self) -> bool {
        self.interface.is_up()
    }

    /// Returns whether somebody has deleted the interface.
    pub(crate) fn is_lost(&self) -> bool {
        // SAFETY: this call writes an `ifreq`, and follows no pointer in it.
        self.queues.iter().any(|(file, _)| unsafe { Request::new("").send(file, libc::TUNGETIFF) }.is_err())
    }

    pub(crate) fn statistics(&self) -> PortStatistics {
        let sum =
            |of: fn(&Counters) -> &Counter| self.queues.iter().map(|(_, counters)| of(counters).read()).sum();
        PortStatistics {
            rx_packets: sum(|counters| &counters.rx_packets),
            rx_bytes: sum(|counters| &counters.rx_bytes),
            rx_errors: sum(|counters| &counters.rx_errors),
            rx_no_mbuf: sum(|counters| &counters.rx_no_mbuf),
            rx_too_long: sum(|counters| &counters.rx_too_long),
            tx_packets: sum(|counters| &counters.tx_packets),
            tx_bytes: sum(|counters| &counters.tx_bytes),
            tx_errors: sum(|counters| &counters.tx_errors),
            ..PortStatistics::default()
        }
    }
}

fn open_queue(name: &str, mac: MacAddr) -> io::Result<File> {
    let file = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/net/tun")?;
    let mut request = Request::new(name);
    let flags = libc::IFF_TAP | libc::IFF_NO_PI | libc::IFF_VNET_HDR | libc::IFF_MULTI_QUEUE;
    request.0.ifr_ifru.ifru_flags = flags as libc::c_short;
    // SAFETY: this call follows no pointer in the request.
    unsafe { request.send(&file, libc::TUNSETIFF) }?;
    // The address is set at once, before udev would give the interface one of its own.
    let mut address = libc::sockaddr { sa_family: libc::ARPHRD_ETHER, sa_data: [0; 14] };
    address.sa_data[..6].copy_from_slice(&mac.0.map(|byte| byte as libc::c_char));
    request.0.ifr_ifru.ifru_hwaddr = address;
    // SAFETY: as above.
    unsafe { request.send(&file, libc::SIOCSIFHWADDR as _) }?;
    // SAFETY: the argument of this call is a number.
    let offload =
        |kinds| unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETOFFLOAD, libc::c_ulong::from(kinds)) };
    let tcp: libc::c_uint = libc::TUN_F_CSUM | libc::TUN_F_TSO4 | libc::TUN_F_TSO6;
    // Linux before 6.2 has no offload for UDP.
    if offload(tcp | libc::TUN_F_USO4 | libc::TUN_F_USO6) < 0 && offload(tcp) < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(file)
}

/// One worker's queue of a TAP.
pub(crate) struct TapQueue {
    tap: Arc<Tap>,
    queue: usize,
    buffer: Box<[u8]>,
    /// The length of the packet in `buffer`, and its next frame, if a burst had no room for all frames.
    unfinished: Option<(usize, usize)>,
    last_packet: Nanos,
    next_read: Nanos,
}

impl TapQueue {
    pub(crate) fn new(tap: Arc<Tap>, queue: u16) -> Self {
        let buffer = vec![0; BUFFER_BYTES].into();
        Self {
            tap,
            queue: queue.into(),
            buffer,
            unfinished: None,
            last_packet: Nanos(0),
            next_read: Nanos(0),
        }
    }

    /// Returns the open file, which tells of packets.
    pub(crate) fn file(&self) -> RawFd {
        self.tap.queues[self.queue].0.as_raw_fd()
    }

    /// Ends the pause between two reads.
    pub(crate) fn expect_packets(&mut self) {
        self.next_read = Nanos(0);
    }

    #[inline]
    pub(crate) fn receive(&mut self, port: PortId, pool: Mempool, now: Nanos, into: &mut Packets<Mbuf>) {
        if now >= self.next_read {
            self.read(port, pool, now, into);
        }
    }

    fn read(&mut self, port: PortId, pool: Mempool, now: Nanos, into: &mut Packets<Mbuf>) {
        let (mut file, counters) = (&self.tap.queues[self.queue].0, &self.tap.queues[self.queue].1);
        for _ in 0..BURST {
            let next = self.unfinished.take().or_else(|| Some((file.read(&mut self.buffer).ok()?, 0)));
            let Some((len, first)) = next else {
                let pause =
                    Duration::from_nanos(now.0.saturating_sub(self.last_packet.0) / SILENCE_PER_PAUSE);
                self.next_read = now + pause.min(LONGEST_PAUSE);
                return;
            };
            self.last_packet = now;
            let Some(packet) = self.buffer.get(..len).and_then(Offloaded::parse) else {
                counters.rx_errors.add(1);
                continue;
            };
            let end = packet.frames().min(first + into.remaining_capacity());
            into.extend(
                (first..end).filter_map(|index| cut(&packet, index, self.tap.vlan, port, pool, counters)),
            );
            self.unfinished = (end < packet.frames()).then_some((len, end));
            if into.is_full() {
                return;
            }
        }
    }

    /// Hands the packets to the kernel, and frees them. Returns how many it did not take.
    pub(crate) fn transmit(&mut self, now: Nanos, packets: &mut Packets<Mbuf>) -> usize {
        let (mut file, counters) = (&self.tap.queues[self.queue].0, &self.tap.queues[self.queue].1);
        let (mut rest, mut refused) = (&packets[..], 0);
        while let [first, following @ ..] = rest {
            let Some(packet) =
                Coalesced::new(first.bytes(), following.iter().map(Mbuf::bytes), self.tap.vlan)
            else {
                rest = following;
                continue;
            };
            let (frames, mut slices) = (&rest[..packet.frames], [IoSlice::new(&packet.headers); BURST + 1]);
            for (slice, frame) in slices[1..].iter_mut().zip(frames) {
                *slice = IoSlice::new(&frame.bytes()[packet.payload..]);
            }
            if file.write_vectored(&slices[..=frames.len()]).is_ok() {
                counters.tx_packets.add(frames.len() as u64);
                counters.tx_bytes.add(frames.iter().map(|frame| frame.bytes().len() as u64).sum());
            } else {
                counters.tx_errors.add(frames.len() as u64);
                refused += frames.len();
            }
            rest = &rest[frames.len()..];
        }
        packets.clear();
        // The kernel often answers at once.
        (self.last_packet, self.next_read) = (now, now);
        refused
    }
}

/// Returns one frame of a packet, or counts why it is lost.
fn cut(
    packet: &Offloaded<'_>,
    index: usize,
    vlan: Option<u16>,
    port: PortId,
    pool: Mempool,
    counters: &Counters,
) -> Option<Mbuf> {
    let Some(mut frame) = pool.allocate() else {
        counters.rx_no_mbuf.add(1);
        return None;
    };
    let tag_len = vlan.map_or(0, |_| ethernet::TAG_LEN);
    let len = tag_len + packet.frame_len(index);
    frame.set_len(len).inspect_err(|_| counters.rx_too_long.add(1)).ok()?;
    packet.write(index, &mut frame.bytes_mut()[tag_len..]);
    if let Some(vlan) = vlan {
        ethernet::insert_tag(frame.bytes_mut(), vlan);
    }
    frame.set_ingress(port);
    counters.rx_packets.add(1);
    counters.rx_bytes.add(len as u64);
    Some(frame)
}

impl fmt::Debug for TapQueue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TapQueue").field("queue", &self.queue).finish_non_exhaustive()
    }
}
