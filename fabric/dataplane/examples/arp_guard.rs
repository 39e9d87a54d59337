//! A packet function that drops floods of ARP. The crate's README says how a node runs it.

use std::time::Duration;

use fabric_dataplane::function::{PacketFunction, Verdict};
use fabric_dataplane::io::PacketBuf;
use fabric_dataplane::packet::ethernet::{EtherType, Ethernet};
use fabric_dataplane::time::Nanos;

/// ARP packets that a worker takes from one port in a second.
pub const PER_SECOND: u32 = 100;
/// Ports with a limit of their own. Further ports share these limits.
const PORTS: usize = 32;

fabric_dataplane::counters! {
    /// Counters of the guard on one worker.
    pub struct ArpCounters {
        /// ARP packets within the limit of their port.
        passed,
        /// ARP packets beyond the limit of their port.
        dropped,
    }
}

/// The guard of one worker.
#[derive(Clone, Default)]
pub struct ArpGuard {
    second_ends: Nanos,
    seen: [u32; PORTS],
}

impl PacketFunction for ArpGuard {
    const NAME: &'static str = "arp_guard";
    type Counters = ArpCounters;

    fn decide(&mut self, packet: &mut impl PacketBuf, now: Nanos, counters: &mut ArpCounters) -> Verdict {
        if !Ethernet::parse(packet.bytes()).is_ok_and(|header| header.ethertype == EtherType::ARP) {
            return Verdict::Pass;
        }
        if now >= self.second_ends {
            *self = Self { second_ends: now + Duration::from_secs(1), seen: [0; PORTS] };
        }
        let seen = &mut self.seen[usize::from(packet.ingress().0) % PORTS];
        if *seen == PER_SECOND {
            counters.dropped += 1;
            return Verdict::Drop;
        }
        *seen += 1;
        counters.passed += 1;
        Verdict::Pass
    }
}
