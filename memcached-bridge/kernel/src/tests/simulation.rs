//! A seeded simulation of one connection, with the real programs between two models of TCP (`BPF_PROG_TEST_RUN`).
//!
//! The network loses, reorders, duplicates and damages segments. Both ends retransmit with other borders, send keep-alives and close their windows.
//! Some paths silently drop large replies of the programs. The tracking begins at any moment. A run ends in order, with a reset, or with the removal of the programs. `SEEDS=1000` runs more seeds.
//!
//! The kernel returns one frame for each run of a program. So a reply that the program sends as a copy counts as lost.

use std::collections::VecDeque;

use aya::programs::{TestRun as _, TestRunOptions};
use fabric_dataplane::packet::checksum::Sum;
use memcached_bridge::offers::{Guards, Scope, Shelf};
use test_kit::random::Random;

use super::peer::{Peer, WINDOW};
use super::requests::Requests;
use super::segment::{CLIENT, SERVER, Segment};
use crate::connections::{STATE, TRANSLATED, entry, flow};
use crate::machine;
use crate::program::{EGRESS, INGRESS, Memory, Programs};
use crate::socket::Facts;
use crate::table::Table;

const STEPS: usize = 6000;
const MSS: usize = 1200;
/// The interface on which the kernel runs programs for tests.
const LOOPBACK: u32 = 1;
const MEASURED: u32 = 1;
const ICMP: u8 = 1;
const TC_DROP: u32 = 2;
const XDP_PASS: u32 = 2;

struct Simulation<'a> {
    programs: &'a mut Programs,
    memory: &'a Memory,
    scope: Scope,
    random: Random,
    /// One in so many events is a fault.
    faults: usize,
    /// The path drops larger replies of the programs.
    path_mss: usize,
    is_attached: bool,
    client: Peer,
    socket: Peer,
    requests: Requests,
    network: VecDeque<Segment>,
    /// Segments between the hooks and the socket.
    host: VecDeque<Segment>,
}

impl Simulation<'_> {
    fn run(&mut self, table: &mut Table) {
        (0..self.random.below(400)).for_each(|_| self.step(true));
        let mut entry = entry(0, LOOPBACK, Facts { cookie: 0, mss: MSS as u32, window_scale: 0 });
        entry[STATE..][..3].copy_from_slice(&[MEASURED, self.client.first, self.socket.first]);
        table.insert(flow(CLIENT, SERVER), entry).unwrap();
        self.is_attached = true;
        (0..self.random.below(STEPS)).for_each(|_| self.step(true));
        self.report_error();
        assert!(!self.client.is_confused && !self.socket.is_confused);
        match self.random.below(6) {
            0 => self.client.is_reset = true,
            1 => self.socket.is_reset = true,
            2 | 3 => {
                self.is_attached = false;
                return (0..500).for_each(|_| self.step(true));
            }
            _ => {}
        }
        self.faults = 10;
        for _ in 0..10 * STEPS {
            let ends = [&self.client, &self.socket];
            let is_done = |end: &&Peer| !end.is_reset && end.acknowledged == end.written.len();
            if ends.iter().all(|end| end.is_reset) || ends.iter().all(is_done) && self.requests.are_answered()
            {
                return;
            }
            self.step(false);
        }
        panic!(
            "the connection hangs:\nclient: {}\nsocket: {}",
            self.client.describe(),
            self.socket.describe()
        );
    }

    /// A router quotes a segment of the socket. The socket must find its own number in the quote.
    fn report_error(&mut self) {
        let segment = self.socket.retransmit(0);
        let Some(sent) = self.run_programs(EGRESS, &segment.frame()) else { return };
        let mut error = [&[3, 1, 0, 0, 0, 0, 0, 0], &sent[14..42]].concat();
        let sum = Sum::of(&error).checksum();
        error[2..4].copy_from_slice(&sum.to_be_bytes());
        let mut frame = [&sent[..34], &error].concat();
        frame[23] = ICMP;
        let passed = self.run_programs(INGRESS, &frame).unwrap();
        assert!(passed.ends_with(&segment.seq.to_be_bytes()) && Sum::of(&passed[34..]).checksum() == 0);
    }

    fn is_fault(&mut self) -> bool {
        self.random.one_in(self.faults)
    }

    fn step(&mut self, asks: bool) {
        match self.random.below(12) {
            0 if asks && (self.requests.are_answered() || self.is_fault() && self.random.one_in(3)) => {
                self.client.written.extend(self.requests.ask(&mut self.random).bytes());
            }
            1 if self.random.one_in(30) => self.requests.write(&mut self.random),
            2 => self.serve(),
            3..6 => self.transmit(),
            6..9 => self.cross_network(),
            9.. => match self.host.pop_front() {
                Some(segment) if self.is_fault() => self.host.push_back(segment),
                Some(segment) if segment.is_from_client => self.host.extend(self.socket.receive(segment)),
                Some(segment) => self.cross_hook(EGRESS, &segment),
                None => {}
            },
            _ => {}
        }
    }

    fn serve(&mut self) {
        let shelf = Shelf { offers: &self.memory.offers, scope: self.scope, now: machine::now() };
        let Some(reply) = self.requests.serve(&self.socket.received, shelf) else { return };
        self.socket.written.extend(reply.bytes());
        self.memory.set_idle(
            0,
            self.requests.read_by_node as u32,
            self.socket.written.len() as u32,
            self.scope,
        );
    }

    fn transmit(&mut self) {
        let most = if self.is_fault() { 1 + self.random.below(30) } else { MSS };
        let (is_full, is_unusual) = (self.is_fault(), self.is_fault());
        let is_client = self.random.one_in(2);
        let (peer, queue) = if is_client {
            (&mut self.client, &mut self.network)
        } else {
            (&mut self.socket, &mut self.host)
        };
        peer.clock = peer.clock.wrapping_add(self.random.one_in(20).into());
        peer.window = if is_full { 0 } else { WINDOW };
        let segment = match self.random.below(8) {
            _ if peer.is_reset => None,
            0 => Some(peer.retransmit(most)),
            // Acknowledgements are delayed.
            1..6 if peer.sent == peer.written.len() => None,
            _ => peer.send(most),
        };
        queue.extend(segment.map(|segment| Segment { is_unusual: is_unusual && is_client, ..segment }));
    }

    fn cross_network(&mut self) {
        let Some(segment) = self.network.pop_front() else { return };
        if self.is_fault() {
            match self.random.below(3) {
                0 => return,
                1 => return self.network.push_back(segment),
                _ => self.network.push_back(segment.clone()),
            }
        }
        if segment.is_from_client {
            return self.cross_hook(INGRESS, &segment);
        }
        self.network.extend(self.client.receive(segment));
        self.requests.check(&self.client.received);
    }

    fn cross_hook(&mut self, hook: &'static str, segment: &Segment) {
        let mut frame = segment.frame();
        // The damage turns one valid request into another.
        let is_damaged = segment.data.starts_with(b"get kkkkkkkk\r") && self.is_fault();
        if is_damaged {
            let at = frame.len() - segment.data.len();
            frame[at..at + 5].copy_from_slice(b"gets ");
        }
        let frame = if self.is_attached { self.run_programs(hook, &frame) } else { Some(frame) };
        match frame.map(|frame| Segment::parse(&frame)) {
            Some(Some(passed)) if passed.is_from_client => self.host.push_back(passed),
            Some(Some(sent)) => {
                let is_ours = hook == INGRESS;
                assert!(
                    sent.data.len() <= MSS
                        && (!is_ours || sent.echo.wrapping_sub(self.client.first) < 1 << 20)
                );
                if !is_ours || sent.data.len() <= self.path_mss {
                    self.network.push_back(sent);
                }
            }
            Some(None) => assert!(is_damaged, "a wrong checksum after {segment:?}"),
            None => {}
        }
    }

    fn run_programs(&mut self, hook: &'static str, frame: &[u8]) -> Option<Vec<u8>> {
        let mut out = [0; 2048];
        if hook == INGRESS && self.random.one_in(2) {
            let result = self.programs.xdp().unwrap().test_run(options(frame, &mut out)).unwrap();
            let out = &out[..result.data_size_out as usize];
            if result.return_value != XDP_PASS {
                return Some(out.to_vec());
            }
            assert_eq!(out, frame);
        }
        let result = self.programs.classifier(hook).unwrap().test_run(options(frame, &mut out)).unwrap();
        (result.return_value != TC_DROP).then(|| out[..result.data_size_out as usize].to_vec())
    }
}

fn options<'a>(frame: &'a [u8], out: &'a mut [u8]) -> TestRunOptions<'a> {
    TestRunOptions { data_in: Some(frame), data_out: Some(out), ..TestRunOptions::default() }
}

#[test]
fn root_the_kernel_keeps_both_streams_whole() {
    super::enter_new_network();
    let seeds = std::env::var("SEEDS").map_or(200, |seeds| seeds.parse().unwrap());
    let (mut programs, memory, mut table) = Programs::load().unwrap();
    for seed in 0..seeds {
        println!("seed {seed}");
        let mut random = Random::new(seed);
        // Half of the numbers wrap around soon.
        let mut first = || if random.one_in(2) { random.next() as u32 } else { !(random.below(3000) as u32) };
        let (client, socket) = Peer::pair(first(), first());
        memory.clear(0);
        let mut simulation = Simulation {
            programs: &mut programs,
            memory: &memory,
            scope: Scope::of_frontend(seed as u32, 0),
            faults: random.choose(&[6, 20, 100]),
            path_mss: random.choose(&[MSS, MSS, 500]),
            random,
            is_attached: false,
            client,
            socket,
            requests: Requests::new(Guards::new(&memory.offers)),
            network: VecDeque::new(),
            host: VecDeque::new(),
        };
        simulation.run(&mut table);
        simulation.requests.end_offers();
    }
    let events @ [in_driver, at_hook, repeated, old_data, failures @ ..] = memory.events();
    println!("{events:?}");
    assert!(in_driver.min(at_hook).min(repeated) > seeds && old_data > 0 && failures == [0, 0]);
}

#[test]
fn root_the_kernel_leaves_other_frames_alone() {
    super::enter_new_network();
    let (mut programs, _memory, mut table) = Programs::load().unwrap();
    let mut translated = entry(0, LOOPBACK, Facts { cookie: 0, mss: 0, window_scale: 0 });
    translated[STATE] = TRANSLATED;
    table.insert(flow(CLIENT, SERVER), translated).unwrap();
    for (hook, is_from_client) in [(INGRESS, true), (EGRESS, false)] {
        let own = Segment { is_from_client, ..Segment::default() }.frame();
        let mut is_changed = |frame: &[u8]| {
            let mut out = vec![0; frame.len()];
            let result = programs.classifier(hook).unwrap().test_run(options(frame, &mut out)).unwrap();
            assert_eq!(result.return_value as i32, -1, "the next program must get its turn");
            out != frame
        };
        assert!(is_changed(&own));
        // The type, the offset of a fragment, the protocol, addresses and ports.
        for at in [12, 13, 21, 23].into_iter().chain(26..38) {
            let mut other = own.clone();
            other[at] ^= 7;
            assert!(!is_changed(&other), "{hook}, byte {at}");
        }
    }
}
