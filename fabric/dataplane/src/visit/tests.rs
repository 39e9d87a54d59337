use proptest::prelude::*;

use super::*;
use crate::counters::Published;
use crate::function::{EachPacket, PacketFunction, Verdict};
use crate::memory::{MemoryIo, MemoryPacket};
use crate::packet::MacAddr;
use crate::stations::{Stations, StationsConfig};
use crate::worker::{Mailboxes, Worker};

const NODE: MacAddr = MacAddr([2, 0, 0, 0, 0, 9]);
const DNS: Rule = Rule { protocol: Some(17), port: Some(53), network: None };
const TO_DNS: [u8; 8] = [0, 99, 0, 53, 0, 8, 0, 0];
const TO_OTHER: [u8; 8] = [0, 99, 0, 54, 0, 8, 0, 0];
/// Ports 0 and 1 have stations, and these have the functions.
const FIRST: u16 = 2;
const SECOND: u16 = 3;

fn frame(parts: &[&[u8]]) -> Vec<u8> {
    [&[2, 0, 0, 0, 0, 2, 2, 0, 0, 0, 0, 1], &parts.concat()[..]].concat()
}

fn ipv4(protocol: u8, fragment: u8, payload: [u8; 8]) -> Vec<u8> {
    [&[8, 0, 0x45, 0, 0, 28, 0, 0, 0, fragment, 64, protocol, 0, 0, 10, 0, 0, 1, 10, 0, 1, 1][..], &payload]
        .concat()
}

fn ipv6(next: u8, payload: [u8; 8]) -> Vec<u8> {
    [&[0x86, 0xdd, 0x60, 0, 0, 0, 0, 8, next, 64][..], &[0xfd; 32], &payload].concat()
}

fn query() -> Vec<u8> {
    frame(&[&ipv4(17, 0, TO_DNS)])
}

fn turned(mut frame: Vec<u8>) -> Vec<u8> {
    frame[..12].rotate_left(6);
    frame
}

/// Answers the frames for the node.
struct Echo;

impl PacketFunction for Echo {
    const NAME: &'static str = "echo";
    type Counters = VisitCounters;
    fn decide(&mut self, packet: &mut impl PacketBuf, _: Nanos, _: &mut VisitCounters) -> Verdict {
        if !packet.bytes().starts_with(&NODE.0) {
            return Verdict::Pass;
        }
        packet.bytes_mut()[..12].rotate_left(6);
        Verdict::Reply
    }
}

/// A worker with two functions that both want DNS.
struct Rig(Worker<MemoryIo>, Arc<Chain<MemoryPacket>>);

impl Rig {
    fn new() -> Self {
        let function = |port| {
            (Function::new("f", Some(PortId(port)), 1), Policy { rules: vec![DNS], passes_if_gone: false })
        };
        let chain = Arc::new(Chain::new(
            vec![function(FIRST), function(SECOND)],
            NODE,
            Some([10, 0, 0, 1].into()),
            77,
        ));
        let echo = Box::new(EachPacket::new(Echo, Published::new::<VisitCounters>()));
        let stations = Arc::new(Stations::new(StationsConfig::default()));
        let mut worker =
            Worker::new(WorkerId(0), MemoryIo::new(4), stations, Mailboxes::new(1, 8), vec![echo]);
        worker.visit(Arc::clone(&chain));
        worker.step(Nanos(0));
        for port in [FIRST, SECOND].map(PortId) {
            let probe = worker.io().take_sent(port).unwrap();
            worker.io().arrive(port, probe.bytes());
        }
        worker.step(Nanos(0));
        Self(worker, chain)
    }

    fn pass(&mut self, port: u16, frame: &[u8]) -> Vec<(u16, Vec<u8>)> {
        self.0.io().arrive(PortId(port), frame);
        self.0.step(Nanos(0));
        (0..4)
            .filter_map(|port| Some((port, self.0.io().take_sent(PortId(port))?.bytes().to_vec())))
            .collect()
    }

    /// Checks that a frame takes this way, and returns it as it leaves by the last port.
    fn follow(&mut self, way: &[u16], frame: Vec<u8>) -> Vec<u8> {
        way.windows(2).fold(frame, |frame, hop| {
            let [(port, frame)] = self.pass(hop[0], &frame).try_into().unwrap();
            assert_eq!(port, hop[1], "{way:?}");
            frame
        })
    }

    fn counted(&mut self, function: usize, counter: &str) -> u64 {
        self.0.publish();
        self.1.functions[function].counters.totals()[counter]
    }
}

#[test]
fn no_disguise_gets_past_a_rule() {
    let (tag, dns, other) = ([0x81, 0, 0, 5], ipv4(17, 0, TO_DNS), ipv4(17, 0, TO_OTHER));
    let with_options = [&[8, 0, 0x46, 0, 0, 32], &dns[6..22], &[1; 4], &TO_DNS].concat();
    for (name, frame, visits) in [
        ("reply", frame(&[&ipv4(17, 0, [0, 53, 0, 99, 0, 8, 0, 0])]), true),
        ("other port", frame(&[&other]), false),
        ("options", frame(&[&with_options]), true),
        ("two tags", frame(&[&tag, &tag, &dns]), true),
        ("two tags, other port", frame(&[&tag, &tag, &other]), false),
        ("three tags", frame(&[&tag, &tag, &tag, &other]), true),
        ("old tag", frame(&[&[0x91, 0, 0, 5], &dns]), true),
        ("802.2", frame(&[&[0, 36, 0xaa, 0xaa, 3, 0, 0, 0], &dns]), true),
        ("fragment", frame(&[&ipv4(17, 1, TO_OTHER)]), true),
        ("fragment of TCP", frame(&[&ipv4(6, 1, TO_DNS)]), false),
        ("IPv6", frame(&[&ipv6(17, TO_DNS)]), true),
        ("IPv6, other port", frame(&[&ipv6(17, TO_OTHER)]), false),
        ("IPv6 fragment that claims TCP", frame(&[&ipv6(44, [6, 0, 0, 8, 0, 0, 0, 1])]), true),
        ("authentication header", frame(&[&ipv6(51, TO_OTHER)]), true),
        ("cut off", frame(&[&dns[..20]]), true),
        ("ICMP", frame(&[&ipv4(1, 0, TO_DNS)]), false),
        ("LLDP", frame(&[&[0x88, 0xcc], &dns]), false),
    ] {
        assert_eq!(Rules::new(vec![(DNS, 1)]).matching(&frame) == 1, visits, "{name}");
    }
    let networks = [("10.0.0.0/24", 1), ("10.0.1.0/24", 2), ("10.0.2.0/24", 4), ("fd00::/8", 8)];
    let rules = networks.map(|(network, bit)| (Rule { network: network.parse().ok(), ..DNS }, bit));
    let rules = Rules::new(rules.into());
    assert_eq!(rules.matching(&query()), 1 | 2);
    assert_eq!(rules.matching(&frame(&[&ipv6(17, TO_DNS)])), 8);
}

#[test]
fn packets_and_replies_of_the_node_visit_each_function_in_turn() {
    let mut rig = Rig::new();
    assert_eq!(rig.follow(&[0, FIRST, SECOND, 1], query()), query());
    let for_node = [&NODE.0, &query()[6..]].concat();
    assert_eq!(rig.follow(&[0, FIRST, SECOND, FIRST, SECOND, 0], for_node.clone()), turned(for_node));
    rig.follow(&[0, 1], frame(&[&ipv4(17, 0, TO_OTHER)]));
    assert_eq!((rig.counted(1, "unchanged"), rig.0.counters().stations_moved), (3, 0));
}

#[test]
fn a_function_changes_and_answers() {
    let mut rig = Rig::new();
    let mut changed = rig.follow(&[0, FIRST], query());
    changed[37] = 54;
    assert_eq!(rig.follow(&[FIRST, 1], changed), frame(&[&ipv4(17, 0, TO_OTHER)]));
    let answer = turned(rig.follow(&[0, FIRST, SECOND], query()));
    assert_eq!(rig.follow(&[SECOND, FIRST, 0], answer.clone()), turned(query()));
    assert_eq!((rig.counted(0, "changed"), rig.counted(1, "answered")), (1, 1));
    let answer_to_answer = turned(rig.follow(&[SECOND, FIRST], answer));
    assert!(rig.pass(FIRST, &answer_to_answer).iter().all(|(port, _)| *port < FIRST));
}

#[test]
fn only_own_tickets_from_a_function_count() {
    let mut rig = Rig::new();
    let mut ticketed = rig.follow(&[0, FIRST, SECOND], query());
    rig.follow(&[0, FIRST], ticketed.clone());
    assert_eq!(rig.pass(FIRST, &query()), []);
    ticketed[query().len()] ^= 1;
    assert_eq!(rig.pass(SECOND, &ticketed), []);
    assert_eq!((rig.counted(0, "no_ticket"), rig.1.outbox.len()), (1, 1));
}

#[test]
fn a_full_queue_to_other_nodes_drops_and_counts() {
    let mut rig = Rig::new();
    let mut of_other_node = rig.follow(&[0, FIRST, SECOND], query());
    // The ticket begins with its issuer.
    of_other_node[query().len()] ^= 1;
    for _ in 0..rig.1.outbox.capacity() + 3 {
        assert_eq!(rig.pass(SECOND, &of_other_node), []);
    }
    assert_eq!(rig.counted(1, "no_room"), 3);
    rig.follow(&[0, FIRST, SECOND], query());
}

#[test]
fn only_the_nodes_own_connections_skip_the_functions() {
    let mut rig = Rig::new();
    rig.1.fabric_port.store(99, Relaxed);
    let from_node = |tag: &[u8]| [&query()[..6], &NODE.0, tag, &query()[12..]].concat();
    rig.follow(&[0, 1], from_node(&[]));
    rig.follow(&[0, FIRST], from_node(&[0x81, 0, 0, 5]));
    rig.follow(&[0, FIRST], query());
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_damaged_frame_leaves_only_without_its_ticket(damage in any::<[(usize, u8); 2]>(), cut in 0..50_usize) {
        let mut rig = Rig::new();
        let mut frame = rig.follow(&[0, FIRST, SECOND], query()).split_off(cut);
        let len = frame.len();
        damage.into_iter().for_each(|(at, byte)| frame[at % len] = byte);
        for (port, sent) in rig.pass(SECOND, &frame) {
            prop_assert!(port >= FIRST || sent == frame[..len - TICKET_LEN]);
        }
    }
}
