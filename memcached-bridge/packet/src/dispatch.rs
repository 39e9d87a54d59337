//! All pools of a worker as one network function. It reads a frame's addresses once, and shows the frame only to the pools that it may
//! concern. So other traffic costs the same beside any number of pools.
//!
//! The choice is a filter. It may name a pool too many, which then finds that the frame is not its own. It never omits one.

use std::iter;

use fabric_dataplane::function::{Burst, Context, NetworkFunction, set_bits};
use fabric_dataplane::io::PacketBuf;
use fabric_dataplane::packet::ethernet::Ethernet;
use fabric_dataplane::packet::udp4::Udp4;
use fabric_dataplane::packet::{EtherType, MacAddr, ipv4, tcp};

use crate::MemcachedSwitch;
use crate::embedded::EmbeddedServer;
use crate::pieces::ForeignFragment;

/// The pools of one worker. Those with servers see a burst first, each in its order.
pub struct Pools<P> {
    pools: Vec<MemcachedSwitch<P>>,
    embedded: Vec<EmbeddedServer<P>>,
    filter: Filter,
    /// The sum of the pools' generations when the filter was built.
    generations: u64,
}

impl<P: PacketBuf> Pools<P> {
    /// Returns the function for these pools, which are all of one worker.
    pub fn new(pools: Vec<MemcachedSwitch<P>>, embedded: Vec<EmbeddedServer<P>>) -> Self {
        let mut all = Self { pools, embedded, filter: Filter::new(), generations: 0 };
        all.build_filter();
        all
    }

    fn generations(&self) -> u64 {
        self.pools.iter().map(|pool| pool.generation).sum()
    }

    #[cold]
    fn build_filter(&mut self) {
        self.generations = self.generations();
        self.filter.0.fill(0);
        for (index, pool) in self.pools.iter().enumerate() {
            let servers = pool.servers.configured().iter().map(|server| server.mac.to_u64());
            self.filter.add(index, pool.pool().vip.to_bits(), pool.pool().service_port, servers);
        }
        for (index, server) in (self.pools.len()..).zip(&self.embedded) {
            self.filter.add(index, server.pool().vip.to_bits(), server.pool().service_port, iter::empty());
        }
    }

    /// Returns, for each bit of a [`PoolSet`], the slots of the frames that may concern its pools.
    fn slots_by_pool(&self, burst: &mut Burst<P>) -> [u64; BITS] {
        let count = self.pools.len() + self.embedded.len();
        let mut slots = [0; BITS];
        if count <= 1 {
            // The filter would only read each frame a second time.
            slots[0] = burst.all_slots();
            return slots;
        }
        let existing = !PoolSet::MAX.unbounded_shl(count as u32);
        for slot in 0..burst.len() {
            let Some(packet) = burst.undecided(slot) else { continue };
            for bit in set_bits(self.filter.pools_of(packet.bytes()) & existing) {
                slots[bit] |= 1 << slot;
            }
        }
        slots
    }

    /// Gives the fragments that pool `holder` has released to the pool of their port, or else to the host.
    #[cold]
    fn pass_on_fragments(&mut self, holder: usize, context: &mut dyn Context<P>) {
        let held_at = *self.pools[holder].state.address();
        let mut fragments = std::mem::take(&mut self.pools[holder].foreign);
        for ForeignFragment { port, packet } in fragments.drain(..) {
            let owner = self.pools.iter_mut().find(|pool| {
                let at = pool.state.address();
                (at.vlan, at.vip, at.service_port) == (held_at.vlan, held_at.vip, port)
            });
            match owner {
                Some(pool) => pool.adopt_fragment(packet, context),
                None => context.emit(packet),
            }
        }
        self.pools[holder].foreign = fragments;
    }
}

impl<P: PacketBuf> NetworkFunction<P> for Pools<P> {
    fn process(&mut self, burst: &mut Burst<P>, context: &mut dyn Context<P>) {
        let now = context.now();
        self.pools.iter_mut().for_each(|pool| pool.adopt_servers(now));
        if self.generations != self.generations() {
            self.build_filter();
        }
        let slots = self.slots_by_pool(burst);
        for index in (0..self.pools.len()).filter(|index| slots[index % BITS] != 0) {
            self.pools[index].process_slots(slots[index % BITS], burst, context);
            if !self.pools[index].foreign.is_empty() {
                self.pass_on_fragments(index, context);
            }
        }
        for (index, server) in (self.pools.len()..).zip(&mut self.embedded) {
            server.process_slots(slots[index % BITS], burst, context);
        }
    }

    fn tick(&mut self, context: &mut dyn Context<P>) {
        self.pools.iter_mut().for_each(|pool| pool.tick(context));
        self.embedded.iter_mut().for_each(|server| server.tick(context));
    }

    fn publish(&mut self) {
        self.pools.iter_mut().for_each(NetworkFunction::publish);
        self.embedded.iter_mut().for_each(NetworkFunction::publish);
    }
}

/// A set of pools. Pool `n` has the bit `n % BITS`.
type PoolSet = u64;

const BITS: usize = PoolSet::BITS as usize;
/// Cells of the filter. They take 16 KiB.
const CELLS: usize = 2048;

/// The pools that have a virtual address, a service port, or a server's MAC address, by the hash of that number.
struct Filter(Box<[PoolSet; CELLS]>);

impl Filter {
    fn new() -> Self {
        Self(Box::new([0; CELLS]))
    }

    fn add(&mut self, pool: usize, vip: u32, port: u16, servers: impl Iterator<Item = u64>) {
        for number in servers.chain([vip.into(), port.into()]) {
            self.0[cell(number)] |= 1 << (pool % BITS);
        }
    }

    /// Returns the pools that have one of two numbers.
    #[inline]
    fn either(&self, one: impl Into<u64>, other: impl Into<u64>) -> PoolSet {
        self.0[cell(one.into())] | self.0[cell(other.into())]
    }

    /// Returns the pools that `frame` may concern.
    #[inline]
    fn pools_of(&self, frame: &[u8]) -> PoolSet {
        let Some(udp) = Udp4::parse(frame) else { return self.pools_of_other(frame) };
        let at_port = self.either(udp.src_port, udp.dst_port);
        if at_port == 0 {
            return 0;
        }
        at_port & (self.either(udp.src, udp.dst) | self.with_server(frame))
    }

    /// Returns the pools that a frame may concern which is no plain UDP.
    fn pools_of_other(&self, frame: &[u8]) -> PoolSet {
        let Ok(ethernet) = Ethernet::parse(frame) else { return PoolSet::MAX };
        if ethernet.ethertype == EtherType::ARP {
            return PoolSet::MAX;
        }
        if ethernet.ethertype != EtherType::IPV4 {
            return self.with_server(frame);
        }
        let Some(head) = frame[ethernet.l3_offset..].first_chunk::<{ ipv4::HEADER_LEN + 4 }>() else {
            return PoolSet::MAX;
        };
        let word = |at: usize| u16::from_be_bytes([head[at], head[at + 1]]);
        let address = |at: usize| u32::from(word(at)) << 16 | u32::from(word(at + 2));
        let has_options = head[0] != 0x45;
        let is_fragment = word(6) & 0x3fff != 0;
        let is_plain_tcp = head[9] == tcp::PROTOCOL && !has_options && !is_fragment;
        let at_port = if is_plain_tcp { self.either(word(20), word(22)) } else { PoolSet::MAX };
        self.either(address(12), address(16)) | at_port & self.with_server(frame)
    }

    /// Returns the pools with a server that has sent `frame`, or may get it.
    #[inline]
    fn with_server(&self, frame: &[u8]) -> PoolSet {
        let Some((destination, rest)) = frame.split_first_chunk() else { return 0 };
        let Some(source) = rest.first_chunk() else { return 0 };
        if MacAddr(*destination).is_multicast() {
            return PoolSet::MAX;
        }
        self.either(MacAddr(*destination).to_u64(), MacAddr(*source).to_u64())
    }
}

/// Returns the cell of a number, by Fibonacci hashing.
#[inline]
fn cell(number: u64) -> usize {
    (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - CELLS.ilog2())) as usize
}

#[cfg(test)]
mod tests {
    use fabric_dataplane::packet::Sum;
    use fabric_dataplane::packet::udp4::{Udp4Spec, write_headers};

    use super::*;

    const CLIENT: (u64, u32) = (0x0200_0000_0001, 0x0a00_0001);
    const BYSTANDER: (u64, u32) = (0x0200_0000_0002, 0x0a00_0002);
    const FIRST_SERVER: u64 = 0x0200_0000_0100;
    const FIRST_VIP: u32 = 0x0a00_0064;

    fn frame((mac, address): (u64, u32), port: u16, protocol: u8) -> Vec<u8> {
        let spec = Udp4Spec {
            dst_mac: MacAddr::from_u64(mac),
            src_mac: MacAddr::from_u64(CLIENT.0),
            vlan: 0,
            src: CLIENT.1,
            dst: address,
            src_port: 40_000,
            dst_port: port,
            ttl: 64,
            id: 0,
        };
        let mut frame = vec![0; 62];
        write_headers(&mut frame, &spec, 20, Sum::EMPTY);
        frame[23] = protocol;
        frame
    }

    #[test]
    fn a_frame_is_shown_only_to_the_pool_of_its_address_or_server() {
        let mut filter = Filter::new();
        for pool in 0..8_u8 {
            let server = iter::once(FIRST_SERVER + u64::from(pool));
            filter.add(pool.into(), FIRST_VIP + u32::from(pool), 11_211, server);
        }
        let server = (FIRST_SERVER + 5, BYSTANDER.1);
        for protocol in [17, tcp::PROTOCOL] {
            let pools = |to, port| filter.pools_of(&frame(to, port, protocol));
            assert_eq!(pools(BYSTANDER, 11_211), 0);
            assert_eq!(pools(server, 22), 0);
            assert_eq!(pools(server, 11_211), 1 << 5);
            assert_eq!(pools((BYSTANDER.0, FIRST_VIP + 3), 11_211), 1 << 3);
        }
    }
}
