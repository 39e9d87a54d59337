//! `interface` and `bridge` in `[dataplane]`.

use std::assert_matches;

use node_part::config::Document;

use super::problems;
use crate::parts;

const ADDRESS: &str = "address = \"10.0.0.254/24\"\n";
const VIP: &str = "vip = \"10.0.0.100\"\n";
const FILTER: &str = "[[filter]]\nname = \"errors\"\nport = 514\nwhere = 'payload.hasText(\"error\")'\n";

#[test]
fn what_does_not_go_with_a_bridge_is_named() {
    check_conflicts("bridge");
}

#[test]
fn what_does_not_go_with_an_interface_is_named() {
    check_conflicts("interface");
}

/// `KEY` in the expected messages stands for `key`.
fn check_conflicts(key: &str) {
    let place = format!("{key} = \"br0\"\n");
    let idle = format!("[node]\n{ADDRESS}[dataplane]\ncores = [1]\n{place}");
    let good = format!(
        "{idle}[[pool]]\nname = \"web\"\n{VIP}clients = [\"10.0.0.0/24\"]\n\
         [[pool.server]]\nname = \"mc1\"\nmac = \"02:00:00:00:00:01\"\n"
    );
    let after = |line: &str, added: &str| good.replace(line, &format!("{line}{added}\n"));
    assert_eq!(problems(&good), [""; 0]);
    assert_eq!(problems(&after(&place, "manage_vips = false")), [""; 0]);
    let at = |address: &str| good.replace("mac = \"02:00:00:00:00:01\"", &format!("address = '{address}'"));
    assert_eq!(problems(&at("10.0.0.11:11211")), [""; 0]);
    let port = "port = [{ name = \"a\", device = \"net_null0\" }]";
    for (text, expected) in [
        (at("10.9.0.11:11211"), "cannot find this server's MAC address"),
        (at("cache1:11211"), "cannot find this server's MAC address"),
        (at("10.0.0.11:11211") + "[[pool.server]]\nname = '10.0.0.11:11212'", "are both at 10.0.0.11"),
        (at("10.0.0.11:11211").replace(&place, &format!("{port}\n")), "`mac` is missing"),
        (after(&place, port), "`KEY` and [[dataplane.port]] are mutually exclusive"),
        (after(&place, "host_interface = \"ss0\""), "`KEY` and `host_interface` are mutually exclusive"),
        (
            good.replace(&place, "bridge = \"a\"\ninterface = \"b\"\n"),
            "`bridge` and `interface` are mutually exclusive",
        ),
        (good.replace(&place, &format!("{port}\nmanage_vips = true\n")), "`manage_vips` needs `interface`"),
        (after(ADDRESS, "vlan = 7"), "`KEY` and `vlan` in [node] are mutually exclusive"),
        (after(VIP, "vlan = 7"), "`KEY` and `vlan` in [[pool]] are mutually exclusive"),
        (
            format!("{good}[[function]]\nname = \"f\"\nsocket = \"/f\"\nmatch = [{{}}]\n"),
            "`KEY` and [[function]] are mutually exclusive",
        ),
        (format!("{good}port = \"sw1\"\n"), "a server has no `port` on a node with `KEY`"),
        (good.replace("[1]", "[0, 1]"), "has only one worker"),
        (good.replace("br0", "br 0"), "is not a valid interface name"),
        (idle.replace(ADDRESS, "") + FILTER, "`KEY` needs the node's own address"),
        (after(ADDRESS, "gateway = \"10.0.0.1\""), "warning: `gateway` has no effect with `KEY`"),
        (after(ADDRESS, "mac = \"02:00:00:00:00:fe\""), "warning: `mac` has no effect with `KEY`"),
        (idle.clone(), "warning: the worker has nothing to do"),
    ] {
        let found = problems(&text);
        let expected = expected.replace("KEY", key);
        assert_matches!(&found[..], [one] if one.contains(&expected), "{expected}: {found:#?}");
    }
}

#[test]
fn the_cost_of_tcp_is_noted_only_for_ports_of_dpdk() {
    let ports = "host_interface = \"ss0\"\nport = [{ name = \"a\", device = \"net_null0\" }]";
    for (place, listen, is_noted) in [
        (ports, "listen = \"10.0.0.100:11211\"", true),
        (ports, "listen = \"127.0.0.1:11211\"", false),
        (ports, "", false),
        ("interface = \"eth0\"", "listen = \"10.0.0.100:11211\"", false),
    ] {
        let text = format!(
            "[node]\n{ADDRESS}[dataplane]\ncores = [1]\n{place}\n[[pool]]\nname = \"web\"\n{VIP}{listen}\nclients = [\"10.0.0.0/24\"]\n\
             [[pool.server]]\nname = \"mc1\"\nmac = \"02:00:00:00:00:01\"\naddress = \"10.0.0.11:11211\"\n"
        );
        let document = Document::parse("node.toml", &text);
        let notes: Vec<String> = parts::all().iter().flat_map(|kind| kind.notes(&document)).collect();
        assert_eq!(notes.iter().any(|note| note.contains("set `interface`")), is_noted, "{text}{notes:?}");
    }
}
