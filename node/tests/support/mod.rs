//! A running `smartswitch`, and what tests ask of it.
#![allow(dead_code, unreachable_pub, reason = "each test file uses a part")]
#![allow(clippy::unwrap_used, reason = "a test that cannot go on ends here")]

pub mod binary;
pub mod daemon;
pub mod fleet;
pub mod pair;
pub mod upgrade;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use cluster_tests::wait::{MAX_PAUSE, until_counting_pauses};
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

pub const SMARTSWITCH: &str = env!("CARGO_BIN_EXE_smartswitch");
pub const DEADLINE: Duration = Duration::from_secs(20);
/// The deadline of [`wait`]. Some conditions need a lease to end, or several timers of a node.
const MAX_WAIT: Duration = Duration::from_secs(120);

/// A node on free ports of the loopback interface, stopped when dropped.
pub struct Node {
    process: Child,
    pub ready: String,
    /// Where it speaks memcached: the embedded server or the pool `web`; where its admin server is if it has neither.
    pub memcached: SocketAddr,
    pub admin: SocketAddr,
    /// Where it keeps its data, unless it was told.
    pub data: PathBuf,
}

impl Node {
    /// Without a configuration.
    pub fn start() -> Self {
        Self::start_with(&["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"])
    }

    /// With `[admin]` and `[embedded]` sections that hold `admin` and `embedded` besides the addresses.
    pub fn start_configured(name: &str, admin: &str, embedded: &str) -> Self {
        let listen = "listen = \"127.0.0.1:0\"";
        Self::start_file(&write_config(
            name,
            &format!("[admin]\n{listen}\n{admin}\n[embedded]\n{listen}\n{embedded}\n"),
        ))
    }

    pub fn start_file(configuration: &Path) -> Self {
        Self::start_with(&["--config", configuration.to_str().unwrap()])
    }

    /// Where a pool listens.
    pub fn pool(&self, name: &str) -> SocketAddr {
        self.address(&format!("pool {name} "))
    }

    /// Returns the address behind `words` in the line that says that the node is ready.
    pub fn address(&self, words: &str) -> SocketAddr {
        address_behind(words, &self.ready).unwrap()
    }

    pub fn start_with(options: &[&str]) -> Self {
        Self::start_logging(options, Stdio::inherit())
    }

    /// The same with a place for the log.
    pub fn start_logging(options: &[&str], log: Stdio) -> Self {
        Self::start_by(Command::new(SMARTSWITCH), options, log)
    }

    /// From a shell that runs `first` before, such as `ulimit -n 100`.
    pub fn start_after(first: &str, options: &[&str], log: Stdio) -> Self {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("{first} && exec \"$0\" \"$@\""), SMARTSWITCH]);
        Self::start_by(shell, options, log)
    }

    pub fn start_by(mut command: Command, options: &[&str], log: Stdio) -> Self {
        // Else nodes of all tests would share the data of this machine's user.
        let data = fresh_directory();
        command.arg("run").args(options).env("STATE_DIRECTORY", &data).stdout(Stdio::piped()).stderr(log);
        let mut process = command.spawn().unwrap();
        let mut ready = String::new();
        BufReader::new(process.stdout.take().unwrap()).read_line(&mut ready).unwrap();
        let word = |words| address_behind(words, &ready);
        let serves = ["pool web ", "memcached "].into_iter().find(|serves| ready.contains(serves));
        let admin =
            word(if ready.contains("admin https") { "admin https://" } else { "admin http://" }).unwrap();
        // A Unix socket has no port.
        let memcached = serves.and_then(word).unwrap_or(admin);
        Self { process, memcached, admin, ready, data }
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    pub fn connect(&self) -> TcpStream {
        connect(self.memcached)
    }

    /// What one connection answers to `commands` and `quit`.
    pub fn ask(&self, commands: &str) -> String {
        ask(self.memcached, commands)
    }

    /// Returns a command of `smartswitch` that asks this node. Spaces part its words.
    pub fn command(&self, words: &str) -> Command {
        let mut command = Command::new(SMARTSWITCH);
        command.args(words.split(' ')).args(["--admin", &self.admin.to_string()]);
        command
    }

    /// Runs `smartswitch` against this node, and checks its exit code. Returns its output.
    pub fn run(&self, words: &str, code: i32) -> String {
        said(&mut self.command(words), code)
    }

    /// Status and body of `path` on the admin server.
    pub fn http(&self, path: &str) -> (u16, String) {
        let mut response = agent().get(format!("http://{}{path}", self.admin)).call().unwrap();
        (response.status().as_u16(), response.body_mut().read_to_string().unwrap())
    }

    /// Returns the status of a `POST` as a page of another site sends it, without the header of `smartswitch`.
    pub fn post_as_page(&self, path: &str) -> u16 {
        agent().post(format!("http://{}{path}", self.admin)).send_empty().unwrap().status().as_u16()
    }

    pub fn status(&self) -> Value {
        serde_json::from_str(&self.http("/api/status").1).unwrap()
    }

    /// The sum of a metric's samples.
    pub fn metric(&self, name: &str) -> f64 {
        let (_, text) = self.http("/metrics");
        let samples = text
            .lines()
            .filter(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(['{', ' '])));
        samples.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
    }

    /// Waits until `metric` is at least `value`.
    pub fn wait_metric(&self, metric: &str, value: f64) {
        wait(metric, || (self.metric(metric) >= value).then_some(()));
    }

    pub fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.pid() as i32), signal).unwrap();
    }

    /// Sends `signal` and waits for the end.
    pub fn stop(&mut self, signal: Signal) -> ExitStatus {
        self.signal(signal);
        self.wait_for_exit()
    }

    pub fn wait_for_exit(&mut self) -> ExitStatus {
        wait("the end of the node", || self.process.try_wait().unwrap())
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        _ = self.process.kill();
        _ = self.process.wait();
        _ = std::fs::remove_dir_all(&self.data);
    }
}

fn address_behind(words: &str, ready: &str) -> Option<SocketAddr> {
    let rest = ready.split_once(words).unwrap_or_else(|| panic!("no `{words}` in {ready:?}")).1;
    rest.split([' ', '/', ',', '\n']).next()?.parse().ok()
}

/// Returns a client of HTTP that takes no status for an error.
pub fn agent() -> ureq::Agent {
    ureq::Agent::config_builder().http_status_as_error(false).build().into()
}

/// Creates an empty directory. After this process has ended, the next test that calls this function removes it.
pub fn fresh_directory() -> PathBuf {
    static MADE: AtomicU32 = AtomicU32::new(0);
    let number = MADE.fetch_add(1, Ordering::Relaxed);
    if number == 0 {
        remove_leftovers();
    }
    let name = format!("data-{}-{number}", std::process::id());
    let path = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(name);
    _ = std::fs::remove_dir_all(&path);
    std::fs::create_dir_all(&path).unwrap();
    path
}

/// Removes the directories of tests that have ended. A disk cache among them takes a GiB.
fn remove_leftovers() {
    for entry in std::fs::read_dir(env!("CARGO_TARGET_TMPDIR")).unwrap().flatten() {
        let name = entry.file_name().into_string().unwrap_or_default();
        let owner = name.strip_prefix("data-").and_then(|rest| rest.split('-').next()?.parse().ok());
        if owner.is_some_and(|pid| kill(Pid::from_raw(pid), None) == Err(Errno::ESRCH)) {
            // Another test may be removing it too.
            _ = std::fs::remove_dir_all(entry.path());
        }
    }
}

pub fn connect(to: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(to).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

/// What one connection answers to `commands` and `quit`.
pub fn ask(to: SocketAddr, commands: &str) -> String {
    let mut stream = connect(to);
    stream.write_all(commands.as_bytes()).unwrap();
    stream.write_all(b"quit\r\n").unwrap();
    let mut reply = String::new();
    stream.read_to_string(&mut reply).unwrap();
    reply
}

/// Sends a request, and returns the first line of the reply.
pub fn ask_line(client: &mut BufReader<impl Read + Write>, request: &str) -> String {
    client.get_mut().write_all(request.as_bytes()).unwrap();
    line(client)
}

/// Reads a line. It is empty at the end of the connection.
pub fn line(client: &mut impl BufRead) -> String {
    let mut line = String::new();
    client.read_line(&mut line).unwrap();
    line
}

/// Returns whether a connection answers memcached's no-op.
pub fn is_served(mut client: impl Read + Write) -> bool {
    let mut reply = [0; 4];
    client.write_all(b"mn\r\n").and_then(|()| client.read_exact(&mut reply)).is_ok() && reply == *b"MN\r\n"
}

/// Asks again and again until there is an answer. Who is asked may need the processor; and a virtual machine may stand still
/// for long, which is why only the pauses count toward the deadline.
pub fn wait<T>(what: &str, ask: impl FnMut() -> Option<T>) -> T {
    until_counting_pauses(what, MAX_WAIT, MAX_PAUSE, ask).unwrap_or_else(|error| panic!("{error}"))
}

/// Waits until `condition` returns `true`, and fails the test at the deadline.
pub fn wait_true(what: &str, mut condition: impl FnMut() -> bool) {
    wait(what, || condition().then_some(()));
}

pub fn resident_bytes(pid: u32) -> u64 {
    memory_bytes(pid, "VmRSS:")
}

pub fn peak_resident_bytes(pid: u32) -> u64 {
    memory_bytes(pid, "VmHWM:")
}

fn memory_bytes(pid: u32, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find(|line| line.starts_with(field)).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() * 1024
}

pub fn write_config(name: &str, text: &str) -> PathBuf {
    let file = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("{name}-{}.toml", std::process::id()));
    std::fs::write(&file, text).unwrap();
    file
}

/// Runs a command that has to end with `code`. Returns all that it prints.
pub fn said(command: &mut Command, code: i32) -> String {
    let Output { status, stdout, stderr } = command.output().unwrap();
    let text = String::from_utf8([stdout, stderr].concat()).unwrap();
    assert_eq!(status.code(), Some(code), "{command:?}: {text}");
    text
}

/// Runs `smartswitch`, which has to end with `code`. Returns all that it prints.
pub fn smartswitch(arguments: &[&str], code: i32) -> String {
    said(Command::new(SMARTSWITCH).args(arguments), code)
}

/// Returns the message of a node that refuses to start with a configuration.
pub fn refusal(configuration: &Path) -> String {
    // A node that starts after all would run for ever.
    let output = Command::new("timeout")
        .args(["60", SMARTSWITCH, "run", "--config"])
        .arg(configuration)
        .output()
        .unwrap();
    assert!(output.status.code() == Some(1) && output.stdout.is_empty(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Makes an authority in `folder`, with certificates for the nodes 1 and 2.
pub fn make_authority(folder: &Path) {
    let folder = folder.to_str().unwrap();
    smartswitch(&["pki", "init", folder], 0);
    for id in ["1", "2"] {
        smartswitch(&["pki", "node", folder, "--id", id], 0);
    }
}

#[track_caller]
pub fn assert_has(text: &str, pieces: &[&str]) {
    for piece in pieces {
        assert!(text.contains(piece), "no `{piece}` in: {text}");
    }
}
