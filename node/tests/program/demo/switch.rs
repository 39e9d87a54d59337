//! `smartswitch demo switch`. Its namespaces have no names, so they are gone when its processes are.

use std::path::Path;
use std::process::Command;

use cluster_tests::loopback::tied;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::Demo;
use crate::support::{DEADLINE, SMARTSWITCH, assert_has, said, wait};

fn start(name: &str) -> Demo {
    let arguments = ["demo", "switch"].map(str::to_owned);
    Demo::start_by(name, &mut tied(Path::new(SMARTSWITCH), &arguments).unwrap())
}

#[test]
fn root_each_step_is_answered_by_the_right_party_and_the_commands_work() {
    let mut demo = start("switch");
    let shown = demo.wait_ready();
    let words: Vec<&str> = shown.split_whitespace().collect();
    let steps = words.join(" ");
    assert_has(
        &steps,
        &[
            "get alan Turing server1 02:00:00:00:01:0b (server1)",
            "get ada Lovelace server2 02:00:00:00:01:0c (server2)",
            "set alan Kay STORED server1 get alan Kay server1 get alan, 100 times Kay",
            "client1 the origin 1000 bytes client2 the copy at node1 1000 bytes client2 node2's forwarding plane 1000 bytes",
            "client2 received 1000 990 10 10",
        ],
    );
    let hot_rows = shown.lines().filter(|line| line.contains("100 times"));
    assert_eq!(hot_rows.filter(|line| line.contains("node1's forwarding plane")).count(), 2, "{shown}");

    let (script, _) = shown.split_once("another terminal:\n").unwrap().1.split_once("ready: ").unwrap();
    let printed = said(Command::new("sh").args(["-ec", script]), 0);
    assert_has(
        &printed,
        &["STORED", "VALUE greeting 0 5\r\nhello", "x-cache: origin", "x-cache: node", "pool_hits_total"],
    );
    assert_eq!(printed.matches("hello\r\nEND").count(), 2, "over UDP and over TCP: {printed}");
    demo.process.wait_line("client2 received: ", DEADLINE).unwrap();
    let output = demo.process.output();
    let (_, received) = output.split_once("ready: ").unwrap();
    assert!(received.contains("the disk is full") && !received.contains("all is well"), "{received}");

    demo.signal(Signal::SIGINT);
    demo.assert_ends_with(0);
}

#[test]
fn root_a_failed_or_killed_demo_leaves_nothing() {
    let wait_nodes =
        |demo: &Demo| wait("four nodes", || Some(demo.process.children()).filter(|nodes| nodes.len() == 4));
    let mut failed = start("switch-failed");
    kill(Pid::from_raw(wait_nodes(&failed)[0] as i32), Signal::SIGKILL).unwrap();
    failed.assert_ends_with(1);
    assert_has(&failed.process.log_tail(), &["has ended (signal: 9"]);

    let mut killed = start("switch-killed");
    wait_nodes(&killed);
    killed.process.kill();
    wait("the end of the nodes", || killed.is_gone().then_some(()));
}
