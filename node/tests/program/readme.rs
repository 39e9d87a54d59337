//! Runs the commands of `README.md` as they are written, from top to bottom, and the demo of `docs/packet-path.md`.
//!
//! **Which blocks.** Each fenced block without a language, or with `sh`, `bash` or `console`, is run. To leave one out, give it another
//! language such as `text`, or write `<!-- not run: REASON -->` on the line before it. A `toml` block becomes the file `node.toml`.
//!
//! **Which lines.** If a block has lines that begin with `$ `, these are its commands. The lines below a command must be in its output,
//! in this order; `...` stands for any text in a line. In other blocks each line is a command. A backslash continues a command.
//!
//! **How.** A command must succeed, or print a `ready:` line. Such a server runs until the next one starts, and then gets Ctrl-C. All
//! commands run in namespaces with only a loopback interface, where changes to `/etc`, `/run` and `/var/lib` vanish. Nothing is built:
//! `make` runs the binary under test, and only checks the targets that do more than that. `ops/try-install` tries `cargo install`.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cluster_tests::rack::Process;
use cluster_tests::scratch::Scratch;
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use crate::support::{DEADLINE, SMARTSWITCH, said};

const CLONE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const TIMEOUT: Duration = Duration::from_secs(90);

const ISOLATE: &str = "mount --make-rprivate /; ip link set lo up; mount -t tmpfs none /run; mkdir /run/upper /run/work
    mount -t overlay none -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc; mkdir var; mount --bind var /var/lib";
/// Scripts that stand before the real programs in the `PATH`.
const STAND_INS: [(&str, &str); 2] = [
    (
        "make",
        r#"case $1 in run | demo | demo-switch | help) only='-o build -o setup-switch' ;; *) only=--dry-run ;; esac
        exec /usr/bin/make -C "$CLONE" $only FAST=smartswitch "$@""#,
    ),
    ("cargo", r#"[ "$1" = install ]"#),
];

#[derive(Debug, PartialEq)]
enum Step {
    Configure(String),
    Run { command: String, expected: Vec<String> },
}

fn steps(document: &str) -> Vec<Step> {
    let (mut steps, mut lines, mut before) = (Vec::new(), document.lines(), "");
    while let Some(line) = lines.next() {
        if let Some(language) = line.trim_start().strip_prefix("```") {
            let block = lines.by_ref().map(str::trim).take_while(|line| *line != "```");
            let block: String = block.map(|line| format!("{line}\n")).collect();
            match language {
                _ if before.trim_start().starts_with("<!-- not run: ") => {}
                "toml" => steps.push(Step::Configure(block)),
                "" | "sh" | "bash" | "console" => steps.extend(commands(&block.replace("\\\n", ""))),
                _ => {}
            }
        }
        before = line;
    }
    steps
}

fn commands(block: &str) -> Vec<Step> {
    let has_prompts = block.lines().any(|line| line.starts_with("$ "));
    let mut steps = Vec::new();
    for line in block.lines().filter(|line| !line.is_empty()) {
        match (line.strip_prefix("$ ").or((!has_prompts).then_some(line)), steps.last_mut()) {
            (Some(command), _) => steps.push(Step::Run { command: command.to_owned(), expected: Vec::new() }),
            (None, Some(Step::Run { expected, .. })) => expected.push(line.to_owned()),
            (None, _) => panic!("output before the first command: {line}"),
        }
    }
    steps
}

/// Returns whether a line fits a pattern, in which `...` stands for any text.
fn fits(pattern: &str, line: &str) -> bool {
    let Some((start, rest)) = pattern.split_once("...") else { return pattern == line };
    let fits_rest = |line: &str| (0..=line.len()).filter_map(|at| line.get(at..)).any(|end| fits(rest, end));
    line.strip_prefix(start).is_some_and(fits_rest)
}

/// Returns whether a command starts nodes. They may want the ports of the server before them.
fn is_server(command: &str) -> bool {
    let words: Vec<&str> = command.split_whitespace().take_while(|word| *word != "#").collect();
    match words[..] {
        ["smartswitch"] | ["make" | "smartswitch", "run" | "demo" | "demo-switch", ..] => true,
        ["smartswitch", option, ..] => option.starts_with('-') && !["--help", "--version"].contains(&option),
        _ => false,
    }
}

/// A command in a process group of its own, as a shell starts it. Dropping it kills the group.
struct Job(Process);

impl Job {
    /// Runs a command until it succeeds or serves. Returns it with its output and its errors.
    fn start(command: &str, home: &Path, number: usize) -> (Self, String) {
        let mut shell = Command::new("bash");
        shell
            .args(["-o", "pipefail", "-c", &format!("exec 2>&1; {command}")])
            .process_group(0)
            .current_dir(home);
        let path = format!("{}/bin:/usr/bin:/bin", home.display());
        shell.env_clear().env("PATH", path).env("HOME", home).env("TMPDIR", home).env("CLONE", CLONE);
        let mut job = Self(Process::start(&format!("command-{number}"), home, &mut shell).unwrap());
        if is_server(command) && !command.contains("--once") {
            let is_ready = |process: &Process| {
                process
                    .output()
                    .split_inclusive('\n')
                    .any(|line| line.starts_with("ready: ") && line.ends_with('\n'))
            };
            job.0.wait_ready(command, TIMEOUT, is_ready).unwrap();
        } else {
            assert!(job.0.wait_end(TIMEOUT).unwrap().success(), "{command}\n{}", job.0.log_tail());
        }
        let output = job.0.output();
        (job, output)
    }

    fn signal(&mut self, signal: Signal) {
        if self.0.is_running() {
            _ = killpg(Pid::from_raw(self.0.id() as i32), signal);
        }
    }

    fn interrupt(mut self) {
        self.signal(Signal::SIGINT);
        self.0.wait_end(DEADLINE).unwrap();
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.signal(Signal::SIGKILL);
    }
}

/// Moves this thread into namespaces of its own, and fills `home/bin`.
fn prepare(home: &Path) {
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).unwrap();
    said(Command::new("sh").args(["-ec", ISOLATE]).current_dir(home), 0);
    let bin = home.join("bin");
    fs::create_dir(&bin).unwrap();
    std::os::unix::fs::symlink(SMARTSWITCH, bin.join("smartswitch")).unwrap();
    for (name, script) in STAND_INS {
        fs::write(bin.join(name), format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(bin.join(name), Permissions::from_mode(0o755)).unwrap();
    }
}

fn run_steps(steps: &[Step], home: &Path) {
    let mut server: Option<Job> = None;
    for (number, step) in steps.iter().enumerate() {
        let (command, expected) = match step {
            Step::Configure(text) => {
                fs::write(home.join("node.toml"), text).unwrap();
                continue;
            }
            Step::Run { command, expected } => (command, expected),
        };
        println!("$ {command}");
        server.take_if(|_| is_server(command)).into_iter().for_each(Job::interrupt);
        let (job, output) = Job::start(command, home, number);
        let mut lines = output.lines().map(str::trim);
        for pattern in expected.iter().filter(|pattern| *pattern != "...") {
            assert!(
                lines.any(|line| fits(pattern, line)),
                "`{command}` does not print `{pattern}`:\n{output}"
            );
        }
        if is_server(command) {
            server = Some(job);
        }
    }
    server.into_iter().for_each(Job::interrupt);
}

/// Runs the steps in namespaces of their own.
fn follow(steps: &[Step]) {
    // The disk cache of `--mirror` is too large to keep after a failure.
    let home = Scratch::new("readme").unwrap();
    let run = || {
        prepare(home.path());
        run_steps(steps, home.path());
    };
    let outcome = std::thread::scope(|scope| scope.spawn(run).join());
    drop(home);
    assert!(outcome.is_ok());
}

#[test]
fn root_the_commands_of_the_readme_work() {
    let steps = steps(&fs::read_to_string(format!("{CLONE}/README.md")).unwrap());
    for words in ["make demo", "make run", "smartswitch run --mirror", "cargo install"] {
        let has_them = |step: &Step| matches!(step, Step::Run { command, .. } if command.starts_with(words));
        assert!(steps.iter().any(has_them), "no block of the README runs `{words}`");
    }
    follow(&steps);
}

#[test]
#[cfg(feature = "dpdk")]
fn root_the_demo_of_the_switch_prints_what_its_guide_shows() {
    let mut steps = steps(&fs::read_to_string(format!("{CLONE}/docs/packet-path.md")).unwrap());
    steps.retain(|step| matches!(step, Step::Run { command, .. } if command == "make demo-switch"));
    std::assert_matches!(&steps[..], [Step::Run { expected, .. }] if !expected.is_empty(), "{steps:?}");
    follow(&steps);
}

#[test]
fn blocks_are_chosen_by_their_language() {
    let document = "```\na \\\n  b\n```\n```text\nc\n```\n<!-- not run: d -->\n```\nd\n```\n```toml\ne\n```\n```console\n$ f\ng\n```\n";
    let run = |command: &str, expected: Vec<String>| Step::Run { command: command.to_owned(), expected };
    assert_eq!(
        steps(document),
        [run("a b", vec![]), Step::Configure("e\n".to_owned()), run("f", vec!["g".to_owned()])]
    );
    assert!(fits("a ... c", "a b c") && !fits("a ... c", "a b cd") && !fits("a", "ab"));
}
