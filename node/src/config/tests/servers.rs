//! Lists of servers, their reloads, and Unix sockets.

use super::{RACK, assert_problem, good, problems};

/// A pool with `listen` and `more`.
fn pool(listen: &str, more: &str) -> String {
    format!("[[pool]]\nname = \"web\"\nlisten = \"{listen}\"\n{more}\n")
}

const SERVER: &str = "server = [{ name = \"10.0.0.11:11211\" }]";

#[test]
fn servers_are_named_or_in_a_list_or_at_a_socket() {
    let tcp = "127.0.0.1:11211";
    for more in [
        "servers = \"dns://memcached.prod.svc:11211\"",
        "servers = \"srv://_memcached._tcp.example\"\ndns = \"127.0.0.1:8600\"",
        "servers = \"elasticache://my.cfg.use1.cache.example:11211\"",
        "server = [{ name = \"unix:/run/memcached.sock\" }, { name = \"/run/b:1\", address = \"unix:/run/b\" }]",
    ] {
        assert_eq!(problems(&pool(tcp, more)), [""; 0], "{more}");
    }
    assert_eq!(problems(&pool("unix:/run/web.sock", &format!("socket_mode = \"0600\"\n{SERVER}"))), [""; 0]);
}

#[test]
fn what_is_wrong_with_a_list_or_a_socket_is_said() {
    let (tcp, unix) = ("127.0.0.1:11211", "unix:/run/web.sock");
    for (listen, more, expected) in [
        (tcp, "servers = \"memcached:11211\"", "`memcached:11211` does not begin with `dns://`"),
        (
            tcp,
            &format!("servers = \"dns://a\"\n{SERVER}"),
            "`servers` and [[pool.server]] are mutually exclusive",
        ),
        (tcp, &format!("dns = \"127.0.0.1:53\"\n{SERVER}"), "`dns` without `servers` has no effect"),
        (tcp, "server = [{ name = \"a\", address = \"unix:a\" }]", "`unix:a` is not a valid server address"),
        (tcp, &format!("socket_mode = \"0660\"\n{SERVER}"), "`socket_mode` is for a Unix socket"),
        ("unix:web.sock", SERVER, "a Unix socket needs a path that begins with `/`"),
        (unix, &format!("socket_mode = \"0990\"\n{SERVER}"), "`0990` is not a valid file mode"),
        (unix, &format!("clients = [\"10.0.0.0/24\"]\n{SERVER}"), "`clients` has no effect on a Unix socket"),
        (unix, &format!("client_requests_per_s = 9\n{SERVER}"), "`client_requests_per_s` has no effect on a"),
        (
            unix,
            &format!("{SERVER}\n{}", pool(unix, SERVER).replace("web\"", "b\"")),
            "both listen on unix:/run/web.sock",
        ),
    ] {
        assert_problem(&pool(listen, more), expected);
    }
}

#[test]
fn a_reload_changes_only_the_servers_of_a_pool_with_a_vip() {
    let running = good(RACK).memcached;
    // The ports swap their indexes, which the running switch does not follow.
    let swapped =
        RACK.replace("name = \"sw2\"", "name = \"sw3\"").replace("name = \"sw1\"", "name = \"sw2\"");
    let new = good(&swapped.replace("weight = 3", "weight = 5").replace("{}", "[]")).memcached;
    assert!(running.reloads("pool.web.server.mc2.weight", &new));
    assert!(!running.reloads("pool.web.hash_tag", &new));
    assert!(!running.reloads("pool.web.server_password_file", &new));
    let mut expected = running.pools.clone();
    expected[0].servers[1].weight = 5;
    assert_eq!(running.reloaded(new).pools, expected);
}

#[test]
fn servers_wait_for_the_restart_that_their_port_or_vip_needs() {
    let running = good(RACK).memcached;
    for (old, new) in [("sw2", "sw3"), ("10.0.0.100", "10.0.0.101")] {
        let new = good(&RACK.replace("weight = 3", "weight = 5").replace(old, new)).memcached;
        assert!(!running.reloads("pool.web.server.mc2.weight", &new));
        assert_eq!(running.reloaded(new).pools, running.pools);
    }
}

#[test]
fn each_section_refuses_a_mistyped_address() {
    let origin = |keys: &str| format!("[content]\n[[origin]]\nname = 'web'\n{keys}");
    let tcp = "127.0.0.1:11211";
    for section in [
        pool(tcp, "server = [{ name = 'a', address = 'HOST:7000' }]"),
        pool(tcp, "server = [{ name = 'HOST:7000' }]"),
        pool(tcp, "servers = 'elasticache://HOST:7000'"),
        "[content]\n[hdfs]\ncluster = 'a'\nnamenodes = ['HOST:7000']".to_owned(),
        "[kafka]\nbrokers = ['k1:9092', 'HOST:7000']".to_owned(),
        "[kafka]\nbrokers = ['k1:9092']\nadvertised = 'HOST:7000'".to_owned(),
        "[kafka]\nbrokers = ['k1:9092']\nschema_registry = 'http://HOST:7000'".to_owned(),
        origin("url = 'http://robot:10@HOST:7000/'"),
        origin("url = 'http://a/'\nproxy = 'http://HOST:7000'"),
        "[embedded]\n[telemetry]\notlp = 'http://HOST:7000'".to_owned(),
    ] {
        for host in ["10.0.0.11", "server_1.example"] {
            assert_eq!(problems(&section.replace("HOST", host)), [""; 0], "{section}");
        }
        for host in ["10.0.11", "10.0.1.256", "010.0.0.11", "0x7f", "167772171", "cache 1", "fd00::1"] {
            assert_ne!(problems(&section.replace("HOST", host)), [""; 0], "{host} in {section}");
        }
    }
}
