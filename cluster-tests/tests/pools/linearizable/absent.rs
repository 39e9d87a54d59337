//! A hot key that is deleted and stored again, each time after all nodes have answered its misses from their caches.

use std::net::SocketAddrV4;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use cluster_tests::admin::AdminClient;
use cluster_tests::fleet::PATIENCE;
use cluster_tests::linearizability::{BURST, Recorder, check};
use cluster_tests::memcached::{Command, Encoding, Item, Outcome, TcpClient};
use cluster_tests::wait;
use test_kit::size::sized;

use super::counter;

const KEY: &str = "often-absent";
const ENCODINGS: [Encoding; 3] = [Encoding::Text, Encoding::Meta, Encoding::Binary];
/// The readers have the numbers before this one.
const WRITER: usize = ENCODINGS.len();
/// Time between two bursts of a reader.
const REST: Duration = Duration::from_millis(10);
/// How often `hits` must rise while the key is absent. Each of a node's two threads may still publish earlier hits once.
const RISES: usize = 4;

/// Checks the history of one key at up to three nodes, which nobody else uses. Each has the address of its pool, and its admin server.
pub(crate) fn check_cached_misses(nodes: &[(SocketAddrV4, AdminClient)]) {
    let recorder = Recorder::default();
    let address = |number: usize| nodes[number % nodes.len()].0;
    thread::scope(|scope| {
        let recorder = &recorder;
        // The readers stop when their senders are dropped, also by a panic.
        let _senders = [0, 1, 2].map(|reader| {
            let (sender, stop) = mpsc::channel();
            let node = address(reader);
            scope.spawn(move || read_until(&stop, reader, node, recorder));
            sender
        });
        let write_and_read = |through: usize, command: Command| {
            execute(address(through), ENCODINGS[through % ENCODINGS.len()], &command, recorder);
            for (node, _) in nodes {
                execute(*node, Encoding::Text, &Command::Get, recorder);
            }
        };
        for round in 0..sized(4, 12) {
            nodes.iter().for_each(|(_, admin)| wait_for_hits(admin));
            let item = Item::new(0, round.to_string());
            write_and_read(round + 1, if round % 2 == 0 { Command::Add(item) } else { Command::Set(item) });
            nodes.iter().for_each(|(_, admin)| wait_for_hits(admin));
            write_and_read(round + 2, Command::Delete);
        }
    });
    if let Err(violation) = check(&recorder.finish()) {
        panic!("{violation}");
    }
}

fn read_until(stop: &Receiver<()>, reader: usize, node: SocketAddrV4, recorder: &Recorder) {
    let mut client = TcpClient::connect(node).unwrap();
    while stop.recv_timeout(REST) == Err(RecvTimeoutError::Timeout) {
        let call = recorder.call(reader, KEY, Command::Get);
        let outcomes = client.pipeline(ENCODINGS[reader], KEY.as_bytes(), &Command::Get, BURST).unwrap();
        recorder.returned_each(call, &outcomes);
    }
}

/// Repeats a command until it gets no error. A slow machine may make a write wait for too long.
fn execute(node: SocketAddrV4, encoding: Encoding, command: &Command, recorder: &Recorder) {
    let mut client = TcpClient::connect(node).unwrap();
    let answered = wait::until_true(format!("a reply to {command:?}"), PATIENCE, || {
        let call = recorder.call(WRITER, KEY, command.clone());
        let outcome = client.execute(encoding, KEY.as_bytes(), command).unwrap();
        if matches!(outcome, Outcome::Error(_)) {
            return false;
        }
        recorder.returned(call, outcome);
        true
    });
    answered.unwrap();
}

/// Waits until a node has answered from its cache since the last write.
fn wait_for_hits(node: &AdminClient) {
    for _ in 0..RISES {
        let before = counter(node, "hits");
        wait::until_true("a hit, also of an absent key", PATIENCE, || counter(node, "hits") > before)
            .unwrap();
    }
}
