//! The loaded programs and their memory. `program/maps.h` has the layout.

use std::fs::File;
use std::io;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aya::maps::Map;
use aya::programs::{SchedClassifier, Xdp};
use aya::{Ebpf, EbpfLoader};
use memcached_bridge::offers::{GUARDS, HIT_COUNTERS, Offers, SLOTS, Scope, Words};
use vm_memory::{FileOffset, MmapRegion, VolatileMemory as _};

use crate::Error;
use crate::bypass::Segments;
use crate::table::Table;

const OBJECT: &[u8] = aya::include_bytes_aligned!(concat!(env!("OUT_DIR"), "/tcp.o"));
pub(crate) const INGRESS: &str = "smartswitch_in";
pub(crate) const EGRESS: &str = "smartswitch_out";
const XDP: &str = "smartswitch_xdp";

/// Connections that are tracked at most. The node answers further ones itself.
pub(crate) const CONNECTIONS: usize = 16_384;
/// Words of a seat, and of a processor's events: one cache line.
const LINE: usize = 8;

/// Names and meanings of the programs' counters, in the order of `enum event`.
pub const EVENTS: [(&str, &str); 6] = [
    ("answered_xdp", "Requests over TCP that the kernel answered in the driver."),
    ("answered_tc", "Requests over TCP that the kernel answered at the TC hook."),
    ("repeated", "Replies that the kernel sent again, because the client repeated its request."),
    ("old_data", "Needless retransmissions of a socket while a reply of the kernel was under way."),
    ("drop_locked", "Segments dropped because another CPU held their connection's lock for too long."),
    ("drop_no_buffer", "Segments that were dropped, because they could not be rewritten."),
];

/// The programs. Dropping them detaches them.
pub(crate) struct Programs(Ebpf);

/// The memory that the node shares with the programs.
#[derive(Debug)]
pub(crate) struct Memory {
    pub(crate) offers: Arc<Offers>,
    seats: Mapped,
    events: Mapped,
    processors: usize,
}

#[derive(Debug)]
struct Mapped(MmapRegion);

impl Words for Mapped {
    fn word(&self, index: usize) -> &AtomicU64 {
        self.0
            .get_atomic_ref(index * size_of::<u64>())
            .expect("indexes are below the sizes that the maps were made with")
    }
}

impl Programs {
    /// Makes the maps and loads the programs.
    pub(crate) fn load() -> Result<(Self, Memory, Table), Error> {
        let processors = aya::util::nr_cpus().map_err(|(_, error)| error)?.get() as usize;
        let mut loader = EbpfLoader::new();
        for (map, entries) in [
            ("slots", SLOTS),
            ("seats", CONNECTIONS),
            ("guards", GUARDS),
            ("hits", processors * HIT_COUNTERS),
            ("events", processors * LINE),
        ] {
            loader.map_max_entries(map, entries as u32);
        }
        let mut programs = Self(loader.load(OBJECT)?);
        programs.classifier(INGRESS)?.load()?;
        programs.classifier(EGRESS)?.load()?;
        programs.xdp()?.load()?;
        let words = |name| programs.map(name).map(Box::new);
        let offers = Offers::new(words("slots")?, words("guards")?, words("hits")?, processors);
        let memory =
            Memory { offers, seats: programs.map("seats")?, events: programs.map("events")?, processors };
        let mut take = |name| programs.0.take_map(name).ok_or(Error::Missing(name));
        let table = Table::new(take("connections")?.try_into()?, take("ports")?.try_into()?);
        Ok((programs, memory, table))
    }

    pub(crate) fn classifier(&mut self, name: &'static str) -> Result<&mut SchedClassifier, Error> {
        Ok(self.0.program_mut(name).ok_or(Error::Missing(name))?.try_into()?)
    }

    /// Returns the kernel's ids of both TC programs.
    pub(crate) fn classifier_ids(&mut self) -> Result<[u32; 2], Error> {
        Ok([self.classifier(INGRESS)?.info()?.id(), self.classifier(EGRESS)?.info()?.id()])
    }

    pub(crate) fn xdp(&mut self) -> Result<&mut Xdp, Error> {
        Ok(self.0.program_mut(XDP).ok_or(Error::Missing(XDP))?.try_into()?)
    }

    fn map(&self, name: &'static str) -> Result<Mapped, Error> {
        let Some(Map::Array(array)) = self.0.map(name) else { return Err(Error::Missing(name)) };
        let info = array.info()?;
        let file = FileOffset::new(File::from(array.fd().as_fd().try_clone_to_owned()?), 0);
        let region = MmapRegion::from_file(file, info.max_entries() as usize * info.value_size() as usize);
        Ok(Mapped(region.map_err(io::Error::other)?))
    }
}

impl Memory {
    /// Says that the node owes a client nothing when its socket has received and sent so many bytes.
    pub(crate) fn set_idle(&self, seat: usize, received: u32, sent: u32, scope: Scope) {
        self.seats.word(seat * LINE + 1).store(scope.0, Ordering::Release);
        self.seats.word(seat * LINE).store(u64::from(sent) << 32 | u64::from(received), Ordering::Release);
    }

    /// Ends the answers for a client.
    pub(crate) fn clear(&self, seat: usize) {
        self.set_idle(seat, 0, 0, Scope(0));
    }

    /// Returns the eBPF programs' counters of TCP segments for one connection. `seat` is its slot in the BPF map.
    pub(crate) fn segments(&self, seat: usize) -> Segments {
        [2, 3].map(|word| self.seats.word(seat * LINE + word).load(Ordering::Relaxed) as u32)
    }

    /// Returns the counts of the [`EVENTS`].
    pub(crate) fn events(&self) -> [u64; EVENTS.len()] {
        let of = |processor, event| self.events.word(processor * LINE + event).load(Ordering::Relaxed);
        std::array::from_fn(|event| (0..self.processors).map(|processor| of(processor, event)).sum())
    }
}
