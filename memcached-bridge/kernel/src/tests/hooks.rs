//! The hooks: XDP, and the filters of Linux before 6.6, which newer kernels have, too.

use std::assert_matches;
use std::process::Command;

use crate::hooks::{Hooks, attach_xdp};
use crate::program::Programs;
use crate::{Error, machine};

fn run(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn filters(interface: &str, name: &str) -> usize {
    let shown =
        run(&format!("tc filter show dev {interface} ingress; tc filter show dev {interface} egress"));
    shown.lines().filter(|line| line.contains(name)).count()
}

#[test]
fn root_the_kernel_keeps_the_filters_of_living_nodes_and_of_others() {
    super::enter_new_network();
    run(
        "ip link add a0 type veth peer name b0; ip address add 10.0.0.1/24 dev a0; tc qdisc add dev b0 ingress",
    );
    let start = || {
        let (hooks, (mut programs, ..)) = (Hooks::filters().unwrap(), Programs::load().unwrap());
        let attached = hooks.attach(&mut programs, "a0").unwrap();
        (programs, hooks, attached)
    };
    let (mut living, (_, hooks, attached)) = (start(), start());
    run("tc filter add dev a0 ingress bpf bytecode '1,6 0 0 0'");
    // As after `kill -9`.
    std::mem::forget(attached);
    drop(hooks);
    assert_eq!(filters("a0", "smartswitch"), 4);
    Hooks::filters().unwrap();
    assert_eq!(filters("a0", "smartswitch"), 2);

    assert!(matches!(living.1.attach(&mut living.0, "b0"), Err(Error::IngressQdisc)));
    assert_eq!(filters("b0", "smartswitch"), 0);
    drop(living);
    assert_eq!((filters("a0", "smartswitch"), filters("a0", "bytecode")), (0, 1));
}

#[test]
fn root_removed_filters_are_attached_again() {
    super::enter_new_network();
    run("ip link add a0 type veth peer name b0");
    let (mut programs, ..) = Programs::load().unwrap();
    let mut attached = Hooks::filters().unwrap().attach(&mut programs, "a0").unwrap();
    for removal in
        ["tc qdisc del dev a0 clsact", "tc filter del dev a0 ingress", "tc filter del dev a0 egress"]
    {
        assert!(!attached.restore(&mut programs, "a0").unwrap());
        run(removal);
        assert!(attached.restore(&mut programs, "a0").unwrap(), "{removal}");
        assert_eq!(filters("a0", "smartswitch"), 2, "{removal}");
    }
    run("tc qdisc del dev a0 clsact; tc qdisc add dev a0 ingress");
    assert_matches!(attached.restore(&mut programs, "a0"), Err(Error::IngressQdisc));
}

#[test]
fn root_only_an_empty_qdisc_of_a_node_is_removed() {
    super::enter_new_network();
    run("ip link add a0 type veth peer name b0; ip address add 10.0.0.1/24 dev a0");
    let has_qdisc = || run("tc qdisc show dev a0").contains("clsact");
    let start = || {
        let hooks = Hooks::filters().unwrap();
        let (mut programs, ..) = Programs::load().unwrap();
        (hooks.attach(&mut programs, "a0").unwrap(), hooks)
    };
    let old = start();
    let new = start();
    drop(old);
    assert_eq!(filters("a0", "smartswitch"), 2);
    drop(new);
    assert!(!has_qdisc());

    // As after `kill -9`.
    std::mem::forget(start().0);
    Hooks::filters().unwrap();
    assert!(!has_qdisc());

    for place in ["ingress", "egress", "ingress chain 7"] {
        let node = start();
        run(&format!("tc filter add dev a0 {place} bpf bytecode '1,6 0 0 0'"));
        drop(node);
        assert_eq!(filters("a0", "bytecode"), 1, "{place}");
        run("tc qdisc del dev a0 clsact");
    }

    run("tc qdisc add dev a0 clsact");
    drop(start());
    assert!(has_qdisc());
}

/// Tries XDP on a new interface of a kind, whose port is a veth.
fn xdp_on(kind: &str) -> Result<(), Error> {
    super::enter_new_network();
    run(&format!("ip link add upper type {kind}; ip address add 10.0.0.1/24 dev upper"));
    run("ip link add a0 master upper type veth peer name b0");
    attach_xdp(&mut Programs::load().unwrap().0, &machine::interfaces()[0])
}

#[test]
fn root_a_bridge_has_no_xdp() {
    assert_eq!(xdp_on("bridge").unwrap_err().to_string(), "its driver does not support XDP");
}

#[test]
#[ignore = "not every kernel has bonds: `ops/linux-6.1` runs it"]
fn root_a_bond_gets_no_xdp() {
    assert_eq!(xdp_on("bond").unwrap_err().to_string(), "it is a bond");
}
