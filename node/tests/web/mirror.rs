//! `smartswitch run --mirror`: its options, its output and its disk cache. `presets.rs` tries the printed settings with real clients.

use std::fs::{self, File};
use std::process::Command;

use cluster_tests::loopback::free_address;
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::client::{Shell, get};
use crate::nodes::listener;
use crate::origin::{Origin, Reply};
use crate::support::{Node, SMARTSWITCH, assert_has, said, smartswitch, write_config};
use crate::{MIB, assert_comes_once, random};

const FREE_PORTS: [&str; 4] = ["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"];

/// A node without a configuration file.
pub(crate) struct Mirror {
    pub(crate) node: Node,
    /// The home has the node's standard error as the file `log`.
    pub(crate) shell: Shell,
}

impl Mirror {
    pub(crate) fn start(urls: &[&str]) -> Self {
        Self::start_with(urls, &[])
    }

    fn start_with(urls: &[&str], more: &[&str]) -> Self {
        let (shell, mirrors) = (Shell::new(), urls.iter().flat_map(|url| ["--mirror", url]));
        let options: Vec<&str> =
            mirrors.chain(FREE_PORTS).chain(["--capacity", "1GiB"]).chain(more.iter().copied()).collect();
        let log = File::create(shell.home.join("log")).unwrap();
        Self { node: Node::start_logging(&options, log.into()), shell }
    }

    fn log(&self) -> String {
        fs::read_to_string(self.shell.home.join("log")).unwrap()
    }

    /// Returns the lines below the comment that begins with `client`.
    pub(crate) fn setting(&self, client: &str) -> String {
        let log = self.log();
        let (_, rest) =
            log.split_once(&format!("  # {client}")).unwrap_or_else(|| panic!("no {client} in {log}"));
        let lines =
            rest.lines().skip(1).map(str::trim).take_while(|line| !line.is_empty() && !line.starts_with('#'));
        lines.collect::<Vec<_>>().join("\n")
    }
}

/// Starts a server for the folder `served` of a shell's home.
fn serve_folder(shell: &Shell) -> Origin {
    let folder = shell.home.join("served");
    Origin::start(move |request| match fs::read(folder.join(request.target.trim_start_matches('/'))) {
        Ok(file) => request.file("1", &file),
        Err(_) => Reply::new(404, ""),
    })
}

#[test]
fn the_cache_outlasts_a_restart_and_can_be_purged() {
    let (shell, file) = (Shell::new(), random(1, 4 * MIB));
    shell.write("served/base/file", file);
    let (origin, data) = (serve_folder(&shell), shell.home.join("data"));
    let start = || {
        Mirror::start_with(&[&format!("http://{}/base", origin.address)], &["--data", data.to_str().unwrap()])
    };
    let read = |mirror: &Mirror| {
        shell.run(&format!(
            "{}; cmp file served/base/file; rm file",
            mirror.setting("curl").replace("PATH", "file")
        ));
    };
    let read_and_stop = |_| {
        let mut mirror = start();
        read(&mirror);
        assert!(mirror.node.stop(Signal::SIGTERM).success());
    };
    assert_comes_once(file.len(), || origin.sent(), read_and_stop);
    let mirror = start();
    let log = mirror.log();
    let (_, caches) = log.split_once("(caches ").unwrap();
    let mib: u64 = caches.split(',').next().unwrap().parse().unwrap();
    let memory = node_part::config::ByteSize(mib << 20);
    assert_has(&log, &[&format!("has {memory} of memory, and 1GiB in {}/mirror.", data.display())]);
    assert_has(&mirror.node.run("ls 127.0.0.1", 0), &["100 % cached  file"]);
    mirror.node.run("forget 127.0.0.1", 0);
    assert_comes_once(file.len(), || origin.sent(), |_| read(&mirror));
}

/// Up to release 0.7.0, each preset for packages was `kind = "packages"` with further keys.
#[test]
fn the_cache_of_a_preset_outlasts_its_change_of_kind() {
    const PAGE: &str = "<a href=\"/a-1.0.whl\">a</a>";
    let (shell, wheel) = (Shell::new(), random(1, MIB));
    let origin = Origin::start(move |request| match request.target.as_str() {
        "/simple/a/" => request.file("1", PAGE.as_bytes()).with("content-type", "text/html"),
        "/config.json" => request.file("1", b"{}"),
        _ => request.file("1", wheel),
    });
    let read_all = |node: &Node| {
        let url = format!("http://{}/127.0.0.1", node.address("files http://"));
        shell
            .run(&format!("curl -fsS {url}/simple/a/ {url}/config.json && curl -fsS {url}/a-1.0.whl | cksum"))
    };
    let data = shell.home.join("data");
    let former = format!(
        "[admin]\nlisten = '127.0.0.1:0'\n[content]\nlisten = '127.0.0.1:0'\ndisk = '{}/mirror'\ncapacity = '1GiB'\n{}",
        data.display(),
        origin.section(
            "127.0.0.1",
            "kind = 'packages'\nrewrite = ['!*/config.json', '!*/index.yaml', '!*repodata.json']"
        )
    );
    let mut node = Node::start_file(&write_config("former-mirror", &former));
    let before = read_all(&node);
    assert!(node.stop(Signal::SIGTERM).success());
    origin.leave();
    let mirror = Mirror::start_with(
        &[&format!("pypi=http://{}", origin.address)],
        &["--data", data.to_str().unwrap()],
    );
    assert_eq!(read_all(&mirror.node), before);
}

#[test]
fn check_suggests_the_kind_of_a_well_known_host() {
    for (url, kind, better) in [
        ("https://pypi.org", "packages", Some("pypi")),
        ("https://download.pytorch.org/whl/cpu", "packages", Some("pypi")),
        ("https://repo1.maven.org/maven2", "packages", Some("maven")),
        ("https://registry.npmjs.org", "packages", Some("npm")),
        ("https://pypi.org", "pypi", None),
        ("https://packages.example", "packages", None),
        ("https://wheels.s3.amazonaws.com", "packages", None),
    ] {
        let text =
            format!("[content]\nmemory = '64MiB'\n[[origin]]\nname = 'a'\nurl = '{url}'\nkind = '{kind}'\n");
        let file = write_config("better-kind", &text);
        let report = smartswitch(&["check", "--text-only", file.to_str().unwrap()], 0);
        assert_has(&report, &["no problems"]);
        let suggested = report.split_once("use `kind = \"").and_then(|(_, rest)| rest.split('"').next());
        assert_eq!(suggested, better, "{report}");
    }
}

#[test]
fn standard_output_has_only_the_ready_line_and_a_log_of_json_stays_json() {
    let shell = Shell::new();
    let (ports, nobody) = (FREE_PORTS.join(" "), free_address().unwrap());
    for format in ["text", "json"] {
        shell.run(&format!(
            "'{SMARTSWITCH}' --mirror npm=http://{nobody} --mirror registry=http://{nobody}/v2?a {ports} --data data --capacity 1GiB \
               --memory 64MiB --log-format {format} >{format}.out 2>{format}.err &
             until [ -s {format}.out ]; do kill -0 $!; sleep 0.05; done; kill $!; wait $!"
        ));
        let (out, errors) =
            (shell.run(&format!("cat {format}.out")), shell.run(&format!("cat {format}.err")));
        assert!(
            out.starts_with("ready: files http") && !out.contains('\n') && !out.contains("memcached"),
            "{out}"
        );
        assert_has(&errors, &["npm_config_registry=", "hosts.toml", "64MiB of memory"]);
        assert!(
            format == "text" || errors.lines().all(|line| serde_json::from_str::<Value>(line).is_ok()),
            "{errors}"
        );
    }
}

#[test]
fn credentials_reach_the_origin_and_are_never_printed() {
    let origin = Origin::start(|request| match (request.header("authorization"), request.target.as_str()) {
        ("Basic YWxpY2U6c2VjcmV0", "/t/secret/file?sig=secret") => request.file("1", b"content"),
        _ => Reply::new(401, ""),
    });
    let url = format!("http://alice:secret@{}/t/secret?sig=secret", origin.address);
    let mirror = Mirror::start_with(&[&url], &["--log", "debug"]);
    let files = format!("{}/127.0.0.1", listener(&mirror.node, "files"));
    get(&format!("{files}/file"), &[]).assert(200, b"content");
    origin.leave();
    let refusal = String::from_utf8(get(&format!("{files}/other"), &[]).body).unwrap();
    let mut printed =
        vec![mirror.log(), mirror.node.ready.clone(), refusal, mirror.node.http("/api/status").1];
    for (arguments, code, cause) in [
        ("--mirror ftp://alice:secret@127.0.0.1", 1, "--mirror: the URL must begin with https://"),
        (
            "--mirror 127.0.0.1 --mirror http://alice:secret@127.0.0.1:port",
            1,
            "--mirror number 2: the URL is not valid: invalid port",
        ),
        ("--mirror http://alice:1/secret@127.0.0.1", 1, "%2F"),
        ("--mirror pip=http://127.0.0.1/?secret", 1, "the presets are registry, "),
        ("--mirror 127.0.0.1 http://alice:secret@127.0.0.1", 2, "unexpected argument 'http://...'"),
        ("--mirror http://alice:secret@127.0.0.1 --config node.toml", 2, "cannot be used with"),
        ("--mirror http://alice:secret@127.0.0.1 --memory 1MiB", 1, "give at least 64MiB"),
        ("--mirror 127.0.0.1 --honor-max-age --revalidate", 2, "cannot be used with"),
        ("--capacity 1GiB", 2, "--mirror"),
    ] {
        let text = said(
            Command::new(SMARTSWITCH)
                .arg("run")
                .args(arguments.split(' '))
                .env("STATE_DIRECTORY", &mirror.shell.home),
            code,
        );
        assert_has(&text, &[cause]);
        printed.push(text);
    }
    assert!(
        printed.iter().all(|text| !text.contains("secret") && !text.contains("YWxpY2U6")),
        "{printed:#?}"
    );
}

#[test]
fn a_taken_port_names_the_option() {
    let (origin, shell) = (Origin::start(|_| Reply::new(404, "")), Shell::new());
    let (address, data) = (origin.address.to_string(), shell.home.to_str().unwrap());
    let options =
        ["run", "--mirror", &address, "--listen", &address, "--admin", "127.0.0.1:0", "--data", data];
    assert_has(&smartswitch(&options, 1), &["cannot listen", "--listen"]);
}
