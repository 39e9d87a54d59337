//! A memcached client over TCP.

use super::command::{Command, Encoding, Outcome, decode, encode};
use crate::wait::DEADLINE;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddrV4, TcpStream};
use std::time::Duration;

/// One connection. A server takes a connection that began in text for text and meta commands only.
#[derive(Debug)]
pub struct TcpClient {
    stream: TcpStream,
}

impl TcpClient {
    /// Connects.
    ///
    /// # Errors
    /// What the kernel says.
    pub fn connect(to: SocketAddrV4) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&to.into(), DEADLINE)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(DEADLINE))?;
        Ok(Self { stream })
    }

    /// Changes how long the client waits for each part of a reply.
    ///
    /// # Errors
    /// If `deadline` is zero.
    pub fn set_deadline(&mut self, deadline: Duration) -> io::Result<()> {
        self.stream.set_read_timeout(Some(deadline))
    }

    /// Sends a request and reads until `complete` says that its reply is whole.
    ///
    /// # Errors
    /// What the kernel says; the end of the connection and silence are errors too.
    pub fn ask(&mut self, request: &[u8], complete: impl Fn(&[u8]) -> bool) -> io::Result<Vec<u8>> {
        self.stream.write_all(request)?;
        let (mut reply, mut buffer) = (Vec::new(), [0; 65536]);
        while !complete(&reply) {
            let len = self.stream.read(&mut buffer)?;
            if len == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            reply.extend_from_slice(&buffer[..len]);
        }
        Ok(reply)
    }

    /// Sends a request in text, and reads until its reply ends with `end`.
    ///
    /// # Errors
    /// As [`ask`](TcpClient::ask).
    pub fn ask_text(&mut self, request: &str, end: &str) -> io::Result<String> {
        let reply = self.ask(request.as_bytes(), |reply| reply.ends_with(end.as_bytes()))?;
        Ok(String::from_utf8_lossy(&reply).into_owned())
    }

    /// Runs one command.
    ///
    /// # Errors
    /// As [`ask`](TcpClient::ask).
    pub fn execute(&mut self, encoding: Encoding, key: &[u8], command: &Command) -> io::Result<Outcome> {
        let request = encode(encoding, key, command);
        let reply = self.ask(&request, |reply| decode(encoding, command, reply).is_some())?;
        decode(encoding, command, &reply).ok_or_else(|| ErrorKind::InvalidData.into())
    }

    /// Sends a command `count` times in one write, and returns the outcomes in their order.
    ///
    /// # Errors
    /// As [`ask`](TcpClient::ask).
    pub fn pipeline(
        &mut self,
        encoding: Encoding,
        key: &[u8],
        command: &Command,
        count: usize,
    ) -> io::Result<Vec<Outcome>> {
        let requests = encode(encoding, key, command).repeat(count);
        let replies = self.ask(&requests, |replies| decode_all(encoding, command, replies).len() >= count)?;
        Ok(decode_all(encoding, command, &replies))
    }
}

/// Decodes the complete replies at the start of `replies`. A reply ends at the first byte at which [`decode`] succeeds.
fn decode_all(encoding: Encoding, command: &Command, replies: &[u8]) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    let mut start = 0;
    for end in 1..=replies.len() {
        let may_end = encoding == Encoding::Binary || replies[end - 1] == b'\n';
        if may_end && let Some(outcome) = decode(encoding, command, &replies[start..end]) {
            outcomes.push(outcome);
            start = end;
        }
    }
    outcomes
}
