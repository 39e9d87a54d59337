//! Several pools behind one filter.

use std::net::Ipv4Addr;
use std::sync::Arc;

use fabric_dataplane::function::{Burst, Context, NetworkFunction, WorkerId};
use fabric_dataplane::io::PortId;
use fabric_dataplane::memory::MemoryPacket;
use fabric_dataplane::packet::MacAddr;
use fabric_dataplane::packet::arp::{Arp, Operation};
use memcached_bridge::protocol::udp::Frame;
use proptest::prelude::*;
use proptest::sample::select;

use super::rig::*;
use crate::pool::Pool;
use crate::{MemcachedSwitch, PoolState, Pools};

type Several = Switch<Vec<Arc<PoolState>>>;

/// Shows each pool every frame.
struct Unfiltered(Vec<MemcachedSwitch<MemoryPacket>>);

impl NetworkFunction<MemoryPacket> for Unfiltered {
    fn process(&mut self, burst: &mut Burst<MemoryPacket>, context: &mut dyn Context<MemoryPacket>) {
        self.0.iter_mut().for_each(|pool| pool.process(burst, context));
    }

    fn tick(&mut self, context: &mut dyn Context<MemoryPacket>) {
        self.0.iter_mut().for_each(|pool| pool.tick(context));
    }

    fn publish(&mut self) {
        self.0.iter_mut().for_each(NetworkFunction::publish);
    }
}

/// Starts three pools. Pool `n` has server `n`, and the address `n` after [`VIP`].
fn start<F: NetworkFunction<MemoryPacket> + 'static>(
    function: impl FnOnce(Vec<MemcachedSwitch<MemoryPacket>>) -> F,
) -> Several {
    let state = |index: u16| {
        let mut pool = Pool { upstream_port: UPSTREAM + index, ..pool(3, true) };
        pool.vip = Ipv4Addr::from_bits(VIP.to_bits() + u32::from(index));
        pool.servers = vec![pool.servers.remove(index.into())];
        PoolState::new(pool, 1, 7, None).unwrap()
    };
    let states: Vec<_> = (0..3).map(state).collect();
    let pools = states.iter().map(|state| MemcachedSwitch::new(Arc::clone(state), WorkerId(0))).collect();
    Switch::start(states, function(pools), &[0, 1, 2, 3].map(server_mac))
}

fn filtered() -> Several {
    start(|pools| Pools::new(pools, Vec::new()))
}

/// Returns the frames that have left each port, and the counters of each pool.
fn outcome(rig: &mut Several) -> (Vec<Vec<Vec<u8>>>, Vec<Vec<u64>>) {
    rig.worker.publish();
    let sent = (0..5).map(|port| rig.sent_raw(PortId(port))).collect();
    let counters =
        |state: &Arc<PoolState>| state.of_worker(WorkerId(0)).0.read().map(|(.., value)| value).collect();
    (sent, rig.state.iter().map(counters).collect())
}

fn arp(sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    let mut frame = [&[0xff; 6][..], &CLIENT_MAC.0, &[8, 6], &[0; 28]].concat();
    let target_mac = MacAddr::default();
    Arp { operation: Operation::Request, sender_mac: CLIENT_MAC, sender, target_mac, target }
        .write(&mut frame[14..]);
    frame
}

prop_compose! {
    /// UDP, TCP, ICMP, fragments and ARP between the addresses that pools know, and others. Returns the ingress port too.
    fn any_frame()(
        destination in select(vec![NODE_MAC, MacAddr::BROADCAST, server_mac(0), server_mac(2), server_mac(3)]),
        ingress in 0..5_u16,
        addresses in prop::array::uniform2(select(vec![1_u8, 100, 101, 102, 254])),
        ports in prop::array::uniform2(select(vec![SERVICE, UPSTREAM + 1, 80])),
        protocol in select(vec![17_u8, 17, 6, 1, 0]),
        fragment in select(vec![0_u16, 0, 0x2000, 3]),
        has_priority_tag: bool,
    ) -> (PortId, Vec<u8>) {
        if protocol == 0 {
            return (CLIENTS, arp(CLIENT, Ipv4Addr::new(10, 0, 0, addresses[1])));
        }
        let mut frame = request(CLIENT, Frame::single(1), b"get a-key-of-some-length\r\n");
        let source = if ingress == 0 { CLIENT_MAC } else { server_mac(usize::from(ingress) - 1) };
        frame[..12].copy_from_slice([destination.0, source.0].as_flattened());
        frame[20..22].copy_from_slice(&fragment.to_be_bytes());
        frame[23] = protocol;
        frame[29] = addresses[0];
        frame[33] = addresses[1];
        frame[34..38].copy_from_slice(ports.map(u16::to_be_bytes).as_flattened());
        frame[40..42].fill(0);
        if protocol == 6 {
            // The length of the TCP header.
            frame[46] = 0x50;
        }
        write_header_checksum(&mut frame);
        if has_priority_tag {
            frame.splice(12..12, [0x81, 0, 0x60, 0]);
        }
        (PortId(ingress), frame)
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn the_filter_hides_no_frame_that_concerns_a_pool(frames in prop::collection::vec(any_frame(), 200)) {
        let mut rigs = [filtered(), start(Unfiltered)];
        for (port, frame) in frames {
            let [with_filter, without] = rigs.each_mut().map(|rig| {
                rig.arrive(port, &frame);
                outcome(rig)
            });
            prop_assert_eq!(with_filter, without, "{:02x?}", frame);
        }
    }
}

#[test]
fn a_write_straight_to_a_server_that_a_reload_has_added_is_noticed() {
    let mut rig = filtered();
    let mut write = request(CLIENT, Frame::single(1), b"delete key\r\n");
    write[..6].copy_from_slice(&server_mac(3).0);
    write[33] = 13;
    rig.state[1].replace_servers(pool(4, true).servers.split_off(3), None, rig.now).unwrap();
    rig.arrive(CLIENTS, &write);
    rig.worker.publish();
    assert_eq!(rig.state[1].counters().totals()["direct_frames"], 1);
}

#[test]
fn the_announcement_of_a_virtual_address_by_another_node_does_not_pass() {
    let mut rig = filtered();
    outcome(&mut rig);
    rig.arrive(CLIENTS, &arp(VIP, VIP));
    assert!(rig.sent_raw(server_port(0)).is_empty());
    rig.arrive(CLIENTS, &arp(CLIENT, CLIENT));
    assert_eq!(rig.sent_raw(server_port(0)).len(), 1);
}

#[test]
fn pools_at_one_address_each_get_their_requests_in_fragments() {
    let state = |index: u16| {
        let mut pool =
            Pool { upstream_port: UPSTREAM + index, service_port: SERVICE - index, ..pool(2, true) };
        pool.servers = vec![pool.servers.remove(index.into())];
        PoolState::new(pool, 1, 7, None).unwrap()
    };
    for order in [[0, 1], [1, 0]] {
        let states = order.map(state);
        let pools = states.iter().map(|state| MemcachedSwitch::new(Arc::clone(state), WorkerId(0))).collect();
        let mut rig =
            Switch::start(states.to_vec(), Pools::new(pools, Vec::new()), &[0, 1, 2, 3].map(server_mac));
        outcome(&mut rig);
        let pieces = fragments(&request(CLIENT, Frame::single(3), b"set k 0 0 10\r\n0123456789\r\n"), 24);
        pieces.iter().for_each(|piece| rig.arrive(CLIENTS, piece));
        assert_eq!([0, 1].map(|server| rig.sent_raw(server_port(server)).len()), [pieces.len(), 0]);
    }
}
