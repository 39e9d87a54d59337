//! The command line: what it says, and how it ends.

use std::process::{Command, Output, Stdio};

use crate::support::{Node, SMARTSWITCH, wait, write_config};

fn smartswitch(arguments: &[&str]) -> Output {
    Command::new(SMARTSWITCH).args(arguments).output().unwrap()
}

fn stdout(output: &Output) -> String {
    String::from_utf8(output.stdout.clone()).unwrap()
}

fn stderr(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

#[test]
fn help_teaches_by_example() {
    let help = stdout(&smartswitch(&["--help"]));
    for expected in [
        "Examples:",
        "smartswitch run",
        "smartswitch check node.toml",
        "smartswitch --config node.toml",
        "smartswitch top",
        "/metrics",
    ] {
        assert!(help.contains(expected), "{expected} is not in\n{help}");
    }
    let help = stdout(&smartswitch(&["run", "--help"]));
    assert!(help.contains("--listen") && help.contains("ready:") && help.contains("SIGTERM"), "{help}");
    assert!(stdout(&smartswitch(&["--version"])).starts_with("smartswitch "));
}

/// The examples of `check --help` are configurations without a problem.
#[test]
fn the_configurations_that_help_shows_are_good() {
    let help = stdout(&smartswitch(&["check", "--help"]));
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
        let file = write_config(&format!("help-{index}"), &block);
        let output = smartswitch(&["check", "--config", file.to_str().unwrap()]);
        assert!(stdout(&output).ends_with("no problems\n"), "{block}\n{}", stdout(&output));
    }
}

#[test]
fn an_unknown_option_is_refused_with_a_hint() {
    let output = smartswitch(&["run", "--lisen", "127.0.0.1:1"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(stderr(&output).contains("--listen"), "{}", stderr(&output));
    assert_eq!(smartswitch(&["run", "--memory", "lots"]).status.code(), Some(2));
    let output = smartswitch(&["run", "--memory", "10"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(stderr(&output).contains("give at least 64KiB"), "{}", stderr(&output));
    assert_eq!(smartswitch(&["fly"]).status.code(), Some(2));
}

#[test]
fn check_says_what_is_wrong_and_ends_with_1() {
    let file = write_config(
        "bad",
        "[embedded]\nlisten = \"127.0.0.1:11211\"\nmemroy = \"64MiB\"\nclients = [\"0.0.0.0/0\"]\n",
    );
    let path = file.to_str().unwrap();
    let output = smartswitch(&["check", "--config", path]);
    assert_eq!(output.status.code(), Some(1));
    let text = stdout(&output);
    assert!(
        text.contains(&format!(
            "{path}:3:1: error: unknown key `memroy` in [embedded]\n  remedy: did you mean `memory`?"
        )),
        "{text}"
    );
    assert!(text.contains(&format!("{path}:4:12: warning: `clients` is open to all addresses")), "{text}");
    assert!(text.ends_with("errors: 1, warnings: 1\n"), "{text}");

    let output = smartswitch(&["check", "--config", path, "--json"]);
    assert_eq!(output.status.code(), Some(1));
    let report: serde_json::Value = serde_json::from_str(&stdout(&output)).unwrap();
    assert_eq!((&report["ok"], &report["problems"][0]["line"]), (&false.into(), &3.into()));
    assert_eq!(report["problems"][1]["severity"], "warning");

    let output = smartswitch(&["run", "--config", path]);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("did you mean `memory`?") && output.stdout.is_empty());
}

#[test]
fn check_takes_the_file_with_and_without_an_option() {
    let file = write_config("positional", "[embedded]\n");
    let path = file.to_str().unwrap();
    for arguments in [&["check", path][..], &["check", "--config", path], &["check", "-c", path]] {
        let output = smartswitch(arguments);
        assert_eq!(stdout(&output), format!("{path}: no problems\n"), "{}", stderr(&output));
    }
    for arguments in [&["check"][..], &["check", path, "--config", path]] {
        assert_eq!(smartswitch(arguments).status.code(), Some(2), "{arguments:?}");
    }
}

#[test]
fn check_and_run_find_missing_files_beside_other_errors() {
    let file = write_config("missing-files", "[embedded]\nudp = 1\npassword_file = \"/nonexistent/users\"\n");
    let path = file.to_str().unwrap();
    let missing =
        format!("{path}:3:17: error: cannot read /nonexistent/users, the `password_file` in [embedded]");
    let output = smartswitch(&["check", path]);
    assert!(stdout(&output).contains(&missing), "{}", stdout(&output));
    assert!(stdout(&output).ends_with("errors: 2, warnings: 0\n"), "{}", stdout(&output));
    let output = smartswitch(&["run", "--config", path]);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains(&missing), "{}", stderr(&output));
}

#[test]
fn a_node_runs_without_a_command() {
    let file = write_config("no-command", "[embedded]\nlisten = \"nowhere\"\n");
    let path = file.to_str().unwrap();
    let output = smartswitch(&["-c", path]);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains(&format!("{path}:2:10: error: `listen`")), "{}", stderr(&output));

    let output = smartswitch(&["-c", path, "check", path]);
    assert_eq!(output.status.code(), Some(2));
    assert!(stderr(&output).contains("write them after it"), "{}", stderr(&output));
    let output = smartswitch(&["--log", "warn", "check", path]);
    assert_eq!(output.status.code(), Some(1), "{}", stderr(&output));
}

#[test]
fn check_of_a_good_file_ends_with_0() {
    let file = write_config("good", "[embedded]\n");
    let output = smartswitch(&["check", "--config", file.to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(0));
    assert!(stdout(&output).ends_with("no problems\n"));
    let output = smartswitch(&["check", "--config", "/nonexistent/node.toml"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("cannot read /nonexistent/node.toml"));
    std::fs::write(&file, b"\xff\xfe").unwrap();
    let output = smartswitch(&["check", "--config", file.to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("TOML in UTF-8"), "{}", stderr(&output));
}

#[test]
fn top_shows_a_node_once_and_says_if_there_is_none() {
    let node = Node::start();
    let admin = node.admin.to_string();
    let output = smartswitch(&["top", "--admin", &admin, "--once", "--json", "--interval", "0.1"]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let shown: serde_json::Value = serde_json::from_str(&stdout(&output)).unwrap();
    assert_eq!(shown["status"]["embedded"]["listen"], node.memcached.to_string());
    assert!(shown["rates"]["seconds"].as_f64().unwrap() >= 0.1);
    let output = smartswitch(&["top", "--admin", &format!("http://{admin}/"), "--once", "--interval", "0.1"]);
    for line in ["embedded memcached", "answered in kernel"] {
        assert!(stdout(&output).contains(line), "{}", stdout(&output));
    }

    drop(node);
    let output = smartswitch(&["top", "--admin", &admin, "--once"]);
    assert_eq!(output.status.code(), Some(1));
    let message = stderr(&output);
    assert!(
        message.contains(&format!("no node answers at http://{admin}/api/status"))
            && message.contains("--admin"),
        "{message}"
    );
}

#[test]
fn top_shows_how_long_the_servers_of_a_pool_take() {
    let server = Node::start();
    let pool = format!(
        "[[pool]]\nname = \"web\"\nlisten = \"127.0.0.1:0\"\n[[pool.server]]\nname = \"{}\"\n",
        server.memcached
    );
    let node = Node::start_beside("top-latency", "", &pool);
    let admin = node.admin.to_string();
    let latency = wait("a request while `top` looks", || {
        let mut command = Command::new(SMARTSWITCH);
        command.args(["top", "--admin", &admin, "--once", "--json", "--interval", "0.5"]);
        let mut top = command.stdout(Stdio::piped()).spawn().unwrap();
        // The output is larger than a pipe may hold: it is read while requests go on.
        let mut output = top.stdout.take().unwrap();
        let read = std::thread::spawn(move || std::io::read_to_string(&mut output).unwrap());
        while top.try_wait().unwrap().is_none() {
            assert_eq!(node.ask("set key 0 0 1\r\n1\r\n"), "STORED\r\n");
        }
        let shown: serde_json::Value = serde_json::from_str(&read.join().unwrap()).unwrap();
        shown["rates"]["latency"].get("web").cloned()
    });
    let [p50, p99] = ["p50_us", "p99_us"].map(|name| latency[name].as_f64().unwrap());
    assert!(0.0 < p50 && p50 <= p99, "{latency}");
    let output = smartswitch(&["top", "--admin", &admin, "--once", "--interval", "0.1"]);
    assert!(stdout(&output).contains("servers answer in "), "{}", stdout(&output));
}

/// Converts a `nutcracker.yml`. `name` is unique among the tests.
fn import(name: &str, yaml: &str) -> Output {
    let file = write_config(name, yaml);
    smartswitch(&["import", file.to_str().unwrap()])
}

#[test]
fn import_leaves_out_what_a_node_cannot_serve() {
    let cache = "cache:\n  listen: 127.0.0.1:22121\n  timeout: 400\n  servers:\n    - 10.0.0.1:11211:1\n";
    let redis = "queue:\n  listen: 127.0.0.1:22122\n  redis: true\n  servers:\n    - 10.0.0.1:6379:1\n";
    let output = import("import-some", &format!("{cache}{redis}"));
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    let file = write_config("imported", &stdout(&output));
    assert!(stdout(&smartswitch(&["check", file.to_str().unwrap()])).ends_with("no problems\n"));
    assert!(stdout(&output).contains("name = \"cache\"") && !stdout(&output).contains("name = \"queue\""));
    assert!(
        stderr(&output).contains("note: pool `queue` is left out: it is a pool of Redis"),
        "{}",
        stderr(&output)
    );

    let output = import("import-none", redis);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("Redis") && output.stdout.is_empty(), "{}", stderr(&output));
}

#[cfg(not(feature = "dpdk"))]
#[test]
fn a_build_without_the_packet_path_says_so() {
    let port = "[[dataplane.port]]\nname = \"p\"\ndevice = \"net_null0\"\n";
    let file = write_config("dataplane", &format!("[dataplane]\ncores = [0]\n{port}"));
    let output = smartswitch(&["run", "--config", file.to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("built with the feature `dpdk`"), "{}", stderr(&output));
    let output = smartswitch(&["check", file.to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(1), "{}", stdout(&output));
}

#[cfg(feature = "dpdk")]
#[test]
fn check_finds_what_the_packet_path_would_refuse() {
    let copied = ["net_af_packet0,iface=lo", "net_af_packet0,iface=lo,qpairs=1"];
    for (cores, devices, cause) in [
        ("1023", &["net_null0"][..], "cannot run on core 1023"),
        ("0", &["net_af_xdp0,iface=nowhere"], "no interface nowhere"),
        ("0", &["ffff:ff:1f.7"], "no card at this address"),
        ("0, 1", &["net_af_packet0,iface=lo"], "set qpairs="),
        ("0", &copied, "already has the device `net_af_packet0`"),
    ] {
        let mut text = format!("[dataplane]\ncores = [{cores}]\n");
        for (index, device) in devices.iter().enumerate() {
            text += &format!("[[dataplane.port]]\nname = \"p{index}\"\ndevice = \"{device}\"\n");
        }
        let output = smartswitch(&["check", write_config("packet-path", &text).to_str().unwrap()]);
        assert!(!output.status.success() && stdout(&output).contains(cause), "{text}{}", stdout(&output));
    }
}
