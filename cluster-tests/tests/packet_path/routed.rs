//! Nodes that are the switches of routed racks reach each other, their origins and their clients through `gateway`.

use std::net::{SocketAddr, TcpStream};

use cluster_tests::fleet::PATIENCE;
use cluster_tests::hadoop::{DATANODE, Hadoop, NAMENODE, client_settings, server_settings};
use cluster_tests::rack::{Driver, Host};
use cluster_tests::random::Random;
use cluster_tests::routed::{NETWORK, RACKS, RoutedRacks, Switching};
use cluster_tests::wait;
use nix::sys::signal::Signal;

use crate::support::{IN_TIME, ping};

const FILE_BYTES: usize = 9_000_123;

fn content() -> String {
    format!("[content]\nlisten = \"0.0.0.0:9340\"\nclients = [\"{NETWORK}\"]\nmemory = \"64MiB\"\n")
}

/// Waits until `client` can read the file from the node of `rack`, and returns it.
fn download(racks: &RoutedRacks, client: &Host, rack: u8) -> Vec<u8> {
    let (url, copy) = (format!("http://{}:9340/models/a", racks.switch(rack).address), racks.path("copy"));
    let arguments = ["--noproxy", "*", "-sf", "-m", "30", "-o", copy.to_str().unwrap(), &url];
    wait::until("the file", PATIENCE, || client.exec("curl", &arguments).ok()).unwrap();
    std::fs::read(copy).unwrap()
}

/// Runs `read`, and checks that it moves next to nothing into rack 2.
fn assert_local(racks: &RoutedRacks, read: impl FnOnce()) {
    let before = racks.uplink(2).received;
    read();
    let moved = racks.uplink(2).received - before;
    assert!(moved < FILE_BYTES as u64 / 100, "{moved} bytes came over the uplink");
}

#[test]
fn a_file_comes_from_another_rack_once() {
    for switching in [Switching::Dpdk(Driver::AfXdp), Switching::Bridge] {
        let mut racks = RoutedRacks::build(switching);
        let (folder, file) = (racks.path("models"), Random::new(1).bytes(FILE_BYTES));
        std::fs::create_dir(&folder).unwrap();
        std::fs::write(folder.join("a"), &file).unwrap();
        racks.start(1, &format!("{}[[origin]]\nname = \"models\"\npath = {folder:?}\n", content()));
        racks.start(2, &content());
        assert!(download(&racks, racks.host(2, 1), 2) == file);
        assert_local(&racks, || assert!(download(&racks, racks.host(2, 2), 2) == file));

        racks.stop(2, Signal::SIGKILL);
        racks.start(2, &content());
        assert!(download(&racks, racks.host(1, 1), 2) == file, "after a restart, and for another rack");
    }
}

#[test]
fn replies_use_the_gateway_while_a_default_route_of_another_interface_stays() {
    let mut racks = RoutedRacks::build(Switching::Dpdk(Driver::AfXdp));
    let switch = racks.switch(2).clone();
    let ip = |line: &str| switch.exec("ip", &line.split(' ').collect::<Vec<_>>()).unwrap();
    ip("link add management up type veth peer name nowhere");
    ip("address add 10.79.0.2/24 dev management");
    ip("route add default via 10.79.0.1 metric 1024");
    let before = (ip("-4 route"), ip("rule"));
    racks.start(1, "");
    let vip: SocketAddr = "10.78.2.100:11211".parse().unwrap();
    let pool = format!(
        "[embedded]\nlisten = \"{vip}\"\nmemory = \"64MiB\"\nclients = [\"{NETWORK}\"]\n\
         [[pool]]\nname = \"web\"\nvip = \"{}\"\nstore = \"embedded\"\nclients = [\"{NETWORK}\"]\n",
        vip.ip()
    );
    racks.start(2, &pool);
    let assert_routes = || {
        assert!(ip("route get 10.80.0.1").contains("dev management"));
        ping(racks.host(1, 1), &switch.address.to_string());
        racks.host(1, 1).run(|| TcpStream::connect_timeout(&vip, IN_TIME)).unwrap();
    };
    assert_routes();

    ip("link set ss0 down");
    let status = || racks.admin(2).status().unwrap().to_string();
    wait::until_true("a trouble", PATIENCE, || status().contains("ip link set ss0 up")).unwrap();
    ip("link set ss0 up");
    wait::until_true("the routes", PATIENCE, || ip("-4 route show default").contains("ss0")).unwrap();
    assert_routes();
    assert!(racks.stop(2, Signal::SIGTERM).success());
    assert_eq!((ip("-4 route"), ip("rule")), before);
}

#[test]
fn long_blocks_of_hdfs_come_from_another_rack_once() {
    let mut racks = RoutedRacks::build(Switching::Dpdk(Driver::AfXdp));
    let servers = racks.host(1, 1).clone();
    let namenode = SocketAddr::from((servers.address, 8020));
    for rack in RACKS {
        let node = racks.switch(rack).address;
        let hdfs = format!(
            "[hdfs]\ncluster = \"racks\"\nnamenodes = [\"{namenode}\"]\nlisten = \"{node}:8020\"\ndata = \"{node}:9866\"\n\
             clients = [\"{NETWORK}\"]\n"
        );
        racks.start(rack, &(content() + &hdfs));
    }
    let mut hadoop = Hadoop::new(&racks.path("hadoop"));
    hadoop.configure("server", &namenode.to_string(), &server_settings(servers.address));
    hadoop.configure(
        "client",
        "cluster",
        &client_settings(&[(racks.switch(2).address, 8020).into(), namenode]),
    );
    let beside = Some(servers.namespace.as_str());
    hadoop.run_in(beside, "namenode", "server", &[NAMENODE, "-format", "-nonInteractive"]);
    hadoop.start("namenode", "server", beside, &[NAMENODE]);
    hadoop.start("datanode", "server", beside, &[DATANODE]);
    hadoop.wait_data_node("namenode");
    let [mut first, mut second] = [1, 2].map(|number| {
        let host = racks.host(2, number);
        hadoop.shell(&host.name, "client", Some(&host.namespace), (host.address, 7000).into())
    });

    let file = Random::new(2).bytes(FILE_BYTES);
    first.write("-put", &file, "/file");
    assert!(first.read("/file") == file);
    assert_local(&racks, || assert!(second.read("/file") == file));
}
