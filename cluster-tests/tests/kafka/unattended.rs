//! Views that run unattended: live records, records that cannot be evaluated, tombstones, admin calls and fixed versions.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::time::{Duration, Instant};

use cluster_tests::kafka::{Broker, Settings, client_in, command, java, kcat, run};
use cluster_tests::rack::Process;
use cluster_tests::scratch::Scratch;
use cluster_tests::wait;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_producers_request::TopicRequest;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use kafka_protocol::messages::{
    BrokerId, CreateTopicsRequest, DeleteRecordsRequest, DescribeConfigsRequest, DescribeProducersRequest,
    ListOffsetsRequest, MetadataRequest, ProduceRequest, WriteTxnMarkersRequest,
};
use serde_json::{Value, json};

use crate::wire::{Wire, name, offsets, read_at};
use crate::{
    BROKER, NODE, PATIENCE, append, enter_namespace, read, smartswitch, smartswitch_binary, start_node,
};

const REGISTRY: &str = "127.0.0.1:8081";
const NOT_LEADER: i16 = 6;
const INVALID_TOPIC: i16 = 17;
const HIT: &str = r#"{"status": 500}"#;
const MISS: &str = r#"{"status": 200}"#;
const RENAMED: &str = r#"{"code": 500}"#;

/// The steps share a broker, which takes long to start.
#[test]
fn long_views_can_run_unattended() {
    enter_namespace();
    let scratch = Scratch::new("kafka-unattended").unwrap();
    let folder = scratch.path();
    let settings = Settings { namespace: None, address: "127.0.0.1", more: "message.max.bytes=16000000" };
    let _broker = Broker::start(folder, settings).unwrap();
    let compact =
        CreatableTopicConfig::default().with_name("cleanup.policy".into()).with_value(Some("compact".into()));
    let table = CreatableTopic::default().with_name(name("table")).with_configs(vec![compact]);
    let table = table.with_num_partitions(1).with_replication_factor(1);
    Wire::to(BROKER).ask(5, &CreateTopicsRequest::default().with_topics(vec![table]));
    for topic in ["table", "log"] {
        kcat(None, &["-b", BROKER, "-P", "-t", topic, "-K", "=", "-Z"], &format!("a={HIT}\na=\nb={MISS}\n"))
            .unwrap();
    }
    append("live", 0, HIT);
    append("mixed", 0, &[HIT, MISS, RENAMED, HIT, RENAMED, HIT].join("\n"));
    append("broken", 0, &[HIT, RENAMED, "text", HIT].join("\n"));
    // Schema 1 in Avro. The bytes c2 a8 01 are the number 10,785.
    append("avro", 0, "\0\0\0\0\x01\u{a8}\x01");
    let views = [
        ("live.kcat", ""),
        ("live.named", ""),
        ("live.python", ""),
        ("live.others", ""),
        ("broken.default", ""),
        ("mixed.drop", "on_error = 'drop'"),
        ("mixed.pass", "on_error = 'pass'"),
        ("mixed.stop", "on_error = 'stop'"),
        ("table.default", ""),
        ("table.with", "tombstones = true"),
        ("table.without", "tombstones = false"),
        ("log.default", ""),
        ("avro.default", ""),
        ("avro.team", "schema_context = '.team'"),
    ];
    let views = views.map(|(topic, more)| {
        let source = topic.split('.').next().unwrap();
        format!(
            "[[kafka.view]]\ntopic = '{topic}'\nsource = '{source}'\nwhere = 'value.status >= 500'\n{more}\n"
        )
    });
    let configuration = format!(
        "[node]\nbuffers = '32MiB'\n[kafka]\nbrokers = ['{BROKER}']\nschema_registry = 'http://{REGISTRY}'\n{}",
        views.concat()
    );
    let node = start_node(folder, "node", &configuration);
    // The node answers once it has created the topics of all views. kcat would wait only five seconds.
    Wire::to(NODE).ask(12, &MetadataRequest::default().with_topics(None));
    records_without_a_result_are_dropped_passed_or_stopped_at(&node);
    a_record_that_cannot_be_decoded_stops_a_view();
    a_view_of_a_compacted_topic_must_choose();
    each_context_has_ids_of_its_own();
    clients_with_a_fixed_version_work(&node);
    no_transaction_is_aborted_in_a_view();
    clients_follow_a_view_with_rare_matches(folder);
    consumers_that_read_nothing_hold_up_no_other(&node);
}

fn status(view: &str) -> Value {
    let status: Value = serde_json::from_str(&smartswitch(&["stream", "status", "--json"])).unwrap();
    status["topics"].as_array().unwrap().iter().find(|topic| topic["topic"] == view).unwrap().clone()
}

fn records_without_a_result_are_dropped_passed_or_stopped_at(node: &Process) {
    assert_eq!(read(NODE, "mixed.drop"), [HIT; 3]);
    assert_eq!(read(NODE, "mixed.pass"), [HIT, RENAMED, HIT, RENAMED, HIT]);
    for view in ["mixed.drop", "mixed.pass"].map(status) {
        assert_eq!(
            (&view["records_failed"], &view["undecodable"]),
            (&json!(2), &json!("No such key: status"))
        );
    }
    assert!(node.log_tail().contains("No such key: status"), "{}", node.log_tail());
    // kafka-go rewinds if an empty batch comes before its wait is over.
    let begun = Instant::now();
    let gap = Wire::to(NODE).fetch(&read_at("mixed.stop", &[1]).with_max_wait_ms(3000)).remove(0);
    assert!(gap.error_code == 0 && offsets(&gap).is_empty() && begun.elapsed() > Duration::from_secs(3));
    // A consumer behind a record in the way goes on, and what it has read does not let others pass.
    for (offset, expected) in [(5, Some(5)), (3, Some(3)), (4, None), (0, Some(0)), (2, None)] {
        let data = Wire::to(NODE).fetch(&read_at("mixed.stop", &[offset]).with_max_wait_ms(60_000)).remove(0);
        assert_eq!((offsets(&data), data.error_code != 0), (Vec::from_iter(expected), expected.is_none()));
    }
    assert!(smartswitch(&["stream", "status"]).contains("stops at offset 2 of partition 0: No such key"));
}

/// Returns the output of `smartswitch status`, which must find a fault.
fn faults() -> String {
    let status = std::process::Command::new(smartswitch_binary().unwrap()).arg("status").output().unwrap();
    assert!(!status.status.success(), "{status:?}");
    String::from_utf8(status.stdout).unwrap()
}

fn a_record_that_cannot_be_decoded_stops_a_view() {
    // A consumer behind the record goes on, and what it has read does not let others pass.
    for (offset, expected) in [(3, Some(3)), (0, Some(0)), (2, None)] {
        let data =
            Wire::to(NODE).fetch(&read_at("broken.default", &[offset]).with_max_wait_ms(60_000)).remove(0);
        assert_eq!((offsets(&data), data.error_code != 0), (Vec::from_iter(expected), expected.is_none()));
    }
    assert!(faults().contains("`broken.default` is not served: the view stops at offset 2 of partition 0"));
    assert_eq!(status("broken.default")["undecodable"], "No such key: status");
}

fn a_view_of_a_compacted_topic_must_choose() {
    assert_eq!(Wire::to(NODE).fetch(&read_at("table.default", &[0])).remove(0).error_code, NOT_LEADER);
    assert!(faults().contains("`table.default` is not served: `table` is compacted; set `tombstones`"));
    assert_eq!(read(NODE, "table.with"), [HIT, "", ""]);
    assert_eq!([read(NODE, "table.without"), read(NODE, "log.default")], [[HIT], [HIT]]);
    for (view, policy) in [("table.default", "compact"), ("log.default", "delete")] {
        let topic = DescribeConfigsResource::default().with_resource_type(2).with_resource_name(view.into());
        let topic = topic.with_configuration_keys(Some(vec!["cleanup.policy".into()]));
        let response = Wire::to(NODE).ask(4, &DescribeConfigsRequest::default().with_resources(vec![topic]));
        assert_eq!(response.results[0].configs[0].value.as_deref(), Some(policy));
    }
}

fn each_context_has_ids_of_its_own() {
    let listener = TcpListener::bind(REGISTRY).unwrap();
    let views = [("avro.default", "avro-value", "other"), ("avro.team", "%3A.team%3Aavro-value", "status")];
    let registry = std::thread::spawn(move || {
        for (_, subject, field) in views {
            let (mut client, _) = listener.accept().unwrap();
            let lines = BufReader::new(&client).lines().map(Result::unwrap);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let schema = json!({"type": "record", "name": "A", "fields": [{"name": field, "type": "int"}]});
            write!(client, "HTTP/1.0 200 OK\r\n\r\n{}", json!({"schema": schema.to_string()})).unwrap();
            assert!(
                head.starts_with(&format!("GET /schemas/ids/1?deleted=true&subject={subject} ")),
                "{head}"
            );
        }
    });
    assert_eq!(views.map(|(view, ..)| read(NODE, view).len()), [0, 1]);
    registry.join().unwrap();
}

fn clients_with_a_fixed_version_work(node: &Process) {
    let mut wire = Wire::to(NODE);
    let latest = ListOffsetsPartition::default().with_timestamp(-1);
    let topic = ListOffsetsTopic::default().with_name(name("mixed.drop")).with_partitions(vec![latest]);
    let list = ListOffsetsRequest::default().with_replica_id(BrokerId(-1)).with_topics(vec![topic]);
    assert_eq!(wire.ask_as(11, 10, &list).topics[0].partitions[0].offset, 6);

    let topics = wire.ask(12, &MetadataRequest::default().with_topics(None)).topics;
    let id = |wanted| topics.iter().find(|topic| topic.name == Some(name(wanted))).unwrap().topic_id;
    let mut fetch = read_at("mixed.drop", &[0]);
    fetch.topics[0].topic_id = id("mixed.drop");
    for version in [17, 18] {
        assert_eq!(offsets(&wire.ask(version, &fetch).responses[0].partitions[0]), [0, 3, 5]);
    }

    // The batch is the first one of a topic, so it is valid for a producer, too.
    let batch = Wire::to(BROKER).fetch(&read_at("live", &[0])).remove(0).records;
    for (topic, error) in [("mixed.drop", INVALID_TOPIC), ("mixed", 0)] {
        let partitions = vec![PartitionProduceData::default().with_records(batch.clone())];
        let data = TopicProduceData::default().with_topic_id(id(topic)).with_partition_data(partitions);
        let request =
            ProduceRequest::default().with_acks(1).with_timeout_ms(60_000).with_topic_data(vec![data]);
        let response = wire.ask(13, &request).responses.remove(0);
        assert_eq!((response.topic_id, response.partition_responses[0].error_code), (id(topic), error));
    }

    assert_eq!(wire.begin(12, 10, &list), 0);
    assert!(node.log_tail().contains("ListOffsets"), "{}", node.log_tail());
}

fn no_transaction_is_aborted_in_a_view() {
    for (topic, error) in [("mixed.drop", INVALID_TOPIC), ("log", 0)] {
        let topic = WritableTxnMarkerTopic::default().with_name(name(topic)).with_partition_indexes(vec![0]);
        let markers = vec![WritableTxnMarker::default().with_topics(vec![topic])];
        let response = Wire::to(NODE).ask(1, &WriteTxnMarkersRequest::default().with_markers(markers));
        assert_eq!(response.markers[0].topics[0].partitions[0].error_code, error);
    }
    // This tool sends version 2.
    let arguments = format!(
        "--bootstrap-server {NODE} abort --topic mixed.drop --partition 0 --producer-id 1 --producer-epoch 0 --coordinator-epoch 0"
    );
    let arguments = Vec::from_iter(arguments.split(' '));
    let refusal = run(&mut java(None, "org.apache.kafka.tools.TransactionsCommand", &arguments).unwrap(), "");
    assert!(refusal.as_ref().is_err_and(|error| error.to_string().contains("invalid topic")), "{refusal:?}");
}

fn clients_follow_a_view_with_rare_matches(folder: &Path) {
    let kcat = |view: &str, software: &str| {
        let mut kcat = command(None, "kcat").unwrap();
        kcat.args(["-b", NODE, "-C", "-t", view, "-c", "2", "-X", "fetch.wait.max.ms=50", "-X"]);
        kcat.arg(format!("client.software.name={software}"));
        kcat
    };
    let client = |file: &str, view: &str| {
        let mut client = client_in(None, file).unwrap();
        client.args([NODE, view, file, "2"]);
        client
    };
    let arguments =
        ["--bootstrap-server", NODE, "--topic", "live.others", "--from-beginning", "--max-messages", "2"];
    let mut consumers = [
        ("kcat", kcat("live.kcat", "librdkafka")),
        ("named", kcat("live.named", "other")),
        ("python", client("consume.py", "live.python")),
        ("go", client("consume.go", "live.others")),
        ("js", client("consume.js", "live.others")),
        ("java", java(None, "org.apache.kafka.tools.consumer.ConsoleConsumer", &arguments).unwrap()),
    ]
    .map(|(name, mut command)| Process::start(name, folder, &mut command).unwrap());
    wait::until_true("the first record", PATIENCE, || {
        status("live.others")["records_out"].as_u64() >= Some(3)
    })
    .unwrap();
    // librdkafka reported errors from the 11th response without a record on.
    for written in 2..16 {
        append("live", 0, MISS);
        for view in ["live.kcat", "live.named", "live.python"] {
            wait::until_true(view, PATIENCE, || status(view)["records_in"].as_u64() >= Some(written))
                .unwrap();
        }
    }
    append("live", 0, HIT);
    for consumer in &mut consumers {
        assert!(consumer.wait_end(PATIENCE).unwrap().success(), "{}", consumer.log_tail());
        assert_eq!(Vec::from_iter(consumer.output().lines().filter(|line| line.starts_with('{'))), [HIT; 2]);
    }
}

/// Each response has a batch of 8 MB, which is more than the sockets take. Three of them fill the budget, and 16 the slots beside it.
fn consumers_that_read_nothing_hold_up_no_other(node: &Process) {
    let (record, limit) = ("x".repeat(8_000_000), "message.max.bytes=16000000");
    kcat(None, &["-b", BROKER, "-P", "-t", "large", "-X", limit], &format!("{record}\n")).unwrap();
    let [(mut first, len), _others @ ..] = [(); 21].map(|()| {
        let mut wire = Wire::to(NODE);
        let len = wire.begin(12, 12, &read_at("large", &[0]).with_max_wait_ms(60_000));
        assert!(len > 8_000_000);
        (wire, len)
    });
    assert!(read(NODE, "large") == [record]);
    assert!(node.log_tail().contains("a slow Kafka consumer is disconnected"), "{}", node.log_tail());
    // Nobody has waited for the timeout of a client that is within the budget.
    first.rest(len);
}

/// Needs three brokers, of which only one has the topic of the view `clicks.errors`.
pub(crate) fn any_broker_answers_admin_calls_on_a_view() {
    let topic = TopicRequest::default().with_name(name("clicks.errors")).with_partition_indexes(vec![0]);
    let describe = DescribeProducersRequest::default().with_topics(vec![topic]);
    let topic = DeleteRecordsTopic::default().with_name(name("clicks.errors"));
    let topic = topic.with_partitions(vec![DeleteRecordsPartition::default()]);
    let delete = DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(60_000);
    for port in 9094..=9096 {
        let mut wire = Wire::to(&format!("127.0.0.1:{port}"));
        let is_answered = || wire.ask(0, &describe).topics[0].partitions[0].error_code == 0;
        wait::until_true("the producers of the view", PATIENCE, is_answered).unwrap();
        assert_eq!(wire.ask(2, &delete).topics[0].partitions[0].error_code, INVALID_TOPIC);
    }
}
