//! The first configured broker loses its controller, and goes on answering with its last metadata.

use std::process::Command;

use cluster_tests::kafka::{Broker, Settings, command, kcat, run};
use cluster_tests::rack::{Process, smartswitch_binary};
use cluster_tests::scratch::Scratch;
use cluster_tests::wait;
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::{BrokerId, CreateTopicsRequest, MetadataRequest};

use crate::wire::{Wire, name};
use crate::{BROKER, NODE, PATIENCE, append, enter_namespace, read, start_node};

const CUT_OFF: &str = "127.0.0.2:19092";
/// Broker 1 is the controller, and reaches itself at 127.0.0.1.
const FIRST: &str = "listeners=PLAINTEXT://127.0.0.1:19092,CONTROLLER://0.0.0.0:19093\n\
                     advertised.listeners=PLAINTEXT://127.0.0.1:19092,CONTROLLER://127.0.0.9:19093";
/// Broker 2 reaches the controller at 127.0.0.9, so that a rule can cut only its link.
const SECOND: &str = "node.id=2\nprocess.roles=broker\nlisteners=PLAINTEXT://127.0.0.2:19092\n\
                      controller.quorum.voters=1@127.0.0.9:19093";
pub(crate) const CUT: &str =
    "table ip cut { chain in { type filter hook input priority 0; ip daddr 127.0.0.9 drop; }; }";

pub(crate) fn nft(script: &str) {
    run(command(None, "nft").unwrap().args(["-f", "-"]), &format!("{script}\n")).unwrap();
}

/// Returns the ids of the brokers that a new client is told.
fn brokers(server: &str) -> Vec<i32> {
    let response = Wire::to(server).ask(12, &MetadataRequest::default().with_topics(Some(Vec::new())));
    response.brokers.iter().map(|broker| broker.node_id.0).collect()
}

fn status() -> String {
    let output = Command::new(smartswitch_binary().unwrap()).arg("status").output().unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn long_a_broker_that_is_cut_off_stops_no_consumer() {
    enter_namespace();
    let scratch = Scratch::new("kafka-cut-off").unwrap();
    let folder = scratch.path();
    let _first =
        Broker::start(folder, Settings { namespace: None, address: "127.0.0.1", more: FIRST }).unwrap();
    let second_folder = folder.join("2");
    std::fs::create_dir(&second_folder).unwrap();
    let settings = Settings { namespace: None, address: "127.0.0.2", more: SECOND };
    let _second = Broker::start(&second_folder, settings).unwrap();
    let replicas = CreatableReplicaAssignment::default().with_broker_ids(vec![BrokerId(2), BrokerId(1)]);
    let topic = CreatableTopic::default().with_name(name("orders")).with_assignments(vec![replicas]);
    let topic = topic.with_num_partitions(-1).with_replication_factor(-1);
    let created = Wire::to(BROKER).ask(5, &CreateTopicsRequest::default().with_topics(vec![topic]));
    assert_eq!(created.topics[0].error_code, 0);
    append("orders", 0, "before");

    let configuration = format!("[kafka]\nbrokers = ['{CUT_OFF}']\n");
    let node = start_node(folder, "node", &configuration);
    let mut reader = command(None, "kcat").unwrap();
    reader.args(["-q", "-u", "-E", "-b", NODE, "-C", "-t", "orders", "-o", "beginning", "-c", "2"]);
    let mut consumer = Process::start("consumer", folder, &mut reader).unwrap();
    wait::until_true("the first record", PATIENCE, || consumer.output() == "before\n").unwrap();

    nft(CUT);
    wait::until_true("the fencing of the broker", PATIENCE, || brokers(BROKER) == [1]).unwrap();
    assert_eq!(brokers(CUT_OFF).len(), 2);
    append("orders", 0, "after");
    assert!(consumer.wait_end(PATIENCE).unwrap().success(), "{}", consumer.log_tail());
    assert_eq!(consumer.output(), "before\nafter\n");
    assert_eq!(brokers(NODE), [1]);
    let fault = format!("broker {CUT_OFF} is cut off from its cluster");
    wait::until_true("the fault", PATIENCE, || status().contains(&fault)).unwrap();

    // A restarted node has only the address of the broker that is cut off.
    drop(node);
    let _node = start_node(folder, "restarted", &configuration);
    wait::until_true("the current broker", PATIENCE, || brokers(NODE) == [1]).unwrap();
    assert_eq!(read(NODE, "orders"), ["before", "after"]);
    wait::until_true("the fault after the restart", PATIENCE, || status().contains(&fault)).unwrap();

    nft("delete table ip cut");
    wait::until_true("the end of the fault", PATIENCE, || !status().contains(&fault)).unwrap();
    kcat(None, &["-b", NODE, "-P", "-t", "orders"], "healed\n").unwrap();
    assert_eq!(read(NODE, "orders"), ["before", "after", "healed"]);
}
