//! The number of threads of the main runtime.

use std::fs;
use std::process::{Command, Stdio};

use crate::support::{Node, SMARTSWITCH, assert_has, fresh_directory, said, wait_true};

const ANY_PORTS: [&str; 4] = ["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"];
const WRONG_VALUES: [&str; 4] = ["0", "-1", "many", "1000000"];

fn with_threads(value: &str) -> Command {
    let mut command = Command::new(SMARTSWITCH);
    command.env("TOKIO_WORKER_THREADS", value);
    command
}

#[test]
fn the_variable_sets_the_number_of_threads() {
    let node = Node::start_by(with_threads("40"), &ANY_PORTS, Stdio::inherit());
    wait_true("40 threads of the runtime", || {
        let tasks = fs::read_dir(format!("/proc/{}/task", node.pid())).unwrap();
        let names = tasks.filter_map(|task| fs::read_to_string(task.ok()?.path().join("comm")).ok());
        names.filter(|name| name.starts_with("tokio")).count() >= 40
    });
    assert_has(&node.ask("stats\r\n"), &["STAT threads 40\r\n"]);
}

#[test]
fn a_wrong_number_of_threads_gets_a_message() {
    for wrong in WRONG_VALUES {
        let message = said(with_threads(wrong).arg("run").args(ANY_PORTS), 1);
        assert_has(&message, &["TOKIO_WORKER_THREADS", "give a number from 1 to 1024"]);
    }
}

#[test]
fn check_refuses_the_same_numbers_of_threads_as_a_start() {
    let folder = fresh_directory();
    let file = folder.join("node.toml");
    fs::write(&file, format!("[node]\ndata = {folder:?}\n[directory]\n")).unwrap();
    for check in [&["check"][..], &["check", "--text-only"], &["check", "--text-only", "--json"]] {
        for wrong in WRONG_VALUES {
            let message = said(with_threads(wrong).args(check).arg(&file), 1);
            assert_has(&message, &["TOKIO_WORKER_THREADS", "give a number from 1 to 1024"]);
        }
        for right in ["", "1", "1024"] {
            said(with_threads(right).args(check).arg(&file), 0);
        }
    }
    fs::remove_dir_all(folder).unwrap();
}
