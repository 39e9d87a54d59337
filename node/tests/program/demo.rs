//! `smartswitch demo`: what it shows, the commands that it prints, and that nothing of it stays.

#[cfg(feature = "dpdk")]
mod switch;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cluster_tests::loopback::{free_address, tied};
use cluster_tests::rack::Process;
use cluster_tests::scratch::Scratch;
use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;

use crate::support::{DEADLINE, SMARTSWITCH, assert_has, said, wait};

const START: Duration = Duration::from_secs(90);
const ONCE: &str = "The clients read 48.0 MiB. The origin sent the file once.";

/// A demo with a `TMPDIR` of its own.
struct Demo {
    process: Process,
    scratch: Scratch,
}

impl Demo {
    /// `name` is unique among the tests.
    fn start(name: &str) -> Self {
        Self::start_by(name, &mut tied(Path::new(SMARTSWITCH), &["demo".to_owned()]).unwrap())
    }

    fn start_by(name: &str, command: &mut Command) -> Self {
        let scratch = Scratch::new(&format!("demo-{name}")).unwrap();
        let folder = scratch.path().join("it's ${TMP}");
        fs::create_dir(&folder).unwrap();
        command.env("TMPDIR", folder).process_group(0);
        Self { process: Process::start("demo", scratch.path(), command).unwrap(), scratch }
    }

    fn wait_ready(&mut self) -> String {
        self.process.wait_line("ready: ", START).unwrap();
        self.process.output()
    }

    fn folder(&self) -> PathBuf {
        self.scratch.path().join("it's ${TMP}")
    }

    /// Returns the living processes that have the demo's `TMPDIR`, whoever their parent is.
    fn processes(&self) -> Vec<Pid> {
        let variable = format!("TMPDIR={}", self.folder().display());
        let of_demo = |entry: fs::DirEntry| {
            let environment = fs::read(entry.path().join("environ")).ok()?;
            environment.split(|byte| *byte == 0).find(|found| *found == variable.as_bytes())?;
            Some(Pid::from_raw(entry.file_name().to_str()?.parse().ok()?))
        };
        fs::read_dir("/proc").unwrap().flatten().filter_map(of_demo).collect()
    }

    fn is_gone(&self) -> bool {
        self.processes().is_empty() && fs::read_dir(self.folder()).unwrap().next().is_none()
    }

    /// Sends a signal to the demo's process group, as a terminal does.
    fn signal(&self, signal: Signal) {
        killpg(Pid::from_raw(self.process.id() as i32), signal).unwrap();
    }

    /// Waits for the demo's end. At that moment nothing of it must be left.
    #[track_caller]
    fn assert_ends_with(&mut self, code: i32) {
        assert_eq!(
            self.process.wait_end(DEADLINE).unwrap().code(),
            Some(code),
            "{}",
            self.process.log_tail()
        );
        assert!(self.is_gone(), "{:?}", self.processes());
    }
}

#[test]
fn two_demos_show_one_download_each_and_their_commands_work() {
    // The user has a proxy, at which nobody listens.
    let proxy = [("http_proxy", format!("http://{}", free_address().unwrap())), ("no_proxy", String::new())];
    let mut command = tied(Path::new(SMARTSWITCH), &["demo".to_owned()]).unwrap();
    let mut demos = [Demo::start("first"), Demo::start_by("second", command.envs(proxy.clone()))];
    let shown = demos.each_mut().map(Demo::wait_ready);
    for text in &shown {
        assert_has(text, &["east/rack1   origin ", "west/rack1   node 1 ", "north/rack1  node ", ONCE]);
    }
    assert_eq!(demos[1].processes().len(), 4);

    let (script, last) = shown[1].split_once("another terminal:\n").unwrap().1.split_once("ready: ").unwrap();
    let printed = said(Command::new("sh").args(["-ec", script]).envs(proxy), 0);
    let counts = ["model.bin", "dataset.bin"].map(|file| format!("{file}: 16777216 bytes sent, 1.00 times"));
    assert_has(&printed, &["x-cache: memory", "node-3 (north/rack1): 100 %", &counts[0], &counts[1]]);
    let curl = |url: &str| said(Command::new("curl").args(["-fsS", "--noproxy", "*", "-I", url]), 0);
    assert_has(&curl(last.split(' ').find(|word| word.starts_with("http")).unwrap()), &["text/html"]);

    // The origin also counts a read that passes no node.
    let origin = script.lines().find(|line| line.contains("curl") && line.ends_with('/')).unwrap();
    let direct = format!("{origin}model.bin --noproxy '*' -o /dev/null; {origin} --noproxy '*'");
    assert_has(
        &said(Command::new("sh").args(["-ec", &direct]), 0),
        &["model.bin: 33554432 bytes sent, 2.00 times"],
    );

    for (demo, signal) in demos.iter_mut().zip([Signal::SIGINT, Signal::SIGTERM]) {
        demo.signal(signal);
        demo.assert_ends_with(0);
    }
}

#[test]
fn a_signal_during_the_start_leaves_nothing() {
    for signal in [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGQUIT] {
        let mut demo = Demo::start("early");
        wait("the demo's folder", || fs::read_dir(demo.folder()).unwrap().next().map(drop));
        // A signal to the group could also reach a node that is just being started.
        demo.process.signal(signal);
        demo.assert_ends_with(0);
    }
}

#[test]
fn a_closed_terminal_leaves_nothing() {
    // `script` gives the demo a terminal, which closes when `script` is killed.
    let arguments = ["-qfc", &format!("exec '{SMARTSWITCH}' demo"), "/dev/null"].map(str::to_owned);
    let mut demo =
        Demo::start_by("terminal", tied(Path::new("script"), &arguments).unwrap().env("SHELL", "sh"));
    demo.wait_ready();
    demo.process.kill();
    wait("the end of the demo", || demo.is_gone().then_some(()));
}

#[test]
fn the_nodes_of_a_killed_demo_end_and_remove_its_files() {
    let mut demo = Demo::start("killed");
    demo.wait_ready();
    assert!(!demo.is_gone());
    demo.process.kill();
    wait("the end of the nodes", || demo.is_gone().then_some(()));
}

#[test]
fn a_failure_half_way_is_told_and_leaves_nothing() {
    let mut demo = Demo::start("failure");
    let second = wait("the second node", || demo.process.children().get(1).copied());
    kill(Pid::from_raw(second as i32), Signal::SIGKILL).unwrap();
    demo.assert_ends_with(1);
    assert_has(&demo.process.log_tail(), &["node 2 has ended (signal: 9"]);

    let missing = demo.folder().join("missing");
    assert_has(&said(Command::new(SMARTSWITCH).arg("demo").env("TMPDIR", missing), 1), &["set TMPDIR"]);
}

#[test]
fn root_the_demo_needs_no_root_no_home_and_no_network() {
    let scratch = Scratch::new("demo-nobody").unwrap();
    fs::set_permissions(scratch.path(), Permissions::from_mode(0o777)).unwrap();
    // The build folder may be closed to other users, so the binary is mounted elsewhere. The machine has no CAs.
    let script = r#"ip link set lo up; touch smartswitch; mount --bind "$0" smartswitch; mount -t tmpfs none /etc/ssl
        exec setpriv --reuid 65534 --regid 65534 --clear-groups env -i TMPDIR="$PWD" ./smartswitch demo --once"#;
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "sh", "-ec", script, SMARTSWITCH]).current_dir(scratch.path());
    assert!(said(&mut command, 0).ends_with(&format!("{ONCE}\n")));
    assert_eq!(fs::read_dir(scratch.path()).unwrap().count(), 1);
}

#[test]
fn root_the_demo_of_the_switch_says_all_that_it_lacks() {
    let scratch = Scratch::new("demo-lacks").unwrap();
    fs::set_permissions(scratch.path(), Permissions::from_mode(0o777)).unwrap();
    let script = r#"touch smartswitch; mount --bind "$0" smartswitch; mount -t tmpfs none /usr/sbin; mount -t tmpfs none /dev/net
        exec setpriv --reuid 65534 --regid 65534 --clear-groups env -i PATH=/nowhere ./smartswitch demo switch"#;
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "sh", "-ec", script, SMARTSWITCH]).current_dir(scratch.path());
    let message = said(&mut command, 1);
    assert_has(&message, &["run it with sudo", "install iproute2", "modprobe tun"]);
    assert_eq!(message.contains("install libdpdk-dev"), !cfg!(feature = "dpdk"));
}
