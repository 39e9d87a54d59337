//! Keys stay where they are when a pool takes the place of twemproxy, or of clients that spread keys themselves.
//!
//! The client library or twemproxy stores keys on several servers. Then a node has to find each of them there.

use std::fmt::Write as _;
use std::net::SocketAddrV4;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;

use cluster_tests::loopback::{Service, free_address, tied};
use cluster_tests::memcached::TcpClient;
use cluster_tests::rack::{Process, find_program, run, smartswitch_binary};
use cluster_tests::scratch::Scratch;
use cluster_tests::wait::DEADLINE;

use crate::clients::{GO, JAVA, Language, PERL, PHP, PYTHON, RUBY};

/// Keys that are stored with each setting.
const KEYS: usize = 200;
const WEIGHTS: [u32; 4] = [1, 2, 1, 4];

/// A setting of a client, and the pool that puts keys on the same servers.
struct Setting {
    /// The client's `MEMCACHED_PLACEMENT`.
    placement: &'static str,
    /// Keys of `[[pool]]`.
    pool: &'static str,
    /// What the client puts before each key.
    prefix: &'static str,
    /// Whether the client knows weights.
    weighted: bool,
}

const fn setting(placement: &'static str, pool: &'static str) -> Setting {
    Setting { placement, pool, prefix: "", weighted: false }
}

const fn weighted(placement: &'static str, pool: &'static str) -> Setting {
    Setting { placement, pool, prefix: "", weighted: true }
}

#[test]
fn php_memcached() {
    let prefix = "distribution = 'ketama_libmemcached'\nhash = 'md5'\nhash_skip = ['app:']";
    let settings = [
        setting("memcached default", "distribution = 'modula'\nhash = 'one_at_a_time'"),
        setting("memcached crc", "distribution = 'modula'\nhash = 'crc32'"),
        setting(
            "memcached consistent",
            "distribution = 'ketama_libmemcached_unweighted'\nhash = 'one_at_a_time'",
        ),
        weighted("memcached compatible", "distribution = 'ketama_libmemcached'\nhash = 'md5'"),
        Setting { placement: "memcached prefix", pool: prefix, prefix: "app:", weighted: true },
    ];
    finds_keys_of(&PHP, "php/placement.php", &settings);
}

#[test]
fn php_memcache() {
    let settings = [
        weighted("memcache standard crc32", "distribution = 'modula_php'\nhash = 'crc32a'"),
        weighted("memcache standard fnv", "distribution = 'modula_php'\nhash = 'fnv1a_32'"),
        weighted("memcache consistent crc32", "distribution = 'ketama_php'\nhash = 'crc32a'"),
        weighted("memcache consistent fnv", "distribution = 'ketama_php'\nhash = 'fnv1a_32'"),
    ];
    finds_keys_of(&PHP, "php/placement.php", &settings);
}

#[test]
fn python() {
    let prefix = "distribution = 'rendezvous_pymemcache'\nhash_skip = ['app:']";
    let settings = [
        setting("pymemcache", "distribution = 'rendezvous_pymemcache'"),
        Setting { placement: "pymemcache prefix", pool: prefix, prefix: "app:", weighted: false },
        weighted("python-memcached", "distribution = 'modula_php'\nhash = 'crc32a'"),
        setting("pylibmc", "distribution = 'modula'\nhash = 'one_at_a_time'"),
        setting("pylibmc ketama", "distribution = 'ketama_libmemcached_unweighted'\nhash = 'one_at_a_time'"),
        setting("pylibmc ketama_weighted", "distribution = 'ketama_libmemcached'\nhash = 'md5'"),
    ];
    finds_keys_of(&PYTHON, "python/placement.py", &settings);
}

#[test]
fn dalli() {
    let settings = [weighted("", "distribution = 'ketama_dalli'\nhash = 'crc32a'")];
    finds_keys_of(&RUBY, "ruby/placement.rb", &settings);
}

#[test]
fn cache_memcached() {
    finds_keys_of(&PERL, "perl/placement.pl", &[weighted("", "distribution = 'modula'\nhash = 'crc32'")]);
}

#[test]
fn gomemcache() {
    finds_keys_of(&GO, "go/placement.go", &[setting("", "distribution = 'modula'\nhash = 'crc32a'")]);
}

#[test]
fn spymemcached() {
    let settings = [
        setting("default", "distribution = 'modula'\nhash = 'java'"),
        setting("ketama", "distribution = 'ketama_java'\nhash = 'md5'"),
    ];
    finds_keys_of(&JAVA, "java/Placement.java", &settings);
}

/// Lets the client store keys with each setting, and fetches them through a pool for each.
fn finds_keys_of(language: &Language, script: &str, settings: &[Setting]) {
    let scratch = Scratch::new(&format!("placement-{}", settings[0].placement.replace(' ', "-"))).unwrap();
    let servers: Vec<Service> =
        (0..4).map(|number| Service::memcached(&format!("mc{number}"), scratch.path()).unwrap()).collect();
    let mut config = format!("[admin]\nlisten = '{}'\n", free_address().unwrap());
    let mut pools = Vec::new();
    for (number, setting) in settings.iter().enumerate() {
        let keys: Vec<String> = (0..KEYS).map(|key| format!("setting{number}/key:{key}")).collect();
        let weights = if setting.weighted { WEIGHTS } else { [1; 4] };
        let weighted = servers.iter().zip(weights);
        let addresses: Vec<String> =
            weighted.map(|(server, weight)| format!("{}:{weight}", server.address())).collect();
        let file = scratch.path().join("keys.txt");
        std::fs::write(&file, keys.join("\n") + "\n").unwrap();
        let variables = [
            ("MEMCACHED_PLACEMENT", setting.placement),
            ("MEMCACHED_SERVERS", &addresses.join(" ")),
            ("MEMCACHED_KEYS", file.to_str().unwrap()),
        ];
        language.run(script, &variables, scratch.path());
        let listen = free_address().unwrap();
        write!(config, "[[pool]]\nname = 'pool{number}'\nlisten = '{listen}'\n{}\n", setting.pool).unwrap();
        // On a busy machine a server may answer late. A timeout or an ejection would look like a wrongly placed key.
        config += "auto_eject = false\nconnect_timeout_ms = 30000\nreply_timeout_ms = 30000\n";
        for (server, weight) in servers.iter().zip(weights) {
            write!(config, "[[pool.server]]\nname = '{}'\nweight = {weight}\n", server.address()).unwrap();
        }
        pools.push((listen, keys.iter().map(|key| format!("{}{key}", setting.prefix)).collect::<Vec<_>>()));
    }
    for server in &servers {
        assert!(server.stat("curr_items").unwrap() > Some(0), "{} has no keys", server.address());
    }
    let _node = Service::node("node", scratch.path(), pools[0].0, &config).unwrap();
    for (setting, (listen, keys)) in settings.iter().zip(&pools) {
        let missing = missing(*listen, keys);
        assert!(missing.is_empty(), "{}: {} of {KEYS} keys are not found", setting.placement, missing.len());
    }
}

/// The keys that are not found at an address.
fn missing(address: SocketAddrV4, keys: &[String]) -> Vec<&String> {
    let mut client = TcpClient::connect(address).unwrap();
    let mut get = |key: &&String| {
        let request = format!("get {key}\r\n");
        let is_whole = |reply: &[u8]| reply.ends_with(b"END\r\n") || reply.starts_with(b"SERVER_ERROR ");
        !client.ask(request.as_bytes(), is_whole).unwrap().starts_with(b"VALUE ")
    };
    keys.iter().filter(|key| get(key)).collect()
}

/// twemproxy's pools, with servers of all forms, and the node that `smartswitch import` makes of them.
mod twemproxy {
    use super::*;

    const HASHES: [&str; 12] = [
        "one_at_a_time",
        "md5",
        "crc16",
        "crc32",
        "crc32a",
        "fnv1_64",
        "fnv1a_64",
        "fnv1_32",
        "fnv1a_32",
        "hsieh",
        "murmur",
        "jenkins",
    ];

    #[test]
    fn twemproxy() {
        let scratch = Scratch::new("placement-twemproxy").unwrap();
        // Another address of the loopback interface for each process, with memcached's own port.
        let default_port = format!("127.77.{}.1:11211", std::process::id() % 250);
        let mut servers = Vec::new();
        let mut start = |more: &[&str]| {
            servers.push(
                Service::memcached_with(&format!("mc{}", servers.len()), scratch.path(), more).unwrap(),
            );
            servers.last().unwrap().address()
        };
        let lines = [
            format!("{}:1", start(&[])),
            format!("{}:2 cache10", start(&[])),
            format!("{}:1 cache9:11211", start(&[])),
            format!("localhost:{}:1", start(&[]).port()),
            {
                start(&["-l", &default_port]);
                format!("{default_port}:1")
            },
        ];
        let sockets = ["one.sock", "two.sock"].map(|name| scratch.path().join(name));
        let _others = sockets.each_ref().map(|socket| memcached_at(socket, scratch.path()));
        let [one, two] = sockets.each_ref().map(|socket| socket.display());
        let lines = lines.into_iter().chain([format!("{one}:1"), format!("{two}:1 two")]);
        let lines: Vec<String> = lines.collect();
        let (mut yaml, mut pools) = (String::new(), Vec::new());
        for distribution in ["ketama", "modula"] {
            for hash in HASHES {
                let (listen, name) = (free_address().unwrap(), format!("{distribution}-{hash}"));
                write!(yaml, "{name}:\n  listen: {listen}\n  hash: {hash}\n  distribution: {distribution}\n")
                    .unwrap();
                write!(yaml, "  timeout: 30000\n  servers:\n   - {}\n", lines.join("\n   - ")).unwrap();
                pools.push((listen, (0..KEYS).map(|key| format!("{name}/{key}")).collect::<Vec<_>>()));
            }
        }
        let file = scratch.path().join("nutcracker.yml");
        std::fs::write(&file, yaml).unwrap();
        store_through_twemproxy(&file, &pools, scratch.path());

        let admin = format!("[admin]\nlisten = '{}'\n", free_address().unwrap());
        let _node = Service::node("node", scratch.path(), pools[0].0, &(admin + &import(&file))).unwrap();
        for (listen, keys) in &pools {
            let missing = missing(*listen, keys);
            assert!(
                missing.is_empty(),
                "{} of {KEYS} keys are not found, such as {}",
                missing.len(),
                missing[0]
            );
        }
    }

    /// A memcached at a Unix socket.
    fn memcached_at(socket: &Path, directory: &Path) -> Process {
        let arguments = ["-u", "root", "-t", "1", "-s"].map(str::to_owned);
        let mut command = tied(&find_program("memcached").unwrap(), &arguments).unwrap();
        let name = socket.file_name().unwrap().to_str().unwrap();
        let mut process = Process::start(name, directory, command.arg(socket)).unwrap();
        process.wait_ready("a connection", DEADLINE, |_| UnixStream::connect(socket).is_ok()).unwrap();
        process
    }

    fn store_through_twemproxy(file: &Path, pools: &[(SocketAddrV4, Vec<String>)], directory: &Path) {
        let statistics = free_address().unwrap().port().to_string();
        let arguments = ["-c", file.to_str().unwrap(), "-a", "127.0.0.1", "-s", &statistics];
        let program = find_program("nutcracker").unwrap();
        let _twemproxy = Service::start("twemproxy", directory, pools[0].0, &program, &arguments).unwrap();
        for (listen, keys) in pools {
            let mut client = TcpClient::connect(*listen).unwrap();
            for key in keys {
                let reply = client.ask_text(&format!("set {key} 0 0 1\r\nx\r\n"), "\r\n").unwrap();
                assert_eq!(reply, "STORED\r\n", "{key}");
            }
        }
    }

    fn import(file: &Path) -> String {
        run(Command::new(smartswitch_binary().unwrap()).arg("import").arg(file), "").unwrap()
    }
}
