//! Servers that die: their keys go to the others, and come home when they are back. Reloads move keys, too.

use crate::support::{IN_TIME, get, heat, pool_client, set, smart};
use cluster_tests::memcached::{Command, Encoding, Item, Outcome, TcpClient, UdpClient};
use cluster_tests::rack::{Driver, MEMCACHED_PORT, NODE_ADDRESS, Rack, smartswitch_binary};
use cluster_tests::wait;
use std::net::SocketAddrV4;
use std::thread;
use std::time::Duration;

const KEYS: usize = 60;

/// What tells them apart comes first: FNV-1a hardly mixes the last bytes of a key.
fn names() -> Vec<String> {
    (0..KEYS).map(|number| format!("{number}-moving")).collect()
}

fn held(rack: &Rack, server: usize) -> Vec<String> {
    let names = names();
    rack.server(server).held(&names).unwrap().into_iter().map(str::to_owned).collect()
}

/// Whether `key` can be stored now.
fn stores(udp: &mut UdpClient, key: &str) -> bool {
    udp.set_deadline(Duration::from_millis(100));
    let item = Item::new(0, "moved");
    let stored = udp.execute(Encoding::Text, key.as_bytes(), &Command::Set(item)).unwrap();
    udp.set_deadline(IN_TIME);
    stored == Some(Outcome::Done)
}

fn ejects(break_it: impl Fn(&Rack) + Sync, mend_it: impl Fn(&Rack) + Sync) {
    let rack = smart(Driver::AfXdp, 3).build().unwrap();
    rack.client(0).run(|| {
        let mut udp = pool_client(&rack);
        names().iter().for_each(|key| set(&mut udp, key, b"first"));
        let before: Vec<Vec<String>> = (0..3).map(|server| held(&rack, server)).collect();
        assert!(before.iter().all(|keys| !keys.is_empty()));
        let lost = &before[0];

        break_it(&rack);
        wait::until_true("the keys of the dead server to go to others", IN_TIME, || {
            stores(&mut udp, &lost[0])
        })
        .unwrap();
        lost.iter().for_each(|key| set(&mut udp, key, b"moved"));
        for key in lost {
            assert_eq!(get(&mut udp, key).as_deref(), Some(&b"moved"[..]), "{key}");
        }
        for key in before[1].iter().chain(&before[2]) {
            assert_eq!(get(&mut udp, key).as_deref(), Some(&b"first"[..]), "{key} was not the dead server's");
        }
        for server in [1, 2] {
            let now = held(&rack, server);
            assert!(before[server].iter().all(|key| now.contains(key)));
        }

        mend_it(&rack);
        wait::until_true("the server to get its keys back", IN_TIME, || {
            // Absent there after a restart, old there after a cut: only a new value says that it is home.
            stores(&mut udp, &lost[0])
                && rack.server(0).ask(&format!("get {}\r\n", lost[0])).unwrap().contains("moved")
        })
        .unwrap();
        lost.iter().for_each(|key| set(&mut udp, key, b"home"));
        assert_eq!(&held(&rack, 0), lost);
        for key in lost {
            assert_eq!(get(&mut udp, key).as_deref(), Some(&b"home"[..]), "{key}");
        }
    });
}

#[test]
fn a_killed_server() {
    ejects(|rack| rack.server(0).kill(), |rack| rack.server(0).start().unwrap());
}

#[test]
fn a_server_whose_link_is_cut() {
    let set_link = |up: bool| move |rack: &Rack| rack.server(0).host.set_link(up).unwrap();
    ejects(set_link(false), set_link(true));
}

#[test]
fn a_server_that_hung_is_emptied_before_it_is_used_again() {
    let rack = smart(Driver::AfXdp, 2);
    let rack = rack.configure(|config| {
        (config.pool[0].auto_eject, config.pool[0].flush_on_return) = (false, true);
    });
    let rack = rack.build().unwrap();
    rack.client(0).run(|| {
        let mut udp = pool_client(&rack);
        names().iter().for_each(|key| set(&mut udp, key, b"old"));
        let (lost, kept) = (held(&rack, 0), held(&rack, 1));
        rack.server(0).pause().unwrap();
        // These writes wait in the server's socket.
        lost.iter().for_each(|key| assert!(!stores(&mut udp, key), "{key}"));
        let down = || rack.admin().metrics().unwrap().sum("smartswitch_server_up") == 1.0;
        wait::until_true("the server to be down", IN_TIME, down).unwrap();
        rack.server(0).resume();
        let mut first = None;
        udp.set_deadline(Duration::from_millis(100));
        wait::until_true("the server to be back", IN_TIME, || {
            first = udp.execute(Encoding::Text, lost[0].as_bytes(), &Command::Get).unwrap();
            first.is_some()
        })
        .unwrap();
        assert_eq!(first, Some(Outcome::Absent));
        udp.set_deadline(IN_TIME);
        for key in &lost {
            assert_eq!(get(&mut udp, key), None, "{key}");
        }
        for key in &kept {
            assert_eq!(get(&mut udp, key).as_deref(), Some(&b"old"[..]), "{key}");
        }
    });
}

/// Reloads the node with the servers that have these indexes in `original`, its first configuration.
fn reload(rack: &Rack, original: &toml::Table, servers: &[usize]) {
    let mut config = original.clone();
    let list = &mut config["pool"][0]["server"];
    *list = Vec::from_iter(servers.iter().map(|index| list[*index].clone())).into();
    std::fs::write(rack.directory().join("smartswitch.toml"), toml::to_string(&config).unwrap()).unwrap();
    let report =
        rack.switch_host().exec(smartswitch_binary().unwrap().to_str().unwrap(), &["reload"]).unwrap();
    assert!(report.contains("pool.web.server.") && !report.contains("restart"), "{report}");
}

/// Replaces, adds, reorders and removes servers, and checks after each reload where the keys are.
fn change_servers(rack: &Rack, serves_tcp: bool) {
    let original =
        std::fs::read_to_string(rack.directory().join("smartswitch.toml")).unwrap().parse().unwrap();
    let mut udp = pool_client(rack);
    let mut tcp =
        serves_tcp.then(|| TcpClient::connect(SocketAddrV4::new(NODE_ADDRESS, MEMCACHED_PORT)).unwrap());
    reload(rack, &original, &[0]);
    set(&mut udp, "hot", b"old");
    heat(rack, &mut udp, "hot");
    reload(rack, &original, &[1]);
    assert_eq!(get(&mut udp, "hot"), None, "the new server does not have the key");

    let requests = || {
        let status = rack.admin().status().unwrap();
        let mut servers = status["pools"][0]["servers"].as_array().unwrap().iter();
        servers.find(|server| server["name"] == "mc2").unwrap()["requests"].as_u64().unwrap()
    };
    for servers in [&[2, 1, 0][..], &[1, 2]] {
        let before = requests();
        reload(rack, &original, servers);
        assert!(requests() >= before, "a server that stays keeps its counters");
        let shown = rack.admin().metrics().unwrap().sum("smartswitch_server_up");
        assert_eq!(shown, servers.len() as f64);

        let value = format!("{servers:?}");
        names().iter().for_each(|key| set(&mut udp, key, value.as_bytes()));
        let get_all = format!("get {}\r\n", names().join(" "));
        for (index, server) in rack.servers().iter().enumerate() {
            assert_eq!(
                server.ask(&get_all).unwrap().contains(&value),
                servers.contains(&index),
                "server {index} of {value}"
            );
        }
        for key in names() {
            assert_eq!(get(&mut udp, &key).as_deref(), Some(value.as_bytes()), "{key}");
        }
        if let Some(tcp) = &mut tcp {
            wait::until_true("TCP to find all keys", IN_TIME, || {
                let reply = tcp.ask(get_all.as_bytes(), |reply| reply.ends_with(b"END\r\n")).unwrap();
                String::from_utf8(reply).unwrap().matches(&value).count() == KEYS
            })
            .unwrap();
        }
    }
}

#[test]
fn reloads_change_the_servers_and_lose_no_request() {
    for serves_tcp in [false, true] {
        let rack = smart(Driver::AfXdp, 3).caching().configure(move |config| {
            config.dataplane.host_interface = serves_tcp.then(|| "ss0".to_owned());
            config.pool[0].listen = serves_tcp.then(|| format!("0.0.0.0:{MEMCACHED_PORT}"));
        });
        let rack = rack.build().unwrap();
        thread::scope(|scope| {
            let changes = scope.spawn(|| rack.client(0).run(|| change_servers(&rack, serves_tcp)));
            rack.client(1).run(|| {
                let mut udp = pool_client(&rack);
                // Both calls panic if a request gets no reply.
                for key in names().iter().cycle().take_while(|_| !changes.is_finished()) {
                    get(&mut udp, key);
                    set(&mut udp, &format!("{key}-written"), b"value");
                }
            });
        });
        assert_eq!(rack.admin().metrics().unwrap().sum("drop_forged_reply"), 0.0);
    }
}
