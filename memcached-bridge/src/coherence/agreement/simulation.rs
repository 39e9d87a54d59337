//! Three nodes with caches, clients on each, and one server, in one thread and by one seed. Messages are lost and late; nodes are paused,
//! killed and cut off; their clocks drift. No client may see an older value than one that was acknowledged or seen before.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::net::IpAddr;

use super::*;
use crate::coherence::{CoherenceLimits, Stamp};
use crate::random::Random;

const NODES: usize = 3;
const KEYS: usize = 3;
const LEASE: Duration = Duration::from_millis(60);
/// After so long without a sign the directory gives a node up.
const GIVEN_UP: Duration = Duration::from_millis(500);
const END: Duration = Duration::from_secs(6);

/// The rule that is broken on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Broken {
    Nothing,
    /// A write goes to the server although other nodes have the key in their caches.
    WritesDoNotWait,
    /// A node confirms a recall, but still answers from its cache.
    RecallsAreIgnored,
    /// Keys are leased out while they are written.
    GrantsDuringWrites,
    /// A node keeps its cache when another node starts, and does not ask that node for leases.
    NewcomersAreNotAsked,
}

#[derive(Clone, Copy, Debug)]
struct Cached {
    version: u64,
    stamp: Stamp,
    until: Nanos,
}

struct Node {
    coherence: Arc<Coherence>,
    agreement: Agreement,
    cache: [Option<Cached>; KEYS],
    /// Rises with each start. Events of an earlier run are void.
    run: u32,
    /// Nanoseconds of its clock for each real microsecond.
    rate: u64,
    paused_until: Nanos,
    /// Until when no message passes between it and other nodes.
    cut_until: Nanos,
    is_up: bool,
}

#[derive(Clone, Debug)]
enum Event {
    Read { node: usize },
    Write { node: usize },
    Tick { node: usize },
    Fault,
    Start { node: usize },
    Members { node: usize },
    Receive { node: usize, from: usize, message: Message },
    TryWrite { node: usize, run: u32, key: usize },
    Execute { node: usize, run: u32, key: usize, number: u64 },
    Written { node: usize, run: u32, key: usize, number: u64, version: u64 },
    Get { node: usize, run: u32, key: usize, fill: Option<(Stamp, Nanos)>, floor: u64 },
    Got { node: usize, run: u32, key: usize, fill: Option<(Stamp, Nanos)>, floor: u64, version: u64 },
}

/// A client saw `version`, though `floor` had been seen before.
#[derive(Debug)]
#[expect(dead_code, reason = "printed")]
struct Violation {
    at: Nanos,
    node: usize,
    key: usize,
    version: u64,
    floor: u64,
}

#[derive(Debug, Default)]
struct Tally {
    hits: u64,
    misses: u64,
    writes: u64,
    waits: u64,
}

struct World {
    random: Random,
    broken: Broken,
    now: Nanos,
    events: BinaryHeap<Reverse<(Nanos, usize)>>,
    bodies: Vec<Option<Event>>,
    nodes: Vec<Node>,
    /// The server.
    versions: [u64; KEYS],
    /// The newest that a client has seen, or knows to be written.
    seen: [u64; KEYS],
    number: u64,
    tally: Tally,
}

fn hash_of(key: usize) -> u64 {
    (key as u64) << 20
}

fn id_of(node: usize) -> NodeId {
    NodeId::new(node as u64 + 1).unwrap()
}

fn fresh(run: u64, now: Nanos) -> (Arc<Coherence>, Agreement) {
    let coherence = Coherence::new(
        CoherenceLimits { buckets: 4, in_flight: 64, lease: LEASE, quarantine: LEASE, seed: 1, shared: true },
        None,
    );
    let agreement = Agreement::new(Arc::clone(&coherence), 7, run, now).unwrap();
    (coherence, agreement)
}

impl Node {
    fn time(&self, now: Nanos) -> Nanos {
        Nanos(now.0 / 1000 * self.rate)
    }
}

impl World {
    fn new(seed: u64, broken: Broken) -> Self {
        let mut random = Random(seed);
        let node = |_| {
            let (coherence, agreement) = fresh(random.word(), Nanos(0));
            Node {
                coherence,
                agreement,
                cache: [None; KEYS],
                run: 0,
                rate: 980 + random.below(40),
                paused_until: Nanos(0),
                cut_until: Nanos(0),
                is_up: true,
            }
        };
        let nodes = (0..NODES).map(node).collect();
        let (events, bodies, tally) = (BinaryHeap::new(), Vec::new(), Tally::default());
        let (versions, seen) = ([0; KEYS], [0; KEYS]);
        Self { random, broken, now: Nanos(0), events, bodies, nodes, versions, seen, number: 0, tally }
    }

    fn run(mut self) -> Result<Tally, Violation> {
        for node in 0..NODES {
            for event in
                [Event::Read { node }, Event::Write { node }, Event::Tick { node }, Event::Members { node }]
            {
                self.after(0, event);
            }
        }
        self.after(500_000, Event::Fault);
        while let Some(Reverse((at, body))) = self.events.pop() {
            self.now = at;
            if let Some(event) = self.bodies[body].take() {
                self.handle(event)?;
            }
        }
        Ok(self.tally)
    }

    fn after(&mut self, micros: u64, event: Event) {
        self.events.push(Reverse((self.now + Duration::from_micros(micros), self.bodies.len())));
        self.bodies.push(Some(event));
    }

    fn after_random(&mut self, most_micros: u64, event: Event) {
        let micros = self.random.below(most_micros);
        self.after(micros, event);
    }

    /// Clients and clocks go on until the end.
    fn again(&mut self, most_micros: u64, event: Event) {
        if self.now < Nanos(0) + END {
            self.after_random(most_micros, event);
        }
    }

    /// The node that an event is for, unless it is for an earlier run.
    fn node_of(&self, event: &Event) -> Option<usize> {
        let (node, run) = match event {
            Event::Read { node } | Event::Write { node } | Event::Tick { node } | Event::Members { node } => {
                (*node, self.nodes[*node].run)
            }
            Event::Receive { node, .. } => (*node, self.nodes[*node].run),
            Event::TryWrite { node, run, .. }
            | Event::Written { node, run, .. }
            | Event::Got { node, run, .. } => (*node, *run),
            Event::Fault | Event::Start { .. } | Event::Execute { .. } | Event::Get { .. } => return None,
        };
        (self.nodes[node].run == run).then_some(node)
    }

    /// Does what happens outside of the nodes. Returns other events. The server has no faults, and what is on its way to it arrives.
    fn happens_outside(&mut self, event: Event) -> Option<Event> {
        let reply = match event {
            Event::Fault => {
                self.fault();
                return None;
            }
            Event::Start { node } => {
                self.start(node);
                return None;
            }
            Event::Execute { node, run, key, number } => {
                self.versions[key] += 1;
                Event::Written { node, run, key, number, version: self.versions[key] }
            }
            Event::Get { node, run, key, fill, floor } => {
                Event::Got { node, run, key, fill, floor, version: self.versions[key] }
            }
            other => return Some(other),
        };
        self.after_random(10_000, reply);
        None
    }

    fn handle(&mut self, event: Event) -> Result<(), Violation> {
        let now = self.now;
        let Some(event) = self.happens_outside(event) else { return Ok(()) };
        let Some(node) = self.node_of(&event) else { return Ok(()) };
        if now < self.nodes[node].paused_until {
            let left = self.nodes[node].paused_until.since(now);
            self.after(left.as_micros() as u64 + 1, event);
            return Ok(());
        }
        let is_up = self.nodes[node].is_up;
        match event {
            Event::Read { node } => {
                self.again(1000, Event::Read { node });
                if is_up {
                    return self.read(node);
                }
            }
            Event::Write { node } => {
                self.again(100_000, Event::Write { node });
                if is_up {
                    let key = self.random.below(KEYS as u64) as usize;
                    self.after(0, Event::TryWrite { node, run: self.nodes[node].run, key });
                }
            }
            Event::Tick { node } => {
                self.again(2000, Event::Tick { node });
                if is_up {
                    let (time, mut out) = (self.nodes[node].time(now), Outbox::new());
                    self.nodes[node].coherence.sweep(time, 64);
                    self.nodes[node].agreement.poll(time, &mut out);
                    self.send(node, out);
                }
            }
            Event::Members { node } => {
                let live = (0..NODES)
                    .filter(|other| *other != node && self.nodes[*other].is_up)
                    .map(id_of)
                    .collect();
                let (time, mut out) = (self.nodes[node].time(now), Outbox::new());
                self.nodes[node].agreement.set_members(&live, time, &mut out);
                self.send(node, out);
            }
            Event::Receive { node, from, message } if is_up => {
                let (time, mut out, from) = (self.nodes[node].time(now), Outbox::new(), id_of(from));
                match (&message, self.broken) {
                    (Message::Recall { number, .. }, Broken::RecallsAreIgnored) => {
                        out.push((from, Message::Return { number: *number }));
                    }
                    (Message::Hello { number, .. }, Broken::NewcomersAreNotAsked) => {
                        out.push((from, Message::Welcome { number: *number }));
                    }
                    _ => _ = self.nodes[node].agreement.receive(from, message, time, &mut out),
                }
                self.send(node, out);
            }
            Event::TryWrite { node, run, key } => self.try_write(node, run, key),
            Event::Written { node, key, number, version, .. } => {
                let coherence = &self.nodes[node].coherence;
                _ = coherence.end_write(coherence.write_id(IpAddr::from([0; 4]), 0, number, 0));
                self.seen[key] = self.seen[key].max(version);
                self.tally.writes += 1;
            }
            Event::Got { node, key, fill, floor, version, .. } => {
                if let Some((stamp, until)) = fill {
                    self.nodes[node].cache[key] = Some(Cached { version, stamp, until });
                }
                return self.returned(node, key, version, floor);
            }
            _ => {}
        }
        Ok(())
    }

    fn read(&mut self, node: usize) -> Result<(), Violation> {
        let key = self.random.below(KEYS as u64) as usize;
        let (floor, run) = (self.seen[key], self.nodes[node].run);
        let at = &self.nodes[node];
        let time = at.time(self.now);
        let view = at.coherence.snapshot(time);
        if let Some(Cached { version, stamp, until }) = at.cache[key]
            && time < until
            && at.coherence.is_current(&view, hash_of(key), stamp)
        {
            self.tally.hits += 1;
            return self.returned(node, key, version, floor);
        }
        self.tally.misses += 1;
        let stamp = at.coherence.may_fill(&view, hash_of(key));
        let until = at.coherence.leased_until(hash_of(key)).min(time + LEASE);
        let fill = stamp.map(|stamp| (stamp, until));
        self.after_random(10_000, Event::Get { node, run, key, fill, floor });
        Ok(())
    }

    fn returned(&mut self, node: usize, key: usize, version: u64, floor: u64) -> Result<(), Violation> {
        self.seen[key] = self.seen[key].max(version);
        if version < floor { Err(Violation { at: self.now, node, key, version, floor }) } else { Ok(()) }
    }

    fn try_write(&mut self, node: usize, run: u32, key: usize) {
        let at = &self.nodes[node];
        let (time, coherence) = (at.time(self.now), &at.coherence);
        let waits = self.broken != Broken::WritesDoNotWait;
        if waits && coherence.announce(Some(hash_of(key)), time).is_err() {
            self.tally.waits += 1;
            return self.again(2000, Event::TryWrite { node, run, key });
        }
        self.number += 1;
        let id = coherence.write_id(IpAddr::from([0; 4]), 0, self.number, 0);
        if self.broken != Broken::GrantsDuringWrites {
            coherence.begin_write(id, hash_of(key), time).unwrap();
        }
        if waits {
            coherence.retract(Some(hash_of(key)));
        }
        let number = self.number;
        self.after_random(10_000, Event::Execute { node, run, key, number });
    }

    fn send(&mut self, from: usize, out: Outbox) {
        for (to, message) in out {
            let node = to.get() as usize - 1;
            let is_cut = [from, node].iter().any(|node| self.now < self.nodes[*node].cut_until);
            if !is_cut && self.random.below(30) != 0 {
                let late = if self.random.below(20) == 0 { 80_000 } else { 2000 };
                self.after_random(late, Event::Receive { node, from, message });
            }
        }
    }

    fn fault(&mut self) {
        self.again(2_000_000, Event::Fault);
        let node = self.random.below(NODES as u64) as usize;
        let length = Duration::from_micros(self.random.below(300_000));
        match self.random.below(3) {
            0 => self.nodes[node].paused_until = self.now + length,
            1 => self.nodes[node].cut_until = self.now + length,
            _ if self.nodes[node].is_up => {
                self.nodes[node].is_up = false;
                self.nodes[node].run += 1;
                self.after_random(1_000_000, Event::Start { node });
                self.tell_members(node, GIVEN_UP);
            }
            _ => {}
        }
    }

    fn start(&mut self, node: usize) {
        let time = self.nodes[node].time(self.now);
        let (coherence, agreement) = fresh(self.random.word(), time);
        let at = &mut self.nodes[node];
        (at.coherence, at.agreement, at.cache, at.is_up) = (coherence, agreement, [None; KEYS], true);
        self.after_random(5000, Event::Members { node });
        self.tell_members(node, Duration::from_millis(20));
    }

    /// The directory tells the others, after a while, which nodes live.
    fn tell_members(&mut self, changed: usize, after: Duration) {
        for node in (0..NODES).filter(|node| *node != changed) {
            self.after(after.as_micros() as u64, Event::Members { node });
        }
    }
}

#[test]
fn no_client_of_any_node_sees_an_older_value() {
    let mut all = Tally::default();
    for seed in 0..100 {
        let tally = World::new(seed, Broken::Nothing)
            .run()
            .unwrap_or_else(|violation| panic!("seed {seed}: {violation:?}"));
        all.hits += tally.hits;
        all.misses += tally.misses;
        all.writes += tally.writes;
        all.waits += tally.waits;
    }
    assert!(3 * all.hits > all.misses && all.writes > 5000 && all.waits > 1000, "{all:?}");
}

#[test]
fn each_rule_is_needed() {
    for broken in [
        Broken::WritesDoNotWait,
        Broken::RecallsAreIgnored,
        Broken::GrantsDuringWrites,
        Broken::NewcomersAreNotAsked,
    ] {
        let found = (0..150).any(|seed| World::new(seed, broken).run().is_err());
        assert!(found, "{broken:?} is never noticed");
    }
}
