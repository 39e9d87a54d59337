//! `check` and `status` name what is in the node's way on its host and its network.

use aya::Ebpf;
use aya::programs::{SchedClassifier, TcAttachType};
use cluster_tests::rack::{Form, Host, RACK_LINK, Rack, VIP, smartswitch_binary};
use cluster_tests::wait;
use fabric_tc::{Attachment, Filter, Method};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::changes::check;
use super::upgrades::upgrade;
use super::{Flow, SYSLOG, builder, edit_config, rack};
use crate::interfaces::wait_ping;
use crate::support::IN_TIME;

fn shell(host: &Host, script: &str) {
    host.exec("sh", &["-ec", script]).unwrap();
}

/// Returns the line of the packet path's `faults` or `notes` that has `text`.
fn finding(rack: &Rack, list: &str, text: &str) -> Option<String> {
    let status = rack.admin().status().unwrap();
    let part = status["parts"].as_array().unwrap().iter().find(|part| part["name"] == "dataplane").unwrap();
    let mut lines = part[list].as_array()?.iter().filter_map(|line| line.as_str());
    lines.find(|line| line.contains(text)).map(str::to_owned)
}

/// Waits until the status has `text` in `list`, and returns that line. `check` must have the text too, also after it has become another user.
#[track_caller]
fn wait_finding(rack: &Rack, list: &str, text: &str) -> String {
    let line = wait::until(text, IN_TIME, || finding(rack, list, text)).unwrap();
    assert!(check(rack).unwrap().contains(text));
    // That user lacks the rights of the service. So `check` also finds errors, and then prints warnings but no notes.
    if list == "faults" {
        let binary = smartswitch_binary().unwrap();
        let file = rack.directory().join("smartswitch.toml");
        let script =
            format!("{} check --user nobody {} | grep -F '{text}'", binary.display(), file.display());
        shell(rack.switch_host(), &script);
    }
    line
}

#[track_caller]
fn wait_end(rack: &Rack, list: &str, text: &str) {
    wait::until_true("the end of the finding", IN_TIME, || finding(rack, list, text).is_none()).unwrap();
    assert!(!check(rack).unwrap().contains(text));
}

/// Returns the last command in a message.
fn remedy(line: &str) -> &str {
    line.rsplit('`').nth(1).unwrap()
}

#[test]
fn a_firewall_that_cuts_the_bridge_is_named_until_its_remedy_is_applied() {
    let rack = &rack();
    let host = rack.switch_host();
    let far = rack.client(1).address.to_string();
    let is_cut = || rack.client(0).exec("ping", &["-c", "1", "-W", "0.2", &far]).is_err();
    let add_table = |table: &str, flags: &str, rules: &str| {
        let chain = format!("chain wall {{ type filter hook forward priority 0; policy drop; {rules} }}");
        shell(host, &format!("nft 'table {table} {{ {flags} {chain}; }}'"));
    };
    shell(host, "iptables-nft -P FORWARD DROP");
    add_table("inet stateful", "", "ct state established accept; udp dport 11211 accept;");
    add_table("bridge asleep", "flags dormant;", "");
    assert!(!check(rack).unwrap().contains("firewall"));

    shell(host, "ip link set br0 type bridge nf_call_iptables 1");
    add_table("bridge ports", "", "");
    let lines =
        [("faults", "ip filter FORWARD"), ("notes", "inet stateful wall"), ("faults", "bridge ports wall")]
            .map(|(list, chain)| wait_finding(rack, list, chain));
    for line in lines {
        assert!(is_cut());
        shell(host, remedy(&line));
    }
    wait_ping(rack.client(0), &far);
    wait_end(rack, "faults", "firewall");
    wait_end(rack, "notes", "firewall");
}

#[test]
fn another_host_that_answers_for_a_vip_is_named() {
    let rack = &builder(Form::Interface).build().unwrap();
    let server = &rack.server(0).host;
    assert!(!check(rack).unwrap().contains("ARP"));
    shell(server, "sysctl -w net.ipv4.conf.all.arp_ignore=0");
    let text = format!("({}) answers ARP for the VIP {VIP}", server.mac);
    let line = wait_finding(rack, "faults", &text);

    let managed = format!("interface = \"{RACK_LINK}\"");
    let unmanaged = format!("{managed}\nmanage_vips = false");
    edit_config(rack, &managed, &unmanaged);
    assert!(!check(rack).unwrap().contains("ARP"));
    edit_config(rack, &unmanaged, &managed);

    shell(server, line.split('`').nth(1).unwrap());
    wait_end(rack, "faults", "ARP");

    // Only the new process is likely to see this conflict, which is no reason to undo the upgrade.
    shell(server, "sysctl -w net.ipv4.conf.all.arp_ignore=0");
    let successor = upgrade(rack).unwrap();
    wait_finding(rack, "faults", &text);
    kill(Pid::from_raw(successor), Signal::SIGTERM).unwrap();
}

#[test]
fn a_program_that_runs_before_the_node_is_named() {
    let rack = &rack();
    let host = rack.switch_host();
    let object = rack.directory().join("other.o");
    let source = r#"__attribute__((section("classifier"))) int pass_all(void *skb) { return 0; }"#;
    shell(host, &format!("echo '{source}' | clang -O2 -target bpf -x c -c - -o {}", object.display()));
    let mut ebpf = Ebpf::load_file(object).unwrap();
    let program: &mut SchedClassifier = ebpf.program_mut("pass_all").unwrap().try_into().unwrap();
    program.load().unwrap();
    let has_links = fabric_tc::has_links();
    let first =
        if has_links { Method::FirstLink } else { Method::Filter(Filter { priority: 1, number: 99 }) };
    let last =
        if has_links { Method::LastLink } else { Method::Filter(Filter { priority: 30_000, number: 99 }) };
    host.run(|| {
        let mut attach =
            |interface, method| Attachment::new(program, interface, TcAttachType::Ingress, method).unwrap();
        let _behind = attach("sw2", last);
        let before = [attach("sw1", first), attach("br0", first)];
        let line = wait_finding(rack, "notes", "ingress of sw1, br0,");
        assert!(line.contains("`pass_all`"), "{line}");
        let flow = Flow::across(rack, SYSLOG);
        assert!(!flow.is_filtered());
        // The remedy for links is an upgrade, and that for filters another priority.
        let successor = has_links.then(|| upgrade(rack).unwrap());
        if !has_links {
            drop(before);
        }
        wait_end(rack, "notes", "TC ");
        assert!(flow.is_filtered());
        if let Some(successor) = successor {
            kill(Pid::from_raw(successor), Signal::SIGTERM).unwrap();
        }
    });
}
