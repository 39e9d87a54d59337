//! Virtual machines and external functions on the switch.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cluster_tests::memcached::UdpClient;
use cluster_tests::rack::{Driver, NODE_ADDRESS, Process, Rack, guest, smartswitch_binary};
use cluster_tests::scratch::Scratch;
use cluster_tests::wait;
use serde_json::Value;

use crate::support::{fabric, get, heat, pool_client, set, smart};

const PATIENCE: Duration = Duration::from_secs(120);
const VM: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 77, 0, 60), 11211);

/// Runs the example function of the documentation.
fn firewall(socket: &Path, closed_port: &str) -> Process {
    let program = socket.with_file_name("firewall");
    if !program.exists() {
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/examples/firewall.c");
        let compile = format!(
            "cc -std=gnu2x -Wall -Werror -o {program:?} {source:?} $(pkg-config --cflags --libs libdpdk)"
        );
        assert!(Command::new("sh").args(["-c", &compile]).status().unwrap().success());
    }
    guest::start(socket, Command::new(program).arg(socket).arg(closed_port)).unwrap()
}

pub(crate) fn function(socket: &Path) -> String {
    format!("[[function]]\nname = \"wall\"\nsocket = {socket:?}\n")
}

pub(crate) fn smartswitch(rack: &Rack, command: &str) -> String {
    rack.switch_host().exec(smartswitch_binary().unwrap().to_str().unwrap(), &[command]).unwrap()
}

fn status(rack: &Rack) -> Value {
    rack.admin().status().unwrap()["external_functions"][0].take()
}

fn served_by(rack: &Rack) -> Option<usize> {
    status(rack)["served_by"].as_str().map(|node| node.parse().unwrap())
}

fn wait_served_by(rack: &Rack, node: Option<usize>) {
    wait::until_true(format!("the function at {node:?}"), PATIENCE, || served_by(rack) == node).unwrap();
}

fn wait_counted(rack: &Rack, counter: &str, least: u64) {
    wait::until_true(counter, PATIENCE, || status(rack)["packets"][counter].as_u64() >= Some(least)).unwrap();
}

pub(crate) fn reload(rack: &Rack, old: &str, new: &str) {
    let file = rack.directory().join("smartswitch.toml");
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap().replace(old, new)).unwrap();
    let report = smartswitch(rack, "reload");
    assert!(report.contains("function.wall") && !report.contains("restart"), "{report}");
}

fn is_answered(udp: &mut UdpClient) -> bool {
    udp.ask(b"get key\r\n", |_| true).unwrap().is_some()
}

/// Uses a memcached over TCP with full frames, and over UDP from enough ports to meet every worker.
fn use_memcached(rack: &Rack, server: SocketAddrV4) {
    rack.client(0).run(|| {
        let connect = || TcpStream::connect_timeout(&server.into(), Duration::from_secs(1)).ok();
        let mut tcp = wait::until("memcached", PATIENCE, connect).unwrap();
        tcp.set_read_timeout(Some(PATIENCE)).unwrap();
        let (value, mut reply) = ("0123456789".repeat(30_000), String::new());
        write!(tcp, "set large 0 0 300000\r\n{value}\r\nget large\r\nquit\r\n").unwrap();
        tcp.read_to_string(&mut reply).unwrap();
        assert!(reply.contains(&value));
        for _ in 0..20 {
            let mut udp = UdpClient::connect(server).unwrap();
            udp.set_deadline(PATIENCE);
            assert!(is_answered(&mut udp));
        }
    });
}

#[test]
fn a_firewall_sees_the_gets_that_the_kernel_would_answer() {
    let scratch = Scratch::new("firewall").unwrap();
    let socket = scratch.path().join("wall.sock");
    let mut wall = firewall(&socket, "23");
    let more = function(&socket)
        + "if_gone = \"drop\"\n[[function.match]]\nport = 11211\nnetwork = \"10.77.0.2/31\"\n";
    // With this MTU, buffers are no larger than they have to be.
    let rack = smart(Driver::AfXdp, 1).mtu(2000).caching().configure(move |config| {
        config.dataplane.kernel_path = "require";
        config.more = more.parse().unwrap();
    });
    let rack = rack.build().unwrap();
    wait_served_by(&rack, Some(1));
    rack.client(0).run(|| {
        let mut udp = pool_client(&rack);
        set(&mut udp, "key", b"value");
        let is_hit =
            |line: &str| line.contains("pool_hits_total") && line.contains("kernel") && !line.ends_with(" 0");
        wait::until_true("hits in the kernel, beside a rule for others", PATIENCE, || {
            heat(&rack, &mut udp, "key");
            rack.admin().get("/metrics").unwrap().lines().any(is_hit)
        })
        .unwrap();
        assert_eq!(status(&rack)["packets"]["sent"], 0);

        reload(&rack, "10.77.0.2/31", "10.77.0.0/31");
        wait::until_true("the new rule", PATIENCE, || {
            is_answered(&mut udp) && status(&rack)["packets"]["sent"] != 0
        })
        .unwrap();
        (0..200).for_each(|_| assert_eq!(get(&mut udp, "key").unwrap(), b"value"));
        wait_counted(&rack, "unchanged", 400);
        use_memcached(&rack, SocketAddrV4::new(rack.server(0).host.address, 11211));

        udp.set_deadline(Duration::from_millis(200));
        wall.pause().unwrap();
        wait_served_by(&rack, None);
        assert!(!is_answered(&mut udp));
        wait_counted(&rack, "gone_dropped", 1);
        reload(&rack, "\"drop\"", "\"pass\"");
        wait::until_true("a get without the function", PATIENCE, || is_answered(&mut udp)).unwrap();

        wall.kill();
        wall = firewall(&socket, "11211");
        wait_served_by(&rack, Some(1));
        assert!(!is_answered(&mut udp));
        wait_counted(&rack, "dropped", 1);
    });
}

#[test]
fn long_a_virtual_machine_behind_a_function_outlasts_all_restarts() {
    let scratch = Scratch::new("vm").unwrap();
    let [vm_socket, socket, own] = ["vm.sock", "wall.sock", "own.sock"].map(|name| scratch.path().join(name));
    let more = format!(
        "{}[[function.match]]\nnetwork = \"10.77.0.60/32\"\n[dataplane]\npacket_buffers = 8192\nport = [\
         {{ name = \"client\", device = \"{},qpairs=2\" }}, {{ name = \"vm\", vm = {vm_socket:?} }},\
         {{ name = \"vacant\", device = \"net_vhost0,iface={},queues=2\" }}]",
        function(&socket),
        Driver::AfPacket.device(0, "sw1", 9000),
        own.display(),
    );
    let rack = Rack::builder("vm").servers(0).mtu(9000).configure(move |config| {
        config.dataplane.cores = vec![0, 1];
        config.pool.clear();
        config.more = more.parse().unwrap();
    });
    let rack = rack.build().unwrap();
    let testpmd = |queues: u8| {
        let options = format!("--forward-mode=io --mbuf-size=10240 --rxq={queues} --txq={queues}");
        guest::testpmd(&socket, &format!("queues={queues}"), &options).unwrap()
    };
    let works = || {
        wait_served_by(&rack, Some(1));
        use_memcached(&rack, VM);
        rack.client(0).exec("ping", &["-c1", "-W30", "-Mdo", "-s8972", &VM.ip().to_string()]).unwrap();
        wait_counted(&rack, "unchanged", 100);
    };

    // Both have fewer queues than the node has workers.
    let (mut vm, mut wall) = (guest::machine(&vm_socket, *VM.ip(), 1).unwrap(), testpmd(1));
    works();
    rack.kill_switch();
    rack.start_switch().unwrap();
    works();
    wall.kill();
    wait_served_by(&rack, None);
    let _wall = testpmd(2);
    works();
    vm.kill();
    let _vm = guest::machine(&vm_socket, *VM.ip(), 2).unwrap();
    works();
    assert_eq!(rack.admin().status().unwrap()["ports"][2]["drops"], 0, "floods skip a vacant port");
    assert!(rack.stop_switch().unwrap().unwrap().success());
    rack.start_switch().unwrap();
    works();
}

#[test]
fn long_packets_visit_the_function_of_another_node_of_the_rack() {
    let scratch = Scratch::new("placed").unwrap();
    let folder = scratch.path();
    fabric::certificates(folder, 4);
    // The rules match the connections between the nodes too.
    let first = fabric::sections(1, "r1", &NODE_ADDRESS.to_string(), folder)
        + "[[function]]\nname = \"wall\"\nmatch = [{ protocol = \"udp\" }, { protocol = \"tcp\" }]\n";
    let rack = smart(Driver::AfXdp, 1).host("n2").host("n3").host("n4").configure(move |config| {
        config.dataplane.host_interface = Some("ss0".to_owned());
        config.more = first.parse().unwrap();
    });
    let rack = rack.build().unwrap();
    let start = |number: u32, in_rack: &str| {
        let host = rack.host(&format!("n{number}"));
        let vacant = folder.join(format!("vm{number}.sock"));
        let sections = fabric::sections(number, in_rack, &host.address.to_string(), folder)
            + &format!("[dataplane]\ncores = [0]\nport = [{{ name = \"vm\", vm = {vacant:?} }}]\n")
            + &function(&folder.join(format!("wall{number}.sock")));
        fabric::start(host, folder, &sections)
    };
    let mut walls = [2, 3, 4].map(|number| firewall(&folder.join(format!("wall{number}.sock")), "23"));
    let mut nodes = [start(2, "r1"), start(3, "r1"), start(4, "r2")];
    let places = || smartswitch(&rack, "functions").matches("runs on").count();
    wait::until_true("three places", PATIENCE, || places() == 3).unwrap();
    let server = SocketAddrV4::new(rack.server(0).host.address, 11211);

    let chosen = wait::until("a node", PATIENCE, || served_by(&rack)).unwrap();
    let other = if chosen == 2 { 3 } else { 2 };
    use_memcached(&rack, server);
    wait_counted(&rack, "unchanged", 400);
    nodes[chosen - 2].kill();
    wait_served_by(&rack, Some(other));
    use_memcached(&rack, server);

    // Only the other rack has the function now.
    walls[other - 2].kill();
    wait_served_by(&rack, None);
    let mut udp = rack.client(0).run(|| UdpClient::connect(server).unwrap());
    udp.set_deadline(Duration::from_secs(1));
    assert!(!is_answered(&mut udp));
    wait::until_true("one place", PATIENCE, || places() == 1).unwrap();
    nodes[chosen - 2] = start(chosen as u32, "r1");
    wait_served_by(&rack, Some(chosen));
    use_memcached(&rack, server);
}
