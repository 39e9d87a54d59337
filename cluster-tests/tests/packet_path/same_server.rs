//! UDP and TCP reach the same server for each key: a server has one identity and one health for both.

use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::time::Duration;

use cluster_tests::memcached::{Command, Encoding, Item, Outcome, TcpClient};
use cluster_tests::rack::{
    Driver, Form, LINK, MEMCACHED_PORT, NODE_ADDRESS, Rack, RackBuilder, VIP, smartswitch_binary,
};
use cluster_tests::wait;

use crate::intercept::ip;
use crate::support::{IN_TIME, get, heat, holder, pool_client, set, smart};

/// Time after which a request over UDP counts as dropped. A late reply can only hide a fault, and fails no test.
const NO_REPLY: Duration = Duration::from_millis(100);

/// Describes a rack whose pool has three servers, and serves UDP and TCP.
fn builder(form: Form) -> RackBuilder {
    smart(Driver::AfXdp, 3).caching().form(form).configure(move |config| {
        config.dataplane.host_interface = form.interface().is_none().then(|| "ss0".to_owned());
        config.pool[0].listen = Some(format!("{VIP}:{MEMCACHED_PORT}"));
    })
}

fn without_macs(builder: RackBuilder) -> RackBuilder {
    builder.configure(|config| config.pool[0].server.iter_mut().for_each(|server| server.mac = None))
}

/// Gives each of the first two servers the `mac` and the `port` of the other.
fn with_mixed_up_macs(builder: RackBuilder) -> RackBuilder {
    builder.configure(|config| {
        let [first, second, ..] = &mut config.pool[0].server[..] else { unreachable!() };
        std::mem::swap(&mut first.mac, &mut second.mac);
        std::mem::swap(&mut first.port, &mut second.port);
    })
}

fn keys() -> Vec<String> {
    (0..30).map(|number| format!("{number}-key")).collect()
}

/// Stores `value` in all keys over TCP, and tries again until the node has acknowledged each.
fn store_over_tcp(rack: &Rack, value: &str) {
    let command = Command::Set(Item::new(0, value));
    let stores_all = || {
        let Ok(mut tcp) = TcpClient::connect(rack.vip()) else { return false };
        keys()
            .iter()
            .all(|key| matches!(tcp.execute(Encoding::Text, key.as_bytes(), &command), Ok(Outcome::Done)))
    };
    rack.client(0).run(|| wait::until_true("all writes over TCP", IN_TIME, stores_all)).unwrap();
}

/// Checks that each key has a value over UDP as soon as TCP has stored it.
#[track_caller]
fn assert_same_servers(rack: &Rack, value: &str) {
    store_over_tcp(rack, value);
    let mut udp = rack.client(0).run(|| pool_client(rack));
    for key in keys() {
        assert_eq!(get(&mut udp, &key).as_deref(), Some(value.as_bytes()), "{key}");
    }
}

fn has_value(rack: &Rack, server: usize, value: &str) -> bool {
    rack.server(server).ask(&format!("get {}\r\n", keys().join(" "))).unwrap().contains(value)
}

/// Waits until the status of a server has this value in `field`.
#[track_caller]
fn wait_server(rack: &Rack, name: &str, field: &str, value: impl Into<serde_json::Value>) {
    let value = value.into();
    wait::until_true(format!("{field} of {name} to be {value}"), IN_TIME, || {
        let status = rack.admin().status().unwrap();
        let mut servers = status["pools"][0]["servers"].as_array().unwrap().iter();
        servers.any(|server| server["name"] == name && server[field] == value)
    })
    .unwrap();
}

/// Runs a command of the binary on the node's host. Returns whether it has succeeded, and its output.
fn run(rack: &Rack, command: &str) -> (bool, String) {
    let binary = smartswitch_binary().unwrap();
    let output = rack.switch_host().command(binary.to_str().unwrap()).unwrap().arg(command).output().unwrap();
    (output.status.success(), String::from_utf8(output.stdout).unwrap())
}

#[track_caller]
fn wait_fault(rack: &Rack, text: &str) {
    wait::until_true(format!("a fault with `{text}`"), IN_TIME, || {
        let (is_fine, output) = run(rack, "status");
        !is_fine && output.contains(text)
    })
    .unwrap();
}

fn reload(rack: &Rack, edit: impl FnOnce(&mut Vec<toml::Value>)) {
    let file = rack.directory().join("smartswitch.toml");
    let mut config: toml::Table = std::fs::read_to_string(&file).unwrap().parse().unwrap();
    edit(config["pool"][0]["server"].as_array_mut().unwrap());
    std::fs::write(file, toml::to_string(&config).unwrap()).unwrap();
    let (is_done, report) = run(rack, "reload");
    assert!(is_done && !report.contains("restart"), "{report}");
}

#[test]
fn servers_need_no_mac_beside_the_kernel() {
    for form in [Form::BesideBridge, Form::Interface] {
        let rack = without_macs(builder(form)).build().unwrap();
        assert_same_servers(&rack, "first");
        assert!((0..3).all(|server| has_value(&rack, server, "first")));
        let (is_fine, output) = run(&rack, "status");
        assert!(is_fine && !output.contains("`mac`"), "{output}");
    }
}

#[test]
fn a_new_mac_address_is_followed_and_invalidates_the_cache() {
    const NEW_MAC: &str = "02:00:00:77:09:09";
    // Without TCP and ejection, nothing else would invalidate the cache during the test.
    let rack = without_macs(smart(Driver::AfXdp, 1).caching().form(Form::Interface));
    let rack =
        rack.configure(|config| (config.pool[0].auto_eject, config.pool[0].lease_ms) = (false, 60_000));
    let rack = rack.build().unwrap();
    let server = rack.server(0);
    let local = SocketAddrV4::new(Ipv4Addr::LOCALHOST, MEMCACHED_PORT);
    let mut direct = server.host.run(|| TcpClient::connect(local)).unwrap();
    direct.execute(Encoding::Text, b"hot", &Command::Set(Item::new(0, "old"))).unwrap();
    let mut udp = rack.client(0).run(|| pool_client(&rack));
    heat(&rack, &mut udp, "hot");

    server.kill();
    ip(&server.host, &format!("link set {LINK} address {NEW_MAC}"));
    server.start().unwrap();
    // The new machine's ARP request updates the kernel's entry.
    server.host.run(|| UdpSocket::bind("0.0.0.0:0")?.send_to(b"", (NODE_ADDRESS, 9))).unwrap();
    wait_server(&rack, "mc1", "mac", NEW_MAC);
    assert_eq!(get(&mut udp, "hot"), None);
    set(&mut udp, "hot", b"new");
    assert!(server.holds("hot").unwrap());
}

#[test]
fn the_kernel_corrects_mixed_up_macs() {
    let rack = with_mixed_up_macs(builder(Form::Interface)).build().unwrap();
    assert_same_servers(&rack, "first");
    wait_fault(&rack, &format!("is at {}, which the node uses", rack.server(0).host.mac));
    reload(&rack, |servers| {
        servers.iter_mut().for_each(|server| _ = server.as_table_mut().unwrap().remove("mac"))
    });
    assert!(run(&rack, "status").0);
    assert_same_servers(&rack, "second");
}

#[test]
fn servers_with_mixed_up_macs_get_no_datagrams_from_ports_of_dpdk() {
    for form in [Form::Switch, Form::OnePort] {
        let rack = with_mixed_up_macs(builder(form)).configure(|config| config.pool[0].auto_eject = false);
        let rack = rack.build().unwrap();
        store_over_tcp(&rack, "first");
        wait_fault(&rack, "has 2 such servers: server mc1 has `mac`");
        let mut udp = rack.client(0).run(|| pool_client(&rack));
        for key in keys() {
            if holder(&rack, &key) == 2 {
                udp.set_deadline(IN_TIME);
                assert_eq!(get(&mut udp, &key).as_deref(), Some(&b"first"[..]), "{key}");
            } else {
                udp.set_deadline(NO_REPLY);
                assert_eq!(
                    udp.execute(Encoding::Text, key.as_bytes(), &Command::Get).unwrap(),
                    None,
                    "{key}"
                );
            }
        }
        reload(&rack, |servers| {
            let [first, second, ..] = &mut servers[..] else { unreachable!() };
            for key in ["mac", "port"] {
                std::mem::swap(&mut first[key], &mut second[key]);
            }
        });
        assert!(run(&rack, "status").0);
        assert_same_servers(&rack, "second");
    }
}

#[test]
fn a_server_that_lacks_one_protocol_is_ejected_for_both() {
    for form in [Form::Interface, Form::Switch] {
        let rack = builder(form).configure(|config| config.pool[0].flush_on_return = true).build().unwrap();
        let host = &rack.server(0).host;
        // Datagrams need the VIP, and TCP needs the server's own address.
        let addresses = [format!("{VIP}/32 dev lo"), format!("{}/24 dev {LINK}", host.address)];
        for (round, address) in addresses.iter().enumerate() {
            assert_same_servers(&rack, &format!("before{round}"));
            assert!(has_value(&rack, 0, &format!("before{round}")));
            ip(host, &format!("address delete {address}"));
            wait_server(&rack, "mc1", "ejected", true);
            assert_same_servers(&rack, "ejected");
            reload(&rack, |servers| {
                _ = servers[2].as_table_mut().unwrap().insert("weight".into(), [2, 3][round].into())
            });
            assert_same_servers(&rack, "reloaded");
            assert!(!has_value(&rack, 0, "ejected") && !has_value(&rack, 0, "reloaded"));
            ip(host, &format!("address add {address}"));
            wait_server(&rack, "mc1", "ejected", false);
            assert!(!has_value(&rack, 0, "before"), "the server returns empty");
        }
        assert_same_servers(&rack, "after");
    }
}

#[test]
fn without_ejection_tcp_goes_on_using_a_server_that_lacks_udp() {
    let rack = builder(Form::Interface).configure(|config| {
        (config.pool[0].auto_eject, config.pool[0].flush_on_return) = (false, true);
    });
    let rack = rack.build().unwrap();
    ip(&rack.server(0).host, &format!("address delete {VIP}/32 dev lo"));
    wait_server(&rack, "mc1", "alive", false);
    store_over_tcp(&rack, "first");
    assert!(has_value(&rack, 0, "first"));
}
