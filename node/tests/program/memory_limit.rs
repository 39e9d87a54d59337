//! The defaults follow the machine and a memory limit, and `check` says whether a configuration fits it.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::support::{Node, SMARTSWITCH, agent, assert_has, fresh_directory, peak_resident_bytes, said};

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
fn the_default_cache_follows_the_machine_and_the_buffers_do_not() {
    let number = |path: &str| -> u64 {
        fs::read_to_string(path).unwrap().split_whitespace().find_map(|word| word.parse().ok()).unwrap()
    };
    let meminfo = fs::read_to_string("/proc/meminfo").unwrap();
    let huge = meminfo.lines().find_map(|line| line.strip_prefix("Hugetlb:")).unwrap_or("0");
    let huge_kib: u64 = huge.split_whitespace().next().unwrap().parse().unwrap();
    let tenth_mib = (number("/proc/meminfo") - huge_kib) / 1024 / 10;
    let default_mib = tenth_mib.min(number("/proc/sys/vm/max_map_count") / 2).max(256);
    let folder = fresh_directory();
    for (limit, more, caches_mib, buffers_mib) in [
        ("none", "", default_mib, 384),
        ("10GiB", "", default_mib.min(1024), 384),
        ("none", "memory = '1GiB'", 1024, 1152),
    ] {
        let shares = memory(limited(limit).arg("check"), &configure(&folder, more));
        assert_eq!(shares["caches"], caches_mib * MIB, "{limit} {more}");
        assert_eq!(shares["buffers"].as_u64(), Some(MIB * buffers_mib), "{limit} {more}");
    }
}

#[test]
fn defaults_fit_each_limit_and_a_large_one_changes_nothing() {
    let file = configure(&fresh_directory(), "");
    for limit in [256, 300, 512, 1024, 2048, 4096, 8192] {
        let report = said(limited(&format!("{limit}MiB")).arg("check").arg(&file), 0);
        assert_has(&report, &[&format!("within the limit of {limit} MiB"), "no problems"]);
    }
    // `--text-only` takes the defaults of a small machine.
    let [large, unlimited] =
        ["8GiB", "none"].map(|limit| memory(limited(limit).args(["check", "--text-only"]), &file));
    assert_eq!(large["total"], unlimited["total"]);
    assert_eq!(
        [&unlimited["caches"], &unlimited["buffers"], &large["limit"]],
        [256 * MIB, 384 * MIB, 8192 * MIB].map(Value::from).each_ref()
    );
    for wrong in ["256", "much"] {
        assert_has(&said(limited(wrong).arg("check").arg(&file), 1), &["give a size of at least 16MiB"]);
    }
}

#[test]
fn check_of_the_text_says_when_its_figures_depend_on_the_machine() {
    let folder = fresh_directory();
    for (limit, more, check, is_assumed) in [
        ("none", "", "check --text-only", true),
        ("8GiB", "", "check --text-only", true),
        // This limit sets the default on every machine.
        ("2GiB", "", "check --text-only", false),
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
