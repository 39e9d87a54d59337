//! A node fetches no more than a consumer would: fetch sessions, `fetch.min.bytes`, and shared isolation levels.

use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;

use cluster_tests::fleet::{Fleet, address};
use cluster_tests::kafka::{Broker, Settings, client, command, java, kcat, run};
use cluster_tests::rack::Process;
use cluster_tests::scratch::Scratch;
use cluster_tests::wait;
use kafka_protocol::messages::FetchRequest;
use serde_json::Value;

use crate::tap::{TAP, Tap};
use crate::wire::{Wire, offsets, read_at};
use crate::{BROKER, NODE, PATIENCE, VIEW, append, enter_namespace, smartswitch, start_node, topics};

const COMMITTED: &str = "isolation.level=read_committed";
const UNCOMMITTED: &str = "isolation.level=read_uncommitted";

fn status() -> Value {
    serde_json::from_str(&smartswitch(&["stream", "status", "--json"])).unwrap()
}

pub(crate) fn fetched_bytes() -> u64 {
    status()["broker_bytes"].as_u64().unwrap()
}

/// Starts a consumer that prints the offsets of a topic's records.
fn follow(folder: &Path, topic: &str, setting: &str) -> Process {
    let mut kcat = command(None, "kcat").unwrap();
    kcat.args(["-q", "-u", "-b", NODE, "-C", "-t", topic, "-f", "%o\n", "-X", setting]);
    Process::start(&format!("{topic}-{setting}"), folder, &mut kcat).unwrap()
}

fn wait_for_records(consumer: &Process, count: usize) {
    wait::until_true("records", PATIENCE, || consumer.output().lines().count() == count).unwrap();
}

/// The steps share a broker, which takes long to start.
#[test]
fn long_a_node_fetches_no_more_than_a_consumer() {
    enter_namespace();
    let scratch = Scratch::new("kafka-uplink").unwrap();
    let (folder, tap) = (scratch.path(), Tap::start());
    let more =
        format!("advertised.listeners=PLAINTEXT://{TAP}\nmax.incremental.fetch.session.cache.slots=64");
    let _broker =
        Broker::start(folder, Settings { namespace: None, address: "127.0.0.1", more: &more }).unwrap();
    let _node = start_node(folder, "node", &format!("[kafka]\nbrokers = [\"{BROKER}\"]\n"));
    a_session_survives_its_eviction_and_ends_with_its_consumer(folder, &tap);
    min_bytes_reaches_the_broker_and_delays_nobody_else(folder, &tap);
    a_single_partition_has_min_bytes_but_no_session(folder, &tap);
    isolation_levels_share_new_records(folder);
    aborted_and_open_transactions_are_not_shared();
    a_broker_without_free_slots_is_read_and_named(folder);
}

fn a_session_survives_its_eviction_and_ends_with_its_consumer(folder: &Path, tap: &Tap) {
    topics(&["--create", "--topic", "wide", "--partitions", "20"]);
    let consumer = follow(folder, "wide", COMMITTED);
    let is_quiet = |request: &FetchRequest| request.session_epoch > 2 && request.topics.is_empty();
    let first = tap.wait("a request without partitions", is_quiet).session_id;
    append("wide", 7, "before");
    wait_for_records(&consumer, 1);
    Wire::to(BROKER).ask(13, &FetchRequest::default().with_session_id(first).with_session_epoch(-1));
    append("wide", 13, "after");
    wait_for_records(&consumer, 2);
    tap.wait("a new session", |request| is_quiet(request) && request.session_id != first);
    drop(consumer);
    tap.wait("the end of the session", |request| request.session_id != 0 && request.session_epoch == -1);
}

fn min_bytes_reaches_the_broker_and_delays_nobody_else(folder: &Path, tap: &Tap) {
    topics(&["--create", "--topic", "batched", "--partitions", "2"]);
    append("batched", 0, "first");
    let consumer = follow(folder, "batched", "fetch.min.bytes=100000");
    let is_held = |request: &FetchRequest| request.session_epoch > 0 && request.min_bytes == 100_000;
    tap.wait("a request with min_bytes", is_held);
    // One consumer can wait for that request, and the other one cannot.
    for (offset, min_bytes, wait_ms) in [(1, 100_000, 500), (2, 1, 50)] {
        let request = read_at("batched", &[offset]).with_isolation_level(1).with_min_bytes(min_bytes);
        let mut node = Wire::to(NODE);
        append("batched", 0, "next");
        let mut is_delivered =
            || offsets(&node.fetch(&request.clone().with_max_wait_ms(wait_ms))[0]) == [offset];
        wait::until_true("the record", PATIENCE, &mut is_delivered).unwrap();
    }
    wait_for_records(&consumer, 3);
    // A consumer that arrives between two requests of the session needs none of its own, so this may take several tries.
    wait::until_true("a request beside the session", PATIENCE, || {
        tap.wait("a request with min_bytes", is_held);
        Wire::to(NODE)
            .fetch(&read_at("batched", &[3]).with_isolation_level(1).with_min_bytes(1).with_max_wait_ms(500));
        tap.has_seen(|request| (request.session_id, request.session_epoch, request.min_bytes) == (0, -1, 1))
    })
    .unwrap();
    let _other = follow(folder, "batched", COMMITTED);
    tap.wait("a session without min_bytes", |request| request.session_epoch > 0 && request.min_bytes == 1);
}

fn a_single_partition_has_min_bytes_but_no_session(folder: &Path, tap: &Tap) {
    append("single", 0, "first");
    let _consumer = follow(folder, "single", "fetch.min.bytes=200000");
    let request = tap.wait("a request with min_bytes", |request| request.min_bytes == 200_000);
    assert_eq!((request.session_id, request.session_epoch), (0, -1));
}

fn isolation_levels_share_new_records(folder: &Path) {
    append("mixed", 0, "first");
    let consumers = [COMMITTED, UNCOMMITTED].map(|level| follow(folder, "mixed", level));
    let (line, mut count) = ("x".repeat(10_000) + "\n", 1);
    for setting in ["acks=all", "transactional.id=mixed"] {
        wait::until_true("a record that is fetched once", PATIENCE, || {
            let before = fetched_bytes();
            kcat(None, &["-b", BROKER, "-P", "-t", "mixed", "-X", setting], &line).unwrap();
            count += 1;
            consumers.iter().for_each(|consumer| wait_for_records(consumer, count));
            fetched_bytes() - before < 15_000
        })
        .unwrap();
    }
}

fn aborted_and_open_transactions_are_not_shared() {
    let read =
        |server, level| kcat(None, &["-b", server, "-C", "-e", "-t", "ledger", "-X", level], "").unwrap();
    let lines: String = (0..50).map(|number| format!("{number:0200}\n")).collect();
    client("transactions.py", &[BROKER, "ledger"], &lines).unwrap();
    let mut writer = command(None, "kcat").unwrap();
    writer.args([
        "-q",
        "-b",
        BROKER,
        "-P",
        "-t",
        "ledger",
        "-X",
        "transactional.id=open",
        "-X",
        "transaction.timeout.ms=600000",
    ]);
    let mut open = writer.stdin(Stdio::piped()).spawn().unwrap();
    open.stdin.as_mut().unwrap().write_all(lines.as_bytes()).unwrap();
    wait::until_true("the open transaction", PATIENCE, || read(NODE, UNCOMMITTED).lines().count() > 50)
        .unwrap();
    append("ledger", 0, "unstable");
    wait::until_true("the record behind it", PATIENCE, || read(NODE, UNCOMMITTED).contains("unstable"))
        .unwrap();
    assert_eq!(read(NODE, COMMITTED), read(BROKER, COMMITTED));
    assert_eq!(read(NODE, COMMITTED).lines().count(), 30);
    // kcat commits at the end of its input.
    assert!(open.wait().unwrap().success());
    wait::until_true("the commit", PATIENCE, || read(NODE, COMMITTED).lines().count() == 81).unwrap();
    assert_eq!(read(NODE, COMMITTED), read(BROKER, COMMITTED));
}

fn a_broker_without_free_slots_is_read_and_named(folder: &Path) {
    topics(&["--create", "--topic", "crowded", "--partitions", "2"]);
    append("crowded", 0, "first");
    let (mut broker, opening) = (Wire::to(BROKER), read_at("crowded", &[0]).with_session_epoch(0));
    // The node frees the slots of earlier steps meanwhile, so all 64 are taken only after that.
    let mut taken = 0;
    wait::until_true("a full session cache", PATIENCE, || {
        taken += (0..8).filter(|_| broker.ask(12, &opening).session_id != 0).count();
        taken >= 64
    })
    .unwrap();
    let consumer = follow(folder, "crowded", COMMITTED);
    wait::until_true("the warning", PATIENCE, || {
        status()["problems"].to_string().contains("session.cache.slots")
    })
    .unwrap();
    append("crowded", 0, "second");
    wait_for_records(&consumer, 2);
}

#[test]
fn long_a_node_that_filters_lists_only_changed_partitions() {
    let (fleet, broker) = Fleet::with_kafka("kafka-wide", true, |fleet, broker| {
        let create =
            ["--bootstrap-server", &broker.address, "--create", "--topic", "clicks", "--partitions", "50"];
        run(&mut java(Some(fleet.namespace(1)), "org.apache.kafka.tools.TopicCommand", &create)?, "")?;
        Ok(VIEW.to_owned())
    })
    .unwrap();
    let mut reader = command(Some(fleet.namespace(3)), "kcat").unwrap();
    reader.args(["-q", "-u", "-b", &format!("{}:9092", address(3)), "-C", "-t", "clicks.errors"]);
    let consumer = Process::start("consumer", &fleet.path(""), &mut reader).unwrap();
    let given_bytes = || {
        let status: Value = serde_json::from_str(&fleet.admin(1).get("/api/status").unwrap()).unwrap();
        status["kafka"]["given_bytes"].as_u64().unwrap()
    };
    let (mut count, mut small_in_a_row) = (0, 0);
    wait::until_true("small responses", PATIENCE, || {
        let (before, lines) = (given_bytes(), "{\"status\": 200}\n{\"status\": 500}\n");
        kcat(Some(fleet.namespace(1)), &["-b", &broker.address, "-P", "-t", "clicks"], lines).unwrap();
        count += 1;
        wait_for_records(&consumer, count);
        // A response with all partitions has over 1,800 bytes.
        small_in_a_row = if (1..600).contains(&(given_bytes() - before)) { small_in_a_row + 1 } else { 0 };
        small_in_a_row == 10
    })
    .unwrap();
}
