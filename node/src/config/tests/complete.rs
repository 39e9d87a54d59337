//! Reading finds all problems of a file in one go, and no others.

use super::{File, ROUTED, check, check_text, problems};

const NO_ROUTED_POOL: &str = "there is no pool `usres`\n  remedy: did you mean `users`?";

#[test]
fn an_unknown_pool_in_a_route_is_found_beside_other_errors() {
    for (what, with) in [
        ("", ""),
        ("[[pool]]\nname = \"web\"", "[[pool]]\nname = \"web\"\ncolour = 1"),
        ("[[pool]]\nname = \"web\"", "[[pool]]\nname = web"),
        ("listen = \"127.0.0.1:11211\"", "listen = \"nowhere\""),
        ("prefix = \"user:\"", "prefix = \"\""),
    ] {
        let text = ROUTED.replace("pool = \"users\"", "pool = \"usres\"").replacen(what, with, 1);
        let found = problems(&text);
        assert!(found.iter().any(|problem| problem.ends_with(NO_ROUTED_POOL)), "{with}: {found:#?}");
    }
    for key in
        ["replicas = [\"usres\"]", "failover = [\"usres\"]", "warm_from = \"usres\"", "shadow = \"usres\""]
    {
        let found = problems(&ROUTED.replace("pool = \"users\"", key));
        assert_eq!(found.len(), 2, "{key}: {found:#?}");
        assert!(found.iter().any(|problem| problem.contains("`pool` is missing")), "{found:#?}");
        assert!(found.iter().any(|problem| problem.ends_with(NO_ROUTED_POOL)), "{found:#?}");
    }
}

#[test]
fn a_pool_with_errors_is_still_a_pool() {
    for (what, with) in [
        ("name = \"users\"", "name = \"users\"\nport = 0"),
        ("name = \"users\"", "name = users"),
        ("name = \"users\"", "nmae = \"users\""),
        ("[[pool.server]]\nname = \"10.0.0.12:11211\"\n", ""),
    ] {
        let found = problems(&ROUTED.replace(what, with));
        assert_eq!(found.len(), 1, "{with}: {found:#?}");
        assert!(!found[0].contains("there is no pool"), "{with}: {found:#?}");
    }
    let found = problems(
        "[pool]\nname = \"web\"\n[[route]]\nname = \"r\"\nlisten = \"127.0.0.1:1\"\npool = \"web\"\n",
    );
    assert_eq!(found.len(), 1, "{found:#?}");
}

#[test]
fn a_route_without_any_pool_is_told_to_add_it() {
    let found = problems("[[route]]\nname = \"front\"\nlisten = \"127.0.0.1:1\"\npool = \"web\"\n");
    assert!(
        found[1].ends_with("there is no pool `web`\n  remedy: add [[pool]] with `name = \"web\"`"),
        "{found:#?}"
    );
}

#[test]
fn files_are_checked_if_they_are_to_be_used() {
    let text = r#"
[embedded]
password_file = "/nonexistent/users"
[embedded.tls]
certificate = "/nonexistent/crt"
key = "/"
client_ca = "/nonexistent/client-ca"

[[pool]]
name = "web"
listen = "127.0.0.1:11212"
[pool.server_tls]
ca = "/nonexistent/ca"
certificate = "/dev/null"
key = "/nonexistent/key"
[[pool.server]]
name = "10.0.0.11:11211"
[[pool.server]]
name = "10.0.0.11:11211"

[directory]
[fabric]
listen = "127.0.0.1:6364"
ca = "/nonexistent/fabric-ca"
certificate = "/dev/null"
key = "/dev/null"
"#;
    let file = File::new("f", text);
    let read = |on_machine: bool| {
        let problems = if on_machine { check(&file) } else { check_text(&file) };
        problems.iter().map(|problem| format!("{}: {}", problem.line, problem.message)).collect::<Vec<_>>()
    };
    let without = read(false);
    assert!(without.iter().all(|problem| !problem.contains("cannot read")), "{without:#?}");
    let found = read(true);
    let files: Vec<&str> =
        found.iter().filter(|problem| problem.contains("cannot read")).map(String::as_str).collect();
    assert_eq!(
        files,
        [
            "3: cannot read /nonexistent/users, the `password_file` in [embedded]: No such file or directory (os error 2)",
            "5: cannot read /nonexistent/crt, the `certificate` in [embedded.tls]: No such file or directory (os error 2)",
            "6: cannot read /, the `key` in [embedded.tls]: is a directory",
            "7: cannot read /nonexistent/client-ca, the `client_ca` in [embedded.tls]: No such file or directory (os error 2)",
            "13: cannot read /nonexistent/ca, the `ca` in [pool.server_tls]: No such file or directory (os error 2)",
            "15: cannot read /nonexistent/key, the `key` in [pool.server_tls]: No such file or directory (os error 2)",
            "24: cannot read /nonexistent/fabric-ca, the `ca` in [fabric]: No such file or directory (os error 2)",
        ]
    );
    assert_eq!(found.len(), without.len() + files.len(), "sections are compared nonetheless: {found:#?}");
    assert!(found.iter().any(|problem| problem.contains("two servers of pool `web`")), "{found:#?}");
}

#[test]
fn an_empty_list_of_clients_is_warned_about() {
    let found = problems("[embedded]\nclients = []\n");
    assert_eq!(
        found,
        [
            "f:2:11: warning: `clients = []` allows no client to connect\n  remedy: name the networks that may connect, such as \"10.0.0.0/24\""
        ]
    );
}

#[test]
fn folders_are_tried() {
    let text = r#"node.data = "/dev/null/data"
directory = {}
content = { disk = "/dev/null/chunks", capacity = "1G" }
pool = [{ name = "web", listen = "unix:/nonexistent/web.sock", server = [{ name = "10.0.0.1:1" }] }]"#;
    let found = check(&File::new("f", text));
    assert!(found.iter().all(|problem| problem.message.starts_with("cannot write to")), "{found:#?}");
    assert_eq!(found.iter().map(|problem| problem.line).collect::<Vec<_>>(), [1, 3, 4]);
}
