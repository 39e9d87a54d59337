//! Pools that the node answers from its own store.

use super::{assert_problem, good};

const NODE: &str = r#"
[node]
address = "10.0.0.254/24"

[dataplane]
cores = [1]
host_interface = "ss0"

[[dataplane.port]]
name = "sw1"
device = "net_af_xdp0,iface=sw1"

[embedded]
listen = "10.0.0.100:11211"
clients = ["10.0.0.0/24"]

[[pool]]
name = "web"
vip = "10.0.0.100"
store = "embedded"
clients = ["10.0.0.0/24"]
"#;

#[test]
fn a_node_that_is_a_memcached_is_read() {
    let config = good(NODE);
    let pool = &config.memcached.embedded_pools[0];
    assert_eq!((pool.name.as_str(), pool.port, pool.vlan), ("web", 11211, None));
    assert!(config.memcached.pools.is_empty());
}

#[test]
fn what_does_not_fit_is_said_with_a_remedy() {
    let pool = &NODE[NODE.find("[[pool]]").unwrap()..];
    for (original, replaced, expected) in [
        ("\"embedded\"\n", "\"embeded\"\n", "`embeded` is not known; did you mean `embedded`?"),
        ("vip = \"10.0.0.100\"\n", "", "error: `vip` is missing in [[pool]]"),
        ("store =", "cache = 0\nstore =", "error: unknown key `cache` in [[pool]]"),
        (
            "store =",
            "listen = \"1.2.3.4:1\"\nstore =",
            "error: a pool with `store = \"embedded\"` has no `listen`",
        ),
        (
            "store =",
            "server = [{ name = \"a\" }]\nstore =",
            "has no servers: the node answers for it\n  remedy: remove `store`",
        ),
        ("vip = \"10.0.0.100\"", "vip = \"10.0.0.254\"", "error: 10.0.0.254 is the node's own address"),
        ("vip = \"10.0.0.100\"", "vip = \"10.9.0.1\"", "warning: 10.9.0.1 is not in the node's network"),
        (
            "[embedded]\nlisten = \"10.0.0.100:11211\"\nclients = [\"10.0.0.0/24\"]\n",
            "",
            "error: `store = \"embedded\"` in [[pool]] needs [embedded]",
        ),
        ("[embedded]\n", "[embedded]\nmax_item = \"2MiB\"\n", "14:12: error: a `max_item` of 2MiB is more"),
        (
            "[embedded]\n",
            "[embedded]\npassword_file = \"users\"\n",
            "error: pool `web` and `password_file` in [embedded] are mutually exclusive",
        ),
        (
            "[embedded]\n",
            "[embedded]\ntls = { certificate = \"c\", key = \"k\" }\n",
            "error: pool `web` and `tls` in [embedded] are mutually exclusive",
        ),
        (
            "cores = [1]",
            "cores = [1]\nmtu = 1400",
            "error: full replies of pool `web` exceed an `mtu` of 1400",
        ),
        (
            "host_interface = \"ss0\"\n",
            "",
            "warning: pool `web` serves only unfragmented UDP requests, and no TCP",
        ),
        (
            "store =",
            "vlan = 7\nstore =",
            "remedy: TCP and fragments go to `host_interface`, which needs `vlan = 7` in [node]",
        ),
        ("10.0.0.100:11211", "127.0.0.1:11211", "warning: nothing listens on 10.0.0.100:11211 over TCP"),
        (
            "listen = \"10.0.0.100:11211\"\nclients = [\"10.0.0.0/24\"]",
            "listen = \"0.0.0.0:11211\"",
            "warning: pool `web` serves 10.0.0.0/24 over UDP, but [embedded] refuses",
        ),
        ("[[pool]]", &format!("{pool}[[pool]]"), "error: two pools are called `web`"),
        ("[[pool]]", &format!("{pool}[[pool]]"), "error: pools `web` and `web` both have 10.0.0.100"),
        ("[[pool]]", &format!("{pool}[[pool]]"), "warning: pools `web` and `web` have the same items"),
    ] {
        let text = NODE.replacen(original, replaced, 1);
        assert_ne!(text, NODE, "{original}");
        assert_problem(&text, expected);
    }
}

#[test]
fn it_needs_the_packet_path_and_the_nodes_address() {
    let start = NODE.find("[dataplane]").unwrap();
    let end = NODE.find("[embedded]").unwrap();
    let without = format!("{}{}", &NODE[..start], &NODE[end..]);
    assert_problem(&without, "error: `vip` in [[pool]] needs the packet path");
    assert_problem(&NODE.replace("address = \"10.0.0.254/24\"\n", ""), "needs the node's own address");
}

#[test]
fn a_pool_is_on_the_vlan_of_the_node() {
    let tagged = NODE.replace("[node]", "[node]\nvlan = 7");
    assert_eq!(good(&tagged).memcached.embedded_pools[0].vlan, Some(7));
    assert_problem(&tagged.replace("store =", "vlan = 8\nstore ="), "needs `vlan = 8` in [node]");
}
