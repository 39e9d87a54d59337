//! Files of twemproxy and what becomes of them.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

const ALPHA: &str = r#"
alpha:
  listen: 127.0.0.1:22121
  hash: fnv1a_64
  hash_tag: "{}"
  distribution: ketama
  timeout: 400
  auto_eject_hosts: true
  server_retry_timeout: 2000
  server_failure_limit: 1
  servers:
   - 127.0.0.1:11212:1
   - 10.0.0.2:11211:3 second
"#;

#[test]
fn a_pool_becomes_a_pool() {
    let imported = convert(ALPHA).unwrap();
    assert_eq!(imported.notes, Vec::<String>::new());
    let expected = r#"# Converted from a configuration of twemproxy.

[[pool]]
name = "alpha"
listen = "127.0.0.1:22121"
clients = ["127.0.0.0/8", "::1/128"]
distribution = "ketama"
hash = "fnv1a_64"
hash_tag = "{}"
connect_timeout_ms = 400
reply_timeout_ms = 400
auto_eject = true
probe_interval_ms = 2000
probe_failures = 1
  [[pool.server]]
  name = "second"
  address = "10.0.0.2:11211"
  weight = 3
  [[pool.server]]
  name = "127.0.0.1:11212"
  address = "127.0.0.1:11212"
  weight = 1
"#;
    assert_eq!(imported.toml, expected);
}

#[test]
fn what_is_not_the_same_is_noted() {
    let yaml = "beta:\n  listen: 0.0.0.0:11211\n  servers:\n    - mc1.example:11211:1\n";
    let imported = convert(yaml).unwrap();
    assert_eq!(imported.notes.len(), 2, "{:?}", imported.notes);
    assert!(imported.notes[0].starts_with("pool `beta`: twemproxy serves everybody"));
    assert!(imported.toml.contains("clients = [\"0.0.0.0/0\", \"::/0\"]\n"), "{}", imported.toml);
}

/// Without `auto_eject_hosts`, twemproxy uses a server again as soon as it is back.
#[test]
fn only_a_pool_that_ejects_waits_for_the_retry_timeout() {
    let kept = convert(&ALPHA.replace("auto_eject_hosts: true", "auto_eject_hosts: false")).unwrap().toml;
    assert!(kept.contains("auto_eject = false\n") && !kept.contains("probe_"), "{kept}");
    let ejected = convert(&ALPHA.replace("  server_retry_timeout: 2000\n", "")).unwrap().toml;
    assert!(ejected.contains("probe_interval_ms = 30000\n"), "{ejected}");
}

#[test]
fn a_pool_that_a_node_cannot_serve_is_left_out() {
    for (from, to, reason) in [
        ("timeout: 400", "redis: true", "Redis"),
        ("hash: fnv1a_64", "hash: sha", "`hash: sha` is not known"),
        ("127.0.0.1:22121", "127.0.0.1:22122", "both listen on 127.0.0.1:22122"),
        ("hash_tag: \"{}\"", "hash_tag: \"{\"", "not a pair of characters"),
    ] {
        let second = ALPHA.replace("alpha", "beta").replace(from, to);
        let first = ALPHA.replace("22121", "22122");
        let imported = convert(&format!("{first}{second}")).unwrap();
        let kept = convert(&first).unwrap().toml;
        assert!(imported.toml.starts_with(&format!("{kept}\n# pool `beta` is left out: ")), "{to}");
        assert!(!imported.toml.contains("name = \"beta\""), "{}", imported.toml);
        assert_eq!(imported.notes.len(), 1, "{to}");
        assert!(imported.notes[0].contains(reason), "{to}: {:?}", imported.notes);
    }
}

#[test]
fn a_file_without_a_pool_that_a_node_can_serve_is_refused() {
    let with = |from: &str, to: &str| convert(&ALPHA.replace(from, to)).unwrap_err().to_string();
    for (from, to, message) in [
        ("distribution: ketama", "distribution: random", "choose `ketama`"),
        ("distribution: ketama", "distribution: best", "`distribution: best` is not known"),
        ("hash: fnv1a_64", "hash: sha", "`hash: sha` is not known"),
        ("timeout: 400", "redis: true", "Redis"),
        ("timeout: 400", "timeout: 4e2", "`timeout: 4e2` is not a whole number"),
        ("auto_eject_hosts: true", "auto_eject_hosts: 1", "neither `true` nor `false`"),
        ("127.0.0.1:22121", "no such host:22121", "this machine does not know `no such host`"),
        ("listen: 127.0.0.1:22121", "backlog: 512", "it has no `listen`"),
        ("127.0.0.1:22121", "nowhere", "not an address and port"),
        ("127.0.0.1:11212:1", "127.0.0.1:11212", "give `host:port:weight`"),
    ] {
        let error = with(from, to);
        assert!(error.contains(message), "{to}: {error}");
    }
    assert_eq!(convert("{}"), Err(ConvertError::Empty));
    assert!(convert("alpha: [").is_err());
}

#[test]
fn keys_without_a_meaning_here_are_accepted() {
    let keys = "timeout: 400\n  reuseport: true\n  reuse_port: true\n  tcpkeepalive: true\n  preconnect: true\n  \
                backlog: 512\n  redis: false\n  redis_db: 0";
    assert_eq!(convert(&ALPHA.replace("timeout: 400", keys)), convert(ALPHA));
}

#[test]
fn unknown_keys_and_limits_are_noted() {
    for (key, note) in [
        ("read_prefer: slave", "`read_prefer` is not a twemproxy key, and is ignored"),
        ("client_connections: 100", "`client_connections: 100` has no effect in twemproxy"),
        ("server_connections: 100", "`server_connections: 100` exceeds the node's maximum of 64"),
    ] {
        let imported = convert(&ALPHA.replace("timeout: 400", &format!("timeout: 400\n  {key}"))).unwrap();
        assert_eq!(imported.notes.len(), 1, "{key}: {:?}", imported.notes);
        assert!(imported.notes[0].contains(note), "{key}: {:?}", imported.notes);
        assert!(!imported.toml.contains("max_connections ="), "{}", imported.toml);
    }
}

#[test]
fn text_and_numbers_may_be_written_in_all_ways() {
    let quoted = ALPHA.replace("400", "\"0400\"").replace("true", "'true'").replace("2000", "2000\t# ms");
    let commented = format!("# pools\n{}\n# end\n", quoted.replace("alpha:", "alpha:  # the first"));
    let windows = format!("\u{feff}{}", commented.replace('\n', "\r\n"));
    for yaml in [quoted, commented, windows] {
        assert_eq!(convert(&yaml), convert(ALPHA), "{yaml}");
    }
    let anchored = ALPHA.replace("alpha:", "alpha: &alpha").replace("hash: fnv1a_64", "hash: &hash fnv1a_64");
    let second = "beta:\n  <<: *alpha\n  listen: 127.0.0.1:22122\n  hash: *hash\n";
    let expected = convert(&format!("{ALPHA}{}", ALPHA.replace("alpha", "beta").replace("22121", "22122")));
    assert_eq!(convert(&format!("{anchored}{second}")), expected);
}

#[test]
fn listeners_are_where_they_were() {
    for (from, to) in [
        ("localhost:22121", "127.0.0.1:22121"),
        ("\":22121\"", "0.0.0.0:22121"),
        ("::1:22121", "[::1]:22121"),
        ("\"[::1]:22121\"", "[::1]:22121"),
    ] {
        let imported = convert(&ALPHA.replace("127.0.0.1:22121", from)).unwrap();
        assert!(imported.toml.contains(&format!("\nlisten = \"{to}\"\n")), "{from}: {}", imported.toml);
    }
}

#[test]
fn servers_stand_in_the_order_of_twemproxy() {
    let yaml = "beta:\n  listen: 127.0.0.1:1\n  distribution: modula\n  servers:\n    - mc10.example:11212:1\n    \
                - mc9.example:11212:1\n    - mc10.example:11211:1\n    - mc1.example:11211:1 z\n";
    let toml = convert(yaml).unwrap().toml;
    let names: Vec<&str> = toml.lines().filter_map(|line| line.strip_prefix("  name = ")).collect();
    let expected = ["\"z\"", "\"mc10.example:11211\"", "\"mc9.example:11212\"", "\"mc10.example:11212\""];
    assert_eq!(names, expected);
}

#[test]
fn a_long_file_is_read() {
    let servers: String =
        (0..2_000).map(|n| format!("    - 10.{}.{}.{}:11211:1\n", n >> 8, n & 255, 1)).collect();
    let yaml = format!("big:\n  listen: 127.0.0.1:1\n  servers:\n{servers}");
    assert_eq!(convert(&yaml).unwrap().toml.matches("[[pool.server]]").count(), 2_000);
}

#[test]
fn unix_sockets_stay_where_they_are() {
    let yaml = ALPHA
        .replace("127.0.0.1:22121", "/run/web.sock 0666")
        .replace("127.0.0.1:11212:1", "/run/mc.sock:1")
        .replace("10.0.0.2:11211:3", "/run/second.sock:3");
    let (pools, mut imported) = (file::read(&yaml).unwrap(), Imported::default());
    Writer { name: "alpha", imported: &mut imported }.pool(&pools["alpha"]).unwrap();
    let listener = "listen = \"unix:/run/web.sock\"\nsocket_mode = \"0666\"\ndistribution = ";
    assert!(imported.toml.contains(listener), "{}", imported.toml);
    for (name, address) in [("/run/mc.sock:", "unix:/run/mc.sock"), ("second", "unix:/run/second.sock")] {
        let server = format!("  name = \"{name}\"\n  address = \"{address}\"\n");
        assert!(imported.toml.contains(&server), "{}", imported.toml);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn every_file_is_refused_or_becomes_a_valid_configuration(
        pools in vec(("[a-c /é]{1,3}", "(1[.]1[.]1[.]1|localhost|::1|/a|[:]{0,2}):?[0-9]{0,6}( 0?66)?", "[0-9]{0,12}"), 1..4),
        servers in vec("(1[.]1[.]1[.]1|mc1|::1|/a)(:[0-9]{1,6}){1,2}( ?[a-b:/é]{0,3}(:11211)?)?", 0..4),
        tail in "[-a:{}#&* \\n]{0,8}",
    ) {
        let mut yaml = String::new();
        for (name, listen, number) in pools {
            yaml += &format!("{name}:\n  listen: \"{listen}\"\n  timeout: {number}\n  server_connections: \"{number}\"\n  servers:\n");
            servers.iter().for_each(|server| yaml += &format!("    - \"{server}\"\n"));
        }
        if let Ok(imported) = convert(&(yaml + &tail)) {
            prop_assert_eq!(first_error(&imported.toml), None);
        }
    }
}
