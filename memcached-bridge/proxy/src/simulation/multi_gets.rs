//! A crowd whose multi-gets ask several servers for many times more than a thread may buffer. The servers differ in speed, so replies arrive
//! before their turn.
//!
//! Each client must get the reply that it would get alone, and none may be disconnected.

use std::time::Duration;

use memcached_bridge::random::Random;
use test_kit::size::sized;

use super::seeds;
use crate::route::{Destination, Route};
use crate::tests::rig::{Rig, binary, never_ejecting, pool};
use crate::{ClientId, TICK};

/// The thread's limit for buffered replies. Each crowd reads about four times as much.
const MAX_HELD_BYTES: usize = 4 << 20;
const SERVERS: usize = 3;
const KEYS: u64 = 400;
/// The keys with the lowest numbers, which a skewed crowd reads so often that their gets are shared.
const HOT_KEYS: u64 = 4;
const STEP: Duration = Duration::from_millis(1);
/// Bytes that a server connection carries in a step.
const CONNECTION_BYTES: usize = 64 << 10;
/// Bytes that a slow link carries to all clients in a step.
const SLOW_LINK_BYTES: usize = 48 << 10;
const PAUSE: Duration = Duration::from_millis(400);
const DEADLINE: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Get,
    Gat,
    QuietMeta,
    QuietBinary,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Frontend {
    Pool,
    CachingPool,
    Failover,
    /// A route whose first pool lacks every other key.
    FailoverOnMiss,
}

#[derive(Clone, Copy, Debug)]
enum Sizes {
    Medium,
    Large,
    /// Every eighth value is large, and the others are tiny.
    Mixed,
}

/// What the proxy has seen before the crowd arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Past {
    Nothing,
    SameSizes,
    TinyValues,
}

#[derive(Clone, Copy, Debug)]
struct Scenario {
    form: Form,
    frontend: Frontend,
    sizes: Sizes,
    past: Past,
    is_skewed: bool,
    has_pause: bool,
    has_slow_link: bool,
}

impl Sizes {
    fn value_len(self, key: u64) -> usize {
        match self {
            Self::Medium => 2000,
            Self::Large => 20_000,
            Self::Mixed if key.is_multiple_of(8) => 40_000,
            Self::Mixed => 10,
        }
    }

    /// Returns the number of clients, and of each one's keys.
    fn crowd(self) -> (usize, usize) {
        match self {
            Self::Medium => (200, 50),
            Self::Large => (150, 6),
            Self::Mixed => (200, 20),
        }
    }
}

impl Form {
    fn request(self, keys: &[u64]) -> Vec<u8> {
        let keys = Vec::from_iter(keys.iter().map(|key| format!("k{key}")));
        match self {
            Self::Get => format!("get {}\r\n", keys.join(" ")).into_bytes(),
            Self::Gat => format!("gat 0 {}\r\n", keys.join(" ")).into_bytes(),
            Self::QuietMeta => format!("mg {} v k q\r\nmn\r\n", keys.join(" v k q\r\nmg ")).into_bytes(),
            Self::QuietBinary => {
                let gets = keys.iter().flat_map(|key| binary(0x0d, b"", key.as_bytes(), b""));
                gets.chain(binary(0x0a, b"", b"", b"")).collect()
            }
        }
    }
}

struct Client {
    id: ClientId,
    request: Vec<u8>,
    /// The total size of the values that it asks for.
    value_bytes: usize,
    reply: Vec<u8>,
}

struct World {
    random: Random,
    scenario: Scenario,
    rig: Rig,
    clients: Vec<Client>,
}

impl World {
    fn new(seed: u64, past: Past) -> Self {
        let mut random = Random(seed);
        let frontends = [Frontend::Pool, Frontend::CachingPool, Frontend::Failover, Frontend::FailoverOnMiss];
        let scenario = Scenario {
            form: [Form::Get, Form::QuietMeta, Form::QuietBinary, Form::Get, Form::Gat][seed as usize % 5],
            frontend: frontends[seed as usize % 4],
            sizes: [Sizes::Medium, Sizes::Large, Sizes::Mixed][seed as usize % 3],
            past,
            is_skewed: random.chance(50),
            has_pause: random.chance(60),
            has_slow_link: random.chance(30),
        };
        let mut first = never_ejecting(pool(SERVERS, scenario.frontend == Frontend::CachingPool));
        first.lanes = 1 + random.below(2) as u8;
        let mut rig = if matches!(scenario.frontend, Frontend::Pool | Frontend::CachingPool) {
            Rig::with(first)
        } else {
            let mut second = first.clone();
            second.servers.iter_mut().for_each(|server| server.address.insert(0, '1'));
            let failover_on_miss = scenario.frontend == Frontend::FailoverOnMiss;
            let default = Destination { failover: vec![1], failover_on_miss, ..Destination::of(0) };
            let name = "test".to_owned();
            let route =
                Route { name, default, prefixes: Vec::new(), limits: first.limits, credentials: None };
            Rig::routed(vec![first, second], route)
        };
        rig.proxy.clients.context.max_held_bytes = MAX_HELD_BYTES;
        rig.step = CONNECTION_BYTES;
        Self { random, scenario, rig, clients: Vec::new() }
    }

    fn store(&self, key: u64, len: usize) {
        let value = format!("{key:0len$}");
        // A `gat` is a write, so its miss is final.
        let retries_misses =
            self.scenario.frontend == Frontend::FailoverOnMiss && self.scenario.form != Form::Gat;
        let is_in_second_pool = retries_misses && key % 2 == 1;
        let server = self.rig.home(&format!("k{key}")) + if is_in_second_pool { SERVERS } else { 0 };
        assert_eq!(
            self.rig.ask_server(server, &format!("set k{key} 0 0 {len}\r\n{value}\r\n")),
            "STORED\r\n"
        );
    }

    fn ask_alone(&mut self, request: &[u8]) -> Vec<u8> {
        let client = self.rig.open();
        assert!(self.rig.send(client, request).is_empty());
        self.rig.run();
        self.rig.take_bytes(client)
    }

    fn prepare(&mut self) {
        let Scenario { form, sizes, past, .. } = self.scenario;
        if past != Past::Nothing {
            let keys = Vec::from_iter(0..KEYS);
            for key in &keys {
                self.store(*key, if past == Past::TinyValues { 10 } else { sizes.value_len(*key) });
            }
            keys.chunks(40).for_each(|keys| _ = self.ask_alone(&form.request(keys)));
            self.rig.pass(TICK);
        }
        (0..KEYS).for_each(|key| self.store(key, sizes.value_len(key)));
    }

    fn send_requests(&mut self) {
        let Scenario { form, sizes, is_skewed, .. } = self.scenario;
        let (clients, keys) = sizes.crowd();
        for _ in 0..clients {
            let keys = Vec::from_iter((0..keys).map(|_| {
                let is_hot = is_skewed && self.random.chance(20);
                self.random.below(if is_hot { HOT_KEYS } else { KEYS })
            }));
            let id = self.rig.open();
            let mut request = form.request(&keys);
            if form != Form::QuietBinary && self.random.chance(10) {
                // A write cannot be moved to another connection.
                request.extend_from_slice(format!("set w{} 0 0 1\r\nw\r\n", keys[0]).as_bytes());
            }
            self.rig.deafen(id);
            assert!(self.rig.send(id, &request).is_empty());
            if self.random.chance(20) {
                self.rig.act();
            }
            let value_bytes = keys.iter().map(|key| sizes.value_len(*key)).sum();
            self.clients.push(Client { id, request, value_bytes, reply: Vec::new() });
        }
    }

    /// Lets the clients read equal shares of what their link carries in a step.
    fn read_replies(&mut self) {
        let rig = &mut self.rig;
        let busy =
            self.clients.iter().filter(|client| !rig.proxy.client_output(client.id).is_empty()).count();
        let share = if self.scenario.has_slow_link { SLOW_LINK_BYTES / busy.max(1) } else { usize::MAX };
        for client in &mut self.clients {
            let output = rig.proxy.client_output(client.id);
            let len = output.len().min(share);
            if len > 0 {
                client.reply.extend_from_slice(&output[..len]);
                rig.proxy.client_sent(client.id, len, rig.now, &mut rig.taken);
            }
        }
    }

    fn run(&mut self) -> Result<(), String> {
        let start = self.rig.now;
        let slow_server = self.random.below(SERVERS as u64) as usize;
        for step in 1.. {
            let elapsed = self.rig.now.since(start);
            let rests = self.scenario.has_pause && elapsed < PAUSE || self.random.chance(70);
            self.rig.silent = Vec::from_iter(rests.then_some(slow_server));
            self.rig.now = self.rig.now + STEP;
            if step % TICK.as_millis() == 0 {
                self.rig.proxy.tick(self.rig.now, &mut self.rig.taken);
            }
            self.rig.act();
            self.rig.serve_once();
            self.read_replies();
            self.rig.act();
            if !self.rig.closed.is_empty() {
                return Err(format!("a client was disconnected after {elapsed:?}"));
            }
            let waiting = self.clients.iter().filter(|client| !self.rig.proxy.clients[client.id].is_idle());
            match waiting.count() {
                0 => break,
                waiting if elapsed > DEADLINE => return Err(format!("{waiting} clients still wait")),
                _ => {}
            }
        }
        self.rig.silent.clear();
        Ok(())
    }

    fn check(&mut self) -> Result<(), String> {
        let context = &self.rig.proxy.clients.context;
        if context.held_bytes + context.reserved_bytes > 0 {
            return Err(format!(
                "{} bytes are held, and {} reserved",
                context.held_bytes, context.reserved_bytes
            ));
        }
        for Client { request, value_bytes, reply, .. } in std::mem::take(&mut self.clients) {
            if reply.len() < value_bytes || reply != self.ask_alone(&request) {
                return Err(format!("a wrong reply of {} bytes to {}", reply.len(), request.escape_ascii()));
            }
        }
        Ok(())
    }
}

fn assert_all_are_served(past: Past) {
    let mut failures = Vec::new();
    for seed in seeds().into_iter().take(sized(12, usize::MAX)) {
        let mut world = World::new(seed, past);
        world.prepare();
        world.send_requests();
        if let Err(wrong) = world.run().and_then(|()| world.check()) {
            failures.push(format!("PROXY_SEED={seed}: {wrong}: {:?}", world.scenario));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn a_crowd_gets_values_of_known_sizes() {
    assert_all_are_served(Past::SameSizes);
}

#[test]
fn a_crowd_gets_values_of_unknown_sizes() {
    assert_all_are_served(Past::Nothing);
}

#[test]
fn a_crowd_gets_values_that_have_grown() {
    assert_all_are_served(Past::TinyValues);
}
