//! Nodes with caches and clients, a directory and a server, in one thread and by one seed.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::task::Waker;
use std::time::Duration;

use fabric_dataplane::time::Nanos;
use naming::NodeId;

use super::Broken;
use crate::coherence::agreement::{
    Agreement, Message, Mode, Obstacle, Outbox, Peer, Settings, Uncounted, View, is_registered,
};
use crate::coherence::{Coherence, CoherenceLimits, Reservation, Tracking};
use crate::hot::{Fill, HotTable, Source, Wanted, refresh_window};
use crate::protocol::reply::parse_meta_get_reply;
use crate::random::Random;

/// The duration of a registration in the directory.
const REGISTRATION: Duration = Duration::from_secs(10);
const CACHE_BYTES: usize = 128 << 10;

pub(super) fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) nodes: usize,
    pub(super) zones: usize,
    pub(super) keys: usize,
    pub(super) buckets: usize,
    /// Bytes of the first key's value. The others are short.
    pub(super) value_bytes: usize,
    pub(super) lease: Duration,
    pub(super) is_strict: bool,
    /// The mean time between two reads of a node, and between two writes.
    pub(super) read_pause: Duration,
    pub(super) write_pause: Option<Duration>,
    /// Whether keys must pay for their leases. If not, few reads are enough to keep them cached between many writes.
    pub(super) has_prices: bool,
    /// Whether messages are lost and late, and clocks drift.
    pub(super) is_rough: bool,
    /// Whether each key is absent at first, and every third write deletes it.
    pub(super) has_deletes: bool,
    /// Whether workers of the packet path serve the clients.
    pub(super) is_on_path: bool,
    pub(super) broken: Broken,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    Pause(Duration),
    /// The node reaches only the server for so long.
    Cut(Duration),
    /// The node reaches all but the directory for so long.
    CutFromDirectory(Duration),
    /// The node's messages to this other node are lost for so long.
    CutLink(usize, Duration),
    /// The node's messages take so much longer from now on.
    Delay(Duration),
    /// The node starts again after so long.
    Kill(Duration),
    Stop(Duration),
    /// The node's clients do not write for so long.
    Idle(Duration),
    /// The node hears of no new node for so long.
    LateNews(Duration),
    /// The node is down for the given time, and then founds an empty directory. The others join that when their registrations expire.
    NewDirectory(Duration),
    /// The node is down for the given time, and then starts with another name for the pool.
    Rename(Duration),
    Reload(Config),
}

/// The pool's settings on one node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Config {
    pub(super) mode: Mode,
    pub(super) lease: Duration,
    pub(super) has_cache: bool,
}

/// A client saw `version`, though `floor` had been seen before.
#[derive(Debug)]
#[expect(dead_code, reason = "printed")]
pub(super) struct Violation {
    at: Nanos,
    node: usize,
    key: usize,
    /// `None` for a miss.
    version: Option<u64>,
    floor: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Tally {
    pub(super) hits: u64,
    /// The hits that were cached misses.
    pub(super) absent_hits: u64,
    pub(super) misses: u64,
    pub(super) fills: u64,
    pub(super) writes: u64,
    pub(super) waits: u64,
    pub(super) messages: u64,
    /// Messages from one node to another that leave within a millisecond count as one batch.
    pub(super) batches: u64,
    /// Values that one zone has sent to another.
    pub(super) values_between_zones: u64,
}

/// One run of a node.
struct Node {
    tracking: Tracking,
    agreement: Agreement,
    table: HotTable,
    /// The registration: its epoch, its end by the node's clock, and the number of times that it began.
    epoch: Option<u64>,
    registered_until: Nanos,
    session: u64,
    follows_stop: bool,
    /// The time that the node stays away, once it has left.
    leaves_for: Option<Duration>,
    /// The keys of the writes that wait.
    waiting: Vec<(usize, Option<Reservation>)>,
}

struct Host {
    node: Option<Node>,
    config: Config,
    /// Whether its pool has the second name.
    is_renamed: bool,
    /// A new directory or a new name that its next start brings.
    at_start: Option<Fault>,
    /// Rises with each start. Events of an earlier run are void.
    run: u32,
    /// Nanoseconds of its clock for each real microsecond.
    rate: u64,
    paused_until: Nanos,
    cut_until: Nanos,
    /// Time from which it reaches the directory again.
    directory_from: Nanos,
    /// By receiver, the time until which its messages are lost.
    cut_links: BTreeMap<usize, Nanos>,
    delay: Duration,
    zone: usize,
    has_clients: bool,
    idle_until: Nanos,
    news_from: Nanos,
    /// The directory's entry.
    epoch: u64,
    expires: Nanos,
    has_stopped: bool,
}

enum Event {
    Start,
    Read,
    Write,
    Tick,
    Renew,
    /// The directory tells the node of a change.
    Watch,
    /// The directory looks whether the node's registration has lapsed.
    Expire,
    Receive(usize, Message),
    /// The agreement has woken the threads.
    Wake,
    /// A thread has woken the agreement.
    React,
    /// A request reaches the server.
    Serve(Box<Request>),
    /// Its reply, with the version of the key.
    Reply(Box<Request>, u64),
}

struct Request {
    key: usize,
    kind: Kind,
    /// Whether the server had the marker when the request arrived.
    found_marker: bool,
}

enum Kind {
    Get { floor: u64 },
    Fill(Box<Fill>),
    StoreMarker,
    Set { number: u64 },
}

pub(super) struct World {
    pub(super) random: Random,
    pub(super) tally: Tally,
    pub(super) now: Nanos,
    pub(super) plan: Plan,
    /// By time and number: the host, its run, and the event.
    events: BTreeMap<(Nanos, u64), (usize, u32, Event)>,
    number: u64,
    hosts: Vec<Host>,
    /// The versions at the server.
    versions: Vec<u64>,
    /// The newest versions that a client has seen, or knows to be written.
    seen: Vec<u64>,
    /// The time at which the marker expires at the server.
    marked_until: Nanos,
    /// The founder of a new directory, and the time by which all registrations in the old one have ended.
    founding: Option<(usize, Nanos)>,
    /// The end of the latest batch of messages, by sender and receiver.
    batch_ends: BTreeMap<(usize, usize), Nanos>,
}

fn id_of(host: usize) -> NodeId {
    NodeId::new(host as u64 + 1).unwrap()
}

impl World {
    /// Returns a world whose nodes have all registered, and get their first view when their first lease is over.
    pub(super) fn new(plan: Plan, seed: u64) -> Self {
        let mut random = Random(seed);
        let joined = Nanos(0) + plan.lease * 5 / 4;
        let mode = if plan.is_strict { Mode::Strict } else { Mode::Fabric };
        let host = |host| Host {
            config: Config { mode, lease: plan.lease, has_cache: true },
            is_renamed: false,
            at_start: None,
            zone: host % plan.zones,
            has_clients: true,
            node: None,
            run: 0,
            rate: if plan.is_rough { 976 + random.below(49) } else { 1000 },
            paused_until: Nanos(0),
            cut_until: Nanos(0),
            directory_from: Nanos(0),
            cut_links: BTreeMap::new(),
            delay: Duration::ZERO,
            idle_until: Nanos(0),
            news_from: Nanos(0),
            epoch: 1,
            expires: joined + REGISTRATION,
            has_stopped: false,
        };
        let hosts = (0..plan.nodes).map(host).collect();
        let (tally, now, events, number) = Default::default();
        let (versions, seen) = (vec![0; plan.keys], vec![0; plan.keys]);
        let mut world = Self {
            random,
            tally,
            now,
            plan,
            events,
            number,
            hosts,
            versions,
            seen,
            marked_until: now,
            founding: None,
            batch_ends: BTreeMap::new(),
        };
        for host in 0..plan.nodes {
            world.start(host, joined.since(now));
            world.node(host).epoch = Some(1);
        }
        world
    }

    /// Lets time pass.
    pub(super) fn run(&mut self, time: Duration) -> Result<(), Violation> {
        let end = self.now + time;
        while let Some(first) = self.events.first_entry().filter(|first| first.key().0 <= end) {
            let ((at, _), (host, run, event)) = first.remove_entry();
            self.now = at;
            self.handle(host, run, event)?;
        }
        self.now = end;
        Ok(())
    }

    pub(super) fn inject(&mut self, host: usize, fault: Fault) {
        let at = &mut self.hosts[host];
        match fault {
            _ if at.node.is_none() => {}
            Fault::Pause(length) => at.paused_until = at.paused_until.max(self.now + length),
            Fault::Cut(length) => (at.cut_until, at.directory_from) = (self.now + length, self.now + length),
            Fault::CutFromDirectory(length) => at.directory_from = self.now + length,
            Fault::CutLink(to, length) => _ = at.cut_links.insert(to, self.now + length),
            Fault::Delay(delay) => at.delay = delay,
            Fault::Idle(length) => at.idle_until = self.now + length,
            Fault::LateNews(length) => at.news_from = self.now + length,
            Fault::NewDirectory(length) | Fault::Rename(length) => {
                at.at_start = Some(fault);
                self.inject(host, Fault::Stop(length));
            }
            Fault::Reload(config) => {
                at.config = config;
                let time = self.time(host);
                self.node(host).agreement.configure(config.mode, config.lease, time);
            }
            Fault::Kill(length) => {
                (at.node, at.run, at.paused_until) = (None, at.run + 1, Nanos(0));
                self.after(length, host, Event::Start);
            }
            Fault::Stop(_) if self.now < at.paused_until => {}
            Fault::Stop(length) => {
                self.node(host).leaves_for = Some(length);
                self.act(host, |agreement, time, out| {
                    agreement.leave(time, out);
                    true
                });
            }
        }
    }

    /// Like [`Fault::CutFromDirectory`], but also for a host whose node does not run.
    pub(super) fn cut_from_directory(&mut self, host: usize, length: Duration) {
        self.hosts[host].directory_from = self.now + length;
    }

    /// Puts a node into a distant zone of its own, without clients.
    pub(super) fn move_away(&mut self, host: usize, delay: Duration) {
        let at = &mut self.hosts[host];
        (at.zone, at.delay, at.has_clients) = (self.plan.zones, delay, false);
    }

    fn found_directory(&mut self, founder: usize) {
        self.founding = Some((founder, self.now + REGISTRATION));
        for (host, at) in self.hosts.iter_mut().enumerate() {
            at.expires = Nanos(0);
            at.has_stopped = false;
            if host != founder {
                at.directory_from = self.now + REGISTRATION + millis(self.random.below(5000));
            }
        }
    }

    fn start(&mut self, host: usize, registers_after: Duration) {
        match self.hosts[host].at_start.take() {
            Some(Fault::NewDirectory(_)) => self.found_directory(host),
            Some(Fault::Rename(_)) => self.hosts[host].is_renamed ^= true,
            _ => {}
        }
        let Config { mode, lease, .. } = self.hosts[host].config;
        let buckets = self.plan.buckets;
        let limits =
            CoherenceLimits { buckets, in_flight: 256, lease, quarantine: lease, seed: 1, shared: true };
        let tracking = Tracking::new("web", limits, None);
        tracking.cache.resize(CACHE_BYTES);
        let settings = Settings { node: id_of(host), run: self.random.word(), host: 0, mode };
        self.hosts[host].node = Some(Node {
            agreement: Agreement::new(&tracking, settings, self.time(host)).unwrap(),
            tracking,
            table: HotTable::new(CACHE_BYTES),
            epoch: None,
            registered_until: Nanos(0),
            session: 0,
            follows_stop: false,
            leaves_for: None,
            waiting: Vec::new(),
        });
        self.after(registers_after, host, Event::Renew);
        for event in [Event::Read, Event::Write, Event::Tick] {
            self.after(registers_after, host, event);
        }
    }

    fn node(&mut self, host: usize) -> &mut Node {
        self.hosts[host].node.as_mut().unwrap()
    }

    fn time(&self, host: usize) -> Nanos {
        Nanos(self.now.0 / 1000 * self.hosts[host].rate)
    }

    fn after(&mut self, delay: Duration, host: usize, event: Event) {
        self.schedule(self.now + delay, (host, self.hosts[host].run, event));
    }

    fn within(&mut self, most: Duration, host: usize, event: Event) {
        let delay = most.mul_f64(self.random.unit());
        self.after(delay, host, event);
    }

    fn schedule(&mut self, at: Nanos, event: (usize, u32, Event)) {
        self.number += 1;
        self.events.insert((at, self.number), event);
    }

    fn handle(&mut self, host: usize, run: u32, event: Event) -> Result<(), Violation> {
        let at = &self.hosts[host];
        // A message may reach a later run of its receiver.
        let is_alive = at.node.is_some() && (run == at.run || matches!(event, Event::Receive(..)));
        match event {
            Event::Start => self.start(host, millis(30)),
            Event::Expire if at.expires == self.now => self.tell_all(),
            Event::Expire => {}
            // The server has no faults, and a request on its way arrives even if its node has died.
            Event::Serve(mut request) => {
                if matches!(request.kind, Kind::StoreMarker) {
                    self.marked_until = self.now + millis(2000 + self.random.below(2000));
                }
                request.found_marker = self.now < self.marked_until;
                self.versions[request.key] += u64::from(matches!(request.kind, Kind::Set { .. }));
                let (version, delay) = (self.versions[request.key], self.random.below(self.latency()));
                self.schedule(Nanos(self.now.0 + delay), (host, run, Event::Reply(request, version)));
            }
            _ if !is_alive => {}
            // Threads and tasks go on in any order.
            event if self.now < at.paused_until => {
                let resumes = Nanos(at.paused_until.0 + self.random.below(20_000_000));
                self.schedule(resumes, (host, run, event));
            }
            Event::Watch | Event::Renew | Event::Receive(_, Message::Hello { .. })
                if self.now < at.news_from =>
            {
                self.schedule(at.news_from, (host, run, event));
            }
            Event::Receive(from, _) if self.hosts[from].is_renamed != at.is_renamed => {}
            Event::Read | Event::Write if !at.has_clients => {}
            Event::Write if self.now < at.idle_until => self.schedule(at.idle_until, (host, run, event)),
            Event::Read => return self.read(host),
            Event::Write => {
                if let Some(pause) = self.plan.write_pause {
                    let key = self.random.below(self.plan.keys as u64) as usize;
                    self.within(2 * pause, host, Event::Write);
                    self.try_write(host, key);
                }
            }
            Event::Tick => self.tick(host),
            Event::Renew => self.renew(host),
            Event::Watch if self.now < at.directory_from => self.within(millis(300), host, Event::Watch),
            Event::Watch => {
                let time = self.time(host);
                if is_registered(self.node(host).registered_until.since(time)) {
                    self.set_view(host);
                }
            }
            Event::Receive(from, message) => {
                let broken = self.plan.broken;
                self.act(host, |agreement, time, out| {
                    let message = broken.intercept(id_of(from), message, out);
                    message.is_some_and(|message| agreement.receive(id_of(from), message, time, out))
                });
            }
            Event::Wake => self.wake(host),
            Event::React => self.act(host, Agreement::react),
            Event::Reply(request, version) => return self.reply(host, *request, version),
        }
        Ok(())
    }

    /// Returns the longest time of a message to or from the server, in nanoseconds.
    fn latency(&self) -> u64 {
        if self.plan.is_rough { self.plan.lease.as_nanos() as u64 / 20 } else { 1_000_000 }
    }

    fn wake_latency(&self) -> Duration {
        Duration::from_nanos(self.latency() / 10)
    }

    /// Sends the fills that homes have ordered, and tries the writes that wait.
    fn wake(&mut self, host: usize) {
        let time = self.time(host);
        let lease = self.hosts[host].config.lease;
        let is_on_path = self.plan.is_on_path;
        while let Some(fill) = self.node(host).tracking.next_fill(is_on_path, lease, time) {
            self.send_fill(host, fill);
        }
        for (key, _reservation) in std::mem::take(&mut self.node(host).waiting) {
            self.try_write(host, key);
        }
    }

    fn wake_agreement(&mut self, host: usize) {
        if self.node(host).agreement.is_wanted(Waker::noop()) {
            self.within(self.wake_latency(), host, Event::React);
        }
    }

    fn tick(&mut self, host: usize) {
        self.within(millis(20), host, Event::Tick);
        let time = self.time(host);
        self.node(host).tracking.coherence.sweep(time, 8);
        if self.node(host).tracking.coherence.take_marker_renewal(time)
            && self.plan.broken != Broken::NoMarker
        {
            self.send(host, 0, Kind::StoreMarker);
        }
        self.act(host, Agreement::poll);
        self.wake(host);
        let is_connected = self.now >= self.hosts[host].directory_from;
        let node = self.node(host);
        if let Some(length) = node.leaves_for.filter(|_| node.agreement.has_left(time)) {
            if is_connected && node.session > 0 {
                self.hosts[host].has_stopped = true;
                self.tell_all();
            }
            self.inject(host, Fault::Kill(length));
        }
    }

    /// Registers a node or renews its registration.
    fn renew(&mut self, host: usize) {
        if self.now < self.hosts[host].directory_from {
            return self.within(millis(300), host, Event::Renew);
        }
        self.after(REGISTRATION / 3, host, Event::Renew);
        self.after(REGISTRATION, host, Event::Expire);
        let (time, is_new) = (self.time(host), self.node(host).epoch.is_none());
        let at = &mut self.hosts[host];
        let was_down = std::mem::replace(&mut at.expires, self.now + REGISTRATION) <= self.now;
        at.epoch += u64::from(is_new);
        let (epoch, had_stopped) = (at.epoch, std::mem::take(&mut at.has_stopped));
        if is_new || was_down {
            self.tell_all();
        }
        let is_unnoticed = self.plan.broken == Broken::LapsesAreNotNoticed;
        let node = self.node(host);
        let has_lapsed = !is_registered(node.registered_until.since(time));
        node.registered_until = if is_unnoticed { Nanos(u64::MAX) } else { time + REGISTRATION };
        (node.epoch, node.follows_stop) = (Some(epoch), had_stopped);
        node.session += u64::from(has_lapsed);
        self.set_view(host);
    }

    fn tell_all(&mut self) {
        (0..self.plan.nodes).for_each(|host| self.within(millis(30), host, Event::Watch));
    }

    fn set_view(&mut self, host: usize) {
        let hosts = self.hosts.iter().enumerate();
        let live = hosts.clone().filter(|(_, at)| at.expires > self.now && !at.has_stopped);
        let peer = |host: usize| Peer { is_home: true, zone: self.hosts[host].zone as u64 };
        let (named, renamed): (Vec<_>, Vec<_>) =
            live.partition(|(_, at)| at.is_renamed == self.hosts[host].is_renamed);
        let peers = named.iter().map(|(host, _)| (id_of(*host), peer(*host))).collect();
        let outsiders = renamed.iter().map(|(host, _)| id_of(*host)).collect();
        let blind_spot = match self.founding {
            _ if self.plan.broken == Broken::NoMarker => None,
            Some((founder, until)) if founder == host && self.now < until => Some(Uncounted::NewDirectory),
            _ => renamed.first().map(|(host, _)| Uncounted::OtherName(id_of(*host))),
        };
        let stopped =
            hosts.filter(|(_, at)| at.has_stopped).map(|(host, at)| (id_of(host), at.epoch)).collect();
        let &mut Node { session, epoch, follows_stop, registered_until, .. } = self.node(host);
        let view =
            View { session, epoch: epoch.unwrap(), peers, outsiders, stopped, follows_stop, blind_spot };
        self.act(host, |agreement, time, out| agreement.set_view(view, registered_until, time, out));
    }

    /// Calls a node's agreement, and sends its messages.
    fn act(&mut self, from: usize, act: impl FnOnce(&mut Agreement, Nanos, &mut Outbox) -> bool) {
        let (time, mut out) = (self.time(from), Outbox::new());
        if act(&mut self.node(from).agreement, time, &mut out) {
            self.within(self.wake_latency(), from, Event::Wake);
        }
        for (to, message) in out {
            let to = to.get() as usize - 1;
            let is_far = self.hosts[to].zone != self.hosts[from].zone;
            self.tally.messages += 1;
            let batch_end = self.batch_ends.entry((from, to)).or_default();
            if self.now >= *batch_end {
                *batch_end = self.now + millis(1);
                self.tally.batches += 1;
            }
            self.tally.values_between_zones += u64::from(is_far && message.has_value());
            let is_cut = [from, to].iter().any(|host| self.now < self.hosts[*host].cut_until)
                || self.hosts[from].cut_links.get(&to).is_some_and(|until| self.now < *until);
            let event = Event::Receive(from, message);
            match self.random.below(100) {
                _ if is_cut => {}
                // In order, as on one connection.
                _ if !self.plan.is_rough => self.after(millis(1) + self.hosts[from].delay, to, event),
                0 => {}
                1..4 => self.within(self.plan.lease / 3, to, event),
                _ => self.within(self.plan.lease / 100, to, event),
            }
        }
    }

    fn wanted(&mut self, host: usize, key: usize) -> Wanted {
        let key = [key as u8];
        let hash = self.node(host).tracking.hasher.hash(0, &key);
        let source = if self.plan.is_on_path {
            Source::of_mac([2; 6], 11_211)
        } else {
            Source::of_address("mc:11211")
        };
        Wanted { key: key[..].try_into().unwrap(), hash, source }
    }

    /// Handles a get as the proxy does.
    fn read(&mut self, host: usize) -> Result<(), Violation> {
        let pause = self.plan.read_pause.mul_f64(0.5 + self.random.unit());
        self.after(pause, host, Event::Read);
        let key = self.random.below(self.plan.keys as u64) as usize;
        let (wanted, floor) = (self.wanted(host, key), self.seen[key]);
        let time = self.time(host);
        let Config { mode, lease, has_cache } = self.hosts[host].config;
        if !has_cache {
            self.send(host, key, Kind::Get { floor });
            return Ok(());
        }
        let subsidy = if self.plan.has_prices { 0 } else { 1000 };
        let Node { tracking, table, .. } = self.node(host);
        let find = |table: &HotTable| {
            let hit = table.peek(wanted.hash, &wanted.key)?;
            let view = tracking.coherence.snapshot(time);
            let may_answer = tracking.coherence.may_answer(&view, wanted.hash, &hit, time);
            may_answer.then(|| (hit.stored().map(|item| (item.cas, item.value[0])), hit.is_due(lease, time)))
        };
        let found =
            find(table).or_else(|| tracking.adopt(&wanted, time, table, time).then(|| find(table))?);
        let add_hits = if wanted.source.is_on_path { Coherence::add_path_hits } else { Coherence::add_hits };
        add_hits(&tracking.coherence, wanted.hash, u64::from(found.is_some()) + subsidy);
        if found.is_none_or(|(_, is_due)| is_due)
            && !tracking.adopt(&wanted, time + refresh_window(lease), table, time)
            && let Some(fill) = tracking.begin_fill(wanted, lease, time)
        {
            self.send_fill(host, fill);
        }
        let Some((item, _)) = found else {
            self.tally.misses += 1;
            self.send(host, key, Kind::Get { floor });
            return Ok(());
        };
        assert!(
            item.is_none_or(|(_, first_byte)| usize::from(first_byte) == key),
            "the value of another key"
        );
        self.tally.hits += 1;
        self.tally.absent_hits += u64::from(item.is_none());
        if mode == Mode::Node {
            return Ok(());
        }
        // A miss carries no version. It is correct if the key was absent in version `floor` or a later one, and counts as the first such version.
        let first_absent = || (floor..=self.versions[key]).find(|version| self.is_absent(*version));
        match item.map(|(version, _)| version).or_else(first_absent) {
            Some(version) => self.returned(host, key, version, floor),
            None => Err(Violation { at: self.now, node: host, key, version: None, floor }),
        }
    }

    fn is_absent(&self, version: u64) -> bool {
        self.plan.has_deletes && version.is_multiple_of(3)
    }

    fn send_fill(&mut self, host: usize, fill: Fill) {
        self.tally.fills += 1;
        self.send(host, fill.key[0].into(), Kind::Fill(Box::new(fill)));
    }

    fn send(&mut self, host: usize, key: usize, kind: Kind) {
        let request = Request { key, kind, found_marker: false };
        self.within(Duration::from_nanos(self.latency()), host, Event::Serve(Box::new(request)));
    }

    pub(super) fn try_write(&mut self, host: usize, key: usize) {
        let (time, hash, broken) = (self.time(host), self.wanted(host, key).hash, self.plan.broken);
        // Some writes of the proxy have no reservation.
        let reserves = !self.plan.is_rough || self.random.chance(70);
        let (number, Node { tracking, waiting, leaves_for, .. }) = (self.number, self.node(host));
        let coherence = &tracking.coherence;
        let waits = broken != Broken::WritesDoNotWait;
        if waits && coherence.announce(Some(hash), time).is_err() {
            if !coherence.refuses_writes(time) && leaves_for.is_none() {
                waiting.push((key, reserves.then(|| coherence.reserve(Some(hash), time)).flatten()));
                coherence.hurry();
                self.tally.waits += 1;
                self.wake_agreement(host);
            }
            return;
        }
        if broken != Broken::GrantsDuringWrites {
            let id = coherence.write_id(IpAddr::from([0; 4]), 0, number, 0);
            coherence.begin_write(id, hash, time).unwrap();
        }
        if waits {
            coherence.retract(Some(hash));
        }
        self.send(host, key, Kind::Set { number });
    }

    fn reply(&mut self, host: usize, request: Request, version: u64) -> Result<(), Violation> {
        let Request { key, kind, found_marker } = request;
        let time = self.time(host);
        let lease = self.hosts[host].config.lease;
        let value_bytes = self.plan.value_bytes;
        let is_absent = self.is_absent(version);
        let Node { tracking, table, .. } = self.node(host);
        match kind {
            Kind::Get { floor } => return self.returned(host, key, version, floor),
            Kind::StoreMarker => {}
            Kind::Fill(fill) => {
                tracking.coherence.note_marker_reply(if found_marker { b"ME " } else { b"EN" }, time);
                let value = vec![key as u8; if key == 0 { value_bytes } else { 1 }];
                let line = format!("VA {} f0 c{version} t-1\r\n", value.len());
                let reply = [line.as_bytes(), &value, b"\r\n"].concat();
                let reply = if is_absent { b"EN\r\n" } else { &reply[..] };
                fill.install(parse_meta_get_reply(reply), tracking, table, lease, time);
            }
            Kind::Set { number } => {
                let coherence = &tracking.coherence;
                _ = coherence.end_write(coherence.write_id(IpAddr::from([0; 4]), 0, number, 0));
                coherence.hurry_after_write(time);
                if coherence.may_acknowledge(time) {
                    self.seen[key] = self.seen[key].max(version);
                    self.tally.writes += 1;
                }
            }
        }
        self.wake_agreement(host);
        Ok(())
    }

    fn returned(&mut self, node: usize, key: usize, version: u64, floor: u64) -> Result<(), Violation> {
        self.seen[key] = self.seen[key].max(version);
        if version < floor {
            Err(Violation { at: self.now, node, key, version: Some(version), floor })
        } else {
            Ok(())
        }
    }

    /// Returns the hosts that a node reports.
    pub(super) fn obstacles(&mut self, host: usize) -> Vec<(usize, Obstacle)> {
        let time = self.time(host);
        self.node(host)
            .agreement
            .obstacles(time)
            .into_iter()
            .map(|(node, why)| (node.get() as usize - 1, why))
            .collect()
    }

    /// Returns why a node stores the marker, and whether it reports that of another node.
    pub(super) fn markers(&mut self, host: usize) -> (Option<Uncounted>, bool) {
        let time = self.time(host);
        let agreement = &self.node(host).agreement;
        (agreement.uncounted(time), agreement.is_blocked_by_marker())
    }

    /// Lets a node see that the server has restarted.
    pub(super) fn notice_restart(&mut self, host: usize) {
        self.node(host).tracking.coherence.bump_pool();
    }

    /// Whether a node has a current value of a key.
    pub(super) fn is_cached(&mut self, host: usize, key: usize) -> bool {
        let (wanted, time) = (self.wanted(host, key), self.time(host));
        let Node { tracking, table, .. } = self.node(host);
        tracking.adopt(&wanted, time, table, time)
    }

    /// Returns whether a node would send a write, acknowledge one, and refuse one.
    pub(super) fn attitude(&mut self, host: usize) -> (bool, bool, bool) {
        let (time, coherence) = (self.time(host), &self.node(host).tracking.coherence);
        let writes = coherence.leases.as_ref().unwrap().allows_writes(time);
        (writes, coherence.may_acknowledge(time), coherence.refuses_writes(time))
    }
}
