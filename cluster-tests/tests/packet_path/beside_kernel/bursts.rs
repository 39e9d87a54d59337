//! While the worker's queue is full, the datagrams of a filter pass unfiltered.

use std::collections::BTreeSet;
use std::net::UdpSocket;

use cluster_tests::rack::Rack;
use cluster_tests::wait;
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{setsockopt, sockopt};
use nix::unistd::Pid;

use super::upgrades::upgrade;
use super::{FORMS, Flow, SYSLOG, builder, counter, rack};
use crate::intercept::ip;
use crate::support::IN_TIME;

/// The number of lines in a burst. The worker's queue holds 1,024.
const BURST_LINES: usize = 5000;
/// The number of frames that may wait for the worker before lines pass unfiltered.
const MAX_BACKLOG: usize = 768;

fn process_id(rack: &Rack) -> Pid {
    Pid::from_raw(rack.switch_process_id().unwrap() as i32)
}

/// Returns a flow through the filter, whose receiver has room for a burst.
fn open_flow(rack: &Rack) -> Flow {
    let flow = Flow::to_host(rack, SYSLOG);
    setsockopt(&flow.receiver, sockopt::RcvBufForce, &(64 << 20)).unwrap();
    wait::until_true("the filter", IN_TIME, || flow.is_filtered()).unwrap();
    flow
}

/// Runs `send` while all threads of the node are stopped.
fn while_stalled(node: Pid, send: impl FnOnce()) {
    kill(node, Signal::SIGSTOP).unwrap();
    let is_stopped = || {
        let threads = std::fs::read_dir(format!("/proc/{node}/task")).unwrap().flatten();
        let mut states =
            threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("status")).ok());
        states.all(|state| state.contains("(stopped)"))
    };
    wait::until_true("the stall", IN_TIME, is_stopped).unwrap();
    send();
    kill(node, Signal::SIGCONT).unwrap();
}

/// Sends a burst of wanted lines during a stall. All must arrive, and the filter must work afterwards. Returns how many lines have waited
/// for the worker.
#[track_caller]
fn send_burst(rack: &Rack, flow: &Flow, node: Pid) -> usize {
    let unfiltered = counter(rack, "bridge_unfiltered");
    let missed = counter(rack, "rx_missed");
    let lines: BTreeSet<String> = (0..BURST_LINES).map(|number| format!("error {number}")).collect();
    while_stalled(node, || lines.iter().for_each(|line| flow.send(line)));
    let arrived: BTreeSet<String> = lines.iter().map(|_| flow.receive()).collect();
    assert!(arrived == lines);
    assert_eq!(counter(rack, "rx_missed"), missed);
    let waited = BURST_LINES - (counter(rack, "bridge_unfiltered") - unfiltered) as usize;
    let is_counted = || counter(rack, "filter_bypassed") == counter(rack, "bridge_unfiltered");
    wait::until_true("the filter's count", IN_TIME, is_counted).unwrap();
    assert!(flow.is_filtered());
    waited
}

#[test]
fn a_burst_outlasts_a_stall_also_after_an_upgrade() {
    for form in FORMS {
        let rack = builder(form).build().unwrap();
        let flow = open_flow(&rack);
        for _ in 0..2 {
            assert!((1..=MAX_BACKLOG).contains(&send_burst(&rack, &flow, process_id(&rack))));
        }
        let successor = Pid::from_raw(upgrade(&rack).unwrap());
        wait::until_true("the filter", IN_TIME, || flow.is_filtered()).unwrap();
        assert!((1..=MAX_BACKLOG).contains(&send_burst(&rack, &flow, successor)));
        kill(successor, Signal::SIGTERM).unwrap();
    }
}

#[test]
fn named_datagrams_count_as_backlog() {
    let rack = rack();
    let flow = open_flow(&rack);
    let client = rack.client(0).run(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
    // Only the worker can forward a write.
    let delete = || _ = client.send_to(b"\0\0\0\0\0\x01\0\0delete key\r\n", rack.vip()).unwrap();
    delete();
    client.set_read_timeout(Some(IN_TIME)).unwrap();
    client.recv(&mut [0; 100]).unwrap();
    while_stalled(process_id(&rack), || {
        (0..MAX_BACKLOG + 100).for_each(|_| delete());
        flow.send("fine");
    });
    assert_eq!(flow.receive(), "fine");
    wait::until_true("the filter", IN_TIME, || flow.is_filtered()).unwrap();
}

#[test]
fn frames_that_the_veth_drops_are_counted_and_do_not_open_the_filter_for_good() {
    let rack = rack();
    let flow = open_flow(&rack);
    // A veth drops the frames that exceed the MTU of its other end.
    ip(rack.switch_host(), "link set dev ssw-br0 mtu 1000");
    while_stalled(process_id(&rack), || {
        (0..MAX_BACKLOG).for_each(|_| flow.send(&"error".repeat(250)));
        flow.send("fine");
    });
    // The replies to the node's probes may have taken the place of a few lines, which then pass unfiltered too.
    while flow.receive() != "fine" {}
    let is_counted =
        || counter(&rack, "rx_missed") + counter(&rack, "bridge_unfiltered") == MAX_BACKLOG as f64 + 1.0;
    wait::until_true("the count of the losses", IN_TIME, is_counted).unwrap();
    wait::until_true("the filter", IN_TIME, || flow.is_filtered()).unwrap();
    assert!(send_burst(&rack, &flow, process_id(&rack)) > MAX_BACKLOG / 2);
}
