//! Peers, logins, rights, and brokers that are away.

use std::path::Path;
use std::process::Command;

use cluster_tests::kafka::Broker;
use cluster_tests::wait;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{
    ApiVersionsRequest, CreateAclsRequest, MetadataRequest, ProduceRequest, SaslHandshakeRequest,
};

use crate::wire::{Wire, name, read_at};
use crate::{BROKER, NODE, PATIENCE, append, smartswitch, smartswitch_binary, start_node};

/// Settings of a broker with access rules, and a listener with logins.
pub(crate) const LOGINS: &str = "\
listeners=PLAINTEXT://127.0.0.1:19092,CONTROLLER://127.0.0.1:19093,SASL_PLAINTEXT://127.0.0.1:19094
sasl.enabled.mechanisms=PLAIN
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT
listener.name.sasl_plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_node=\"p\" user_ann=\"p\" user_bob=\"p\";
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
allow.everyone.if.no.acl.found=true";
const OTHER: &str = "127.0.0.1:9292";
const OTHER_ADMIN: &str = "127.0.0.1:9312";
const TOPIC_AUTHORIZATION_FAILED: i16 = 29;

fn other_node(broker: &str, more: &str) -> String {
    format!(
        "[admin]\nlisten = \"{OTHER_ADMIN}\"\n[kafka]\nbrokers = [\"{broker}\"]\nlisten = \"{OTHER}\"\n{more}"
    )
}

pub(crate) fn forgetful_clients_learn_of_peers(folder: &Path, views: &str) {
    let _peer = start_node(
        folder,
        "peer",
        &other_node(BROKER, &format!("advertised = \"peer.example:7000\"\n{views}")),
    );
    let brokers = |server, software: &'static str| {
        let hello = ApiVersionsRequest::default().with_client_software_name(software.into());
        let mut node = Wire::to(server);
        node.ask(3, &hello.with_client_software_version("3.7.2".into()));
        let brokers = node.ask(12, &MetadataRequest::default().with_topics(None)).brokers;
        brokers.iter().map(|broker| format!("{}:{}", broker.host, broker.port)).collect::<Vec<_>>()
    };
    let has_peer = || brokers(NODE, "apache-kafka-java") == ["127.0.0.1:9094", "peer.example:7000"];
    wait::until_true("the peer", PATIENCE, has_peer).unwrap();
    assert_eq!(brokers(NODE, "kafka-python").len(), 2);
    // The port of the broker is open as soon as a node is ready.
    assert_eq!(brokers("127.0.0.1:9294", "librdkafka"), ["peer.example:7002"]);
}

/// Denies all operations on a new topic to a user at a host, and allows them to all others.
fn deny(topic: &'static str, user: &'static str, host: &'static str) {
    append(topic, 0, "secret");
    let rules = [(3, "User:*", "*"), (2, user, host)].map(|(permission, user, host)| {
        let rule =
            AclCreation::default().with_resource_type(2).with_resource_name(topic.into()).with_operation(2);
        rule.with_principal(user.into()).with_host(host.into()).with_permission_type(permission)
    });
    Wire::to(BROKER).ask(2, &CreateAclsRequest::default().with_creations(rules.into()));
}

/// Connects to the other node from `host`, and logs in.
fn log_in(user: &str, host: &str) -> Wire {
    let mut node = Wire::from_host(host, OTHER);
    // After a handshake of version 0, the client sends its SASL token without a Kafka request header.
    assert_eq!(node.ask(0, &SaslHandshakeRequest::default().with_mechanism("PLAIN".into())).error_code, 0);
    node.exchange(format!("\0{user}\0p").as_bytes());
    node
}

pub(crate) fn rights_hold_after_a_reload_of_the_password(folder: &Path) {
    deny("closed", "User:node", "*");
    deny("salaries", "User:ann", "127.0.0.5");
    let password = folder.join("password");
    std::fs::write(&password, "wrong").unwrap();
    let login =
        format!("[kafka.sasl]\nmechanism = \"plain\"\nuser = \"node\"\npassword_file = {password:?}\n");
    let _node = start_node(folder, "logins", &other_node("127.0.0.1:19094", &login));
    let admin = format!("http://{OTHER_ADMIN}");
    let is_refused = || smartswitch(&["stream", "status", "--admin", &admin]).contains("refuses the user");
    wait::until_true("the refusal", PATIENCE, is_refused).unwrap();
    std::fs::write(&password, "p").unwrap();
    smartswitch(&["reload", "--admin", &admin]);
    wait::until_true("the broker's port", PATIENCE, || {
        std::net::TcpStream::connect("127.0.0.1:9294").is_ok()
    })
    .unwrap();

    let fetch = |user, host, topic| log_in(user, host).fetch(&read_at(topic, &[0])).remove(0);
    let is_denied = || fetch("ann", "127.0.0.5", "salaries").error_code == TOPIC_AUTHORIZATION_FAILED;
    wait::until_true("the rule", PATIENCE, is_denied).unwrap();
    assert_eq!(fetch("ann", "127.0.0.6", "salaries").error_code, 0);
    assert_eq!(fetch("ann", "127.0.0.6", "closed").error_code, TOPIC_AUTHORIZATION_FAILED);
    let partition =
        PartitionProduceData::default().with_records(fetch("bob", "127.0.0.5", "salaries").records);
    let topic = TopicProduceData::default().with_name(name("salaries")).with_partition_data(vec![partition]);
    let write = ProduceRequest::default().with_acks(1).with_topic_data(vec![topic]);
    let error =
        |user| log_in(user, "127.0.0.5").ask(9, &write).responses[0].partition_responses[0].error_code;
    assert_eq!(["ann", "bob"].map(error), [TOPIC_AUTHORIZATION_FAILED, 0]);
}

/// Denies the user `node` the right to list ACLs, and allows all other operations on the cluster.
fn hide_acls_from_the_node() {
    const CLUSTER: i8 = 4;
    const ALL: i8 = 2;
    const DESCRIBE: i8 = 8;
    const DENY: i8 = 2;
    const ALLOW: i8 = 3;
    let rules =
        [(ALLOW, "User:*", ALL), (DENY, "User:node", DESCRIBE)].map(|(permission, user, operation)| {
            AclCreation::default()
                .with_resource_type(CLUSTER)
                .with_resource_name("kafka-cluster".into())
                .with_principal(user.into())
                .with_host("*".into())
                .with_operation(operation)
                .with_permission_type(permission)
        });
    Wire::to(BROKER).ask(2, &CreateAclsRequest::default().with_creations(rules.into()));
}

pub(crate) fn hidden_acls_close_all_topics(folder: &Path) {
    append("open", 0, "record");
    let password = folder.join("password");
    std::fs::write(&password, "p").unwrap();
    let configuration = |key: &str| {
        let login = format!("mechanism = 'plain'\nuser = 'node'\npassword_file = {password:?}");
        other_node("127.0.0.1:19094", &format!("{key}\n[kafka.sasl]\n{login}\n"))
    };
    let _node = start_node(folder, "hidden", &configuration(""));
    let admin = format!("http://{OTHER_ADMIN}");
    let reload = |key| {
        std::fs::write(folder.join("hidden.toml"), configuration(key)).unwrap();
        smartswitch(&["reload", "--admin", &admin]);
    };
    let status =
        || Command::new(smartswitch_binary().unwrap()).args(["status", "--admin", &admin]).output().unwrap();
    let fetch = || log_in("ann", "127.0.0.5").fetch(&read_at("open", &[0])).remove(0);
    let wait_for_code =
        |code| wait::until_true("the error code", PATIENCE, || fetch().error_code == code).unwrap();
    wait_for_code(0);
    let partition = PartitionProduceData::default().with_records(fetch().records);
    let topic = TopicProduceData::default().with_name(name("open")).with_partition_data(vec![partition]);
    let request = ProduceRequest::default().with_acks(1).with_topic_data(vec![topic]);
    let write =
        || log_in("ann", "127.0.0.5").ask(9, &request).responses.remove(0).partition_responses.remove(0);

    hide_acls_from_the_node();
    wait_for_code(TOPIC_AUTHORIZATION_FAILED);
    let refused = write();
    assert_eq!(refused.error_code, TOPIC_AUTHORIZATION_FAILED);
    assert!(refused.error_message.unwrap().contains("cannot list the brokers' ACLs"));
    let faulty = status();
    let shown = String::from_utf8_lossy(&faulty.stdout);
    assert!(!faulty.status.success(), "{shown}");
    assert!(shown.contains("`Describe`") && shown.contains("`ignore_host_acls = true`"), "{shown}");

    reload("ignore_host_acls = true");
    wait_for_code(0);
    assert_eq!(write().error_code, 0);
    assert!(status().status.success());
    assert!(!smartswitch(&["stream", "status", "--admin", &admin]).contains("ACLs"));

    reload("");
    wait_for_code(TOPIC_AUTHORIZATION_FAILED);
}

/// Checks the results and waits in the metrics of a new node. Ends the broker.
pub(crate) fn responses_are_counted(folder: &Path, broker: Broker) {
    append("counted", 0, "record");
    let _node = start_node(folder, "counting", &other_node(BROKER, ""));
    let metric = |name: &str| -> f64 {
        let mut response = ureq::get(format!("http://{OTHER_ADMIN}/metrics")).call().unwrap();
        let text = response.body_mut().read_to_string().unwrap();
        let prefix = format!("smartswitch_kafka_{name} ");
        text.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap().parse().unwrap()
    };
    let results = || {
        ["complete", "failed", "left"]
            .map(|result| metric(&format!("responses_total{{result=\"{result}\"}}")) as u64)
    };
    assert_eq!(results(), [0, 0, 0]);

    // A refusal is a complete response.
    let mut client = Wire::to(OTHER);
    client.ask(12, &MetadataRequest::default().with_topics(None));
    assert_eq!(client.fetch(&read_at("counted", &[0]))[0].error_code, 0);
    assert_ne!(client.fetch(&read_at("unknown", &[0]))[0].error_code, 0);
    assert_eq!(results(), [3, 0, 0]);

    // A long poll at the end of the partition waits on purpose.
    let waited = metric("wait_seconds_sum");
    client.fetch(&read_at("counted", &[1]).with_max_wait_ms(4000));
    assert_eq!(metric("wait_seconds_count") as u64, 4);
    assert!(metric("wait_seconds_sum") - waited < 3.5);

    client.abandon(12, &read_at("counted", &[1]).with_max_wait_ms(600_000));
    wait::until_true("the client that left", PATIENCE, || results() == [4, 0, 1]).unwrap();

    drop(broker);
    let has_failed = || {
        drop(Wire::to(OTHER));
        results()[1] > 0
    };
    wait::until_true("a client without a broker", PATIENCE, has_failed).unwrap();
}

/// Returns the metrics of the node at the default address.
pub(crate) fn metrics() -> String {
    ureq::get("http://127.0.0.1:9311/metrics").call().unwrap().body_mut().read_to_string().unwrap()
}

/// Waits until the metrics show whether the broker answers.
pub(crate) fn the_broker_is_shown_as(alive: u8) {
    let line = format!("smartswitch_kafka_broker_alive{{broker=\"{BROKER}\"}} {alive}");
    wait::until_true("the state of the broker", PATIENCE, || metrics().contains(&line)).unwrap();
}
