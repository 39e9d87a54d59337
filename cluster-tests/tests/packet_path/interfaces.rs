//! Kernel interfaces as users have them: with their default offloads, and deleted and created anew.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::thread;
use std::time::Duration;

use cluster_tests::rack::{Driver, Host, LINK, NODE_ADDRESS, Rack};
use cluster_tests::random::Random;
use cluster_tests::wait;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::guests::smartswitch;
use crate::intercept::ip;
use crate::support::{IN_TIME, get, ping, pool_client, set, smart};

fn rack(driver: Driver) -> Rack {
    let rack = smart(driver, 1).configure(|config| config.dataplane.host_interface = Some("ss0".to_owned()));
    rack.build().unwrap()
}

/// Gives the hosts' links the offloads that a new `veth` has, or turns these off.
fn set_offloads(rack: &Rack, state: &str) {
    rack.stop_switch().unwrap();
    for host in rack.clients().iter().chain([&rack.server(0).host]) {
        host.exec("ethtool", &["-K", LINK, "tx", state, "rx", state, "tso", state, "gso", state]).unwrap();
    }
    rack.start_switch().unwrap();
}

/// Returns both ends of a TCP connection.
pub(crate) fn connect(from: &Host, to: &Host, address: impl Into<IpAddr>) -> (TcpStream, TcpStream) {
    let address = address.into();
    let listener = to.run(|| TcpListener::bind((address, 0))).unwrap();
    let near = from.run(|| TcpStream::connect_timeout(&listener.local_addr()?, IN_TIME)).unwrap();
    (near, listener.accept().unwrap().0)
}

/// Sends some megabytes each way, and compares them.
pub(crate) fn exchange((near, far): (TcpStream, TcpStream)) {
    let sent = Random::new(1).bytes(3_000_001);
    for (mut writer, mut reader) in [(&near, &far), (&far, &near)] {
        let mut received = vec![0; sent.len()];
        writer.set_write_timeout(Some(IN_TIME)).unwrap();
        reader.set_read_timeout(Some(IN_TIME)).unwrap();
        thread::scope(|scope| {
            scope.spawn(|| writer.write_all(&sent).unwrap());
            reader.read_exact(&mut received).unwrap();
        });
        assert!(received == sent);
    }
}

pub(crate) fn troubles(rack: &Rack) -> String {
    let status = rack.admin().status().unwrap();
    let part = status["parts"].as_array().unwrap().iter().find(|part| part["name"] == "dataplane").unwrap();
    part["troubles"].to_string()
}

/// Waits until the status and the log name a trouble.
pub(crate) fn wait_trouble(rack: &Rack, text: &str) {
    wait::until_true(text, IN_TIME, || troubles(rack).contains(text) && rack.switch_log().contains(text))
        .unwrap();
}

pub(crate) fn wait_ping(host: &Host, address: impl ToString) {
    let arguments = ["-c", "1", "-W", "0.2", &address.to_string()];
    wait::until("an answer to a ping", IN_TIME, || host.exec("ping", &arguments).ok()).unwrap();
}

/// Gets a key often enough for the kernel's program to redirect most of the gets.
fn use_pool(rack: &Rack) {
    rack.client(0).run(|| {
        let mut udp = pool_client(rack);
        set(&mut udp, "key", b"value");
        (0..200).for_each(|_| assert_eq!(get(&mut udp, "key").as_deref(), Some(&b"value"[..])));
    });
}

#[test]
fn a_healthy_start_prints_only_the_nodes_own_log() {
    let log = rack(Driver::AfXdp).switch_log();
    assert!(!["libbpf", "libxdp", "tap_", "qdisc"].iter().any(|word| log.contains(word)), "{log}");
}

#[test]
fn a_port_that_keeps_losing_frames_is_a_fault() {
    let rack = rack(Driver::AfXdp);
    let node = Pid::from_raw(rack.switch_process_id().unwrap() as i32);
    let client = rack.client(0);
    let socket = client.run(|| UdpSocket::bind((client.address, 0))).unwrap();
    socket.set_broadcast(true).unwrap();
    wait::until_true("the fault", Duration::from_secs(120), || {
        kill(node, Signal::SIGSTOP).unwrap();
        // Only a worker floods a broadcast, so these frames fill the ring of the stopped node.
        for _ in 0..3000 {
            socket.send_to(b"frame", (Ipv4Addr::BROADCAST, 9)).unwrap();
        }
        kill(node, Signal::SIGCONT).unwrap();
        rack.admin().status().unwrap()["parts"].to_string().contains("keeps losing frames")
    })
    .unwrap();
}

#[test]
fn tcp_and_udp_pass_with_default_offloads() {
    let rack = rack(Driver::AfXdp);
    set_offloads(&rack, "on");
    let (first, second) = (rack.client(0), rack.client(1));
    exchange(connect(first, second, second.address));
    exchange(connect(first, second, second.address6));
    exchange(connect(first, rack.switch_host(), NODE_ADDRESS));
    use_pool(&rack);
}

#[test]
fn the_host_port_cuts_large_packets_into_valid_frames_and_joins_segments() {
    for driver in [Driver::AfXdp, Driver::AfPacket] {
        let rack = rack(driver);
        let (host, client) = (rack.switch_host(), rack.client(0));
        host.run(|| std::fs::write("/proc/sys/net/ipv6/conf/ss0/disable_ipv6", "0")).unwrap();
        host.exec("ip", &["address", "add", "fd77::fe/64", "dev", "ss0", "nodad"]).unwrap();
        exchange(connect(host, client, client.address));
        exchange(connect(host, client, client.address6));
        let link = host.exec("ip", &["-s", "-j", "link", "show", "ss0"]).unwrap();
        let sent = &serde_json::from_str::<serde_json::Value>(&link).unwrap()[0]["stats64"]["tx"];
        let frames = rack.admin().status().unwrap()["ports"][3]["rx_packets"].as_u64().unwrap();
        assert!(frames > sent["packets"].as_u64().unwrap() + 1000, "{frames} frames of {sent}");
        let received = &serde_json::from_str::<serde_json::Value>(&link).unwrap()[0]["stats64"]["rx"];
        let frames = rack.admin().status().unwrap()["ports"][3]["tx_packets"].as_u64().unwrap();
        assert!(frames > received["packets"].as_u64().unwrap() + 100, "{frames} frames in {received}");
    }
}

#[test]
fn a_port_that_cuts_off_packets_names_the_cause() {
    let rack = rack(Driver::AfPacket);
    set_offloads(&rack, "on");
    use_pool(&rack);
    let (mut near, _far) = connect(rack.client(0), rack.client(1), rack.client(1).address);
    near.write_all(&[1; 10_000]).unwrap();
    wait_trouble(&rack, "port `sw1` drops TCP packets that are longer than the MTU");
}

#[test]
fn a_port_on_which_linux_answers_arp_for_the_node_is_a_fault_until_a_remedy_is_applied() {
    let rack = rack(Driver::AfPacket);
    let host = rack.switch_host();
    let set_arp_ignore = |interface: &str, value: &str| {
        let setting = format!("/proc/sys/net/ipv4/conf/{interface}/arp_ignore");
        host.run(|| std::fs::write(&setting, value)).unwrap();
    };
    let wait_fault = |is_there: bool| {
        let remedy = "sysctl -w net/ipv4/conf/sw1/arp_ignore=1";
        let is_shown = || rack.admin().status().unwrap().to_string().contains(remedy);
        wait::until_true(remedy, IN_TIME, || is_shown() == is_there).unwrap();
    };
    set_arp_ignore("all", "0");
    set_arp_ignore("sw1", "0");
    wait_fault(true);
    set_arp_ignore("sw1", "1");
    wait_fault(false);
    set_arp_ignore("sw1", "0");
    wait_fault(true);
    host.exec("ip", &["link", "set", "sw1", "arp", "off"]).unwrap();
    wait_fault(false);
}

#[test]
fn a_port_works_again_when_its_interface_is_created_anew() {
    for driver in [Driver::AfXdp, Driver::AfPacket] {
        let rack = rack(driver);
        let (client, server) = (rack.client(0), &rack.server(0).host);
        rack.remove_link(client).unwrap();
        wait_trouble(&rack, "port `sw1` lost its interface");
        ping(rack.client(1), &server.address.to_string());
        rack.add_link(client).unwrap();
        rack.remove_link(server).unwrap();
        rack.add_link(server).unwrap();
        wait_ping(server, client.address);
        wait::until_true("the end of the trouble", IN_TIME, || troubles(&rack) == "[]").unwrap();
        exchange(connect(client, server, server.address));
        let in_kernel = || {
            let metrics = rack.admin().get("/metrics").unwrap();
            let is_redirect =
                |line: &&str| line.contains("pool_redirected_total") && line.contains("\"kernel\"");
            metrics.lines().find(is_redirect).map(str::to_owned)
        };
        // The server's probes have failed meanwhile.
        wait::until_true("a live server", IN_TIME, || rack.admin().metrics().unwrap().sum("server_up") > 0.0)
            .unwrap();
        let before = in_kernel();
        use_pool(&rack);
        assert!(driver == Driver::AfPacket || before.is_none() || in_kernel() != before, "{before:?}");
    }
}

#[test]
fn a_switch_starts_without_one_interface_and_opens_its_port_later() {
    for driver in [Driver::AfXdp, Driver::AfPacket] {
        let rack = rack(driver);
        let absent = rack.client(1);
        rack.kill_switch();
        rack.remove_link(absent).unwrap();
        rack.start_switch().unwrap();
        assert!(troubles(&rack).contains("port `sw2` is missing"), "{}", troubles(&rack));
        use_pool(&rack);
        smartswitch(&rack, "reload");
        rack.add_link(absent).unwrap();
        wait_ping(absent, rack.client(0).address);
        wait::until_true("the end of the trouble", IN_TIME, || troubles(&rack) == "[]").unwrap();
    }
}

#[test]
fn a_switch_starts_while_one_interface_is_down() {
    for driver in [Driver::AfXdp, Driver::AfPacket] {
        let rack = rack(driver);
        rack.kill_switch();
        ip(rack.switch_host(), "link set sw2 down");
        rack.start_switch().unwrap();
        use_pool(&rack);
        ip(rack.switch_host(), "link set sw2 up");
        wait_ping(rack.client(1), rack.client(0).address);
    }
}

#[test]
fn a_killed_node_with_its_own_xdp_program_starts_again() {
    let program = format!("/usr/lib/{}-linux-gnu/bpf/xsk_def_xdp_prog_5.3.o", std::env::consts::ARCH);
    let rack = smart(Driver::AfXdp, 1).configure(move |config| {
        config.dataplane.port[0].device += &format!(",xdp_prog={program}");
    });
    let rack = rack.build().unwrap();
    rack.kill_switch();
    assert!(rack.switch_host().exec("ip", &["link", "show", "sw1"]).unwrap().contains("xdp"));
    rack.start_switch().unwrap();
    wait_ping(rack.client(0), rack.client(1).address);
}

#[test]
fn the_log_names_a_port_whose_mtu_is_lowered() {
    let rack = rack(Driver::AfXdp);
    assert!(!rack.switch_log().contains("lowered"));
    rack.stop_switch().unwrap();
    ip(rack.switch_host(), "link set sw2 mtu 9000");
    rack.start_switch().unwrap();
    let log = rack.switch_log();
    assert!(log.contains("port `sw2` has lowered the MTU of its interface from 9000 to 1500"), "{log}");
}

/// Returns how many XDP sockets exist in the network namespace of the switch.
fn xdp_sockets(rack: &Rack) -> usize {
    let table = rack.switch_host().exec("cat", &["/proc/net/protocols"]).unwrap();
    let row = table.lines().find(|line| line.starts_with("XDP ")).unwrap();
    row.split_whitespace().nth(2).unwrap().parse().unwrap()
}

/// Each round would lose more than a tenth of the packet buffers.
#[test]
fn long_a_busy_port_opens_again_any_number_of_times() {
    let rack = rack(Driver::AfXdp);
    let (client, sockets) = (rack.client(0), xdp_sockets(&rack));
    for _ in 0..10 {
        wait_ping(client, rack.client(1).address);
        // The interface is deleted while the port sends.
        let flood = rack.client(1).run(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
        thread::scope(|scope| {
            let removal = scope.spawn(|| rack.remove_link(client).unwrap());
            while !removal.is_finished() {
                _ = flood.send_to(&[0; 100], (client.address, 9));
            }
        });
        wait_trouble(&rack, "port `sw1` lost its interface");
        rack.add_link(client).unwrap();
        wait::until_true("the end of the trouble", IN_TIME, || troubles(&rack) == "[]").unwrap();
    }
    wait_ping(client, rack.client(1).address);
    exchange(connect(client, rack.client(1), rack.client(1).address));
    wait::until_true("the end of the old sockets", IN_TIME, || xdp_sockets(&rack) == sockets).unwrap();
}

/// Gives `sw1` a new interface that the driver refuses: XDP takes no `veth` with such an MTU.
fn add_refused_link(rack: &Rack) {
    let add = "link add sw1 up mtu 60000 type veth peer name far mtu 60000";
    rack.switch_host().exec("ip", &add.split(' ').collect::<Vec<_>>()).unwrap();
}

/// The driver loses buffers each time that it fails to open a port.
#[test]
fn long_a_port_that_has_lost_too_many_buffers_stays_closed_and_the_others_go_on() {
    let rack = rack(Driver::AfXdp);
    let (client, server) = (rack.client(0), &rack.server(0).host);
    let is_final = || troubles(&rack).contains("too few packet buffers");
    let wait_for = |text: &str| {
        wait::until_true(text, IN_TIME, || is_final() || troubles(&rack).contains(text)).unwrap();
    };
    let is_attempted = |_: &u32| {
        rack.remove_link(client).unwrap();
        wait_for("when there is an interface sw1");
        add_refused_link(&rack);
        wait_for("To try again");
        !is_final()
    };
    let attempts = (0..10).take_while(is_attempted).count();
    assert!((1..10).contains(&attempts), "{attempts}");
    exchange(connect(rack.client(1), server, server.address));
}

#[test]
fn a_port_that_does_not_open_again_says_what_to_do() {
    let rack = rack(Driver::AfXdp);
    let client = rack.client(0);
    rack.remove_link(client).unwrap();
    add_refused_link(&rack);
    wait_trouble(&rack, "To try again, recreate sw1");
    rack.remove_link(client).unwrap();
    rack.add_link(client).unwrap();
    wait_ping(client, rack.client(1).address);
}

#[test]
fn a_deleted_host_interface_comes_back() {
    let rack = rack(Driver::AfXdp);
    rack.switch_host().exec("ip", &["link", "delete", "ss0"]).unwrap();
    wait_ping(rack.client(0), NODE_ADDRESS);
    exchange(connect(rack.client(0), rack.switch_host(), NODE_ADDRESS));
}
