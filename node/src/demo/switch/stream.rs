//! The step with a filter: log lines on their way to a collector in the other rack.

use std::io;
use std::net::SocketAddrV4;

use node_part::terminal::{say, say_lines};
use reqwest::Client;
use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::Failure;
use super::counters::Counters;
use super::racks::{FILTER_WORD, Racks, SYSLOG_PORT};
use crate::demo::TIMEOUT;

const BATCHES: u64 = 10;
/// All queues on the way have room for a batch. Its last line is an error.
const BATCH_LINES: u64 = 100;
const MAX_LINE_BYTES: usize = 1472;

/// The receiver of the log lines, on client 2.
pub(super) struct Collector(UdpSocket);

impl Collector {
    pub(super) fn open(racks: &Racks) -> io::Result<Self> {
        racks.racks[1].client.bind(SYSLOG_PORT).map(Self)
    }

    async fn receive(&self) -> io::Result<String> {
        let mut buffer = [0; MAX_LINE_BYTES];
        let len = self.0.recv(&mut buffer).await?;
        Ok(String::from_utf8_lossy(&buffer[..len]).into_owned())
    }

    /// Prints each line that arrives, until the socket fails.
    pub(super) async fn print_forever(&self) -> io::Error {
        loop {
            match self.receive().await {
                Ok(line) => say(format_args!("client2 received: {}", line.trim_end())),
                Err(error) => return error,
            }
        }
    }
}

pub(super) async fn show(racks: &Racks, collector: &Collector, http: &Client) -> Result<(), Failure> {
    let [first, second] = &racks.racks;
    say_lines(format!(
        "\n4. client1 streams log lines to client2. node1 passes only messages that begin with \"{FILTER_WORD}\".\n\n"
    ));
    let socket = first.client.connect(SocketAddrV4::new(second.client_address(), SYSLOG_PORT)).await?;
    let mut counters = Counters::start(http, first).await?;
    let mut sent = 0;
    let mut received = 0;
    for _ in 0..BATCHES {
        for _ in 1..BATCH_LINES {
            socket.send(b"<14>shop: a request was served").await?;
        }
        socket.send(format!("<11>shop: {FILTER_WORD}: a request has failed").as_bytes()).await?;
        sent += BATCH_LINES;
        let line =
            timeout(TIMEOUT, collector.receive()).await.map_err(|_| "client2 receives no log line")??;
        if !line.contains(FILTER_WORD) {
            return Err(format!("the line `{line}` has passed the filter").into());
        }
        received += 1;
    }
    let is_complete =
        |counters: &Counters| counters.growth("filter_matched") + counters.growth("filter_unmatched") >= sent;
    counters.wait("the log lines", is_complete).await?;
    let dropped = counters.growth("filter_unmatched");
    let passed = counters.growth("filter_matched");
    say(format_args!("  client1 sent  node1 dropped  node1 passed  client2 received"));
    say(format_args!("  {sent:<12}  {dropped:<13}  {passed:<12}  {received}"));
    Ok(())
}
