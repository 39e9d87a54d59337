//! The command line: what it says, and how it ends.

use std::process::{Command, Stdio};

use crate::support::{Node, SMARTSWITCH, assert_has, fresh_directory, refusal, wait, write_config};
use serde_json::Value;

/// A command's standard output and standard error.
struct Printed {
    stdout: String,
    stderr: String,
}

/// Runs `smartswitch`, which has to end with `code`.
#[track_caller]
fn run(arguments: &[&str], code: i32) -> Printed {
    let output = Command::new(SMARTSWITCH).args(arguments).output().unwrap();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert_eq!(output.status.code(), Some(code), "{arguments:?}: {stdout}{stderr}");
    Printed { stdout, stderr }
}

/// Writes a file, and returns its path. `name` is unique among the tests.
fn file(name: &str, text: &str) -> String {
    write_config(name, text).to_str().unwrap().to_owned()
}

#[test]
fn help_teaches_by_example() {
    assert_has(
        &run(&["--help"], 0).stdout,
        &[
            "Examples:",
            "smartswitch run",
            "smartswitch check node.toml",
            "smartswitch --config node.toml",
            "smartswitch top",
            "/metrics",
        ],
    );
    assert_has(&run(&["run", "--help"], 0).stdout, &["--listen", "ready:", "SIGTERM"]);
}

#[test]
fn the_help_of_reload_leaves_restarts_to_the_dry_run() {
    let help = run(&["help", "reload"], 0).stdout;
    assert_has(&help, &["smartswitch reload --dry-run", "docs/operations.md#reload"]);
    assert!(!help.contains("restart"), "{help}");
}

#[test]
fn a_node_tells_its_release_and_commit() {
    let (release, printed) = (env!("CARGO_PKG_VERSION"), run(&["--version"], 0).stdout);
    let version = printed.trim_end().strip_prefix("smartswitch ").unwrap();
    assert!(
        version.split_once('+').is_some_and(|(number, commit)| number == release && commit.len() >= 7),
        "{version}"
    );
    let node = Node::start();
    assert_eq!(node.status()["node"]["version"], version);
    assert_has(&node.http("/metrics").1, &[&format!("version=\"{version}\"")]);
    assert_has(&node.ask("stats\r\n"), &[&format!("STAT smartswitch_version {release}\r\n")]);
}

/// The examples of `check --help` are configurations without a problem.
#[test]
fn the_configurations_that_help_shows_are_good() {
    let help = run(&["check", "--help"], 0).stdout;
    let blocks: Vec<String> = help
        .split("\nA configuration")
        .nth(1)
        .unwrap()
        .split("\nOne that")
        .map(|part| part.lines().filter_map(|line| line.strip_prefix("  ")).collect::<Vec<_>>().join("\n"))
        .collect();
    assert_eq!(blocks.len(), 2, "{help}");
    for (index, block) in blocks.iter().enumerate() {
        // Every machine has this interface and this core.
        let block = block.replace("eth1", "lo").replace("eth2", "lo").replace("cores = [1]", "cores = [0]");
        if block.contains("[dataplane]") && !cfg!(feature = "dpdk") {
            continue;
        }
        let report = run(&["check", "--config", &file(&format!("help-{index}"), &block)], 0).stdout;
        assert!(report.ends_with("no problems\n"), "{block}\n{report}");
    }
}

#[test]
fn an_unknown_option_is_refused_with_a_hint() {
    assert_has(&run(&["run", "--lisen", "127.0.0.1:1"], 2).stderr, &["--listen"]);
    run(&["run", "--memory", "lots"], 2);
    assert_has(&run(&["run", "--memory", "10"], 2).stderr, &["give at least 64KiB"]);
    run(&["fly"], 2);
}

#[test]
fn check_says_what_is_wrong_and_ends_with_1() {
    let path = file(
        "bad",
        "[embedded]\nlisten = \"127.0.0.1:11211\"\nmemroy = \"64MiB\"\nclients = [\"0.0.0.0/0\"]\n",
    );
    let text = run(&["check", "--config", &path], 1).stdout;
    let error =
        format!("{path}:3:1: error: unknown key `memroy` in [embedded]\n  remedy: did you mean `memory`?");
    assert_has(&text, &[&error, &format!("{path}:4:12: warning: `clients` is open to all addresses")]);
    assert!(text.ends_with("errors: 1, warnings: 1\n"), "{text}");

    let report: Value =
        serde_json::from_str(&run(&["check", "--config", &path, "--json"], 1).stdout).unwrap();
    assert_eq!((&report["ok"], &report["problems"][0]["line"]), (&false.into(), &3.into()));
    assert_eq!(report["problems"][1]["severity"], "warning");

    assert_has(&refusal(path.as_ref()), &["did you mean `memory`?"]);
}

#[test]
fn check_takes_the_file_with_and_without_an_option() {
    let path = file("positional", "[embedded]\n");
    for arguments in [&["check", &path][..], &["check", "--config", &path], &["check", "-c", &path]] {
        let report = run(arguments, 0).stdout;
        let (memory, verdict) = report.split_once('\n').unwrap();
        assert!(memory.starts_with("memory: at most "), "{report}");
        assert_eq!(verdict, format!("{path}: no problems\n"));
    }
    run(&["check"], 2);
    run(&["check", &path, "--config", &path], 2);
}

#[test]
fn check_counts_the_cache_of_a_pool_for_each_worker() {
    let text = r#"
        node.address = "10.0.0.1/24"
        proxy.threads = 1
        dataplane = { cores = [1, 2, 3, 4], port = [{ name = "up", device = "net_null0" }] }
        [[pool]]
        name = "web"
        vip = "10.0.0.100"
        clients = ["10.0.0.0/24"]
        coherence = "node"
        cache = "1GiB"
        server = [{ name = "10.0.0.11:11211", mac = "02:00:00:00:00:01" }]
    "#;
    let report = run(&["check", "--text-only", &file("workers", text)], 0).stdout;
    assert_has(&report, &["(caches 6144,"]);
}

#[test]
fn check_and_run_find_missing_files_beside_other_errors() {
    let path = file("missing-files", "[embedded]\nudp = 1\npassword_file = \"/nonexistent/users\"\n");
    let missing =
        format!("{path}:3:17: error: cannot read /nonexistent/users, the `password_file` in [embedded]");
    let report = run(&["check", &path], 1).stdout;
    assert!(report.contains(&missing) && report.ends_with("errors: 2, warnings: 0\n"), "{report}");
    assert_has(&refusal(path.as_ref()), &[&missing]);
}

#[test]
fn a_node_runs_without_a_command() {
    let path = file("no-command", "[embedded]\nlisten = \"nowhere\"\n");
    assert_has(&run(&["-c", &path], 1).stderr, &[&format!("{path}:2:10: error: `listen`")]);
    assert_has(&run(&["-c", &path, "check", &path], 2).stderr, &["must follow the command"]);
    run(&["--log", "warn", "check", &path], 1);
}

#[test]
fn check_of_a_file_that_cannot_be_read_ends_with_1() {
    assert_has(&run(&["check", "/nonexistent/node.toml"], 1).stderr, &["cannot read /nonexistent/node.toml"]);
    let path = file("no-text", "");
    std::fs::write(&path, b"\xff\xfe").unwrap();
    assert_has(&run(&["check", &path], 1).stderr, &["TOML in UTF-8"]);
}

#[test]
fn top_shows_a_node_once_and_says_if_there_is_none() {
    let node = Node::start();
    let admin = node.admin.to_string();
    let shown = run(&["top", "--admin", &admin, "--once", "--json", "--interval", "0.1"], 0).stdout;
    let shown: Value = serde_json::from_str(&shown).unwrap();
    assert_eq!(shown["status"]["embedded"]["listen"], node.memcached.to_string());
    assert!(shown["rates"]["seconds"].as_f64().unwrap() >= 0.1);
    let shown =
        run(&["top", "--admin", &format!("http://{admin}/"), "--once", "--interval", "0.1"], 0).stdout;
    assert_has(&shown, &["embedded memcached", "answered in kernel"]);

    drop(node);
    let message = run(&["top", "--admin", &admin, "--once"], 1).stderr;
    assert_has(&message, &[&format!("no node answers at http://{admin}/api/status"), "--admin"]);
}

#[test]
fn top_shows_how_long_the_servers_of_a_pool_take() {
    let server = Node::start();
    let pool = format!(
        "[[pool]]\nname = \"web\"\nlisten = \"127.0.0.1:0\"\n[[pool.server]]\nname = \"{}\"\n",
        server.memcached
    );
    let node = Node::start_configured("top-latency", "", &pool);
    let latency = wait("a request while `top` looks", || {
        let mut top =
            node.command("top --once --json --interval 0.5").stdout(Stdio::piped()).spawn().unwrap();
        // The output is larger than a pipe may hold: it is read while requests go on.
        let mut output = top.stdout.take().unwrap();
        let read = std::thread::spawn(move || std::io::read_to_string(&mut output).unwrap());
        while top.try_wait().unwrap().is_none() {
            assert_eq!(node.ask("set key 0 0 1\r\n1\r\n"), "STORED\r\n");
        }
        let shown: Value = serde_json::from_str(&read.join().unwrap()).unwrap();
        shown["rates"]["latency"].get("web").cloned()
    });
    let [p50, p99] = ["p50_us", "p99_us"].map(|name| latency[name].as_f64().unwrap());
    assert!(0.0 < p50 && p50 <= p99, "{latency}");
    assert_has(&node.run("top --once --interval 0.1", 0), &["servers answer in "]);
}

#[test]
fn import_leaves_out_what_a_node_cannot_serve() {
    let cache = "cache:\n  listen: 127.0.0.1:22121\n  timeout: 400\n  servers:\n    - 10.0.0.1:11211:1\n";
    let redis = "queue:\n  listen: 127.0.0.1:22122\n  redis: true\n  servers:\n    - 10.0.0.1:6379:1\n";
    let Printed { stdout: toml, stderr: notes } =
        run(&["import", &file("import-some", &format!("{cache}{redis}"))], 0);
    assert!(run(&["check", &file("imported", &toml)], 0).stdout.ends_with("no problems\n"));
    assert!(toml.contains("name = \"cache\"") && !toml.contains("name = \"queue\""));
    assert_has(&notes, &["note: pool `queue` is left out: it is a pool of Redis"]);

    let Printed { stdout, stderr } = run(&["import", &file("import-none", redis)], 1);
    assert!(stderr.contains("Redis") && stdout.is_empty(), "{stderr}");
}

#[cfg(not(feature = "dpdk"))]
#[test]
fn a_build_without_the_packet_path_says_so() {
    let port = "[[dataplane.port]]\nname = \"p\"\ndevice = \"net_null0\"\n";
    let path = file("dataplane", &format!("[dataplane]\ncores = [0]\n{port}"));
    assert_has(&refusal(path.as_ref()), &["built with the feature `dpdk`"]);
    run(&["check", &path], 1);
}

#[cfg(feature = "dpdk")]
#[test]
fn check_finds_what_the_packet_path_would_refuse() {
    let copied = ["net_af_packet0,iface=lo", "net_af_packet0,iface=lo,qpairs=1"];
    for (cores, devices, cause) in [
        ("1023", &["net_null0"][..], "cannot run on core 1023"),
        ("0", &["net_af_xdp0,iface=nowhere"], "no interface nowhere"),
        ("0", &["ffff:ff:1f.7"], "no NIC at this address"),
        ("0, 1", &["net_af_packet0,iface=lo"], "set qpairs="),
        ("0", &copied, "already has the device `net_af_packet0`"),
    ] {
        let mut text = format!("[dataplane]\ncores = [{cores}]\n");
        for (index, device) in devices.iter().enumerate() {
            text += &format!("[[dataplane.port]]\nname = \"p{index}\"\ndevice = \"{device}\"\n");
        }
        assert_has(&run(&["check", &file("packet-path", &text)], 1).stdout, &[cause]);
    }
}

#[test]
fn check_of_the_text_alone_needs_nothing_of_the_machine() {
    let text = "[embedded]\nlisten = \"192.0.2.1:11211\"\npassword_file = \"/nonexistent/users\"\n";
    let path = file("text-only", text);
    assert_has(&run(&["check", &path], 1).stdout, &["no interface", "cannot read"]);
    assert!(run(&["check", "--text-only", &path], 0).stdout.ends_with(&format!("\n{path}: no problems\n")));
    let path = file("text-only", &format!("{text}memroy = 1\n"));
    assert_has(&run(&["check", "--text-only", &path], 1).stdout, &["`memroy`", "errors: 1,"]);
}

#[test]
fn a_configuration_has_a_limit_with_all_its_files() {
    let place = fresh_directory();
    let path = place.join("node.toml").to_str().unwrap().to_owned();
    std::fs::write(&path, format!("[embedded]\n#{}", " ".repeat((4 << 20) - 12))).unwrap();
    run(&["check", &path], 0);
    std::fs::create_dir(place.join("conf.d")).unwrap();
    std::fs::write(place.join("conf.d/more.toml"), "\n").unwrap();
    for arguments in [["check", &path], ["--config", &path], ["check", "/dev/zero"], ["import", "/dev/zero"]]
    {
        assert_has(&run(&arguments, 1).stderr, &["a configuration has at most 4MiB"]);
    }
    let keys: String = (0..1100).map(|number| format!("key{number} = 1\n")).collect();
    assert_has(&run(&["check", &file("many-errors", &keys)], 1).stdout, &["errors: 1000,"]);
    std::fs::remove_dir_all(place).unwrap();
}
