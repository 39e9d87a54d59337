//! Programs that serve on the loopback interface, without namespaces and without root.

use std::net::{SocketAddrV4, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::RackError;
use crate::memcached::TcpClient;
use crate::rack::{Process, find_program, smartswitch_binary};
use crate::wait::DEADLINE;

/// A program that listens on a TCP port of the loopback interface. It is killed when this is dropped, and when the
/// thread that started it ends.
#[derive(Debug)]
pub struct Service {
    name: String,
    directory: PathBuf,
    address: SocketAddrV4,
    program: PathBuf,
    arguments: Vec<String>,
    process: Process,
}

impl Service {
    /// Starts `program`, which is told to listen on `address`, with its output in `directory`, and waits until it
    /// accepts a connection.
    ///
    /// # Errors
    /// [`RackError::Missing`], or that it does not start; with its log.
    pub fn start(
        name: &str,
        directory: &Path,
        address: SocketAddrV4,
        program: &Path,
        arguments: &[&str],
    ) -> Result<Self, RackError> {
        let arguments: Vec<String> = arguments.iter().map(|argument| (*argument).to_owned()).collect();
        let process = start(name, directory, address, program, &arguments)?;
        let (directory, program) = (directory.to_owned(), program.to_owned());
        Ok(Self { name: name.to_owned(), directory, address, program, arguments, process })
    }

    /// Starts a node that listens on `address` with the configuration `sections`. Its file is `<name>.toml`.
    ///
    /// # Errors
    /// As [`start`](Service::start).
    pub fn node(
        name: &str,
        directory: &Path,
        address: SocketAddrV4,
        sections: &str,
    ) -> Result<Self, RackError> {
        Self::node_of(&smartswitch_binary()?, name, directory, address, sections)
    }

    /// Like [`node`](Service::node), but starts this binary.
    ///
    /// # Errors
    /// As [`start`](Service::start).
    pub fn node_of(
        binary: &Path,
        name: &str,
        directory: &Path,
        address: SocketAddrV4,
        sections: &str,
    ) -> Result<Self, RackError> {
        let file = directory.join(format!("{name}.toml")).display().to_string();
        std::fs::write(&file, sections).map_err(RackError::io(format!("write {file}")))?;
        Self::start(name, directory, address, binary, &["run", "--config", &file])
    }

    /// An empty memcached of one thread, 1 GiB and at most 4096 connections.
    ///
    /// # Errors
    /// As [`start`](Service::start).
    pub fn memcached(name: &str, directory: &Path) -> Result<Self, RackError> {
        Self::memcached_with(name, directory, &[])
    }

    /// The same with `more` arguments.
    ///
    /// # Errors
    /// As [`start`](Service::start).
    pub fn memcached_with(name: &str, directory: &Path, more: &[&str]) -> Result<Self, RackError> {
        let address = free_address()?;
        let port = address.port().to_string();
        // Another user than root would lose the signal of its parent's death.
        let arguments = ["-u", "root", "-l", "127.0.0.1", "-p", &port, "-t", "1", "-m", "1024", "-c", "4096"];
        Self::start(name, directory, address, &find_program("memcached")?, &[&arguments, more].concat())
    }

    /// Kills it (SIGKILL) and waits for its end.
    pub fn kill(&mut self) {
        self.process.kill();
    }

    /// Tells it to end (SIGTERM), and waits until it has.
    ///
    /// # Errors
    /// [`RackError::Timeout`] if it takes too long.
    pub fn stop(&mut self, within: Duration) -> Result<(), RackError> {
        self.process.signal(Signal::SIGTERM);
        self.process.wait_end(within).map(drop)
    }

    /// Starts it again on the same address after it was killed, and waits until it accepts a connection.
    ///
    /// # Errors
    /// As [`start`](Service::start).
    pub fn restart(&mut self) -> Result<(), RackError> {
        self.process = start(&self.name, &self.directory, self.address, &self.program, &self.arguments)?;
        Ok(())
    }

    /// Stops it from running (SIGSTOP); its sockets go on collecting. Returns when it has stopped.
    ///
    /// # Errors
    /// [`RackError::Timeout`] if it does not stop.
    pub fn pause(&mut self) -> Result<(), RackError> {
        self.process.pause()
    }

    /// Lets it run on after a [`pause`](Service::pause) (SIGCONT).
    pub fn resume(&mut self) {
        self.process.resume();
    }

    /// The end of its log.
    pub fn log_tail(&self) -> String {
        self.process.log_tail()
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddrV4 {
        self.address
    }

    /// Its process id.
    pub fn process_id(&self) -> u32 {
        self.process.id()
    }

    /// A number out of its `stats`, such as `cmd_get`; `None` if there is none of that name.
    ///
    /// # Errors
    /// [`RackError::Io`] if it does not answer.
    pub fn stat(&self, name: &str) -> Result<Option<u64>, RackError> {
        let ask = || TcpClient::connect(self.address)?.ask_text("stats\r\n", "END\r\n");
        let stats = ask().map_err(RackError::io(format!("ask {} for its stats", self.address)))?;
        let prefix = format!("STAT {name} ");
        Ok(stats.lines().find_map(|line| line.strip_prefix(&prefix)?.trim().parse().ok()))
    }
}

fn start(
    name: &str,
    directory: &Path,
    address: SocketAddrV4,
    program: &Path,
    arguments: &[String],
) -> Result<Process, RackError> {
    let mut command = tied(program, arguments)?;
    // Otherwise the nodes of all tests would share the data of this machine's own node.
    command.env("STATE_DIRECTORY", directory.join(format!("{name}.data")));
    let mut process = Process::start(name, directory, &mut command)?;
    process.wait_ready("a connection", DEADLINE, |_| {
        TcpStream::connect_timeout(&address.into(), Duration::from_millis(100)).is_ok()
    })?;
    // A node binds its listeners one after the other, and serves them only when it has all.
    if smartswitch_binary().is_ok_and(|node| node == program) {
        process.wait_line("ready:", DEADLINE)?;
    }
    Ok(process)
}

/// A command whose process is killed when the thread that starts it ends.
///
/// # Errors
/// [`RackError::Missing`] if there is no `setpriv`.
pub fn tied(program: &Path, arguments: &[String]) -> Result<Command, RackError> {
    let mut command = Command::new(find_program("setpriv")?);
    command.args(["--pdeathsig", "KILL", "--"]).arg(program).args(arguments);
    Ok(command)
}

/// Returns [a free address](test_kit::ports::free_address) of the loopback interface.
///
/// # Errors
/// [`RackError::Io`] if there is none.
pub fn free_address() -> Result<SocketAddrV4, RackError> {
    test_kit::ports::free_address().map_err(RackError::io("find a free port on 127.0.0.1"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scratch::Scratch;

    #[test]
    fn a_server_runs_as_long_as_it_is_wanted() {
        let scratch = Scratch::new("loopback").unwrap();
        let server = Service::memcached("mc1", scratch.path()).unwrap();
        assert_eq!(server.stat("cmd_get").unwrap(), Some(0));
        assert_eq!(server.stat("no_such").unwrap(), None);
        let address = server.address();
        drop(server);
        assert!(TcpStream::connect(address).is_err());
    }

    #[test]
    fn a_server_comes_back_empty_where_it_was() {
        let scratch = Scratch::new("comes-back").unwrap();
        let mut server = Service::memcached("mc1", scratch.path()).unwrap();
        let mut client = TcpClient::connect(server.address()).unwrap();
        assert_eq!(client.ask_text("set a 0 0 1\r\n1\r\n", "\r\n").unwrap(), "STORED\r\n");
        server.kill();
        server.restart().unwrap();
        let mut client = TcpClient::connect(server.address()).unwrap();
        server.pause().unwrap();
        client.set_deadline(Duration::from_millis(200)).unwrap();
        assert!(client.ask(b"get a\r\n", |reply| !reply.is_empty()).is_err(), "paused");
        client.set_deadline(DEADLINE).unwrap();
        server.resume();
        assert_eq!(client.ask(b"", |reply| reply.ends_with(b"END\r\n")).unwrap(), b"END\r\n");
    }

    #[test]
    fn a_program_that_ends_is_told_with_its_log() {
        let scratch = Scratch::new("ends").unwrap();
        let program = find_program("memcached").unwrap();
        let arguments = ["--no-such-option"];
        let error = Service::start("mc1", scratch.path(), free_address().unwrap(), &program, &arguments);
        assert!(error.unwrap_err().to_string().contains("no-such-option"));
    }
}
