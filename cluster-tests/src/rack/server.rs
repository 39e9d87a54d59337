//! A memcached server of the rack, and what can be done to it.

use super::host::Host;
use super::process::Process;
use super::{MEMCACHED_PORT, VIP};
use crate::memcached::{TcpClient, values};
use crate::{RackError, wait};
use std::net::{Ipv4Addr, SocketAddrV4};

use parking_lot::{Mutex, MutexGuard};

/// Keys asked for in one command.
const KEYS_AT_ONCE: usize = 50;

/// A host that runs memcached on its own address, on the pool's VIP and on its loopback, over UDP and TCP.
#[derive(Debug)]
pub struct Server {
    /// The host it runs on.
    pub host: Host,
    threads: u16,
    process: Mutex<Option<Process>>,
}

impl Server {
    pub(super) fn new(host: Host, threads: u16) -> Self {
        Self { host, threads, process: Mutex::new(None) }
    }

    /// Starts memcached (empty) and waits until it answers.
    ///
    /// # Errors
    /// [`RackError::Missing`], or that it does not answer.
    pub fn start(&self) -> Result<(), RackError> {
        // UDP replies carry the address their socket is bound to, so each address has its own.
        let listen = format!("{VIP},{},127.0.0.1", self.host.address);
        let (port, threads) = (MEMCACHED_PORT.to_string(), self.threads.to_string());
        let mut process = self.host.start(
            "memcached",
            &[
                "-u", "nobody", "-l", &listen, "-p", &port, "-U", &port, "-t", &threads, "-m", "64", "-c",
                "4096",
            ],
        )?;
        process.wait_ready("an answer", wait::DEADLINE, |_| self.ask("stats\r\n").is_ok())?;
        *self.process() = Some(process);
        Ok(())
    }

    /// Kills memcached (SIGKILL). What it held is lost.
    pub fn kill(&self) {
        *self.process() = None;
    }

    /// Stops memcached from running (SIGSTOP); its sockets go on collecting. Returns when it has stopped.
    ///
    /// # Errors
    /// [`RackError::Timeout`] if it does not stop.
    pub fn pause(&self) -> Result<(), RackError> {
        self.process().as_mut().map_or(Ok(()), Process::pause)
    }

    /// Lets a paused memcached run on (SIGCONT).
    pub fn resume(&self) {
        if let Some(process) = self.process().as_mut() {
            process.resume();
        }
    }

    /// The process id of memcached, if it runs.
    pub fn process_id(&self) -> Option<u32> {
        self.process().as_ref().map(Process::id)
    }

    /// Sends a `get`, `gets` or `stats` to the server itself, over its loopback, and returns the reply with its `END`.
    ///
    /// # Errors
    /// [`RackError::Io`] if the server does not answer within two seconds.
    pub fn ask(&self, command: &str) -> Result<String, RackError> {
        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, MEMCACHED_PORT);
        let asked = self.host.run(|| TcpClient::connect(address)?.ask_text(command, "END\r\n"));
        asked.map_err(RackError::io(format!("ask {} `{}`", self.host.name, command.trim_end())))
    }

    /// Whether the server itself holds `key`.
    ///
    /// # Errors
    /// As [`ask`](Server::ask).
    pub fn holds(&self, key: &str) -> Result<bool, RackError> {
        Ok(self.ask(&format!("get {key}\r\n"))?.starts_with("VALUE "))
    }

    /// Those of `keys` that the server itself holds.
    ///
    /// # Errors
    /// As [`ask`](Server::ask).
    pub fn held<'k>(&self, keys: &'k [String]) -> Result<Vec<&'k str>, RackError> {
        let mut held = Vec::new();
        for chunk in keys.chunks(KEYS_AT_ONCE) {
            let reply = self.ask(&format!("get {}\r\n", chunk.join(" ")))?;
            let items = values(reply.as_bytes()).and_then(Result::ok).unwrap_or_default().items;
            held.extend(chunk.iter().filter(|key| items.contains_key(*key)).map(String::as_str));
        }
        Ok(held)
    }

    fn process(&self) -> MutexGuard<'_, Option<Process>> {
        self.process.lock()
    }
}
