mod beside;
mod complete;
mod deployment;
mod documentation;
mod embedded_pools;
mod guests;
mod intercept;
mod origins;
mod servers;
mod typed;

use memcached_proxy::route::Reads;
use naming_directory_part::Shards;
use node_part::config::ByteSize;

use super::*;

/// A configuration that was read, and its problems.
struct Checked {
    config: Option<Sections>,
    problems: Vec<Problem>,
}

/// The sections that tests look at.
struct Sections {
    node: Node,
    switch: Option<fabric_switch::Config>,
    memcached: memcached_part::config::Config,
    directory: Option<naming_directory_part::Config>,
}

fn parse(text: &str) -> Checked {
    let (problems, document) = (check_text(&File::new("f", text)), Document::parse("f", text));
    let (node, switch) = (Node::read(&document), fabric_switch::Config::read(&document));
    let memcached = memcached_part::config::Config::read(&document, switch.as_ref());
    let directory = naming_directory_part::Config::read(&document, node.id);
    let config = (!has_errors(&problems)).then_some(Sections { node, switch, memcached, directory });
    Checked { config, problems }
}

const RACK: &str = r#"
[node]
name = "tor-1"
address = "10.0.0.254/24"

[dataplane]
cores = [1, 2]
host_interface = "ss0"

[[dataplane.port]]
name = "sw1"
device = "net_af_xdp0,iface=sw1"

[[dataplane.port]]
name = "sw2"
device = "net_af_xdp1,iface=sw2"

[[pool]]
name = "web"
vip = "10.0.0.100"
hash_tag = "{}"
clients = ["10.0.0.0/24"]

[[pool.server]]
name = "mc1"
mac = "02:00:00:00:00:01"
port = "sw2"

[[pool.server]]
name = "mc2"
mac = "02:00:00:00:00:02"
weight = 3
"#;

const FLEET: &str = r#"
[proxy]
threads = 2

[[pool]]
name = "web"
listen = "127.0.0.1:11211"

[[pool.server]]
name = "10.0.0.11:11211"

[[pool.server]]
name = "mc2"
address = "mc2.rack:11212"
"#;

fn problems(text: &str) -> Vec<String> {
    parse(text).problems.iter().map(ToString::to_string).collect()
}

/// Reads a configuration that must have no problems.
#[track_caller]
fn good(text: &str) -> Sections {
    let checked = parse(text);
    assert_eq!(checked.problems, []);
    checked.config.unwrap()
}

/// Checks that one of the problems of `text` contains `expected`.
#[track_caller]
fn assert_problem(text: &str, expected: &str) {
    let found = problems(text);
    assert!(
        found.iter().any(|problem| problem.contains(expected)),
        "{text}\nexpected: {expected}\ngot: {found:#?}"
    );
}

/// Checks that the configuration `text` gives exactly the error `expected`, including its place and remedy. It may give others, too.
#[track_caller]
fn assert_whole_problem(text: &str, expected: &str) {
    let found = problems(text);
    assert!(found.iter().any(|problem| problem == expected), "{text}\nexpected: {expected}\ngot: {found:#?}");
}

#[test]
fn a_rack_is_read_with_its_defaults() {
    let config = good(RACK);
    assert!(config.memcached.embedded.is_none());
    let dataplane = config.switch.unwrap();
    assert_eq!((dataplane.cores, dataplane.mtu, dataplane.ports.len()), (vec![1, 2], 1500, 2));
    let pool = &config.memcached.pools[0];
    assert_eq!((pool.port, pool.hash_tag, pool.servers[0].port), (11211, Some(*b"{}"), Some(1)));
    assert_eq!((pool.servers[1].port, pool.servers[1].weight), (None, 3));
    assert_eq!(dataplane.mac.to_string(), "02:53:0a:00:00:fe");
}

#[test]
fn a_fleet_is_read_with_its_defaults() {
    let config = good(FLEET);
    assert!(config.memcached.embedded.is_none() && config.switch.is_none());
    assert_eq!(config.memcached.proxy.threads, 2);
    let pool = &config.memcached.pools[0];
    let tcp = pool.tcp.as_ref().unwrap();
    let listen = tcp.frontend.as_ref().unwrap().listen.to_string();
    assert_eq!((pool.vip, listen.as_str(), tcp.connections), (None, "127.0.0.1:11211", 1));
    assert_eq!(pool.clients, loopback());
    let addresses: Vec<_> = pool.servers.iter().filter_map(|server| server.address.as_deref()).collect();
    assert_eq!(addresses, ["10.0.0.11:11211", "mc2.rack:11212"]);
}

#[test]
fn what_is_wrong_with_a_fleet_is_said() {
    let cases = [
        (
            "listen = \"127.0.0.1:11211\"",
            "",
            "f:5:1: error: pool `web` has no address for clients\n  remedy: add `listen = \"127.0.0.1:11211\"`",
        ),
        (
            "address = \"mc2.rack:11212\"",
            "",
            "f:12:1: error: `address` is missing in [[pool.server]]\n  remedy: add `address = \"10.0.0.11:11211\"`",
        ),
        ("mc2.rack:11212", "mc2.rack", "f:14:11: error: `mc2.rack` is not a valid server address"),
        ("mc2.rack:11212", "mc2.rack:0", "f:14:11: error: `mc2.rack:0` is not a valid server address"),
        ("threads = 2", "threads = 0", "f:3:11: error: `threads` in [proxy]: 0 is out of range"),
        (
            "listen = \"127.0.0.1:11211\"",
            "vip = \"10.0.0.1\"\nclients = []",
            "f:7:7: error: `vip` in [[pool]] needs the packet path",
        ),
        (
            "listen = \"127.0.0.1:11211\"",
            "listen = \"127.0.0.1:11211\"\nreply_timeout_ms = 0",
            "f:8:20: error: `reply_timeout_ms` in [[pool]]: 0 is out of range",
        ),
        (
            "[proxy]",
            "[embedded]\n[proxy]",
            "f:8:10: error: [embedded] and pool `web` both listen on 127.0.0.1:11211",
        ),
        (
            "[proxy]",
            "[admin]\nlisten = \"127.0.0.1:11211\"\n[proxy]",
            "f:9:10: error: [admin] and pool `web` both listen on 127.0.0.1:11211",
        ),
    ];
    for (original, replaced, expected) in cases {
        // A server without an address needs one only if its pool is served over TCP.
        let text = FLEET.replacen(original, replaced, 1);
        let text = if replaced.starts_with("vip") {
            text.replace("name = \"mc2\"", "name = \"mc2\"\nmac = \"02:00:00:00:00:02\"")
                .replace("name = \"10.0.0.11:11211\"", "name = \"mc1\"\nmac = \"02:00:00:00:00:01\"")
        } else {
            text
        };
        assert_problem(&text, expected);
    }
}

#[test]
fn two_pools_must_not_listen_on_one_address() {
    let second = FLEET[FLEET.find("[[pool]]").unwrap()..].replace("\"web\"", "\"other\"");
    let expected = "error: pool `web` and pool `other` both listen on 127.0.0.1:11211";
    assert_problem(&format!("{FLEET}{second}"), expected);
}

#[test]
fn an_embedded_section_is_enough() {
    let config = parse("[embedded]\nmemory = \"1GiB\"\nclients = []\n").config.unwrap();
    let embedded = config.memcached.embedded.unwrap();
    assert_eq!((embedded.memory, embedded.listen.port()), (ByteSize(1 << 30), 11211));
    assert!(config.switch.is_none());
}

/// Bad configs: what is changed in the rack's, and the beginning of the message.
#[test]
fn what_is_wrong_is_said_with_its_place_and_remedy() {
    let cases = [
        (
            "clients = [\"10",
            "client = [\"10",
            "f:22:1: error: unknown key `client` in [[pool]]\n  remedy: did you mean `clients`?",
        ),
        ("[node]", "[nod]", "f:2:2: error: unknown key `nod` in the file\n  remedy: did you mean `node`?"),
        ("cores = [1, 2]", "cores = [1, 1]", "f:7:13: error: core 1 is named twice"),
        ("cores = [1, 2]", "cores = []", "f:7:9: error: `cores` in [dataplane] is empty"),
        (
            "cores = [1, 2]",
            "",
            "f:6:1: error: `cores` is missing in [dataplane]\n  remedy: add `cores = [1]`",
        ),
        ("cores = [1, 2]", "cores = \"1\"", "f:7:9: error: `cores` in [dataplane]: it is not a list"),
        (
            "cores = [1, 2]",
            "cores = [1, 2]\nmtu = 90000",
            "f:8:7: error: `mtu` in [dataplane]: 90000 is out of range",
        ),
        (
            "cores = [1, 2]",
            "cores = [1, 2]\nmtu = 1427",
            "f:8:7: warning: over an `mtu` of 1427, memcached's full replies come in fragments, each of \
             which disables the pool's cache for one lease period\n  remedy: use at least 1428",
        ),
        (
            "cores = [1, 2]",
            "cores = [1, 2]\npacket_buffers = 16384",
            "f:8:18: warning: 16384 packet buffers are fewer than the 45184 that queues and pools may \
             hold\n  remedy: remove the key, or give 45184",
        ),
        (
            "cores = [1, 2]",
            "cores = [1, 2]\nidle = \"pol\"",
            "f:8:8: error: `idle` in [dataplane]: `pol` is not known; did you mean `poll`?",
        ),
        (
            "\"10.0.0.100\"",
            "\"10.0.0\"",
            "f:20:7: error: `vip` in [[pool]]: invalid IPv4 address syntax\n  remedy: give an IPv4 address",
        ),
        ("\"10.0.0.100\"", "\"10.0.0.254\"", "f:20:7: error: 10.0.0.254 is the node's own address"),
        ("\"10.0.0.100\"", "\"10.9.0.1\"", "f:20:7: warning: 10.9.0.1 is not in the node's network"),
        ("address = \"10.0.0.254/24\"", "", "f:18:1: error: [[pool]] needs the node's own address"),
        (
            "\"02:00:00:00:00:02\"",
            "\"02:00:00:00:00:01\"",
            "f:31:7: error: servers `mc1` and `mc2` both have 02:00:00:00:00:01",
        ),
        (
            "\"02:00:00:00:00:02\"",
            "\"01:00:00:00:00:02\"",
            "f:31:7: error: 01:00:00:00:00:02 is not a unicast MAC address",
        ),
        ("\"02:00:00:00:00:02\"", "\"02-00\"", "f:31:7: error: `mac` in [[pool.server]]: "),
        ("name = \"mc2\"", "name = \"mc1\"", "f:30:8: error: two servers of pool `web` are called `mc1`"),
        (
            "port = \"sw2\"",
            "port = \"sw3\"",
            "f:27:8: error: `sw3` is not a port of [dataplane]\n  remedy: ports are: sw1, sw2",
        ),
        ("weight = 3", "weight = 0", "f:32:10: error: `weight` in [[pool.server]]: 0 is out of range"),
        ("[\"10.0.0.0/24\"]", "[\"0.0.0.0/0\"]", "f:22:12: warning: `clients` is open to all addresses"),
        (
            "hash_tag",
            "cache = '1MiB'\nhash_tag",
            "warning: `cache` has no effect, because a pool caches only if",
        ),
        ("hash_tag", "coherence = 'fabric'\nhash_tag", "error: this `coherence` needs a directory"),
        ("hash_tag", "coherence = 'strict'\nhash_tag", "error: this `coherence` needs a directory"),
        ("hash_tag", "lease_ms = 30000\nhash_tag", "f:19:8: warning: a lease of 30000 ms is long"),
        (
            "hash_tag",
            "distribution = \"ketma\"\nhash_tag",
            "f:21:16: error: `distribution` in [[pool]]: `ketma` is not known; did you mean `ketama`?",
        ),
        ("hash_tag = \"{}\"", "hash_tag = \"{\"", "f:21:12: error: `{` is not a pair of characters"),
        ("name = \"sw2\"", "name = \"sw1\"", "f:15:8: error: two ports are called `sw1`"),
        (
            "net_af_xdp1,iface=sw2",
            "net_af_xdp0,iface=sw1",
            "f:16:10: error: port `sw1` already has the device",
        ),
        ("name = \"tor-1\"", "name = \"tor 1\"", "f:3:8: error: `tor 1` is not a valid name"),
        (
            "\"ss0\"",
            "\"a-name-that-is-too-long\"",
            "f:8:18: error: `a-name-that-is-too-long` is not a valid interface name",
        ),
        (
            "[node]",
            "[embedded]\ndisk = \"/d\"\ncapacity = \"100MiB\"\n[node]",
            "f:2:1: error: `capacity` = 100MiB is less than twice `memory` = 64MiB\n  \
             remedy: raise `capacity`",
        ),
        (
            "[node]",
            "[embedded]\nmemory = \"64KB\"\n[node]",
            "f:3:10: error: `memory` = 64000B is out of range\n  remedy: give at least 64KiB",
        ),
        (
            "[node]",
            "[embedded]\nmax_item = \"900MiB\"\n[node]",
            "f:3:12: error: an item of `max_item` = 900MiB takes more than half of",
        ),
        (
            "[node]",
            "[embedded]\nlisten = \"127.0.0.1:9311\"\n[node]",
            "f:3:10: error: [admin] and [embedded] both listen on 127.0.0.1:9311",
        ),
        ("[node]", "[admin]\nlisten = \"localhost:\"\n[node]", "f:3:10: error: `listen` in [admin]: "),
        (
            "[node]",
            "[admin]\nhosts = [\"node1.example:9311\"]\n[node]",
            "f:3:10: error: `node1.example:9311` in `hosts` is not a valid host name\n  \
             remedy: give names without scheme and port, such as \"node1.example\"",
        ),
        (
            "[node]",
            "[embedded]\nlisten = \"11211\"\n[node]",
            "f:3:10: error: `listen` in [embedded]: invalid socket address syntax\n  \
             remedy: give an address and a port, such as \"127.0.0.1:11211\"",
        ),
        (
            "[\"10.0.0.0/24\"]",
            "[\"10.0.7\"]",
            "f:22:12: error: `clients` in [[pool]]: `10.0.7` is not a valid network or IP address\n  \
             remedy: give networks such as \"10.0.0.0/24\", or addresses such as \"10.0.0.1\"",
        ),
        ("address = \"10.0.0.254/24\"", "", "f:6:1: error: `host_interface` needs the node's own address"),
        ("name = \"tor-1\"", "name = tor-1", "f:3:8: error: not TOML: "),
    ];
    for (original, replaced, expected) in cases {
        assert_problem(&RACK.replacen(original, replaced, 1), expected);
    }
}

#[test]
fn the_gateway_is_another_host_of_the_nodes_network() {
    let with = |gateway: &str| RACK.replacen("[node]", &format!("[node]\ngateway = \"{gateway}\""), 1);
    let switch = parse(&with("10.0.0.253")).config.unwrap().switch.unwrap();
    assert_eq!(switch.gateway, Some([10, 0, 0, 253].into()));
    for wrong in ["10.0.1.253", "10.0.0.254", "10.0.0.0", "10.0.0.255"] {
        assert_problem(
            &with(wrong),
            &format!("f:3:11: error: the gateway {wrong} is not another host in the network 10.0.0.0/24"),
        );
    }
    let unused = "f:3:11: warning: `gateway` has no effect without a host interface";
    assert_problem(&with("10.0.0.253").replace("host_interface = \"ss0\"", ""), unused);
    assert_problem("\n[node]\ngateway = \"10.0.0.253\"\n[embedded]\n", unused);
}

#[test]
fn passwords_and_datagrams_exclude_one_another() {
    let read = |text: &str| parse(&format!("[embedded]\npassword_file = \"users\"\n{text}"));
    let embedded = read("").config.unwrap().memcached.embedded.unwrap();
    assert_eq!((embedded.password_file, embedded.udp), (Some("users".into()), false));
    assert_eq!(read("udp = false\n").problems, []);
    let problems = read("udp = true\n").problems;
    let message = "f:3:7: error: `udp` and `password_file` are mutually exclusive";
    assert!(problems.len() == 1 && problems[0].to_string().starts_with(message), "{problems:#?}");
}

const TCP_POOL: &str = r#"
[[pool]]
name = "web"
listen = "127.0.0.1:11211"
client_requests_per_s = 1000
requests_per_s = 50000
burst = 100000
max_connections_per_client = 64
max_value = "1MiB"
max_ttl_s = 86400
stall_timeout_s = 30
password_file = "users"

[pool.tls]
certificate = "node.crt"
key = "node.key"
client_ca = "clients.crt"

[pool.server_tls]
ca = "servers.crt"
server_name = "mc.example"

[[pool.server]]
name = "10.0.0.11:11211"
"#;

#[test]
fn a_pool_is_read_with_its_frontends_and_limits() {
    let tcp = good(TCP_POOL).memcached.pools.remove(0).tcp.unwrap();
    let pool = tcp.frontend.unwrap();
    let rates = (pool.per_client.rate.unwrap(), pool.rate.unwrap());
    assert_eq!((rates.0.per_second, rates.0.burst), (1000, 1000), "a second's worth at once");
    assert_eq!((rates.1.per_second, rates.1.burst), (50_000, 100_000));
    assert_eq!((pool.per_client.connections, pool.stall_timeout.as_secs()), (Some(64), 30));
    assert_eq!(pool.tls.unwrap().client_ca, Some("clients.crt".into()));
    assert!(tcp.server_tls.unwrap().identity.is_none());
}

/// What is changed in the pool, and the beginning of what is said.
#[test]
fn frontends_and_limits_that_do_not_fit_are_named_with_a_remedy() {
    for (original, replaced, expected) in [
        (
            "key = \"node.key\"",
            "",
            "f:14:1: error: `key` is missing in [pool.tls]\n  remedy: add `key = \"/etc/smartswitch/tls.key\"`",
        ),
        (
            "client_ca",
            "clients_ca",
            "f:17:1: error: unknown key `clients_ca` in [pool.tls]\n  remedy: did you mean `client_ca`?",
        ),
        (
            "ca = \"servers.crt\"",
            "ca = \"servers.crt\"\nkey = \"x\"",
            "f:21:7: error: `certificate` and `key` in [pool.server_tls] must be set together\n  remedy: give both, or neither",
        ),
        ("mc.example", "mc example", "f:21:15: error: `mc example` is not a valid server name"),
        ("requests_per_s = 50000", "", "f:7:9: error: `burst` without `requests_per_s` has no effect"),
        (
            "max_ttl_s = 86400",
            "max_ttl_s = 2592001",
            "f:10:13: error: `max_ttl_s` in [[pool]]: 2592001 is out of range",
        ),
        (
            "listen = \"127.0.0.1:11211\"",
            "",
            "f:2:1: error: `password_file` in [[pool]] is for pools over TCP",
        ),
        (
            "listen = ",
            "clients = [\"10.0.0.0/8\"]\nvip = \"10.0.0.100\"\nlisten = ",
            "f:5:7: error: `vip` and `password_file` are mutually exclusive: UDP has no login and no TLS, so clients could bypass this setting",
        ),
    ] {
        assert_problem(&TCP_POOL.replacen(original, replaced, 1), expected);
    }
    let text = "[embedded]\nudp = true\n[embedded.tls]\ncertificate = \"a\"\nkey = \"b\"\n";
    assert_problem(text, "f:2:7: error: `udp` and [embedded.tls] are mutually exclusive");
}

#[test]
fn a_misspelled_key_is_not_reported_as_missing_too() {
    assert_eq!(problems(&RACK.replace("clients =", "client =")).len(), 1);
}

#[test]
fn all_problems_are_found_at_once() {
    let text =
        RACK.replace("mtu", "").replace("cores = [1, 2]", "cores = 1").replace("weight = 3", "wieght = 3");
    assert_eq!(problems(&text).len(), 2, "{:#?}", problems(&text));
}

#[test]
fn two_pools_must_not_share_an_address() {
    let second = RACK[RACK.find("[[pool]]").unwrap()..].replace("\"web\"", "\"other\"\nport = 11212");
    assert_problem(&format!("{RACK}{second}"), "pools `web` and `other` both have 10.0.0.100\n");
}

#[test]
fn a_removed_key_is_an_error_with_its_own_remedy() {
    for (text, key) in [
        (RACK.replace("cores = [1, 2]", "cores = [1, 2]\nstations = 16384"), "`stations` in [dataplane]"),
        ("[proxy]\ncoalesce_us = 50\n".to_owned(), "`coalesce_us` in [proxy]"),
        ("[hdfs]\nweb_redirect = true\n".to_owned(), "`web_redirect` in [hdfs]"),
    ] {
        let problems = problems(&text).join("\n");
        assert!(
            problems.contains(&format!("error: {key} has been removed\n  remedy: remove it")),
            "{problems}"
        );
    }
}

#[test]
fn packet_buffers_and_mtu_that_suffice_are_no_problem() {
    let enough = RACK.replace("cores = [1, 2]", "cores = [1, 2]\nmtu = 1428\npacket_buffers = 45184");
    assert_eq!(problems(&enough), Vec::<String>::new());
    let buffers = |text: &str| {
        let config = parse(text).config.unwrap();
        let held = config.memcached.pools_on_path().count() * memcached_packet::HELD_PACKETS;
        config.switch.unwrap().packet_buffers(held)
    };
    assert_eq!(buffers(RACK), 45184, "two workers, three ports, one pool");
    let pools_start = RACK.find("[[pool]]").unwrap();
    assert_eq!(buffers(&RACK[..pools_start]), 45184 - 2 * (8192 + 64));
}

#[test]
fn a_plain_switch_is_told_so_where_it_is_asked_for() {
    let start = RACK.find("[dataplane]").unwrap();
    let switch = RACK[start..RACK.find("[[pool]]").unwrap()].replace("host_interface = \"ss0\"\n", "");
    let text = format!("[admin]\n\n{switch}");
    assert_eq!(problems(&text).len(), 1);
    assert_problem(&text, "f:3:1: warning: [dataplane] without a [[pool]] is a plain switch");
}

#[cfg(feature = "dpdk")]
#[test]
fn an_interfaces_name_alone_is_no_device() {
    let found = problems(&RACK.replace("net_af_xdp1,iface=sw2", "eth0"));
    let expected = "f:16:10: error: `device` in [[dataplane.port]]: \"eth0\" is neither a PCI address nor the \
                    name of a virtual network device, which begins with \"net_\"\n  remedy: give a PCI address such as \
                    \"0000:03:00.0\"; a kernel interface such as eth1 is \"net_af_xdp0,iface=eth1\"";
    assert_eq!(found, [expected]);
}

#[test]
fn a_file_that_serves_nothing_is_an_error() {
    assert!(problems("")[0].contains("the node would serve nothing"));
    assert_problem("[node]\nname = \"x\"\n", "f:1:1: error: the node would serve nothing");
}

const ROUTED: &str = r#"
[[pool]]
name = "web"
[[pool.server]]
name = "10.0.0.11:11211"

[[pool]]
name = "users"
[[pool.server]]
name = "10.0.0.12:11211"

[[route]]
name = "front"
listen = "127.0.0.1:11211"
pool = "web"

[[route.prefix]]
prefix = "user:"
pool = "users"
"#;

/// Returns [`ROUTED`] with more keys in its `[[route.prefix]]`.
fn with_prefix(keys: &str) -> String {
    ROUTED.replace("prefix = \"user:\"", &format!("prefix = \"user:\"\n{keys}"))
}

/// Returns the destination of the first `[[route.prefix]]` in [`ROUTED`], after `keys` are added to it.
fn destination(keys: &str) -> memcached_part::config::Destination {
    good(&with_prefix(keys)).memcached.routes.remove(0).prefixes.remove(0).1
}

#[test]
fn a_route_is_read_with_its_defaults() {
    let config = good(ROUTED);
    assert!(config.memcached.pools.iter().all(|pool| pool.tcp.as_ref().unwrap().frontend.is_none()));
    let route = &config.memcached.routes[0];
    assert_eq!(
        (route.name.as_str(), route.frontend.listen.to_string().as_str()),
        ("front", "127.0.0.1:11211")
    );
    assert_eq!((route.frontend.max_connections, &route.clients), (10_000, &loopback()));
    assert_eq!(route.pools().collect::<Vec<_>>(), ["web", "users"]);
    assert_eq!(route.prefixes[0].0, "user:");
}

#[test]
fn what_is_wrong_with_routes_is_told() {
    for (what, with, expected) in [
        (
            "pool = \"users\"",
            "pool = \"user\"",
            "f:19:8: error: there is no pool `user`\n  remedy: did you mean `users`?",
        ),
        (
            "pool = \"users\"",
            "pool = \"elsewhere\"",
            "f:19:8: error: there is no pool `elsewhere`\n  remedy: pools are: web, users",
        ),
        (
            "pool = \"users\"",
            "",
            "f:17:1: error: `pool` is missing in [[route.prefix]]\n  remedy: add `pool = \"web\"`",
        ),
        (
            "pool = \"users\"",
            "pool = \"web\"",
            "f:7:1: error: pool `users` has no address for clients\n  remedy: add `listen = \"127.0.0.1:11211\"` to serve it over TCP, `vip = \"10.0.0.100\"` for the packet path, or a [[route]] that leads to it",
        ),
        (
            "prefix = \"user:\"",
            "prefix = \"\"",
            "f:18:10: error: a `prefix` of 0 bytes is empty or longer than any key\n  remedy: give 1 to 250 bytes, such as \"user:\"",
        ),
        (
            "name = \"users\"",
            "name = \"users\"\nmax_value = \"1KiB\"",
            "f:7:1: error: `max_value` in [[pool]] applies only to a pool with its own `listen`\n  remedy: write it in the [[route]] that leads to the pool, or add `listen = \"127.0.0.1:11211\"`",
        ),
        (
            "listen = \"127.0.0.1:11211\"",
            "",
            "f:12:1: error: `listen` is missing in [[route]]\n  remedy: add `listen = \"127.0.0.1:11211\"`",
        ),
        (
            "listen = \"127.0.0.1:11211\"",
            "listen = \"127.0.0.1:9311\"",
            "f:14:10: error: [admin] and route `front` both listen on 127.0.0.1:9311\n  remedy: give one of them another port",
        ),
        (
            "[[route.prefix]]",
            "[[route.prefix]]\nprefix = \"user:\"\npool = \"web\"\n[[route.prefix]]",
            "f:21:10: error: route `front` has the prefix `user:` twice\n  remedy: remove one of them",
        ),
    ] {
        assert_whole_problem(&ROUTED.replace(what, with), expected);
    }
}

#[test]
fn pools_to_fail_over_to_are_read_and_checked() {
    let to = destination("failover = [\"web\"]");
    assert_eq!((to.failover_ttl.unwrap().seconds, to.failover_on_miss), (60, false));
    let to = destination("failover = [\"web\"]\nfailover_ttl_s = 0\nfailover_on_miss = true");
    assert_eq!((to.failover, to.failover_ttl, to.failover_on_miss), (vec!["web".to_owned()], None, true));
    for (keys, expected) in [
        (
            "failover_ttl_s = 5",
            "f:19:18: error: `failover_ttl_s` without `failover` has no effect\n  remedy: add `failover = [\"spare\"]`, or remove `failover_ttl_s`",
        ),
        (
            "failover = [\"users\"]",
            "f:19:13: error: pool `users` is named twice for the same keys\n  remedy: name each pool once",
        ),
        (
            "failover = [\"web\", \"webb\"]",
            "f:19:20: error: there is no pool `webb`\n  remedy: did you mean `web`?",
        ),
    ] {
        assert_whole_problem(&with_prefix(keys), expected);
    }
}

#[test]
fn replicas_are_read_and_checked() {
    let to = destination("replicas = [\"web\"]");
    assert_eq!((to.replicas, to.require_all_copies), (vec!["web".to_owned()], false));
    assert!(destination("replicas = [\"web\"]\nrequire_all_copies = true").require_all_copies);
    assert_eq!(destination("replicas = [\"web\"]").reads, Reads::Nearest);
    assert_eq!(destination("replicas = [\"web\"]\nreads = \"fastest\"").reads, Reads::Fastest);
    let refilled = "replicas = [\"web\"]\nfailover_on_miss = true";
    assert!(destination(refilled).failover_on_miss);
    let text = with_prefix(refilled).replace("name = \"web\"", "name = \"web\"\nauto_eject = true");
    let expected = "f:20:13: error: pool `web` has `auto_eject = true`, and `failover_on_miss = true` leads to it\n  remedy: remove `auto_eject`: an ejected server returns with old values, and replicas already provide failover";
    assert_whole_problem(&text, expected);
    for (keys, expected) in [
        (
            "reads = \"fastest\"",
            "f:19:9: error: `reads` without `replicas` has no effect\n  remedy: add `replicas = [\"copy\"]`, or remove `reads`",
        ),
        (
            "require_all_copies = true",
            "f:19:22: error: `require_all_copies` without `replicas` has no effect\n  remedy: add `replicas = [\"copy\"]`, or remove `require_all_copies`",
        ),
        (
            "replicas = [\"web\"]\nfailover = [\"web\"]",
            "f:20:13: error: `failover` and `replicas` are mutually exclusive\n  remedy: remove one of them: replicas already provide failover",
        ),
    ] {
        assert_whole_problem(&with_prefix(keys), expected);
    }
}

/// Returns a route with further `keys` over the replicas `near` and `far`. Each is given as an address, or as a URL for service discovery.
fn replicated(near: &str, far: &str, keys: &str) -> String {
    let pool = |name: &str, place: &str| match place.contains("://") {
        true => format!("[[pool]]\nname = \"{name}\"\nservers = \"{place}\"\n"),
        false => format!("[[pool]]\nname = \"{name}\"\nserver = [{{ name = \"{place}\" }}]\n"),
    };
    let route = "[[route]]\nname = \"front\"\nlisten = \"127.0.0.1:11311\"\npool = \"near\"";
    format!("{route}\nreplicas = [\"far\"]\n{keys}\n{}{}", pool("near", near), pool("far", far))
}

#[test]
fn nodes_derive_the_same_deciding_order_from_different_names() {
    let order = |near, far, keys| {
        let mut config = good(&replicated(near, far, keys));
        config.memcached.routes.remove(0).default.deciding_order
    };
    for (first, second) in [
        ("10.0.0.1:11211", "10.0.0.2:11211"),
        ("a.example:11211", "B.example:11211"),
        ("localhost:1", "127.0.0.1:2"),
        ("dns://a.example", "dns://b.example"),
        ("10.0.0.1:11211", "srv://_memcached._tcp.example"),
    ] {
        assert_eq!(order(first, second, ""), ["near", "far"]);
        assert_eq!(order(second, first, ""), ["far", "near"]);
        for keys in ["deciding_order = [\"near\"]", "failover_on_miss = true", "reads = \"fastest\""] {
            assert_eq!(order(second, first, keys), ["near", "far"], "{keys}");
        }
    }
}

#[test]
fn a_wrong_or_ambiguous_deciding_order_is_reported() {
    let found = |keys| problems(&replicated("localhost:11211", "10.0.0.2:11211", keys)).concat();
    assert_eq!(found("deciding_order = [\"far\"]"), "");
    for (keys, expected) in [
        ("", "warning: a replica has a local address"),
        ("deciding_order = [\"other\"]", "error: pool `other` is not a replica"),
        ("deciding_order = [\"far\", \"far\"]", "error: `deciding_order` names pool `far` twice"),
        (
            "deciding_order = [\"far\"]\nreads = \"fastest\"",
            "error: `deciding_order` cannot be combined with",
        ),
    ] {
        assert!(found(keys).contains(expected), "{keys}: {}", found(keys));
    }
    assert!(problems(&with_prefix("deciding_order = [\"users\"]"))[0].contains("without `replicas`"));
}

#[test]
fn a_pool_to_warm_up_from_is_read_and_checked() {
    let warm = with_prefix("warm_from = \"web\"");
    assert_eq!(destination("warm_from = \"web\"").warm_from.as_deref(), Some("web"));
    assert!(parse(&warm.replace("name = \"users\"", "name = \"users\"\ncache = 0")).config.is_some());
    assert_whole_problem(
        &with_prefix("warm_from = \"web\"\nreplicas = [\"web\"]"),
        "f:19:13: error: `warm_from` cannot be combined with `replicas` or `failover`\n  remedy: warm up the pool first, then add the others",
    );
}

#[test]
fn a_pool_that_adds_no_server_to_a_route_is_warned_about() {
    let text = with_prefix("replicas = [\"web\"]");
    assert_eq!(parse(&text).problems, []);
    let text = text.replace("10.0.0.11:", "LocalHost:").replace("10.0.0.12:", "127.0.0.1:");
    let found = problems(&text);
    let expected = "f:19:13: warning: pool `web` has the same servers as `users`: it is not a separate replica\n  remedy: name a pool with other servers";
    assert_eq!(found, [expected]);
}

#[test]
fn a_pool_that_spreads_keys_differently_over_the_same_servers_is_not_warned_about() {
    let is_warned = |new: &str, old: &str| {
        let route = "[[route]]\nname = 'front'\nlisten = '127.0.0.1:11211'\npool = 'new'\nwarm_from = 'old'";
        let text = format!("{route}\n[[pool]]\nname = 'new'\n{new}\n[[pool]]\nname = 'old'\n{old}\n");
        let checked = parse(&text);
        assert!(checked.config.is_some(), "{:?}", checked.problems);
        !checked.problems.is_empty()
    };
    let forward = "server = [{ name = '10.0.0.1:11211' }, { name = '10.0.0.2:11211' }]";
    let backward = "server = [{ name = '10.0.0.2:11211' }, { name = '10.0.0.1:11211' }]";
    let modula = |servers| format!("distribution = 'modula'\n{servers}");
    assert!(is_warned(forward, backward));
    assert!(is_warned(&modula(forward), &modula(forward)));
    assert!(!is_warned(&modula(forward), &modula(backward)));
    assert!(!is_warned(forward, &format!("hash_skip = ['app:']\n{forward}")));
}

#[test]
fn a_shadow_is_read_and_checked() {
    assert_eq!(destination("shadow = \"web\"").shadow, Some(("web".to_owned(), 0.01)));
    assert_eq!(destination("shadow = \"web\"\nshadow_share = 0.5").shadow, Some(("web".to_owned(), 0.5)));
    for (keys, expected) in [
        (
            "shadow = \"web\"\nshadow_share = 1.5",
            "f:20:16: error: a `shadow_share` of 1.5 is greater than 1\n  remedy: give a share from 0 to 1, such as 0.01",
        ),
        (
            "shadow_share = 0.5",
            "f:19:16: error: `shadow_share` without `shadow` has no effect\n  remedy: add `shadow = \"test\"`, or remove `shadow_share`",
        ),
        ("shadow = \"wep\"", "f:19:10: error: there is no pool `wep`\n  remedy: did you mean `web`?"),
    ] {
        assert_whole_problem(&with_prefix(keys), expected);
    }
}

const MEMBER: &str = r#"
[node]
id = "2a"
rack = "row1/rack1"
data = "/var/lib/smartswitch"

[fabric]
listen = "0.0.0.0:6364"
address = "10.0.1.254:6364"
ca = "ca.crt"
certificate = "2a.crt"
key = "2a.key"

[[fabric.peer]]
id = "2"
address = "10.0.2.254:6364"

[[fabric.peer]]
id = "3"
address = "10.0.3.254:6364"

[directory]
founders = ["3", "2a", "2"]
"#;

#[test]
fn a_member_of_the_directory_is_read() {
    let config = good(MEMBER);
    let (node, directory) = (config.node, config.directory.unwrap());
    let fabric = directory.fabric.clone().unwrap();
    assert_eq!((node.id.get(), node.rack.as_str()), (0x2a, "row1/rack1"));
    assert_eq!(node.data(), Some("/var/lib/smartswitch".into()));
    assert_eq!((fabric.address.to_string().as_str(), fabric.place.peers.len()), ("10.0.1.254:6364", 2));
    let ids = |ids: Vec<naming::NodeId>| ids.iter().map(|id| id.get()).collect::<Vec<_>>();
    assert_eq!(directory.found(node.id).map(ids), Some(vec![2, 3, 0x2a]), "the same at all founders");
    assert_eq!(directory.found(naming::NodeId::new(9).unwrap()), None, "a node that is no founder waits");

    let without_founders = naming_directory_part::Config { founders: None, ..directory };
    assert_eq!(without_founders.found(node.id), None, "a node with peers waits to be added");
    let alone = naming_directory_part::Config { fabric: None, ..without_founders };
    assert_eq!(alone.found(node.id).map(ids), Some(vec![0x2a]));
    assert!(good(DEFAULT).directory.is_some_and(|directory| directory.fabric.is_none()));
    assert!(parse("[embedded]\n").config.unwrap().directory.is_none());
}

#[test]
fn how_the_directory_spreads_is_read() {
    let shards = |text: &str| good(&format!("[directory]\n{text}")).directory.unwrap().shards;
    let default = shards("");
    assert_eq!((default, default.replicas, default.rebalance), (Shards::default(), 3, true));
    let text = "split_names = 0\naccept_shards = false\nrebalance = false\nreplicas = 5\nreplace_after_s = 0\nforget_after_s = 0\n";
    let (replicas, replace_after) = (5, None);
    let expected = Shards {
        split_names: 0,
        accept: false,
        rebalance: false,
        replicas,
        replace_after,
        forget_after: None,
    };
    assert_eq!(shards(text), expected);
    assert_eq!(shards("forget_after_s = 60").forget_after, Some(std::time::Duration::from_secs(60)));
    assert_eq!(shards("replace_after_s = 60").replace_after, Some(std::time::Duration::from_secs(60)));
}

/// What is changed in the member, and the beginning of what is said.
#[test]
fn what_is_wrong_with_a_member_is_said() {
    for (original, replaced, expected) in [
        ("id = \"2a\"", "id = \"0\"", "f:3:6: error: `id` in [node]: `0` is not a valid node id"),
        ("/var/lib/smartswitch", "data", "f:5:8: error: `data` depends on where the node is started"),
        (
            "address = \"10.0.1.254:6364\"",
            "",
            "f:8:10: error: others cannot reach 0.0.0.0:6364\n  remedy: add `address",
        ),
        ("key = \"2a.key\"", "", "f:7:1: error: `key` is missing in [fabric]"),
        ("id = \"3\"\n", "id = \"2\"\n", "f:19:6: error: node 0000000000000002 is listed twice"),
        ("id = \"3\"\n", "id = \"2a\"\n", "f:19:6: error: node 000000000000002a is this node"),
        ("\"2\"]", "\"2\", \"7\"]", "f:23:12: warning: 4 founders tolerate no more failures than 3"),
        ("\"2\"]", "\"7\"]", "f:23:12: error: founder 0000000000000007 has no address"),
        ("\"2\"]", "\"3\"]", "f:23:24: error: node 0000000000000003 is listed twice"),
        ("\"2\"]", "\"2\"]\nreplicas = 4", "f:24:12: error: 4 replicas tolerate no more failures than 3"),
    ] {
        assert_problem(&MEMBER.replacen(original, replaced, 1), expected);
    }
    let fabric = "[fabric]\nlisten = \"10.0.0.1:1\"\nca = \"a\"\ncertificate = \"b\"\nkey = \"c\"\n";
    for (other, expected) in [
        ("[embedded]\n", "f:1:1: warning: [fabric] has no effect"),
        ("[directory]\n", "f:1:1: warning: without [[fabric.peer]] this node cannot find"),
    ] {
        let found = parse(&format!("{fabric}{other}")).problems;
        assert!(found.len() == 1 && found[0].to_string().starts_with(expected), "{found:?}");
    }
}
