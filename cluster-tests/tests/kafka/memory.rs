//! The memory of a node: what many backlogs take, and what its cache keeps.

use std::sync::Barrier;
use std::thread;
use std::time::{Duration, Instant};

use cluster_tests::kafka::{Broker, Settings, kcat};
use cluster_tests::rack::Process;
use cluster_tests::scratch::Scratch;
use cluster_tests::wait;
use kafka_protocol::messages::SaslHandshakeRequest;

use crate::operating::LOGINS;
use crate::uplink::fetched_bytes;
use crate::wire::{Wire, offsets, read_at};
use crate::{BROKER, NODE, PATIENCE, append, enter_namespace, start_node};

fn peak_mib(node: &Process) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.id())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim_end_matches("kB").trim().parse::<u64>().unwrap() >> 10
}

/// Fetches until there are records from `offset` on. Returns the offset of the first one.
fn first_offset_from(client: &mut Wire, topic: &'static str, offset: i64) -> i64 {
    let first = || {
        let data = client.fetch(&read_at(topic, &[offset])).remove(0);
        offsets(&data).into_iter().find(|found| *found >= offset)
    };
    wait::until("a record", PATIENCE, first).unwrap()
}

#[test]
fn long_many_backlogs_take_turns_within_the_buffers() {
    const CONSUMERS: i64 = 400;
    enter_namespace();
    let scratch = Scratch::new("kafka-memory").unwrap();
    let folder = scratch.path();
    let _broker =
        Broker::start(folder, Settings { namespace: None, address: "127.0.0.1", more: "" }).unwrap();
    let padding = "x".repeat(50_000);
    let lines: String =
        (0..2 * CONSUMERS).map(|n| format!("{{\"padding\": \"{padding}\", \"n\": {n}}}\n")).collect();
    kcat(None, &["-b", BROKER, "-P", "-t", "large", "-X", "batch.num.messages=2"], &lines).unwrap();
    let configuration = format!(
        "[node]\nbuffers = '32MiB'\n[kafka]\nbrokers = ['{BROKER}']\nmemory = '16MiB'\n\
         [[kafka.view]]\ntopic = 'large.odd'\nsource = 'large'\nwhere = 'value.n % 2 == 1'\n"
    );
    let node = start_node(folder, "node", &configuration);
    assert_eq!(first_offset_from(&mut Wire::to(NODE), "large.odd", 0), 1);
    let before = peak_mib(&node);
    for (topic, skipped) in [("large.odd", 1), ("large", 0)] {
        let start = &Barrier::new(CONSUMERS as usize);
        thread::scope(|scope| {
            for offset in (0..CONSUMERS).map(|consumer| 2 * consumer) {
                let mut client = Wire::to(NODE);
                scope.spawn(move || {
                    start.wait();
                    assert_eq!(first_offset_from(&mut client, topic, offset), offset + skipped);
                });
            }
        });
        // The connections may take 44 MiB, the buffers 32, and the cache 16.
        let growth = peak_mib(&node) - before;
        assert!(growth < 160, "the consumers of {topic} take {growth} MiB");
    }
}

#[test]
fn long_a_login_that_expires_leaves_the_cache_alone() {
    const LIFETIME: Duration = Duration::from_secs(4);
    enter_namespace();
    let scratch = Scratch::new("kafka-logins").unwrap();
    let folder = scratch.path();
    let more = format!("connections.max.reauth.ms={}\n{LOGINS}", LIFETIME.as_millis());
    let _broker =
        Broker::start(folder, Settings { namespace: None, address: "127.0.0.1", more: &more }).unwrap();
    append("orders", 0, "cached");
    let password = folder.join("password");
    std::fs::write(&password, "p").unwrap();
    let configuration = format!(
        "[kafka]\nbrokers = ['127.0.0.1:19094']\n\
         [kafka.sasl]\nmechanism = 'plain'\nuser = 'node'\npassword_file = {password:?}\n"
    );
    let _node = start_node(folder, "node", &configuration);
    let replay = || {
        let mut client = Wire::to(NODE);
        client.ask(0, &SaslHandshakeRequest::default().with_mechanism("PLAIN".into()));
        client.exchange(b"\0ann\0p");
        assert_eq!(first_offset_from(&mut client, "orders", 0), 0);
        // The node then has a long poll in flight whenever a login ends.
        client.fetch(&read_at("orders", &[1]));
    };
    replay();
    let fetched = fetched_bytes();
    let begun = Instant::now();
    while begun.elapsed() < 4 * LIFETIME {
        replay();
        assert_eq!(fetched_bytes(), fetched, "after {:?}", begun.elapsed());
    }
}
