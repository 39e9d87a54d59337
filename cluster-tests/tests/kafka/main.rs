//! A real Kafka broker behind nodes, with unmodified clients.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on ends here")]

mod cut_off;
mod history;
mod memory;
mod operating;
mod page;
mod readers;
mod reading;
mod restore;
mod share_groups;
mod tap;
mod unattended;
mod upgrade;
mod uplink;
mod views;
mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use cluster_tests::fleet::{Fleet, address};
use cluster_tests::kafka::{Broker, Settings, client, command, java, kcat, run};
use cluster_tests::rack::{Process, find_program, smartswitch_binary};
use cluster_tests::scratch::Scratch;
use cluster_tests::wait;
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::Signal;
use serde_json::Value;

const PATIENCE: Duration = Duration::from_secs(120);
const BROKER: &str = "127.0.0.1:19092";
const NODE: &str = "127.0.0.1:9092";
/// The node that talks TLS, and demands what the broker demands.
const SECURE: &str = "127.0.0.1:9192";

const VIEW: &str =
    "[[kafka.view]]\ntopic = \"clicks.errors\"\nsource = \"clicks\"\nwhere = 'value.status >= 500'\n";

/// A listener of the broker with TLS and logins. Without a login, everything is allowed.
const ACCESS: &str = "\
listeners=PLAINTEXT://127.0.0.1:19092,CONTROLLER://127.0.0.1:19093,SECURE://127.0.0.1:19094
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SECURE:SASL_SSL
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256
listener.name.secure.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_reader=\"r\" user_stranger=\"s\";
listener.name.secure.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
listener.name.secure.ssl.keystore.type=PEM
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS;User:node
allow.everyone.if.no.acl.found=true
listener.name.secure.ssl.keystore.location=";

/// Moves the test to a network namespace of its own.
fn enter_namespace() {
    assert!(nix::unistd::geteuid().is_root(), "network namespaces need root");
    unshare(CloneFlags::CLONE_NEWNET).unwrap();
    run(Command::new(find_program("ip").unwrap()).args(["link", "set", "lo", "up"]), "").unwrap();
}

fn start_node(folder: &Path, name: &str, configuration: &str) -> Process {
    let file = folder.join(format!("{name}.toml"));
    std::fs::write(&file, configuration).unwrap();
    let mut command = Command::new(smartswitch_binary().unwrap());
    command.args(["run", "--config"]).arg(file).env("STATE_DIRECTORY", folder.join(name));
    let mut node = Process::start(name, folder, &mut command).unwrap();
    node.wait_line("ready:", PATIENCE).unwrap();
    node
}

fn smartswitch(arguments: &[&str]) -> String {
    run(Command::new(smartswitch_binary().unwrap()).args(arguments), "").unwrap()
}

fn write(server: &str, statuses: impl IntoIterator<Item = u32>, options: &[&str]) {
    let lines: String = statuses.into_iter().map(|status| format!("{{\"status\": {status}}}\n")).collect();
    kcat(None, &[&["-b", server, "-P", "-t", "clicks"], options].concat(), &lines).unwrap();
}

/// Writes lines to a partition, straight at the broker.
fn append(topic: &str, partition: u32, lines: &str) {
    kcat(None, &["-b", BROKER, "-P", "-t", topic, "-p", &partition.to_string()], &format!("{lines}\n"))
        .unwrap();
}

/// Reads a whole topic.
fn read(server: &str, topic: &str) -> Vec<String> {
    let said = kcat(None, &["-b", server, "-C", "-e", "-t", topic], "").unwrap();
    said.lines().map(str::to_owned).collect()
}

/// A group in Java reads so many records.
fn consume(folder: &Path, server: &str, topic: &str, count: usize) -> String {
    let count = count.to_string();
    let arguments = [
        "--bootstrap-server",
        server,
        "--topic",
        topic,
        "--group",
        "java",
        "--from-beginning",
        "--max-messages",
        &count,
        "--isolation-level",
        "read_committed",
    ];
    let consumer = "org.apache.kafka.tools.consumer.ConsoleConsumer";
    let mut consumer =
        Process::start("java", folder, &mut java(None, consumer, &arguments).unwrap()).unwrap();
    assert!(consumer.wait_end(PATIENCE).unwrap().success(), "{}", consumer.log_tail());
    consumer.output()
}

#[test]
fn trials_and_requests_end_at_their_limits() {
    enter_namespace();
    let scratch = Scratch::new("kafka").unwrap();
    let folder = scratch.path();
    let _broker =
        Broker::start(folder, Settings { namespace: None, address: "127.0.0.1", more: "" }).unwrap();
    append("lists", 0, &format!("[{}1]", "1,".repeat(400_000)));
    let _node = start_node(folder, "node", &format!("[kafka]\nbrokers = [\"{BROKER}\"]\n"));
    let trial = |predicate| {
        let arguments = ["stream", "try", "--source", "lists", "--where", predicate];
        run(Command::new(smartswitch_binary().unwrap()).args(arguments), "")
    };
    let usual = wait::until("the topic", PATIENCE, || trial("size(value) > 1").ok()).unwrap();
    assert!(usual.contains("1 of 1 record"), "{usual}");
    // Each iteration reads the whole list, so this would take hours.
    let refusal = trial("value.all(item, !(2 in value))").unwrap_err().to_string();
    assert!(refusal.contains("more than 10 s"), "{refusal}");

    // A fetch request that announces too many bytes closes its connection at once.
    let mut client = TcpStream::connect(NODE).unwrap();
    let head = [0, 1, 0, 11, 0, 0, 0, 1];
    client.write_all(&[&((1u32 << 20) + 9).to_be_bytes()[..], &head].concat()).unwrap();
    client.set_read_timeout(Some(PATIENCE)).unwrap();
    assert_eq!(client.read(&mut [0]).unwrap(), 0);
}

#[test]
fn views_show_matching_records_to_unmodified_clients() {
    enter_namespace();
    let scratch = Scratch::new("kafka").unwrap();
    let folder = scratch.path();
    let broker = Broker::start(folder, Settings { namespace: None, address: "127.0.0.1", more: "" }).unwrap();
    write(BROKER, [200, 500, 404, 503], &["-z", "lz4"]);
    let configuration = format!("[kafka]\nbrokers = [\"{BROKER}\"]\n{VIEW}");
    let _node = start_node(folder, "node", &configuration);
    assert_eq!(read(NODE, "clicks.errors"), ["{\"status\": 500}", "{\"status\": 503}"]);
    assert_eq!(read(NODE, "clicks").len(), 4);

    // The page counts these reads.
    let fleet = Command::new(smartswitch_binary().unwrap()).args(["status", "--all", "--json"]).output();
    let fleet: Value = serde_json::from_slice(&fleet.unwrap().stdout).unwrap();
    let count = |name: &str| fleet["traffic"]["kafka"][name].as_u64().unwrap();
    assert!(count("requests") >= 2 && count("served_bytes") > 0 && count("origin_bytes") > 0, "{fleet}");

    // A group goes on where it was, after records came through the node.
    assert!(consume(folder, NODE, "clicks.errors", 2).contains("503"));
    write(NODE, [204, 599], &[]);
    let second = consume(folder, NODE, "clicks.errors", 1);
    assert!(second.contains("599") && !second.contains("503"), "{second}");

    // Nobody writes to a view.
    let refused =
        kcat(None, &["-v", "-b", NODE, "-P", "-t", "clicks.errors"], "lost\n").unwrap_err().to_string();
    assert!(refused.to_lowercase().contains("invalid topic"), "{refused}");
    assert_eq!(read(NODE, "clicks.errors").len(), 3);

    // A read that announces two billion topics ends its own connection, and no more.
    let mut hostile = TcpStream::connect(NODE).unwrap();
    let head = [0, 1, 0, 11, 0, 0, 0, 1, 0xff, 0xff];
    let request = [&head[..], &[0; 25], &[0x7f, 0xff, 0xff, 0xff], &[0; 10]].concat();
    hostile.write_all(&(request.len() as u32).to_be_bytes()).unwrap();
    hostile.write_all(&request).unwrap();
    hostile.set_read_timeout(Some(PATIENCE)).unwrap();
    assert_eq!(hostile.read(&mut [0]).unwrap_or(0), 0);

    // A predicate is tried, and becomes a view while consumers are connected.
    let found =
        smartswitch(&["stream", "try", "--source", "clicks", "--where", "value.status == 404", "--json"]);
    let found: Value = serde_json::from_str(&found).unwrap();
    assert_eq!([&found["records"], &found["matching"], &found["matches"][0]["offset"]], [6, 1, 2]);
    let more = VIEW.replace(".errors", ".missing").replace(">= 500", "== 404");
    std::fs::write(folder.join("node.toml"), configuration.clone() + &more).unwrap();
    let said = smartswitch(&["reload"]);
    assert!(!said.contains("restart"), "{said}");
    let missing = || {
        kcat(None, &["-b", NODE, "-C", "-e", "-t", "clicks.missing"], "").ok().filter(|said| !said.is_empty())
    };
    assert_eq!(wait::until("the new view", PATIENCE, missing).unwrap(), "{\"status\": 404}\n");
    let status: Value = serde_json::from_str(&smartswitch(&["stream", "status", "--json"])).unwrap();
    let topics = status["topics"].as_array().unwrap();
    let errors = topics.iter().find(|topic| topic["topic"] == "clicks.errors").unwrap();
    assert_eq!([&errors["source"], &errors["lag"]], [&Value::from("clicks"), &Value::from(0)]);
    assert!(errors["records_in"].as_u64() > errors["records_out"].as_u64(), "{errors}");

    // A module chooses and changes records.
    let module = folder.join("mask.wasm");
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/examples/mask.c");
    let mut clang = command(None, "clang").unwrap();
    clang
        .args(["--target=wasm32", "-std=c2x", "-O2", "-nostdlib", "-Wl,--no-entry", "-o"])
        .arg(&module)
        .arg(source);
    run(&mut clang, "").unwrap();
    let masked =
        format!("[[kafka.view]]\ntopic = \"clicks.masked\"\nsource = \"clicks\"\nwasm = {module:?}\n");
    std::fs::write(folder.join("node.toml"), configuration + &masked).unwrap();
    smartswitch(&["reload"]);
    let masked = || {
        kcat(None, &["-b", NODE, "-C", "-e", "-t", "clicks.masked"], "").ok().filter(|said| !said.is_empty())
    };
    assert_eq!(wait::until("the masked view", PATIENCE, masked).unwrap(), "{\"status\": ###}\n".repeat(6));

    // Records that are deleted at the broker are gone at the node, too.
    let from_zero = || {
        let from = ["-o", "0", "-X", "topic.auto.offset.reset=smallest"];
        kcat(None, &[&["-b", NODE, "-C", "-e", "-t", "clicks"], &from[..]].concat(), "")
            .unwrap()
            .lines()
            .count()
    };
    assert_eq!(from_zero(), 6);
    let offsets = folder.join("offsets.json");
    let partition = r#"{"topic": "clicks", "partition": 0, "offset": 4}"#;
    std::fs::write(&offsets, format!("{{\"version\": 1, \"partitions\": [{partition}]}}")).unwrap();
    let delete = ["--bootstrap-server", BROKER, "--offset-json-file", offsets.to_str().unwrap()];
    run(&mut java(None, "org.apache.kafka.tools.DeleteRecordsCommand", &delete).unwrap(), "").unwrap();
    wait::until_true("the end of deleted records", PATIENCE, || from_zero() == 2).unwrap();

    operating::responses_are_counted(folder, broker);
}

/// Makes a certificate for 127.0.0.1. Returns the authority, the certificate and the key.
fn certificate(folder: &Path) -> [PathBuf; 3] {
    let [plain, authority, authority_key, certificate, key] =
        ["openssl.cnf", "ca.crt", "ca.key", "server.crt", "server.key"].map(|name| folder.join(name));
    std::fs::write(&plain, "[req]\ndistinguished_name = name\n[name]\n").unwrap();
    let openssl = |name: &str, extensions: &[&str], files: [&PathBuf; 2], signer: &[&str]| {
        let mut command = command(None, "openssl").unwrap();
        command
            .args(["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "30", "-subj", name, "-config"]);
        command.arg(&plain).arg("-out").arg(files[0]).arg("-keyout").arg(files[1]).args(signer);
        extensions.iter().for_each(|extension| _ = command.args(["-addext", extension]));
        run(&mut command, "").unwrap();
    };
    openssl("/CN=authority", &["basicConstraints=critical,CA:TRUE"], [&authority, &authority_key], &[]);
    let signer = ["-CA", authority.to_str().unwrap(), "-CAkey", authority_key.to_str().unwrap()];
    openssl("/CN=server", &["subjectAltName=IP:127.0.0.1"], [&certificate, &key], &signer);
    [authority, certificate, key]
}

#[test]
fn consumers_read_only_what_the_brokers_allow() {
    enter_namespace();
    let scratch = Scratch::new("kafka-access").unwrap();
    let folder = scratch.path();
    let [authority, certificate, key] = certificate(folder);
    let both = folder.join("server.pem");
    let read_file = |path: &PathBuf| std::fs::read_to_string(path).unwrap();
    std::fs::write(&both, read_file(&key) + &read_file(&certificate)).unwrap();
    let more = format!("{ACCESS}{}", both.display());
    let _broker =
        Broker::start(folder, Settings { namespace: None, address: "127.0.0.1", more: &more }).unwrap();
    let tool = |class: &str, arguments: &[&str]| {
        let arguments = [&["--bootstrap-server", BROKER], arguments].concat();
        run(&mut java(None, &format!("org.apache.kafka.tools.{class}"), &arguments).unwrap(), "").unwrap();
    };
    let password = [
        "--alter",
        "--add-config",
        "SCRAM-SHA-256=[password=secret]",
        "--entity-type",
        "users",
        "--entity-name",
        "node",
    ];
    tool("ConfigCommand", &password);
    tool(
        "AclCommand",
        &[
            "--add",
            "--allow-principal",
            "User:reader",
            "--operation",
            "Read",
            "--topic",
            "clicks",
            "--resource-pattern-type",
            "prefixed",
        ],
    );
    // This one sees the topics, but may not read them.
    tool(
        "AclCommand",
        &[
            "--add",
            "--allow-principal",
            "User:stranger",
            "--operation",
            "Describe",
            "--topic",
            "clicks",
            "--resource-pattern-type",
            "prefixed",
        ],
    );
    write(BROKER, [200, 500], &[]);

    let password = folder.join("password");
    std::fs::write(&password, "secret\n").unwrap();
    let configuration = format!(
        "[kafka]\nlisten = \"{SECURE}\"\nbrokers = [\"127.0.0.1:19094\"]\n\
         [kafka.sasl]\nmechanism = \"scram-sha-256\"\nuser = \"node\"\npassword_file = {password:?}\n\
         [kafka.server_tls]\nca = {authority:?}\n[kafka.tls]\ncertificate = {certificate:?}\nkey = {key:?}\n{VIEW}"
    );
    let _node = start_node(folder, "node", &configuration);
    let authority = format!("ssl.ca.location={}", authority.display());
    let read = |user: &str, password: &str, topic: &str| {
        let (user, password) = (format!("sasl.username={user}"), format!("sasl.password={password}"));
        let login =
            ["-X", "security.protocol=sasl_ssl", "-X", "sasl.mechanisms=PLAIN", "-X", &user, "-X", &password];
        kcat(None, &[&["-b", SECURE, "-X", &authority, "-C", "-e", "-t", topic][..], &login].concat(), "")
    };
    assert_eq!(read("reader", "r", "clicks").unwrap().lines().count(), 2);
    assert_eq!(read("reader", "r", "clicks.errors").unwrap(), "{\"status\": 500}\n");
    // The node has the records in memory now.
    for topic in ["clicks", "clicks.errors"] {
        let refused = read("stranger", "s", topic).unwrap_err().to_string().to_lowercase();
        assert!(refused.contains("authorization failed"), "{refused}");
    }
    assert!(read("reader", "wrong", "clicks").is_err());
}

#[test]
fn a_node_that_may_not_list_acls_serves_no_topic_unless_it_ignores_them() {
    enter_namespace();
    let scratch = Scratch::new("kafka-acls").unwrap();
    let settings = Settings { namespace: None, address: "127.0.0.1", more: operating::LOGINS };
    let _broker = Broker::start(scratch.path(), settings).unwrap();
    operating::hidden_acls_close_all_topics(scratch.path());
}

/// The steps share a broker, which takes long to start.
#[test]
fn long_a_node_behaves_like_a_broker() {
    enter_namespace();
    let scratch = Scratch::new("kafka-protocol").unwrap();
    let folder = scratch.path();
    let more = format!("num.partitions=2\n{}", operating::LOGINS);
    let broker =
        Broker::start(folder, Settings { namespace: None, address: "127.0.0.1", more: &more }).unwrap();
    let views = views::prepare();
    let _node = start_node(folder, "node", &format!("[kafka]\nbrokers = [\"{BROKER}\"]\n{views}"));
    reading::a_backlog_starves_no_partition();
    reading::limits_and_ids_count_as_at_the_broker();
    reading::a_topic_that_was_made_again_has_only_its_new_records();
    reading::a_session_lists_what_that_of_a_broker_lists();
    reading::a_backlog_is_read_with_the_consumers_limits_and_is_kept();
    views::a_group_behind_the_last_match_has_no_lag();
    views::retention_costs_no_later_match();
    views::a_topic_with_records_is_not_hidden();
    views::consumers_wait_for_a_registry_that_is_away();
    operating::forgetful_clients_learn_of_peers(folder, &views);
    operating::rights_hold_after_a_reload_of_the_password(folder);
    reading::a_replay_counts_in_the_quota_of_its_consumer();
    reading::the_quota_of_the_node_throttles_no_consumer();
    operating::the_broker_is_shown_as(1);
    drop(broker);
    operating::the_broker_is_shown_as(0);
}

#[test]
fn long_clients_in_five_languages_get_each_record_once() {
    enter_namespace();
    let scratch = Scratch::new("kafka-clients").unwrap();
    let folder = scratch.path();
    let _broker =
        Broker::start(folder, Settings { namespace: None, address: "127.0.0.1", more: "num.partitions=3" })
            .unwrap();
    kcat(None, &["-b", BROKER, "-P", "-t", "clicks"], "{}\n").unwrap();
    let _node = start_node(folder, "node", &format!("[kafka]\nbrokers = [\"{BROKER}\"]\n{VIEW}"));
    // Every seventh record matches, in batches of all codecs.
    let statuses =
        |from: u32| (from..from + 700).map(|number| if number % 7 == 0 { 1000 + number } else { 200 });
    for (index, codec) in ["none", "gzip", "snappy", "lz4", "zstd"].iter().enumerate() {
        write(NODE, statuses(700 * index as u32), &["-z", codec]);
    }
    // Of each twenty records in transactions, the second half is aborted.
    let lines = |from: u32| {
        (from..from + 100).map(|status| format!("{{\"status\": {status}}}\n")).collect::<String>()
    };
    client("transactions.py", &[NODE, "clicks"], &lines(10_000)).unwrap();
    let committed = (10_000..10_100).filter(|status| status % 20 < 10);
    let expected: BTreeSet<u32> = (0..3500).step_by(7).map(|number| 1000 + number).chain(committed).collect();

    let status = |line: &str| serde_json::from_str::<Value>(line).unwrap()["status"].as_u64().unwrap() as u32;
    for name in ["java", "consume.py", "consume.go", "consume.js"] {
        // Each client stops after a third, and another one of the same group goes on.
        let first = expected.len() / 3;
        let mut seen = Vec::new();
        for count in [first, expected.len() - first] {
            let said = match name {
                "java" => consume(folder, NODE, "clicks.errors", count),
                _ => client(name, &[NODE, "clicks.errors", name, &count.to_string()], "").unwrap(),
            };
            seen.extend(said.lines().map(status));
        }
        assert_eq!(seen.len(), expected.len(), "{name}");
        assert_eq!(BTreeSet::from_iter(seen), expected, "{name}");
    }
    let all = kcat(
        None,
        &["-b", NODE, "-C", "-e", "-X", "isolation.level=read_committed", "-t", "clicks.errors"],
        "",
    )
    .unwrap();
    assert_eq!(all.lines().map(status).collect::<BTreeSet<_>>(), expected);
}

#[test]
fn long_a_consumer_goes_on_after_its_node_and_the_broker_are_killed() {
    enter_namespace();
    let scratch = Scratch::new("kafka-kills").unwrap();
    let folder = scratch.path();
    let settings = Settings { namespace: None, address: "127.0.0.1", more: "" };
    let broker = Broker::start(folder, settings).unwrap();
    write(BROKER, 1000..1300, &[]);
    let node = |name, address: &str| {
        let text = format!(
            "[admin]\nlisten = \"{address}:9311\"\n[kafka]\nbrokers = [\"{BROKER}\"]\nlisten = \"{address}:9092\"\n{VIEW}"
        );
        start_node(folder, name, &text)
    };
    let (first, _second) = (node("first", "127.0.0.1"), node("second", "127.0.0.2"));
    let mut kcat = command(None, "kcat").unwrap();
    let both = format!("{NODE},127.0.0.2:9092");
    kcat.args(["-q", "-u", "-E", "-b", &both, "-C", "-t", "clicks.errors", "-o", "beginning", "-c", "900"]);
    let mut consumer = Process::start("consumer", folder, &mut kcat).unwrap();
    let has_read = |consumer: &Process, count| {
        wait::until_true("records", PATIENCE, || consumer.output().lines().count() == count).unwrap();
    };
    has_read(&consumer, 300);
    drop(first);
    write("127.0.0.2:9092", 1300..1600, &[]);
    has_read(&consumer, 600);
    drop(broker);
    let _broker = Broker::start(folder, settings).unwrap();
    write("127.0.0.2:9092", 1600..1900, &[]);
    assert!(consumer.wait_end(PATIENCE).unwrap().success(), "{}", consumer.log_tail());
    let expected: String = (1000..1900).map(|status| format!("{{\"status\": {status}}}\n")).collect();
    assert_eq!(consumer.output(), expected);
}

#[test]
fn long_groups_share_the_partitions_of_a_view() {
    enter_namespace();
    let scratch = Scratch::new("kafka-groups").unwrap();
    let folder = scratch.path();
    let settings = Settings { namespace: None, address: "127.0.0.1", more: "num.partitions=4" };
    let _broker = Broker::start(folder, settings).unwrap();
    // A node makes its views when it starts, if their sources exist.
    write(BROKER, [200], &[]);
    let _node = start_node(folder, "node", &format!("[kafka]\nbrokers = [\"{BROKER}\"]\n{VIEW}"));
    let member = |name: &str| {
        let mut kcat = command(None, "kcat").unwrap();
        kcat.args(["-q", "-u", "-E", "-b", NODE, "-X", "auto.offset.reset=earliest"]);
        Process::start(name, folder, kcat.args(["-G", "workers", "clicks.errors"])).unwrap()
    };
    let lines = |member: &Process| member.output().lines().map(str::to_owned).collect::<BTreeSet<_>>();
    let (mut first, second) = (member("first"), member("second"));
    // Until the group has settled, one member may have all partitions.
    let mut next = 1000;
    wait::until_true("both members", PATIENCE, || {
        write(NODE, next..next + 40, &[]);
        next += 40;
        !lines(&first).is_empty() && !lines(&second).is_empty()
    })
    .unwrap();
    let wait_for_all = |first: &Process, end| {
        let expected: BTreeSet<String> =
            (1000..end).map(|status| format!("{{\"status\": {status}}}")).collect();
        wait::until_true("all records", PATIENCE, || &lines(first) | &lines(&second) == expected).unwrap();
    };
    // kcat commits a record that arrives together with the signal, but does not print it. So no record may be under way.
    wait_for_all(&first, next);
    // The second takes over the partitions of the first.
    first.signal(Signal::SIGTERM);
    first.wait_end(PATIENCE).unwrap();
    write(NODE, next..next + 40, &[]);
    wait_for_all(&first, next + 40);
}

/// Runs `kafka-topics.sh`.
fn topics(arguments: &[&str]) {
    let arguments = [&["--bootstrap-server", BROKER], arguments].concat();
    run(&mut java(None, "org.apache.kafka.tools.TopicCommand", &arguments).unwrap(), "").unwrap();
}

#[test]
fn long_consumers_follow_partitions_to_other_leaders() {
    enter_namespace();
    let scratch = Scratch::new("kafka-leaders").unwrap();
    let folder = scratch.path();
    let first = Settings { namespace: None, address: "127.0.0.1", more: "log.cleaner.backoff.ms=500" };
    let _first = Broker::start(folder, first).unwrap();
    let [second, _third] = [2, 3].map(|id| {
        let folder = folder.join(id.to_string());
        std::fs::create_dir(&folder).unwrap();
        let address = format!("127.0.0.{id}");
        let more = format!(
            "node.id={id}\nprocess.roles=broker\nlisteners=PLAINTEXT://{address}:19092\n\
             controller.quorum.voters=1@127.0.0.1:19093\nbroker.rack=r{id}\n\
             replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector"
        );
        Broker::start(&folder, Settings { namespace: None, address: &address, more: &more }).unwrap()
    });
    topics(&["--create", "--topic", "clicks", "--replica-assignment", "2:3:1"]);
    topics(&["--create", "--topic", "near", "--replica-assignment", "3:2"]);
    let _node = start_node(
        folder,
        "node",
        &format!("[node]\nrack = \"r2\"\n[kafka]\nbrokers = [\"{BROKER}\"]\n{VIEW}"),
    );

    unattended::any_broker_answers_admin_calls_on_a_view();

    // Records come from the replica in the node's rack.
    append("near", 0, &"x".repeat(500_000));
    assert_eq!(read(NODE, "near").len(), 1);
    let sockets = run(command(None, "ss").unwrap().args(["-tniOp", "dst", "127.0.0.2:19092"]), "").unwrap();
    let words = sockets.lines().filter(|line| !line.contains("java")).flat_map(str::split_whitespace);
    let received = words.filter_map(|word| word.strip_prefix("bytes_received:")?.parse::<u64>().ok());
    assert!(received.sum::<u64>() > 500_000, "{sockets}");

    // The leader is killed while a consumer reads and a producer writes.
    let mut reader = command(None, "kcat").unwrap();
    reader.args(["-q", "-u", "-E", "-b", NODE, "-C", "-t", "clicks.errors", "-o", "beginning", "-c", "900"]);
    let mut consumer = Process::start("consumer", folder, &mut reader).unwrap();
    let mut writer = command(None, "kcat").unwrap();
    writer.args(["-q", "-b", NODE, "-P", "-t", "clicks", "-X", "enable.idempotence=true", "-X", "acks=all"]);
    let mut producer = writer.stdin(Stdio::piped()).spawn().unwrap();
    let mut input = producer.stdin.take().unwrap();
    let mut broker = Some(second);
    let line = |status: u32| format!("{{\"status\": {status}}}\n");
    for status in 1000..1900 {
        input.write_all(line(status).as_bytes()).unwrap();
        if status == 1300 {
            let reads = || consumer.output().lines().count() > 100;
            wait::until_true("records", PATIENCE, reads).unwrap();
            drop(broker.take());
        }
    }
    drop(input);
    assert!(producer.wait().unwrap().success());
    assert!(consumer.wait_end(PATIENCE).unwrap().success(), "{}", consumer.log_tail());
    assert_eq!(consumer.output(), (1000..1900).map(line).collect::<String>());

    // Without that replica, they come from the leader.
    append("near", 0, "far");
    assert_eq!(read(NODE, "near").len(), 2);

    // A topic that gets more partitions, and one that is made anew.
    topics(&["--alter", "--topic", "clicks", "--partitions", "2"]);
    write(BROKER, 1900..1910, &["-p", "1"]);
    wait::until_true("the new partition", PATIENCE, || read(NODE, "clicks.errors").len() == 910).unwrap();
    kcat(None, &["-b", NODE, "-P", "-t", "anew"], "old\nolder\n").unwrap();
    assert_eq!(read(NODE, "anew").len(), 2);
    topics(&["--delete", "--topic", "anew"]);
    wait::until_true("the end of the topic", PATIENCE, || {
        !kcat(None, &["-b", BROKER, "-L"], "").unwrap().contains("\"anew\"")
    })
    .unwrap();
    kcat(None, &["-b", BROKER, "-P", "-t", "anew"], "new\n").unwrap();
    wait::until_true("the new topic", PATIENCE, || read(NODE, "anew") == ["new"]).unwrap();

    // Kafka rewrites old batches of compacted topics. The newest value of each key stays.
    let compact = ["cleanup.policy=compact", "segment.ms=1000", "min.cleanable.dirty.ratio=0.01"];
    let compact = compact.map(|setting| ["--config", setting]).concat();
    topics(&[&["--create", "--topic", "state", "--partitions", "1"], &compact[..]].concat());
    let state = |round: u32| (0..100).map(|key| format!("{key}:{round}\n")).collect::<String>();
    let newest = |server: &str| {
        let said = kcat(None, &["-b", server, "-C", "-e", "-t", "state", "-f", "%k:%s\n"], "").unwrap();
        let values = said.lines().filter_map(|line| line.split_once(':'));
        let values: BTreeMap<u32, u32> =
            values.map(|(key, value)| (key.parse().unwrap(), value.parse().unwrap())).collect();
        (values, said.lines().count())
    };
    let is_compacted = |round: u32| {
        // Only closed segments are compacted.
        kcat(None, &["-b", BROKER, "-P", "-t", "state", "-K", ":"], &state(round)).unwrap();
        assert!(newest(NODE).0.values().all(|value| *value == round));
        newest(BROKER).1 < 100 * round as usize
    };
    let mut rounds = 1..;
    wait::until_true("compaction", PATIENCE, || is_compacted(rounds.next().unwrap())).unwrap();
    assert_eq!(newest(NODE).0, newest(BROKER).0);
}

#[test]
fn long_views_send_only_matching_records_to_other_racks() {
    // Of 20,000 records of 500 bytes, 1 % match.
    let padding = "x".repeat(500);
    let line = |number: u32| {
        let status = if number.is_multiple_of(100) { 500 } else { 200 };
        format!("{{\"status\": {status}, \"padding\": \"{padding}\"}}\n")
    };
    let lines: String = (0..20_000).map(line).collect();
    // Half of these records have far more bytes than all of them compressed.
    let noisy = |number: u32| format!("{}{padding}\n", naming::Digest::of(&number.to_be_bytes()));
    let noisy: String = (0..100_000).map(noisy).collect();
    let (fleet, _broker) = Fleet::with_kafka("kafka-racks", true, |fleet, broker| {
        kcat(Some(fleet.namespace(1)), &["-b", &broker.address, "-P", "-t", "clicks"], &lines)?;
        let packed = ["-b", &broker.address, "-P", "-t", "packed", "-z", "gzip", "-X", "batch.size=100000"];
        kcat(Some(fleet.namespace(1)), &packed, &noisy)?;
        Ok(format!("{VIEW}\n[[kafka.view]]\ntopic = \"packed.half\"\nsource = \"packed\"\nwhere = 'offset % 2 == 0'\n\
            [[kafka.view]]\ntopic = \"clicks.odd\"\nsource = \"clicks\"\nwhere = 'offset % 100 == 1 && value.none'\non_error = \"pass\"\n"))
    })
    .unwrap();
    // Consumers are in another rack than the broker.
    let server = format!("{}:9092", address(3));
    let read = |topic: &str| {
        let before = fleet.uplinks()[1].received;
        let said = fleet.run_beside(3, "kcat", &["-q", "-b", &server, "-C", "-e", "-t", topic]).unwrap();
        (said.lines().count(), fleet.uplinks()[1].received - before)
    };
    let (count, bytes) = read("clicks.errors");
    assert!(count == 200 && bytes < lines.len() as u64 / 20, "{count} records, {bytes} bytes");
    // The other node applies the options of the view.
    let (count, bytes) = read("clicks.odd");
    assert!(count == 200 && bytes < lines.len() as u64 / 20, "{count} records, {bytes} bytes");
    let (count, first) = read("clicks");
    let (_, second) = read("clicks");
    assert!(
        count == 20_000 && first > lines.len() as u64 && second < first / 10,
        "{first} bytes, then {second}"
    );
    let (count, bytes) = read("packed.half");
    assert!(count == 50_000 && bytes < noisy.len() as u64 / 4, "{count} records, {bytes} bytes");
}
