//! A node on a host of its own: its capabilities, clients that vanish, and the host's resolver.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use cluster_tests::linked::{Linked, NETWORK};
use cluster_tests::rack::smartswitch_binary;
use cluster_tests::wait;

const POOL: u16 = 11_211;
const EMBEDDED: u16 = 11_212;
const DEADLINE: Duration = Duration::from_secs(60);

fn listener(port: u16) -> String {
    format!("listen = \"0.0.0.0:{port}\"\nclients = [\"{NETWORK}\"]\nstall_timeout_s = 1\n")
}

#[test]
fn by_default_no_thread_has_the_capabilities_for_ebpf() {
    const NET_ADMIN: u64 = 1 << 12;
    let hosts = Linked::build(None).unwrap();
    let node = hosts.node(EMBEDDED, &format!("[embedded]\n{}", listener(EMBEDDED))).unwrap();
    assert_eq!(hosts.kernel_path(EMBEDDED).unwrap()["off"], "`kernel_path` is \"never\"");
    let threads = fs::read_dir(format!("/proc/{}/task", node.id())).unwrap().flatten();
    let states: Vec<_> =
        threads.flat_map(|thread| fs::read_to_string(thread.path().join("status"))).collect();
    assert!(states.len() > 1);
    for status in states {
        assert!(status.contains(&format!("CapPrm:\t{NET_ADMIN:016x}")), "{status}");
    }
}

#[test]
fn the_connections_of_a_vanished_client_end() {
    let hosts = Linked::build(None).unwrap();
    hosts.nodes.run(|| fs::write("/proc/sys/net/ipv4/tcp_keepalive_probes", "2")).unwrap();
    let pool =
        format!("[[pool]]\nname = \"web\"\n{}server = [{{ name = \"127.0.0.1:1\" }}]\n", listener(POOL));
    let _node = hosts.node(POOL, &format!("{pool}[embedded]\n{}", listener(EMBEDDED))).unwrap();
    let _clients = [POOL, EMBEDDED].map(|port| {
        let mut stream = hosts.clients.run(|| TcpStream::connect((hosts.nodes.address, port))).unwrap();
        stream.write_all(b"mn\r\n").unwrap();
        stream.read_exact(&mut [0; 4]).unwrap();
        stream
    });
    // Without its acknowledgement a socket would retransmit, and send no keep-alive.
    let sockets = || hosts.nodes.exec("ss", &["-Htno", "state", "established", "dst", NETWORK]).unwrap();
    wait::until_true("two idle sockets", DEADLINE, || sockets().matches("keepalive").count() == 2).unwrap();
    hosts.clients.exec("ip", &["address", "flush", "eth0"]).unwrap();
    wait::until_true("their end", DEADLINE, || sockets().is_empty()).unwrap();
}

#[test]
fn names_with_underscores_or_only_ipv6_resolve_beside_a_search_list() {
    let hosts = Linked::build(None).unwrap();
    let options = "--keep-in-foreground --conf-file=/dev/null --no-resolv --no-hosts --local=/#/ --pid-file= --user= \
                   --host-record=tasks.shop_mc,127.0.0.4 --host-record=six.one.example,::1 --host-record=both.one.example,127.0.0.5,::1 \
                   --srv-host=_mc._tcp.my_shop.example,tasks.shop_mc,7";
    let _dns = hosts.serve(&hosts.nodes, 53, "dnsmasq", &options.split(' ').collect::<Vec<_>>()).unwrap();
    let resolver = hosts.path("resolv.conf");
    fs::write(&resolver, "nameserver 127.0.0.1\nsearch one.example two.example\n").unwrap();
    let sources = [
        ("dns://tasks.shop_mc:7", "127.0.0.4:7"),
        ("srv://_mc._tcp.my_shop.example", "127.0.0.4:7"),
        ("dns://six:7", "[::1]:7"),
        ("dns://six.one.example:7", "[::1]:7"),
        ("dns://both:7", "127.0.0.5:7"),
    ];
    let pool = |(port, (source, _))| {
        format!("[[pool]]\nname = \"p{port}\"\n{}servers = \"{source}\"\n", listener(port))
    };
    let file = hosts.configure(POOL, &(POOL..).zip(sources).map(pool).collect::<String>()).unwrap();
    let (resolver, program) = (resolver.display(), smartswitch_binary().unwrap());
    let script =
        format!("mount --bind {resolver} /etc/resolv.conf; exec {} run --config {file}", program.display());
    let _node = hosts.serve(&hosts.nodes, POOL, "unshare", &["--mount", "sh", "-ec", &script]).unwrap();
    for (index, (source, address)) in sources.into_iter().enumerate() {
        let is_resolved = || {
            let status = hosts.admin(POOL).status();
            status.is_ok_and(|status| status["pools"][index]["servers"][0]["address"] == address)
        };
        wait::until_true(source, DEADLINE, is_resolved).unwrap();
    }
}
