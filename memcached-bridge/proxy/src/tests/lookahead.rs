//! Pipelined writes of keys that another node has leased.

use std::time::Duration;

use memcached_bridge::coherence::CoherenceLimits;
use memcached_bridge::coherence::agreement::{Agreement, Message, Mode, Outbox, Peer, Settings, View};
use naming::NodeId;

use super::rig::{Rig, binary};
use super::routes::{items, named, route};
use crate::clients::lookahead::{MAX_LONG_READERS, MAX_READ_AHEAD};
use crate::frontend::Frontend;
use crate::limits::ClientLimits;
use crate::request::lookahead::MAX_RESERVED;
use crate::route::Destination;
use crate::{ClientId, Pool, READ_BYTES};

const HOUR: Duration = Duration::from_secs(3600);

fn node(number: u64) -> NodeId {
    NodeId::new(number).unwrap()
}

/// A node with shared pools. The test plays a second node, which has leased all keys.
struct Leased {
    rig: Rig,
    agreements: Vec<(Agreement, Outbox)>,
}

impl Leased {
    /// Returns a node that has not joined its pools yet. With `to`, its client uses a route over two pools.
    fn joining(to: Option<Destination>) -> (Self, ClientId) {
        let pool = |name| Pool { shared: true, ..named(name, 1, true) };
        let (rig, client) = match to {
            None => Rig::with(pool("a")).with_client(),
            Some(to) => Rig::routed(vec![pool("a"), pool("b")], route(to, vec![])).with_client(),
        };
        let mut agreements = Vec::new();
        for pool in &rig.proxy.servers.pools {
            let settings = Settings { node: node(1), run: 1, host: 1, mode: Mode::Fabric };
            let mut agreement = Agreement::new(pool.shared.tracking(), settings, rig.now).unwrap();
            let peers = [1, 2].map(|number| (node(number), Peer { is_home: true, zone: 0 })).into();
            let mut out = Outbox::new();
            agreement.set_view(View { peers, ..View::default() }, rig.now + HOUR, rig.now, &mut out);
            agreements.push((agreement, out));
        }
        (Self { rig, agreements }, client)
    }

    fn new(to: Option<Destination>) -> (Self, ClientId) {
        let (mut leased, client) = Self::joining(to);
        leased.round_trip();
        (leased, client)
    }

    /// Answers the messages that the node has for the second node by now.
    fn round_trip(&mut self) {
        self.rig.pass(Duration::from_millis(30));
        let now = self.rig.now;
        for (agreement, out) in &mut self.agreements {
            agreement.poll(now, out);
            for (_, message) in std::mem::take(out) {
                let answer = match message {
                    Message::Hello { number, .. } => {
                        let buckets = (0..CoherenceLimits::default().buckets as u32).collect();
                        Message::Welcome { number, is_provisional: false, lease: HOUR, buckets }
                    }
                    Message::Recall { number, .. } => Message::Return { number },
                    _ => continue,
                };
                agreement.receive(node(2), answer, now, out);
            }
        }
        self.rig.proxy.leases_returned(now, &mut self.rig.taken);
        self.rig.run();
    }

    /// Sends a pipeline, and returns the number of round trips to the second node until it is answered.
    fn round_trips(&mut self, client: ClientId, mut pipeline: &[u8]) -> usize {
        let is_answered = |_: &usize| {
            while !pipeline.is_empty() && self.rig.proxy.client_wants(client) > 0 {
                pipeline = self.rig.send(client, pipeline);
                self.rig.run();
            }
            self.round_trip();
            pipeline.is_empty() && self.rig.proxy.clients[client].is_answered()
        };
        (1..200).find(is_answered).expect("all replies")
    }

    fn is_reserved(&self, key: &str) -> bool {
        self.rig.shared.coherence().writes_under_way(self.rig.shared.hash(key.as_bytes())) > 0
    }
}

fn sets(count: usize, len: usize) -> Vec<u8> {
    (0..count)
        .flat_map(|key| format!("set k{key} 0 0 {len}\r\n{}\r\n", "v".repeat(len)).into_bytes())
        .collect()
}

#[test]
fn a_pipeline_waits_for_one_recall() {
    let meta = (0..60).flat_map(|key| format!("ms k{key} 1 q\r\n1\r\nbogus\r\nmg k{key} v\r\n").into_bytes());
    let quiet = (0..60).flat_map(|key| binary(0x11, &[0; 8], format!("k{key}").as_bytes(), &[0x80; 900]));
    let replicas = Destination { replicas: vec![1], ..Destination::of(0) };
    let warmed = Destination { warm_from: Some(1), ..Destination::of(0) };
    for pipeline in [sets(60, 1), sets(60, 10_000), meta.collect(), quiet.collect()] {
        for (to, step) in [(None, usize::MAX), (None, 7), (Some(&replicas), 5000), (Some(&warmed), 5000)] {
            let (mut leased, client) = Leased::new(to.cloned());
            leased.rig.step = step;
            assert!(leased.rig.send(client, &pipeline).is_empty());
            leased.rig.step = usize::MAX;
            leased.rig.run();
            assert_eq!(items(&leased.rig)[0], 0, "no write leaves before its recall has ended");
            assert_eq!(leased.round_trips(client, b""), 1);
            assert_eq!(items(&leased.rig)[0], 60);
            assert!(leased.rig.proxy.clients[client].lookahead.is_none());
        }
    }
}

#[test]
fn a_value_that_is_too_large_is_refused_after_the_recall_of_its_key() {
    let (mut leased, client) = Leased::new(None);
    let limits = ClientLimits { max_value: Some(3), ..ClientLimits::default() };
    leased.rig.proxy.clients[client].frontend = Frontend::new(limits, None);
    assert_eq!(leased.rig.ask(client, "set a 0 0 18\r\n123456\r\ndelete b\r\n\r\ndelete c\r\n"), "");
    assert_eq!(["a", "b", "c"].map(|key| leased.is_reserved(key)), [true, false, true]);
    leased.round_trip();
    assert_eq!(leased.rig.take(client), "SERVER_ERROR object too large for cache\r\nNOT_FOUND\r\n");
    assert_eq!(leased.rig.published("refused_too_large"), 1);
}

#[test]
fn requests_keep_their_order_and_only_written_keys_are_reserved() {
    let (mut leased, client) = Leased::new(None);
    let pipeline =
        "delete a\r\nget b c\r\nset b 0 0 8\r\ndelete d\r\nmg b s\r\ngat 0 e f\r\nquit\r\ndelete g\r\n";
    assert_eq!(leased.rig.ask(client, pipeline), "");
    let reserved =
        |leased: &Leased| ('a'..='g').filter(|key| leased.is_reserved(&key.to_string())).collect::<String>();
    assert_eq!(reserved(&leased), "abef");
    leased.round_trip();
    assert_eq!(leased.rig.take(client), "NOT_FOUND\r\nEND\r\nSTORED\r\nHD s8\r\nEND\r\n");
    assert_eq!(reserved(&leased), "");
}

#[test]
fn a_pipeline_beyond_the_limits_waits_once_for_each_part() {
    for (count, len) in [(MAX_RESERVED * 5 / 2, 1), (25, MAX_READ_AHEAD / 10)] {
        let (mut leased, client) = Leased::new(None);
        let round_trips = leased.round_trips(client, &sets(count, len));
        assert!((3..=5).contains(&round_trips), "{round_trips} round trips for {count} writes");
        assert_eq!(leased.rig.take(client), "STORED\r\n".repeat(count));
    }
}

#[test]
fn a_pipeline_that_arrives_while_the_node_joins_is_recalled_together() {
    let (mut leased, client) = Leased::joining(None);
    assert!(leased.round_trips(client, &sets(60, 1)) <= 5);
}

#[test]
fn the_bytes_that_a_thread_reads_ahead_are_limited() {
    let (mut leased, _) = Leased::new(None);
    let pipeline = sets(30, 50_000);
    let pipeline = [b"delete a\r\n", &pipeline[..]].concat();
    for index in 0..=MAX_LONG_READERS {
        let client = leased.rig.open();
        let read = pipeline.len() - leased.rig.send(client, &pipeline).len();
        assert_eq!(read, if index < MAX_LONG_READERS { MAX_READ_AHEAD } else { READ_BYTES });
    }
}

#[test]
fn a_reservation_ends_when_its_client_leaves_or_stalls() {
    for leaves in [true, false] {
        let (mut leased, client) = Leased::new(None);
        leased.rig.send(client, b"delete a\r\nset b 0 0 9\r\nhalf");
        (0..10).for_each(|_| leased.round_trip());
        assert!(!leased.is_reserved("a") && leased.is_reserved("b"));
        match leaves {
            true => leased.rig.proxy.client_closed(client, leased.rig.now),
            false => leased.rig.pass(Duration::from_secs(2)),
        }
        assert!(!leased.is_reserved("b"));
    }
}
