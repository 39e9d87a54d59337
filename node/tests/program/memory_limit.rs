//! The defaults follow the machine and a memory limit, and `check` says whether a configuration fits it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::support::daemon::Daemon;
use crate::support::{
    Node, SMARTSWITCH, agent, assert_has, fresh_directory, peak_resident_bytes, said, wait_true, write_config,
};

const MIB: u64 = 1 << 20;

/// Writes the configuration of a file cache with a disk into `folder`. `more` continues `[content]`.
fn configure(folder: &Path, more: &str) -> PathBuf {
    let (file, listen) = (folder.join("node.toml"), "listen = '127.0.0.1:0'");
    let text = format!(
        "[node]\ndata = {folder:?}\n[admin]\n{listen}\n[directory]\n\
         [content]\n{listen}\ndisk = {:?}\ncapacity = '1GiB'\n{more}\n[[origin]]\nname = 'files'\npath = {folder:?}\n",
        folder.join("disk")
    );
    fs::write(&file, text).unwrap();
    file
}

fn limited(limit: &str) -> Command {
    let mut command = Command::new(SMARTSWITCH);
    command.env("SMARTSWITCH_MEMORY_LIMIT", limit);
    command
}

fn start(limit: &str, file: &Path) -> Node {
    Node::start_by(limited(limit), &["--config", file.to_str().unwrap()], Stdio::inherit())
}

/// Returns the field `memory` of the command `check`.
fn memory(check: &mut Command, file: &Path) -> Value {
    serde_json::from_str::<Value>(&said(check.arg("--json").arg(file), 0)).unwrap()["memory"].take()
}

#[test]
fn the_allocator_takes_no_transparent_huge_pages() {
    let folder = fresh_directory();
    let node = start("256MiB", &configure(&folder, ""));
    let mappings = fs::read_to_string(format!("/proc/{}/smaps", node.pid())).unwrap();
    // jemalloc maps with `MAP_NORESERVE`, which shows as `nr`. The flags `nh` and `hg` show an advice against or for huge pages.
    let is_unadvised = |line: &str| {
        let has = |flag| line.split(' ').any(|word| word == flag);
        line.starts_with("VmFlags:") && has("wr") && has("nr") && !has("nh") && !has("hg")
    };
    let setting = fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled");
    let has_huge_pages = setting.is_ok_and(|setting| !setting.contains("[never]"));
    assert!(!has_huge_pages || !mappings.lines().any(is_unadvised), "{mappings}");
}

#[test]
fn the_default_cache_follows_the_machine_and_the_buffers_do_not() {
    let number = |path: &str| -> u64 {
        fs::read_to_string(path).unwrap().split_whitespace().find_map(|word| word.parse().ok()).unwrap()
    };
    let meminfo = fs::read_to_string("/proc/meminfo").unwrap();
    let huge = meminfo.lines().find_map(|line| line.strip_prefix("Hugetlb:")).unwrap_or("0");
    let huge_kib: u64 = huge.split_whitespace().next().unwrap().parse().unwrap();
    let ram_mib = (number("/proc/meminfo") - huge_kib) / 1024;
    let default_mib = (ram_mib / 10).min(number("/proc/sys/vm/max_map_count") / 2).max(256);
    let folder = fresh_directory();
    for (limit, more, caches_mib, buffers_mib) in [
        ("none", "", default_mib, 384),
        ("8GiB", "", (ram_mib / 2).min(4096), 384),
        // A limit may exceed the machine's memory.
        ("1TiB", "", (ram_mib / 2).min(number("/proc/sys/vm/max_map_count") / 2), 384),
        ("4GiB", "memory = '256MiB'", 256, 384),
        ("none", "memory = '1GiB'", 1024, 1152),
    ] {
        let shares = memory(limited(limit).arg("check"), &configure(&folder, more));
        assert_eq!(shares["caches"], caches_mib * MIB, "{limit} {more}");
        assert_eq!(shares["buffers"].as_u64(), Some(MIB * buffers_mib), "{limit} {more}");
    }
}

#[test]
fn defaults_fit_each_limit_and_a_large_one_changes_only_the_cache() {
    let file = configure(&fresh_directory(), "");
    for limit in [256, 300, 512, 1024, 2048, 4096, 8192] {
        let report = said(limited(&format!("{limit}MiB")).arg("check").arg(&file), 0);
        assert_has(&report, &[&format!("within the limit of {limit} MiB"), "no problems"]);
    }
    // `--text-only` takes the defaults of a small machine.
    let [large, unlimited] =
        ["8GiB", "none"].map(|limit| memory(limited(limit).args(["check", "--text-only"]), &file));
    let shares = |memory: &Value| ["caches", "buffers"].map(|share| memory[share].as_u64().unwrap() / MIB);
    assert_eq!([shares(&unlimited), shares(&large)], [[256, 384], [4096, 384]]);
    assert_eq!(large["limit"], 8192 * MIB);
    for wrong in ["256", "much"] {
        assert_has(&said(limited(wrong).arg("check").arg(&file), 1), &["give a size of at least 16MiB"]);
    }
}

#[test]
fn the_cache_gets_the_memory_that_other_shares_leave() {
    let folder = fresh_directory();
    let shares = |more: &str| {
        let shares = memory(limited("2GiB").args(["check", "--text-only"]), &configure(&folder, more));
        ["caches", "buffers"].map(|share| shares[share].as_u64().unwrap() / MIB)
    };
    let [alone, buffers] = shares("");
    let report = said(limited("2GiB").args(["check", "--text-only"]).arg(configure(&folder, "")), 0);
    // The cache grows until only 256 MiB of the limit are left for connections, and 32 MiB for the allocator's overhead on them.
    let expected = 2048 - 256 - 32;
    assert!(
        [expected - 1, expected].iter().any(|mib| report.contains(&format!("most {mib} MiB"))),
        "{report}"
    );
    assert!(alone > 3 * 205, "{alone} MiB are less than three tenths of the limit");
    assert_eq!(buffers, shares("memory = '205MiB'")[1], "the buffers are those of a tenth");
    let [both, _] = shares("[embedded]\nlisten = '127.0.0.1:0'\nmemory = '256MiB'");
    assert!(both <= alone, "the other cache comes first");
    let node = start("2GiB", &configure(&folder, ""));
    assert_eq!(node.status()["content"]["store"]["memory"]["capacity"], alone * MIB);
    drop(node);
    fs::remove_dir_all(folder).unwrap();
}

#[test]
fn check_of_the_text_says_when_its_figures_depend_on_the_machine() {
    let folder = fresh_directory();
    for (limit, more, check, is_assumed) in [
        ("none", "", "check --text-only", true),
        // A limit sets the default on every machine that has as much memory.
        ("8GiB", "", "check --text-only", false),
        ("none", "memory = '256MiB'", "check --text-only", false),
        ("none", "", "check", false),
    ] {
        let file = configure(&folder, more);
        let report = said(limited(limit).args(check.split(' ')).arg(&file), 0);
        assert_eq!(report.contains("memory: at most"), !is_assumed, "{report}");
        assert_eq!(report.contains("memory: depends on the machine"), is_assumed, "{report}");
        assert_eq!(report.contains("a tenth of the machine's memory"), is_assumed, "{report}");
        let shares = memory(limited(limit).args(check.split(' ')), &file);
        assert_eq!(shares["assumes_small_machine"], is_assumed, "{report}");
    }
    fs::remove_dir_all(folder).unwrap();
}

#[test]
fn the_help_says_that_the_default_cache_follows_the_machine() {
    let page = said(Command::new(SMARTSWITCH).args(["help", "config"]), 0);
    let mut section = page.lines().skip_while(|line| !line.starts_with("[content]"));
    let line = section.find(|line| line.contains("memory = ")).unwrap();
    assert!(line.contains("Default: a tenth of the machine's memory"), "{line}");
}

#[test]
fn settings_that_cannot_fit_get_a_warning_and_still_start() {
    let folder = fresh_directory();
    let file = configure(&folder, "memory = '1GiB'\n[embedded]\nlisten = '127.0.0.1:0'\nmax_item = '32MiB'");
    let report = said(limited("128MiB").arg("check").arg(&file), 0);
    assert_has(
        &report,
        &["the memory limit is 128 MiB", "caches (1088 MiB)", "which exceeds", "warnings: 1"],
    );
    assert_eq!(start("128MiB", &file).ask("get a\r\n"), "END\r\n");
    fs::remove_dir_all(folder).unwrap();
}

#[test]
fn long_a_file_that_is_larger_than_the_limit_is_served_within_it() {
    let folder = fresh_directory();
    File::create(folder.join("large")).unwrap().set_len(400 * MIB).unwrap();
    let node = start("256MiB", &configure(&folder, ""));
    let url = format!("http://{}/files/large", node.address("files http://"));
    for start in (0..400).step_by(50).map(|start| start * MIB) {
        let request = agent().get(&url).header("range", format!("bytes={start}-{}", start + 50 * MIB - 1));
        let mut body = request.call().unwrap().into_body().into_reader();
        assert_eq!(std::io::copy(&mut body, &mut std::io::sink()).unwrap(), 50 * MIB);
    }
    let peak = peak_resident_bytes(node.pid());
    drop(node);
    fs::remove_dir_all(folder).unwrap();
    assert!(peak < 256 * MIB, "{} MiB", peak / MIB);
}

const CROWD: usize = 500;
const PAGES: usize = 1000;
const PAGES_PER_GET: usize = 20;

fn store_pages(node: &Node, len: usize) {
    let value = "x".repeat(len);
    let sets = (0..PAGES).map(|page| format!("set page:{page:04} 0 0 {len} noreply\r\n{value}\r\n"));
    assert_eq!(node.ask(&(sets.collect::<String>() + "mn\r\n")), "MN\r\n");
}

/// Sends a multi-get for each client of a crowd, and checks that each gets all its values of `len` bytes. `meanwhile` runs while they read.
fn assert_crowd_is_served(node: &Node, len: usize, meanwhile: impl FnOnce()) {
    let item_len = format!("VALUE page:0000 0 {len}\r\n\r\n").len() + len;
    let clients = Vec::from_iter((0..CROWD).map(|_| node.connect()));
    thread::scope(|scope| {
        let readers = Vec::from_iter(
            clients.iter().map(|mut client| scope.spawn(move || io::copy(&mut client, &mut io::sink()).ok())),
        );
        for (number, mut client) in clients.iter().enumerate() {
            let keys = (0..PAGES_PER_GET).map(|key| format!(" page:{:04}", (number * 7 + key * 31) % PAGES));
            client.write_all(format!("get{}\r\nquit\r\n", keys.collect::<String>()).as_bytes()).unwrap();
        }
        meanwhile();
        let whole = Some((PAGES_PER_GET * item_len + "END\r\n".len()) as u64);
        let received = readers.into_iter().map(|reader| reader.join().unwrap());
        assert_eq!(received.filter(|bytes| *bytes == whole).count(), CROWD, "values of {len} bytes");
    });
}

#[test]
fn a_crowd_of_multi_gets_is_slowed_down_and_not_disconnected() {
    let servers = [(); 3].map(|()| Daemon::memcached("-m 128"));
    let mut text = "[admin]\nlisten = '127.0.0.1:0'\n[proxy]\nthreads = 1\n\
                    [[pool]]\nname = 'web'\nlisten = '127.0.0.1:0'\nreply_timeout_ms = 20000\n"
        .to_owned();
    text.extend(servers.iter().map(|(_, address)| format!("[[pool.server]]\nname = '{address}'\n")));
    let node = start("512MiB", &write_config("crowd", &text));
    let slow_server = Pid::from_raw(servers[0].0.id() as i32);

    // The sizes are unknown at first. Later they are known to be small, and have grown.
    for is_first in [true, false] {
        if !is_first {
            store_pages(&node, 10);
            assert_crowd_is_served(&node, 10, || {});
        }
        store_pages(&node, 30_000);
        let counters = ["waits_for_memory", "set_apart", "cut_slow"]
            .map(|name| format!("smartswitch_proxy_{name}_total"));
        let reactions = || counters.iter().map(|name| node.metric(name)).sum::<f64>();
        let before = reactions();
        kill(slow_server, Signal::SIGSTOP).unwrap();
        assert_crowd_is_served(&node, 30_000, || {
            wait_true("the buffers fill", || reactions() > before);
            kill(slow_server, Signal::SIGCONT).unwrap();
        });
    }
    assert!(peak_resident_bytes(node.pid()) < 512 * MIB);
}
