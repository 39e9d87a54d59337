//! `smartswitch upgrade` while clients write and read.

use std::thread;

use cluster_tests::kafka::{Broker, Settings, client_in};
use cluster_tests::rack::Process;
use cluster_tests::scratch::Scratch;
use cluster_tests::upgrade::Successor;

use crate::{BROKER, NODE, PATIENCE, VIEW, enter_namespace, start_node, write};

#[test]
fn long_an_upgrade_loses_and_repeats_no_record() {
    enter_namespace();
    let scratch = Scratch::new("kafka-upgrade").unwrap();
    let folder = scratch.path();
    let _broker =
        Broker::start(folder, Settings { namespace: None, address: "127.0.0.1", more: "" }).unwrap();
    let mut last = 500;
    write(BROKER, [last], &[]);
    let mut node = start_node(folder, "node", &format!("[kafka]\nbrokers = [\"{BROKER}\"]\n{VIEW}"));
    let mut command = client_in(None, "consume.py").unwrap();
    command.args([NODE, "clicks.errors", "group", "1000000"]).env("PYTHONUNBUFFERED", "1");
    let mut consumer = Process::start("consumer", folder, &mut command).unwrap();
    let record = |status: u32| format!("{{\"status\": {status}}}");
    consumer.wait_line(&record(last), PATIENCE).unwrap();

    let mut write_next = || {
        last += 1;
        // Without `-E`, kcat exits when its only connection closes.
        write(NODE, [last], &["-E", "-X", "enable.idempotence=true"]);
    };
    let upgrade = thread::spawn(|| Successor::start("127.0.0.1:9311"));
    while !upgrade.is_finished() {
        write_next();
    }
    let _successor = upgrade.join().unwrap();
    assert!(node.wait_end(PATIENCE).unwrap().success());
    write_next();
    consumer.wait_line(&record(last), PATIENCE).unwrap();
    assert_eq!(Vec::from_iter(consumer.output().lines()), Vec::from_iter((500..=last).map(record)));
}
