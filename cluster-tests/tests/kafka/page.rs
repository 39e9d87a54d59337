//! The page shows the requests of Kafka clients, and a broker that stops and returns.

use std::process::Command;

use cluster_tests::browser::Browser;
use cluster_tests::kafka::{Broker, Settings};
use cluster_tests::scratch::Scratch;

use crate::{BROKER, NODE, VIEW, enter_namespace, read, smartswitch, start_node, write};

#[test]
fn long_the_page_shows_the_requests_of_a_client_and_a_broker_that_is_down() {
    enter_namespace();
    let scratch = Scratch::new("kafka-page").unwrap();
    let start_broker = || {
        Broker::start(scratch.path(), Settings { namespace: None, address: "127.0.0.1", more: "" }).unwrap()
    };
    let broker = start_broker();
    write(BROKER, [200, 500, 404, 503], &[]);
    let _node = start_node(scratch.path(), "node", &format!("[kafka]\nbrokers = [\"{BROKER}\"]\n{VIEW}"));
    let browser = Browser::start();
    browser.open("http://127.0.0.1:9311/");
    let row = format!("Kafka {BROKER}");
    browser.wait_for_row("#upstreams", &row, &[("Requests", "0")]);

    // librdkafka logs each request that it sends.
    let mut client = Command::new("kcat");
    let log =
        client.args(["-b", NODE, "-C", "-e", "-t", "clicks", "-d", "protocol"]).output().unwrap().stderr;
    let sent = String::from_utf8_lossy(&log).matches(": Sent ").count();
    browser.wait_for_row("#upstreams", &row, &[("Requests", &sent.to_string()), ("Failed", "0")]);
    assert_eq!(read(NODE, "clicks").len(), 4);
    browser.wait_for_row("#upstreams", &row, &[("Hit ratio", "50.0 %")]);

    drop(broker);
    browser.wait_for_text("#outages", &[&row, "no broker answers", "check brokers in [kafka]"]);
    // The node reports faults after some seconds of failures. They leave it healthy too.
    browser.wait_for_text("#parts", &["no Kafka broker answers the node's requests"]);
    let fleet = smartswitch(&["status", "--all"]);
    assert!(fleet.contains("OUTAGE: no broker answers") && fleet.contains("nodes: healthy (1)"), "{fleet}");

    let _broker = start_broker();
    browser.wait_for_row("#upstreams", &row, &[]);
    assert_eq!((browser.count("#outages .card"), browser.errors()), (0, Vec::new()));
}
