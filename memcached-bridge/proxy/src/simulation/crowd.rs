//! A crowd that reads one key three times as fast as its server's link could send it. The key is cached, until something ends that.
//!
//! The crowd must go on getting its values, another key of the server must stay fast, and no read may return an overwritten value.

use std::time::Duration;

use fabric_dataplane::time::Nanos;
use memcached_bridge::protocol::delimit::Delimiter;
use memcached_bridge::protocol::{Head, Protocol};
use memcached_bridge::random::Random;
use test_kit::size::sized;

use super::history::History;
use super::seeds;
use crate::route::{Destination, Route};
use crate::tests::rig::{Rig, binary, never_ejecting, pool};
use crate::{ClientId, client_request};

const STEP: Duration = Duration::from_millis(4);
const STEPS_PER_TICK: u64 = 5;
const READERS: usize = 128;
const READS_PER_SECOND: u64 = 150;
const VALUE_BYTES: usize = 5000;
/// The server's link carries 50 values a second.
const LINK_BYTES_PER_STEP: usize = 50 * VALUE_BYTES * STEP.as_millis() as usize / 1000;
/// The time from the incident to the measurement.
const RECOVERY: Duration = Duration::from_secs(8);
const MEASUREMENT: Duration = Duration::from_secs(4);
/// The longest wait that is allowed during the measurement.
const MAX_WAIT: Duration = Duration::from_millis(500);
/// The number of the hot key in the history.
const HOT: usize = 0;

/// What takes the key out of the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Incident {
    /// It expires once. Readers that miss it store it again.
    Expiry,
    /// It is rewritten ten times a second.
    Rewrites,
    /// It is touched more often than it is read.
    Touches,
    /// The pool has no cache.
    NoCache,
}

/// What a client does again and again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Job {
    ReadHotKey,
    ReadOtherKey,
    Rewrite,
    Touch,
}

/// A request without a reply.
struct Pending {
    request: Vec<u8>,
    sent: Nanos,
    /// The version of the hot key that it stores.
    version: Option<u64>,
}

struct Client {
    id: ClientId,
    job: Job,
    /// The mean time between two of its requests.
    pause: Duration,
    due: Nanos,
    pending: Option<Pending>,
    incoming: Vec<u8>,
    has_missed: bool,
}

struct World {
    random: Random,
    rig: Rig,
    /// Selects the protocol and the form of the crowd's reads.
    form: u64,
    clients: Vec<Client>,
    steps: u64,
    versions: u64,
    history: History,
    values: u64,
    longest_wait: Duration,
}

impl World {
    /// The pool has two connections to its server, so a write can overtake a reply.
    fn new(seed: u64, incident: Incident) -> Self {
        let mut home = never_ejecting(pool(1, incident != Incident::NoCache));
        home.lanes = 2;
        let rig = if seed.is_multiple_of(4) {
            let mut spare = home.clone();
            spare.servers[0].address = "spare:11211".to_owned();
            let default = Destination { failover: vec![1], ..Destination::of(0) };
            let name = "test".to_owned();
            let route = Route { name, default, prefixes: Vec::new(), limits: home.limits, credentials: None };
            Rig::routed(vec![home, spare], route)
        } else {
            Rig::with(home)
        };
        let mut world = Self {
            random: Random(seed),
            rig,
            form: seed % 5,
            clients: Vec::new(),
            steps: 0,
            versions: 0,
            history: History::default(),
            values: 0,
            longest_wait: Duration::ZERO,
        };
        let value = world.new_value();
        world.rig.ask_server(0, &format!("set hot 0 0 {}\r\n{value}\r\n", value.len()));
        world.rig.ask_server(0, "set other 0 0 1\r\no\r\n");
        world.history.written(HOT, world.versions, 0);
        world
    }

    fn new_value(&mut self) -> String {
        self.versions += 1;
        self.history.write(HOT, self.versions, 2 * self.steps);
        format!("<{}>{}", self.versions, "v".repeat(VALUE_BYTES))
    }

    fn add_clients(&mut self, count: usize, job: Job, pause: Duration) {
        for _ in 0..count {
            let due = self.rig.now + pause.mul_f64(self.random.unit());
            let id = self.rig.open();
            let incoming = Vec::new();
            self.clients.push(Client { id, job, pause, due, pending: None, incoming, has_missed: false });
        }
    }

    fn run(&mut self, time: Duration) -> Result<(), String> {
        let end = self.rig.now + time;
        while self.rig.now < end {
            self.steps += 1;
            self.rig.now = self.rig.now + STEP;
            (0..self.clients.len()).for_each(|client| self.send(client));
            if self.steps.is_multiple_of(STEPS_PER_TICK) {
                self.rig.proxy.tick(self.rig.now, &mut self.rig.taken);
            }
            self.rig.act();
            self.rig.serve_over_link(LINK_BYTES_PER_STEP);
            self.rig.act();
            (0..self.clients.len()).try_for_each(|client| self.receive(client))?;
        }
        Ok(())
    }

    fn send(&mut self, index: usize) {
        let now = self.rig.now;
        let client = &mut self.clients[index];
        if client.pending.is_some() || now < client.due && !client.has_missed {
            return;
        }
        client.due = now + client.pause.mul_f64(0.5 + self.random.unit());
        let job = if std::mem::take(&mut client.has_missed) { Job::Rewrite } else { client.job };
        let is_binary = client.job == Job::ReadHotKey && self.form == 4;
        let request = match job {
            Job::ReadHotKey => self.read(index),
            Job::ReadOtherKey => b"get other\r\n".to_vec(),
            Job::Touch => b"touch hot 0\r\n".to_vec(),
            Job::Rewrite if is_binary => binary(0x01, &[0; 8], b"hot", self.new_value().as_bytes()),
            Job::Rewrite => {
                let value = self.new_value();
                format!("set hot 0 0 {}\r\n{value}\r\n", value.len()).into_bytes()
            }
        };
        let client = &mut self.clients[index];
        assert!(self.rig.send(client.id, &request).is_empty());
        let version = (job == Job::Rewrite).then_some(self.versions);
        client.pending = Some(Pending { request, sent: now, version });
    }

    /// Returns a read of the hot key by this client.
    fn read(&self, client: usize) -> Vec<u8> {
        match self.form {
            0 => b"get hot\r\n".to_vec(),
            1 => format!("gets absent{client} hot other\r\n").into_bytes(),
            2 => format!("mg hot v c O{client}\r\n").into_bytes(),
            // The cache cannot answer these flags.
            3 => b"mg hot v f t l h\r\n".to_vec(),
            _ => binary(0x0c, b"", b"hot", b""),
        }
    }

    fn receive(&mut self, index: usize) -> Result<(), String> {
        let client = &mut self.clients[index];
        client.incoming.extend(self.rig.take_bytes(client.id));
        let Some(pending) = client.pending.take_if(|pending| is_whole(&pending.request, &client.incoming))
        else {
            return Ok(());
        };
        let reply = String::from_utf8_lossy(&std::mem::take(&mut client.incoming)).into_owned();
        if reply.contains("ERROR") {
            return Err(format!("client {index} got {reply:?}"));
        }
        let waited = self.rig.now.since(pending.sent);
        self.longest_wait = self.longest_wait.max(waited);
        let end = 2 * self.steps + 1;
        if let Some(version) = pending.version {
            self.history.written(HOT, version, end);
        } else if let Some(version) = version_in(&reply) {
            let begin = 2 * (self.steps - (waited.as_millis() / STEP.as_millis()) as u64);
            self.history.read(HOT, version, begin, end);
            self.values += 1;
        } else {
            client.has_missed = client.job == Job::ReadHotKey;
        }
        Ok(())
    }

    /// Lets the crowd gather, and then lets the incident happen.
    fn suffer(&mut self, incident: Incident) -> Result<(), String> {
        let pause = Duration::from_secs(READERS as u64) / READS_PER_SECOND as u32;
        self.add_clients(3, Job::ReadOtherKey, Duration::from_secs(1));
        self.add_clients(READERS / 8, Job::ReadHotKey, pause);
        self.run(Duration::from_secs(1))?;
        self.add_clients(READERS - READERS / 8, Job::ReadHotKey, pause);
        self.run(Duration::from_secs(1))?;
        match incident {
            Incident::Expiry => _ = self.rig.ask_server(0, "touch hot 5\r\n"),
            Incident::Rewrites => self.add_clients(1, Job::Rewrite, Duration::from_millis(100)),
            Incident::Touches => self.add_clients(8, Job::Touch, Duration::from_millis(25)),
            Incident::NoCache => {}
        }
        self.run(RECOVERY)
    }

    fn check_service(&mut self) -> Result<(), String> {
        self.values = 0;
        self.longest_wait = Duration::ZERO;
        self.run(MEASUREMENT)?;
        let rate = self.values / MEASUREMENT.as_secs();
        if rate < READS_PER_SECOND * 9 / 10 || self.longest_wait > MAX_WAIT {
            return Err(format!("{rate} values a second, and waits of up to {:?}", self.longest_wait));
        }
        self.history.check()
    }
}

/// Whether `reply` is the whole reply to `request`.
fn is_whole(request: &[u8], mut reply: &[u8]) -> bool {
    if reply.is_empty() {
        return false;
    }
    let Head::Complete { request, .. } = Protocol::detect(request[0]).parse_head(request) else {
        panic!("{request:?}");
    };
    let shape = client_request::shape(&request);
    let mut delimiter = Delimiter::default();
    while let Some(piece) = delimiter.next(shape, request.verb, reply).unwrap() {
        reply = &reply[piece.len..];
        if piece.last {
            assert!(reply.is_empty(), "a reply without a request");
            return true;
        }
    }
    false
}

/// Returns the version of the hot key's value in a reply.
fn version_in(reply: &str) -> Option<u64> {
    let (before, _) = reply.split_once(">vvv")?;
    before.rsplit_once('<')?.1.parse().ok()
}

fn assert_recovers(incident: Incident) {
    let mut failures = Vec::new();
    for seed in seeds().into_iter().take(sized(5, 40)) {
        let mut world = World::new(seed, incident);
        if let Err(wrong) = world.suffer(incident).and_then(|()| world.check_service()) {
            failures.push(format!("PROXY_SEED={seed}: {wrong}"));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn a_hot_key_that_expires_does_not_choke_its_server() {
    assert_recovers(Incident::Expiry);
}

#[test]
fn a_hot_key_that_is_rewritten_does_not_choke_its_server() {
    assert_recovers(Incident::Rewrites);
}

#[test]
fn a_hot_key_that_is_written_more_often_than_read_does_not_choke_its_server() {
    assert_recovers(Incident::Touches);
}

#[test]
fn a_hot_key_of_a_pool_without_a_cache_does_not_choke_its_server() {
    assert_recovers(Incident::NoCache);
}

#[test]
fn gets_that_join_a_sent_request_return_old_values() {
    let is_wrong = |seed: u64| {
        let mut world = World::new(seed, Incident::Rewrites);
        world.rig.proxy.servers.waiters.joins_sent_requests = true;
        world.suffer(Incident::Rewrites).unwrap();
        world.history.check_acknowledged().is_err()
    };
    let seed = (1..=10).find(|seed| is_wrong(*seed)).expect("a seed that finds the wrong rule");
    println!("seed {seed}");
}
