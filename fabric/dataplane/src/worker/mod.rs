//! One core's loop over the packets: receive, decide, deliver, transmit.
//!
//! A [`Worker`] owns its queues of all ports, its functions and its counters, and shares only the table of
//! stations and the mailboxes. Its shell is a loop around [`Worker::step`]:
//!
//! ```text
//! loop { match backoff.after(worker.step(clock.now()).found_any()) { rest } }
//! ```
//!
//! One step is one round over all ports and the mailbox. A burst is learned from, shown to the functions in their
//! order, and delivered; then come the packets that functions emitted meanwhile. What goes out of a port leaves in
//! one transmit at the end of the round, or earlier when a burst of it is full.

mod counts;
mod idle;
mod mailbox;
mod switch;

use std::sync::Arc;
use std::time::Duration;

use crate::classify::{Classes, Classifier};
use crate::counters::Published;
use crate::function::{Burst, NetworkFunction, Verdict, WorkerId};
use crate::io::{BURST, PacketBuf, PacketIo, Packets, PortId};
use crate::stations::Stations;
use crate::time::Nanos;
use crate::visit::{Chain, Leg, Visits};

pub use counts::WorkerCounters;
pub use idle::{Backoff, Idle, Patience, Rest};
pub use mailbox::{Mailboxes, NotHandedOver};
pub use switch::MAX_EMITTED;

use switch::Switch;

/// How often functions are [ticked](NetworkFunction::tick) while packets arrive.
pub const TICK: Duration = Duration::from_millis(1);
/// How often counters are published.
pub const PUBLISH: Duration = Duration::from_millis(10);

/// What one round did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Work {
    /// Frames received from ports.
    pub received: usize,
    /// Packets taken over from other workers and other nodes.
    pub taken_over: usize,
    /// Frames that ports took for sending.
    pub transmitted: usize,
}

impl Work {
    /// Whether there was anything to do.
    pub fn found_any(self) -> bool {
        self != Work::default()
    }
}

/// One core's packet path. See the [module](self).
pub struct Worker<I: PacketIo> {
    switch: Switch<I>,
    functions: Vec<Box<dyn NetworkFunction<I::Packet>>>,
    /// The ports of external functions, each with the index of its function.
    function_ports: Vec<(usize, PortId)>,
    received: Packets<I::Packet>,
    burst: Burst<I::Packet>,
    classifier: Classifier,
    published: Arc<Published>,
    next_tick: Nanos,
    next_publish: Nanos,
}

impl<I: PacketIo> Worker<I> {
    /// A worker that will tick and publish at its first step. Its mailbox is the one of `id` in `mailboxes`.
    pub fn new(
        id: WorkerId,
        io: I,
        stations: Arc<Stations>,
        mailboxes: Mailboxes<I::Packet>,
        functions: Vec<Box<dyn NetworkFunction<I::Packet>>>,
    ) -> Self {
        Self {
            switch: Switch::new(id, io, stations, mailboxes),
            functions,
            function_ports: Vec::new(),
            received: Packets::new(),
            burst: Burst::new(),
            classifier: Classifier::new(),
            published: Published::new::<WorkerCounters>(),
            next_tick: Nanos(0),
            next_publish: Nanos(0),
        }
    }

    /// Lets packets visit the external functions of `chain`.
    pub fn visit(&mut self, chain: Arc<Chain<I::Packet>>) {
        let visits = Visits::new(chain, self.switch.id);
        self.function_ports = visits.ports().collect();
        self.switch.station_ports = self.switch.io.ports() - self.function_ports.len() as u16;
        self.switch.visits = Some(visits);
    }

    /// Sets whether BPDUs are flooded, which is the default, or dropped.
    pub fn forward_bpdus(&mut self, forwards: bool) {
        self.switch.forwards_bpdus = forwards;
    }

    /// One round over all ports and the mailbox. `now` must not go back.
    pub fn step(&mut self, now: Nanos) -> Work {
        self.switch.begin(now);
        let mut work = Work::default();
        for port in 0..self.switch.station_ports {
            work.received += self.serve_port(PortId(port));
        }
        for index in 0..self.function_ports.len() {
            work.received += self.serve_function(self.function_ports[index]);
        }
        work.taken_over = self.serve_mailbox() + self.serve_parcels();
        if now >= self.next_tick {
            self.next_tick = now + TICK;
            self.tick(now);
        }
        work.transmitted = self.switch.transmit_all();
        self.switch.visits.iter_mut().for_each(Visits::end_round);
        if now >= self.next_publish {
            self.next_publish = now + PUBLISH;
            self.publish();
        }
        work
    }

    /// The counters as they were published last, for whoever shows them.
    pub fn published(&self) -> Arc<Published> {
        Arc::clone(&self.published)
    }

    /// The counters as they are.
    pub fn counters(&self) -> &WorkerCounters {
        &self.switch.counters
    }

    /// The ports.
    pub fn io(&mut self) -> &mut I {
        &mut self.switch.io
    }

    /// Copies the counters of the worker and its functions to where they are read.
    pub fn publish(&mut self) {
        self.published.publish(&self.switch.counters);
        self.switch.visits.iter().for_each(Visits::publish);
        for function in &mut self.functions {
            function.publish();
        }
    }

    fn serve_port(&mut self, port: PortId) -> usize {
        self.switch.io.receive(port, &mut self.received);
        let received = self.received.len();
        if received == 0 {
            return 0;
        }
        self.switch.counters.received += received as u64;
        let mut classes = self.admit(port);
        if self.switch.visits.as_ref().is_some_and(|visits| visits.wants_any(&self.received)) {
            self.switch.steer(&mut self.received, |visits, packet| visits.begin(Leg::Arriving, packet));
            classes = None;
        }
        self.serve_burst(classes);
        received
    }

    /// Takes packets back from an external function. Nothing is learned from them: their stations are at other ports.
    fn serve_function(&mut self, (function, port): (usize, PortId)) -> usize {
        self.switch.io.receive(port, &mut self.received);
        let received = self.received.len();
        if received > 0
            && let Some(visits) = &self.switch.visits
        {
            visits.hear(function, &self.received);
            self.switch.counters.received += received as u64;
            self.switch.counters.received_bytes +=
                self.received.iter().map(|packet| packet.bytes().len() as u64).sum::<u64>();
            self.switch.steer(&mut self.received, |visits, packet| visits.take_back(function, packet));
            self.serve_burst(None);
        }
        received
    }

    fn serve_parcels(&mut self) -> usize {
        let mut taken = 0;
        while taken < BURST
            && let Some(next) = self.switch.visits.as_mut().and_then(Visits::take_parcel)
        {
            self.received.extend(self.switch.follow(next));
            taken += 1;
        }
        if taken > 0 {
            self.serve_burst(None);
        }
        taken
    }

    /// Learns from the received packets, and drops those that must not come in. Returns their classes if all keep their slots.
    fn admit(&mut self, port: PortId) -> Option<Classes> {
        self.received.iter().for_each(PacketBuf::prefetch);
        let mut classes = Classes::default();
        let mut refused = 0_u64;
        for (slot, packet) in self.received.iter().enumerate() {
            self.classifier.add(&mut classes, slot, packet.bytes());
            if !self.switch.admit(port, packet) {
                refused |= 1 << slot;
            }
        }
        if refused == 0 {
            return Some(classes);
        }
        let mut slots = 0..;
        self.received.retain(|_| slots.next().is_some_and(|slot| refused >> slot & 1 == 0));
        None
    }

    fn serve_mailbox(&mut self) -> usize {
        while !self.received.is_full()
            && let Some(packet) = self.switch.take_over()
        {
            self.received.push(packet);
        }
        let taken = self.received.len();
        if taken > 0 {
            self.serve_burst(None);
        }
        taken
    }

    fn serve_burst(&mut self, classes: Option<Classes>) {
        let classes =
            classes.unwrap_or_else(|| self.classifier.of(self.received.iter().map(PacketBuf::bytes)));
        self.burst.refill(&mut self.received, classes);
        for function in &mut self.functions {
            function.process(&mut self.burst, &mut self.switch);
        }
        for (packet, verdict) in self.burst.drain() {
            match verdict {
                Verdict::Reply => self.switch.send_own(Leg::Reply, packet),
                Verdict::Pass | Verdict::Deliver => self.switch.deliver(packet),
                Verdict::Forward(port) => self.switch.switch_to(port, packet),
                Verdict::Drop => self.switch.counters.ended_by_function += 1,
            }
        }
        self.switch.deliver_emitted();
    }

    fn tick(&mut self, now: Nanos) {
        if let Some(visits) = &mut self.switch.visits {
            visits.tick(now, &mut self.switch.io);
        }
        for function in &mut self.functions {
            function.tick(&mut self.switch);
        }
        self.classifier.watch(self.functions.iter().flat_map(|function| function.tcp_ports()).copied());
        self.switch.deliver_emitted();
    }
}
