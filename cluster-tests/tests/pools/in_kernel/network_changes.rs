//! The network changes under a connection on which the kernel answers. The connection goes on or ends, and never hangs.

use std::assert_matches;
use std::io::{ErrorKind, Read as _};

use cluster_tests::linked::NETWORK;
use cluster_tests::rack::Host;
use cluster_tests::wait;
use nix::sys::signal::Signal;
use socket2::SockRef;

use super::{Client, DEADLINE, EMBEDDED, GET, POOL, Setup, VALUE};
use crate::support::tc::remove_programs;

const SET: &str = "set b 0 0 1\r\n2\r\n";

pub(super) fn shell(host: &Host, script: &str) -> String {
    host.exec("sh", &["-ec", script]).unwrap()
}

/// Adds the link `eth1` between the hosts, which no route to their addresses uses.
fn add_second_link(setup: &Setup) {
    let (clients, nodes) = (&setup.hosts.clients, &setup.hosts.nodes);
    shell(nodes, &format!("ip link add eth1 type veth peer name eth1 netns {}", clients.namespace));
    for (host, last) in [(clients, 1), (nodes, 2)] {
        shell(host, &format!("ip link set eth1 up; ip address add 10.79.0.{last}/24 dev eth1"));
        shell(host, "for file in /proc/sys/net/ipv4/conf/*/rp_filter; do echo 0 >$file; done");
    }
}

fn reroute_replies(setup: &Setup) {
    shell(&setup.hosts.nodes, &format!("ip route add {} via 10.79.0.1", setup.hosts.clients.address));
}

fn reroute_requests(setup: &Setup) {
    shell(&setup.hosts.clients, &format!("ip route add {} via 10.79.0.2", setup.hosts.nodes.address));
}

/// Reads until the connection ends, with a reset or without.
pub(super) fn assert_ends(mut client: Client) {
    let end = client.0.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
    assert_matches!(end, Ok(_) | Err(ErrorKind::ConnectionReset), "{end:?}");
}

fn assert_only_translated_connections_end(reroute: fn(&Setup)) {
    let setup = Setup::start("auto", None);
    add_second_link(&setup);
    let mut clients = [POOL, EMBEDDED].map(|port| setup.hot_client(POOL, port));
    let mut untracked = setup.connect(POOL);
    reroute(&setup);
    clients.iter_mut().for_each(|client| client.send(SET));
    clients.into_iter().for_each(assert_ends);
    let resets = || setup.hosts.admin(POOL).metrics().unwrap().sum("kernel_tcp_resets");
    wait::until_true("two resets", DEADLINE, || resets() == 2.0).unwrap();
    (0..100).for_each(|_| untracked.expect(GET, VALUE));
}

#[test]
fn a_connection_that_loses_the_egress_program_ends() {
    assert_only_translated_connections_end(reroute_replies);
}

#[test]
fn a_connection_that_loses_the_ingress_program_ends() {
    assert_only_translated_connections_end(reroute_requests);
}

#[test]
fn removed_programs_return_and_the_status_says_so() {
    let setup = Setup::start("auto", None);
    drop(setup.hot_client(POOL, POOL));
    remove_programs(&setup.hosts.nodes, setup.node.id(), "eth0");
    let status = || setup.hosts.admin(POOL).status().unwrap().to_string();
    wait::until_true("the note", DEADLINE, || status().contains("removed the node's TC program from eth0"))
        .unwrap();
    setup.hot_client(POOL, POOL);
}

#[test]
fn a_client_that_only_waits_learns_that_its_interface_is_down() {
    let mut setup = Setup::start("auto", None);
    add_second_link(&setup);
    let mut client = setup.hot_client(POOL, POOL);
    setup.server.pause().unwrap();
    client.send(SET);
    let unacknowledged = format!("ss -Htn state established dport = {POOL} | awk '{{ print $2 }}'");
    let is_acknowledged = || shell(&setup.hosts.clients, &unacknowledged).trim() == "0";
    wait::until_true("an acknowledgement", DEADLINE, is_acknowledged).unwrap();
    reroute_replies(&setup);
    reroute_requests(&setup);
    shell(&setup.hosts.nodes, "ip link set eth0 down");
    setup.server.resume();
    assert_ends(client);
}

#[test]
fn a_stop_resets_a_client_that_lacks_bytes() {
    let mut setup = Setup::start("auto", None);
    let mut client = setup.hot_client(POOL, POOL);
    SockRef::from(&client.0).set_recv_buffer_size(8192).unwrap();
    client.set("large", &"x".repeat(200_000));
    client.send("get large\r\n");
    client.0.peek(&mut [0]).unwrap();
    setup.node.signal(Signal::SIGTERM);
    assert!(setup.node.wait_end(DEADLINE).unwrap().success());
    assert_ends(client);
}

#[test]
fn a_large_reply_crosses_a_path_that_has_become_narrow() {
    let setup = Setup::start("auto", None);
    let (mut surprised, mut informed) = (setup.hot_client(POOL, EMBEDDED), setup.hot_client(POOL, EMBEDDED));
    let value: String = (0..447).map(|number| format!("{number:03}")).collect();
    let (get, reply) = ("get page\r\n", format!("VALUE page 0 1341\r\n{value}\r\nEND\r\n"));
    surprised.set("page", &value);
    setup.heat(POOL, &mut informed, get, &reply);
    setup.heat(POOL, &mut surprised, get, &reply);
    // The link drops larger frames without an ICMP error.
    shell(&setup.hosts.clients, "ip link set eth0 mtu 1280");
    shell(&setup.hosts.nodes, &format!("ip route replace {NETWORK} dev eth0 mtu 1280"));
    (0..50).for_each(|_| surprised.expect(get, &reply));
    // A socket that has sent something knows the new MTU, so no reply is lost.
    let repeated = || setup.hosts.kernel_path(POOL).unwrap()["counters"]["repeated"].clone();
    informed.set("b", "2");
    let before = repeated();
    (0..50).for_each(|_| informed.expect(get, &reply));
    assert_eq!(repeated(), before);
    setup.heat(POOL, &mut surprised, GET, VALUE);
}

#[test]
fn a_firewall_on_a_bridge_turns_the_kernel_path_off() {
    let firewall = "nft 'add table ip f; add chain ip f in { type filter hook input priority 0; }; add rule ip f in ct state invalid drop'";
    let for_all_bridges = "echo 1 >/proc/sys/net/bridge/bridge-nf-call-iptables";
    let for_one_bridge = "echo 0 >/proc/sys/net/bridge/bridge-nf-call-iptables; ip link set br0 type bridge nf_call_iptables 1";
    for (br_netfilter, starts_later) in [(for_all_bridges, false), (for_one_bridge, true)] {
        let setup = Setup::start("auto", None);
        let nodes = &setup.hosts.nodes;
        shell(nodes, "[ -e /proc/sys/net/bridge ] || modprobe br_netfilter");
        shell(nodes, "ip address flush eth0; ip link add br0 up type bridge; ip link set eth0 master br0");
        shell(nodes, &format!("ip address add {}/24 dev br0; {br_netfilter}", nodes.address));
        let earlier = starts_later.then(|| setup.hot_client(POOL, POOL));
        shell(nodes, firewall);
        let mut client = setup.connect(POOL);
        earlier.into_iter().for_each(assert_ends);
        client.set("a", "1");
        let bridge = || setup.hosts.kernel_path(POOL).unwrap()["interfaces"]["br0"].clone();
        let is_refused = || {
            (0..30).for_each(|_| client.expect(GET, VALUE));
            bridge()["reason"].as_str().is_some_and(|reason| reason.contains("conntrack"))
        };
        wait::until_true("the reason", DEADLINE, is_refused).unwrap();
        (0..100).for_each(|_| client.expect(GET, VALUE));
        client.set("b", "2");
        assert!(bridge()["hook"].is_null());
    }
}
