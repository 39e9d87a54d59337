//! Share groups (KIP-932) with the Java client, and two brokers.

use std::path::Path;
use std::time::{Duration, Instant};

use cluster_tests::kafka::{Broker, Settings, command, java, run};
use cluster_tests::rack::Process;
use cluster_tests::scratch::Scratch;
use cluster_tests::wait;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{
    BrokerId, CreateAclsRequest, CreateTopicsRequest, DeleteAclsRequest, DescribeShareGroupOffsetsRequest,
    GroupId, IncrementalAlterConfigsRequest, MetadataRequest, ShareFetchRequest,
};

use crate::wire::{Wire, name};
use crate::{BROKER, PATIENCE, VIEW, append, enter_namespace, start_node};

/// The address of the node and of its clients. The brokers see the node at another one, so only the node can apply a rule for this host.
const HOST: &str = "10.9.9.9";
const BOOTSTRAP: &str = "10.9.9.9:9092";
/// The node's port for broker 1.
const FIRST_BROKER: &str = "10.9.9.9:9094";
const SETTINGS: &str = "\
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
share.coordinator.state.topic.num.partitions=1
group.share.heartbeat.interval.ms=500
group.share.min.heartbeat.interval.ms=500
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
allow.everyone.if.no.acl.found=true";
const SECOND_BROKER: &str = "\
process.roles=broker
node.id=2
controller.quorum.voters=1@127.0.0.1:19093
listeners=PLAINTEXT://127.0.0.2:19092";
/// Records in each partition of `jobs`.
const JOBS: u32 = 600;

#[test]
fn share_groups_pass_through_a_node() {
    enter_namespace();
    run(command(None, "ip").unwrap().args(["address", "add", HOST, "dev", "lo"]), "").unwrap();
    let scratch = Scratch::new("kafka-share").unwrap();
    let folder = scratch.path();
    let _brokers = start_brokers(folder);
    create_topics(&[("jobs", &[1, 2]), ("clicks", &[1]), ("salaries", &[1])]);
    start_at_the_first_record(&["pair", "renewing", "ruled"]);
    for partition in 0..2 {
        let lines: Vec<String> = (partition * JOBS..(partition + 1) * JOBS).map(job).collect();
        append("jobs", partition, &lines.join("\n"));
    }
    let configuration = format!(
        "[kafka]\nbrokers = [\"{BROKER}\"]\nlisten = \"{BOOTSTRAP}\"\nclients = [\"{HOST}/32\"]\n{VIEW}"
    );
    let _node = start_node(folder, "node", &configuration);
    wait::until_true("the view", PATIENCE, || fetch_of("clicks.errors").is_some()).unwrap();

    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/kafka/ShareConsumers.java");
    let arguments = [
        BOOTSTRAP,
        "pair=jobs",
        "pair=jobs",
        "renewing=jobs",
        "viewing=clicks.errors",
        "ruled=clicks,salaries",
    ];
    let consumers =
        Process::start("consumers", folder, &mut java(None, source, &arguments).unwrap()).unwrap();
    wait_for(&consumers, "viewing error", 1);
    wait_for(&consumers, "pair record", 2 * JOBS as usize);
    wait_for(&consumers, "renewing record", 2 * JOBS as usize);
    a_rule_applies_to_an_open_session(&consumers);
    each_record_came_once(&consumers);
    no_connection_bypasses_the_node(&consumers);
    a_view_is_refused(&consumers, folder);
    leaders_have_the_node_s_address();

    // The node disconnects a client that is pinned to a version which it does not know.
    assert_eq!(Wire::from_host(HOST, BOOTSTRAP).begin(3, 1, &fetch_of("jobs").unwrap()), 0);
}

/// Returns a value that is long enough for responses to need a permit of the node's budget.
fn job(number: u32) -> String {
    format!("{number:0500}")
}

fn start_brokers(folder: &Path) -> [Broker; 2] {
    let second = folder.join("second");
    std::fs::create_dir(&second).unwrap();
    let more = format!("{SETTINGS}\n{SECOND_BROKER}");
    std::thread::scope(|scope| {
        let second = scope.spawn(|| {
            Broker::start(&second, Settings { namespace: None, address: "127.0.0.2", more: &more })
        });
        let first = Broker::start(folder, Settings { namespace: None, address: "127.0.0.1", more: SETTINGS });
        [first.unwrap(), second.join().unwrap().unwrap()]
    })
}

/// Creates topics, given the broker of each partition.
fn create_topics(topics: &[(&'static str, &[i32])]) {
    let mut request = CreateTopicsRequest::default().with_timeout_ms(60_000);
    for (topic, brokers) in topics {
        let assignments = (0..).zip(*brokers).map(|(index, broker)| {
            CreatableReplicaAssignment::default()
                .with_partition_index(index)
                .with_broker_ids(vec![BrokerId(*broker)])
        });
        let topic = CreatableTopic::default().with_name(name(topic)).with_assignments(assignments.collect());
        request.topics.push(topic.with_num_partitions(-1).with_replication_factor(-1));
    }
    let response = Wire::to(BROKER).ask(7, &request);
    assert!(response.topics.iter().all(|topic| topic.error_code == 0), "{response:?}");
}

fn start_at_the_first_record(groups: &[&'static str]) {
    const GROUP: i8 = 32;
    let setting = AlterableConfig::default()
        .with_name("share.auto.offset.reset".into())
        .with_value(Some("earliest".into()));
    let resources = groups.iter().map(|group| {
        let resource = AlterConfigsResource::default().with_resource_type(GROUP);
        resource.with_resource_name((*group).into()).with_configs(vec![setting.clone()])
    });
    let request = IncrementalAlterConfigsRequest::default().with_resources(resources.collect());
    let response = Wire::to(BROKER).ask(1, &request);
    assert!(response.responses.iter().all(|group| group.error_code == 0), "{response:?}");
}

/// Returns the rest of each line of the consumers that begins with `prefix`.
fn lines(consumers: &Process, prefix: &str) -> Vec<String> {
    consumers
        .output()
        .lines()
        .filter_map(|line| line.strip_prefix(prefix))
        .map(|rest| rest.trim().to_owned())
        .collect()
}

fn wait_for(consumers: &Process, prefix: &str, count: usize) {
    let waited = wait::until_true(prefix, PATIENCE, || lines(consumers, prefix).len() >= count);
    assert!(waited.is_ok(), "no {count} lines with `{prefix}`: {}", consumers.log_tail());
}

/// Returns the first offset of each partition that a group has not acknowledged. Only the group's coordinator lists them.
fn start_offsets(group: &'static str) -> Vec<i64> {
    let group = DescribeShareGroupOffsetsRequestGroup::default()
        .with_group_id(GroupId(group.into()))
        .with_topics(None);
    let request = DescribeShareGroupOffsetsRequest::default().with_groups(vec![group]);
    let groups =
        [BROKER, "127.0.0.2:19092"].into_iter().flat_map(|broker| Wire::to(broker).ask(0, &request).groups);
    let partitions = groups.flat_map(|group| group.topics).flat_map(|topic| topic.partitions);
    partitions.map(|partition| partition.start_offset).collect()
}

fn each_record_came_once(consumers: &Process) {
    // The broker stores a start offset only with the next acknowledgement.
    for partition in 0..2 {
        append("jobs", partition, &job(2 * JOBS + partition));
    }
    let expected: Vec<String> = (0..2 * JOBS + 2).map(|number| format!("{} 1", job(number))).collect();
    for group in ["pair", "renewing"] {
        wait_for(consumers, &format!("{group} record"), expected.len());
        let is_acknowledged =
            || start_offsets(group).iter().filter(|start| **start >= i64::from(JOBS)).count() == 2;
        wait::until_true("the acknowledgements", PATIENCE, is_acknowledged).unwrap();
        assert_eq!(lines(consumers, &format!("{group} error")), [""; 0]);
        let mut records = lines(consumers, &format!("{group} record"));
        records.sort();
        assert!(records == expected, "{group} got {} records", records.len());
    }
}

fn no_connection_bypasses_the_node(consumers: &Process) {
    let sockets = run(command(None, "ss").unwrap().args(["-tnpH", "state", "established"]), "").unwrap();
    let owner = format!("pid={},", consumers.id());
    let own: Vec<&str> = sockets.lines().filter(|socket| socket.contains(&owner)).collect();
    assert!(own.iter().any(|socket| socket.contains(":9095 ")), "{sockets}");
    assert!(!own.iter().any(|socket| socket.contains(":19092 ")), "{sockets}");
}

fn a_rule_applies_to_an_open_session(consumers: &Process) {
    const TOPIC: i8 = 2;
    const ALL: i8 = 2;
    const DENY: i8 = 2;
    const ALLOW: i8 = 3;
    const LITERAL: i8 = 3;
    append("salaries", 0, "before");
    wait_for(consumers, "ruled record before 1", 1);

    let rules = [(ALLOW, "*"), (DENY, HOST)].map(|(permission, host)| {
        let topic = AclCreation::default().with_resource_type(TOPIC).with_resource_name("salaries".into());
        topic
            .with_principal("User:*".into())
            .with_host(host.into())
            .with_operation(ALL)
            .with_permission_type(permission)
    });
    Wire::to(BROKER).ask(2, &CreateAclsRequest::default().with_creations(rules.into()));
    let denied = Instant::now();
    wait_for(consumers, "ruled error", 1);
    assert!(denied.elapsed() < Duration::from_secs(15), "{:?}", denied.elapsed());
    let error = &lines(consumers, "ruled error")[0];
    assert!(error.contains("TopicAuthorizationException") && error.contains("salaries"), "{error}");

    // The member's other topic goes on.
    append("salaries", 0, "secret");
    append("clicks", 0, "open");
    wait_for(consumers, "ruled record open 1", 1);
    assert_eq!(lines(consumers, "ruled record"), ["before 1", "open 1"]);

    // Without the rule, the record comes as its first delivery.
    let rule = DeleteAclsFilter::default()
        .with_resource_type_filter(TOPIC)
        .with_resource_name_filter(Some("salaries".into()))
        .with_pattern_type_filter(LITERAL)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ALL)
        .with_permission_type(DENY);
    Wire::to(BROKER).ask(2, &DeleteAclsRequest::default().with_filters(vec![rule]));
    wait_for(consumers, "ruled record secret 1", 1);
}

/// Returns a request that opens a session for the last partition of a topic. `None` if the topic does not exist.
fn fetch_of(topic: &'static str) -> Option<ShareFetchRequest> {
    let topics = vec![MetadataRequestTopic::default().with_name(Some(name(topic)))];
    let request = MetadataRequest::default().with_topics(Some(topics)).with_allow_auto_topic_creation(false);
    let topic = Wire::to(BROKER).ask(12, &request).topics.remove(0);
    let last = topic.partitions.iter().map(|partition| partition.partition_index).max()?;
    let partitions = vec![FetchPartition::default().with_partition_index(last)];
    let request = ShareFetchRequest::default()
        .with_group_id(Some(GroupId("wire".into())))
        .with_member_id(Some("MkU3OEVBNTcwNTJENDM2Qg".into()))
        .with_max_records(10)
        .with_batch_size(10);
    Some(
        request.with_topics(vec![
            FetchTopic::default().with_topic_id(topic.topic_id).with_partitions(partitions),
        ]),
    )
}

fn a_view_is_refused(consumers: &Process, folder: &Path) {
    const INVALID_TOPIC: i16 = 17;
    let message = "clicks.errors is a SmartSwitch view, which a share group cannot read: subscribe to clicks";
    let errors = lines(consumers, "viewing error");
    assert!(errors[0].contains("InvalidRequestException") && errors[0].contains(message), "{errors:?}");

    // A member that joined before the topic became a view is refused when it fetches.
    let response = Wire::from_host(HOST, FIRST_BROKER).ask(1, &fetch_of("clicks.errors").unwrap());
    assert_eq!(response.responses[0].partitions[0].error_code, INVALID_TOPIC, "{response:?}");
    let log = std::fs::read_to_string(folder.join("node.err")).unwrap();
    assert_eq!(log.matches(message).count(), 1, "{log}");
}

/// Asks broker 1 for a partition of broker 2.
fn leaders_have_the_node_s_address() {
    let response = Wire::from_host(HOST, FIRST_BROKER).ask(1, &fetch_of("jobs").unwrap());
    let leaders: Vec<_> =
        response.node_endpoints.iter().map(|leader| (leader.host.as_str(), leader.port)).collect();
    assert_eq!(leaders, [(HOST, 9095)], "{response:?}");
}
