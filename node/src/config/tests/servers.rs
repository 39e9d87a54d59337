//! Lists of servers, and Unix sockets.

use super::{assert_problem, problems};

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
            "`servers` and [[pool.server]] exclude one another",
        ),
        (tcp, &format!("dns = \"127.0.0.1:53\"\n{SERVER}"), "`dns` without `servers` means nothing"),
        (tcp, "server = [{ name = \"a\", address = \"unix:a\" }]", "`unix:a` is no address of a server"),
        (tcp, &format!("socket_mode = \"0660\"\n{SERVER}"), "`socket_mode` is for a Unix socket"),
        ("unix:web.sock", SERVER, "a Unix socket needs a path that begins with `/`"),
        (unix, &format!("socket_mode = \"0990\"\n{SERVER}"), "`0990` are no permissions of a file"),
        (
            unix,
            &format!("clients = [\"10.0.0.0/24\"]\n{SERVER}"),
            "`clients` means nothing for a Unix socket",
        ),
        (
            unix,
            &format!("client_requests_per_s = 9\n{SERVER}"),
            "`client_requests_per_s` means nothing for a",
        ),
        (
            unix,
            &format!("{SERVER}\n{}", pool(unix, SERVER).replace("web\"", "b\"")),
            "both listen on unix:/run/web.sock",
        ),
    ] {
        assert_problem(&pool(listen, more), expected);
    }
}
