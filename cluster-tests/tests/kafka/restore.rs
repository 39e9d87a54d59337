//! A broker is restored from a backup behind a running node.

use std::process::Command;

use cluster_tests::kafka::{Broker, Settings, run};
use cluster_tests::scratch::Scratch;

use crate::{BROKER, NODE, append, enter_namespace, read, start_node};

/// Both starts from the backup give the partition the same leader epoch.
#[test]
fn long_records_that_are_written_after_a_restore_have_their_own_bytes() {
    enter_namespace();
    let scratch = Scratch::new("kafka-restore").unwrap();
    let folder = scratch.path();
    let start =
        || Broker::start(folder, Settings { namespace: None, address: "127.0.0.1", more: "" }).unwrap();
    let shell = |script| run(Command::new("sh").current_dir(folder).args(["-ec", script]), "").unwrap();
    let broker = start();
    append("orders", 0, "saved");
    drop(broker);
    shell("cp -a kafka backup");

    let broker = start();
    let _node = start_node(folder, "node", &format!("[kafka]\nbrokers = [\"{BROKER}\"]\n"));
    append("orders", 0, "lost\nlost too");
    assert_eq!(read(NODE, "orders"), ["saved", "lost", "lost too"]);
    drop(broker);
    shell("rm -r kafka; mv backup kafka");

    let _broker = start();
    append("orders", 0, "new");
    assert_eq!(read(NODE, "orders"), ["saved", "new"]);
}
