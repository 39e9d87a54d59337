//! An input just past each limit in docs/limits.md is refused, in little memory and time.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::SocketAddr;

use cluster_tests::loopback::free_address;
use serde_json::json;

use crate::MIB;
use crate::client::{Shell, get};
use crate::nodes::listener;
use crate::origin::{Origin, Reply};
use crate::support::{Node, SMARTSWITCH, connect, peak_resident_bytes};

const KIB: usize = 1 << 10;
/// Ends a command that takes more than 1 GiB or a minute.
const CAPS: &str = "prlimit --data=1073741824 timeout 60";
/// Maximum growth of the node's memory through all inputs.
const MAX_GROWTH_BYTES: u64 = 64 << 20;
const KAFKA: &str = "[kafka]\nbrokers = ['127.0.0.1:1']\n";

type Test = fn(&Setup);

/// The rows of the table, each with its test.
const INPUTS: [(&str, Test); 20] = [
    ("configuration", |setup| setup.assert_check_fails(&"\n".repeat(4 * MIB + 1), "at most 4MiB")),
    ("certificate, key, token or password file", named_files),
    ("module of a view", |setup| {
        setup.shell.run(&format!("truncate -s {} module", 32 * MIB + 1));
        let view = "view = [{ topic = 'view', source = 'source', wasm = 'module' }]";
        setup.assert_check_fails(&format!("{KAFKA}{view}"), "limit of 32 MiB");
    }),
    ("line of `--files-from`", |setup| {
        setup.shell.write("list", "a".repeat(8 * KIB + 1));
        setup.assert_get_fails("web/ --files-from list", "more than 8192 bytes");
    }),
    ("packet or block of a capture", |setup| {
        // The header of a file in pcap, and that of a packet.
        let len = MIB as u32 + 1;
        let headers = [0xa1b2_c3d4, 0x0004_0002, 0, 0, len, 1, 0, 0, len, len].map(u32::to_le_bytes);
        setup.shell.write("large.pcap", [headers.concat(), vec![0; 2 * MIB]].concat());
        setup.assert_fails(
            "stream try --file large.pcap --port 514 --where 'severity <= 4'",
            "more than 1048576 bytes",
        );
    }),
    ("length of `where`", |setup| {
        setup.assert_refuses(&format!("true{}", " ".repeat(32 * KIB - 3)), "limit of 32 KiB");
    }),
    ("levels of brackets or operators", |setup| {
        setup.assert_refuses(&format!("{}true{}", "(".repeat(97), ")".repeat(97)), "96 levels");
        setup.assert_refuses(&format!("value{}", ".a".repeat(97)), "96 levels");
    }),
    ("loops inside each other", |setup| {
        setup.assert_refuses(&format!("{}true{}", "value.all(i, ".repeat(5), ")".repeat(5)), "4 loops");
    }),
    ("values that `where` builds", |setup| {
        setup.assert_refuses(&format!("{} > 0", ["value.a"; 33].join(" + ")), "32 times");
    }),
    ("regular expressions", |setup| setup.assert_refuses("key.matches(\"(a{1000}){40}\")", "size limit")),
    ("iterations of all loops", |setup| {
        let each = format!("[{}].all(i, ", ["1"; 1001].join(","));
        setup.assert_refuses(&format!("{each}{each}true))"), "1000000 iterations");
    }),
    ("head of an HTTP request", |setup| {
        let long = format!("x: {}", "a".repeat(64 * KIB));
        for headers in [long, "x: a\r\n".repeat(101) + "\r\n"] {
            let reply = start_of_reply(setup.files, format!("GET /web/a HTTP/1.1\r\n{headers}").as_bytes());
            assert!(reply.starts_with("HTTP/1.1 431"), "{reply}");
        }
    }),
    ("memcached key", |setup| {
        let reply = start_of_reply(setup.node.memcached, format!("get {}\r\n", "k".repeat(251)).as_bytes());
        assert!(reply.starts_with("CLIENT_ERROR"), "{reply}");
    }),
    ("memcached command line", |setup| {
        assert_eq!(start_of_reply(setup.node.memcached, &[b'a'; 2049]), "");
    }),
    ("memcached item", |setup| {
        let set = format!("set k 0 0 {}\r\n{}\r\n", MIB + 1, "v".repeat(MIB + 1));
        assert!(setup.node.ask(&set).starts_with("SERVER_ERROR"));
    }),
    ("HDFS request for a block", |setup| {
        // The version 28, the operation READ_BLOCK, and the length 65,537 as a varint.
        assert_eq!(start_of_reply(setup.blocks, &[0, 28, 81, 0x81, 0x80, 0x04]), "");
    }),
    ("headers of an origin's response", |setup| {
        assert_eq!(get(&format!("http://{}/web/headers", setup.files), &[]).status, 502);
    }),
    ("manifest of an image, in `get`", |setup| setup.assert_get_fails("images/team/app:1", "limit of 4 MiB")),
    ("manifests of an image, in `get`", |setup| {
        setup.assert_get_fails("images/team/app:many", "more than 1024 manifests");
    }),
    ("page of a listing, in `get`", |setup| setup.assert_get_fails("hub/team/model", "limit of 256 MiB")),
];
/// The rows that need a broker or another server, each with the file of its test.
const TESTED_ELSEWHERE: [&str; 10] = [
    // cluster-tests/tests/kafka/main.rs
    "evaluation in `stream try --source`",
    "Kafka request that the node decodes, such as a fetch",
    // stream/part/src/view.rs
    "evaluation in a view",
    // stream/src/batch/tests.rs
    "Kafka batch, in a view",
    // stream/src/predicate.rs
    "Kafka record that `where` decodes",
    "Kafka batch or record, under a memory limit",
    // stream/part/src/registry.rs
    "answer of a schema registry",
    "references of a schema",
    // node/tests/web/passwords.rs
    "upload that the node repeats with a password",
    // fabric/content/part/src/http/page.rs
    "readers of compressed pages",
];

/// A node with all parts that take these inputs.
struct Setup {
    node: Node,
    files: SocketAddr,
    blocks: SocketAddr,
    shell: Shell,
    _origin: Origin,
}

impl Setup {
    fn start() -> Self {
        let origin = Origin::start(|request| match request.target.as_str() {
            "/headers" => (0..257).fold(Reply::new(200, "a"), |reply, index| reply.with("x-many", index)),
            target if target.ends_with("/manifests/many") => {
                let entry = |index| json!({ "digest": format!("sha256:{index:064x}"), "size": 1 });
                Reply::new(
                    200,
                    json!({ "manifests": (0..1024_u32).map(entry).collect::<Vec<_>>() }).to_string(),
                )
            }
            target if target.contains("/manifests/") => Reply::new(200, vec![b' '; 4 * MIB + 1]),
            _ => Reply::new(200, vec![0; 256 * MIB + 1]).with("cache-control", "no-store"),
        });
        let [kafka, namenode, blocks] = [(); 3].map(|()| SocketAddr::from(free_address().unwrap()));
        let origins = [("web", "http"), ("images", "registry"), ("hub", "huggingface")]
            .map(|(name, kind)| origin.section(name, &format!("kind = '{kind}'")));
        let listen = "listen = '127.0.0.1:0'";
        let configuration = format!(
            "[admin]\n{listen}\n[embedded]\n{listen}\n[directory]\n{KAFKA}listen = '{kafka}'\n\
             [hdfs]\ncluster = 'test'\nnamenodes = ['127.0.0.1:1']\nlisten = '{namenode}'\ndata = '{blocks}'\n\
             [content]\n{listen}\nmemory = '64MiB'\n{}",
            origins.concat()
        );
        let shell = Shell::new();
        shell.write("node.toml", configuration);
        let node = Node::start_file(&shell.home.join("node.toml"));
        let files = listener(&node, "files").trim_start_matches("http://").parse().unwrap();
        Self { node, files, blocks, shell, _origin: origin }
    }

    /// Runs a command under the caps. It must exit with 1, and not by a signal or a timeout.
    #[track_caller]
    fn assert_fails(&self, arguments: &str, message: &str) {
        let output =
            self.shell.command(&format!("{CAPS} '{SMARTSWITCH}' {arguments} 2>&1")).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.code() == Some(1) && text.contains(message), "{}: {text:.2000}", output.status);
    }

    #[track_caller]
    fn assert_check_fails(&self, configuration: &str, message: &str) {
        self.shell.write("checked.toml", configuration);
        self.assert_fails("check checked.toml", message);
    }

    #[track_caller]
    fn assert_get_fails(&self, arguments: &str, message: &str) {
        self.assert_fails(&format!("get {arguments} --nodes all --admin {}", self.node.admin), message);
    }

    /// Gives a predicate to `check`, and to the running node.
    #[track_caller]
    fn assert_refuses(&self, predicate: &str, message: &str) {
        let view = format!("view = [{{ topic = 'view', source = 'source', where = '{predicate}' }}]");
        self.assert_check_fails(&format!("{KAFKA}{view}"), message);
        self.assert_fails(
            &format!("stream try --source source --where '{predicate}' --admin {}", self.node.admin),
            message,
        );
    }
}

fn named_files(setup: &Setup) {
    setup.shell.run(&format!("truncate -s {} large", 4 * MIB + 1));
    for file in ["large", "/dev/zero"] {
        let pool = "[[pool]]\nname = 'web'\nlisten = '127.0.0.1:0'\nserver = [{ name = '127.0.0.1:1' }]";
        for section in [
            format!("[embedded]\n[admin]\ntoken_file = '{file}'"),
            format!("[embedded]\npassword_file = '{file}'"),
            format!("[embedded]\ntls = {{ certificate = '{file}', key = '{file}' }}"),
            format!("{pool}\nserver_password_file = '{file}'"),
            format!("{KAFKA}sasl = {{ mechanism = 'plain', user = 'node', password_file = '{file}' }}"),
        ] {
            setup.assert_check_fails(&section, "limit of 4 MiB");
        }
    }
}

/// Sends a request, and returns the first bytes of the reply. They are empty if the node closes the connection.
fn start_of_reply(address: SocketAddr, request: &[u8]) -> String {
    let mut stream = connect(address);
    stream.write_all(request).unwrap();
    let mut reply = [0; 64];
    match stream.read(&mut reply) {
        Err(error) if error.kind() == ErrorKind::ConnectionReset => String::new(),
        read => String::from_utf8_lossy(&reply[..read.unwrap()]).into_owned(),
    }
}

#[test]
fn an_input_just_past_each_limit_is_refused() {
    let setup = Setup::start();
    let before = peak_resident_bytes(setup.node.pid());
    for (input, test) in INPUTS {
        println!("{input}");
        test(&setup);
        let grown = peak_resident_bytes(setup.node.pid()) - before;
        assert!(grown < MAX_GROWTH_BYTES, "{input}: {grown}");
    }
    assert_eq!(setup.node.ask("mn\r\n"), "MN\r\n");
}

#[test]
fn each_row_of_the_manual_has_a_test() {
    let rows = include_str!("../../../docs/limits.md").lines().filter_map(|line| line.strip_prefix("| "));
    let inputs =
        rows.filter_map(|row| row.split(" |").next()).skip(1).filter(|input| !input.starts_with("**"));
    let tested = INPUTS.iter().map(|(input, _)| *input).chain(TESTED_ELSEWHERE);
    assert_eq!(inputs.collect::<BTreeSet<_>>(), tested.collect());
}
