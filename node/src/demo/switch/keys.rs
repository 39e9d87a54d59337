//! The steps with memcached over UDP: keys on two servers, and a hot key.

use std::fs::File;
use std::io::{self, Read as _};
use std::time::{Duration, Instant};

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};
use node_part::terminal::{say, say_lines};
use reqwest::Client;
use tokio::net::UdpSocket;
use tokio::time::timeout;

use super::counters::Counters;
use super::racks::{Rack, VIP};
use super::{Failure, expect_answerer};
use crate::demo::TIMEOUT;

/// The keys and their values. The hash spreads them over both servers.
const ITEMS: [(&str, &str); 4] =
    [("alan", "Turing"), ("ada", "Lovelace"), ("edsger", "Dijkstra"), ("grace", "Hopper")];
const NEW_VALUE: &str = "Kay";
/// Gets in a row that make a key hot.
const HOT_GETS: u64 = 100;
/// A node that has just started may drop a write after two seconds.
const RESEND_INTERVAL: Duration = Duration::from_secs(3);
/// The length of the header of a memcached datagram.
const HEADER_BYTES: usize = 8;
const MAX_FRAME_BYTES: usize = 1514;

/// A client of the pool.
struct PoolClient<'a> {
    rack: &'a Rack,
    http: &'a Client,
    socket: UdpSocket,
    /// A packet socket that sees the client's frames, with their MAC addresses.
    frames: File,
    request_id: u16,
}

/// The outcome of a request that was sent one or more times.
struct Outcome {
    /// The last reply: the value of a get, or the line that acknowledges a write.
    reply: String,
    /// The source MAC of the last reply.
    sender: String,
    /// Who has answered, and how often. Servers come first.
    answerers: Vec<(String, u64)>,
}

pub(super) async fn show(rack: &Rack, http: &Client) -> Result<(), Failure> {
    let mut client = PoolClient::open(rack, http).await?;
    for (key, value) in ITEMS {
        client.ask(&set(key, value), 1).await?.expect_reply("STORED")?;
    }
    let homes = show_servers(&mut client).await?;
    show_hot_key(&mut client, &homes[0]).await
}

/// Returns the server of each item.
async fn show_servers(client: &mut PoolClient<'_>) -> Result<Vec<String>, Failure> {
    say_lines(format!(
        "\n1. client1 sends memcached gets to one address, {}. node1 reads each key, and picks its server.\n\n",
        VIP.ip()
    ));
    say(format_args!("  request     reply     node1 sent it to  the reply's source MAC"));
    let mut homes = Vec::new();
    for (key, value) in ITEMS {
        let outcome = client.ask(&format!("get {key}"), 1).await?;
        let home = outcome.answered_by();
        let server = client.rack.servers.iter().find(|server| server.mac == outcome.sender);
        let sender = server.map_or("no server", |server| &server.host.name);
        say(format_args!("  get {key:<6}  {:<8}  {home:<16}  {} ({sender})", outcome.reply, outcome.sender));
        outcome.expect_reply(value)?;
        expect_answerer(sender, &home)?;
        homes.push(home);
    }
    if homes.iter().all(|home| *home == homes[0]) {
        return Err(format!("all keys went to {}", homes[0]).into());
    }
    say_lines(
        "\n  The servers reply directly to the client. node1 has changed only the requests' destination MAC.",
    );
    Ok(homes)
}

/// `home` is the server of the first item.
async fn show_hot_key(client: &mut PoolClient<'_>, home: &str) -> Result<(), Failure> {
    let (key, value) = ITEMS[0];
    let get = format!("get {key}");
    say_lines(
        "\n2. A key becomes hot, so node1 turns each get into its reply. A write invalidates the value.\n\n",
    );
    say(format_args!("  request              reply     answered by"));
    client.heat(&get, value).await?;
    for (request, shown, reply) in [
        (set(key, NEW_VALUE), format!("set {key} {NEW_VALUE}"), "STORED"),
        (get.clone(), get.clone(), NEW_VALUE),
    ] {
        let outcome = client.ask(&request, 1).await?;
        print_row(&shown, &outcome);
        outcome.expect_reply(reply)?;
        expect_answerer(&outcome.answered_by(), home)?;
    }
    client.heat(&get, NEW_VALUE).await
}

fn print_row(request: &str, outcome: &Outcome) {
    say(format_args!("  {request:<19}  {:<8}  {}", outcome.reply, outcome.answered_by()));
}

fn set(key: &str, value: &str) -> String {
    format!("set {key} 0 0 {}\r\n{value}", value.len())
}

impl<'a> PoolClient<'a> {
    async fn open(rack: &'a Rack, http: &'a Client) -> io::Result<Self> {
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let frames = rack
            .client
            .run(|| Ok(socket(AddressFamily::Packet, SockType::Raw, flags, SockProtocol::EthAll)?))?;
        let socket = rack.client.connect(VIP).await?;
        Ok(Self { rack, http, socket, frames: frames.into(), request_id: 0 })
    }

    fn forwarding_plane(&self) -> String {
        format!("{}'s forwarding plane", self.rack.node.name)
    }

    /// Repeats a get until the forwarding plane answers it. On a busy machine, one round may end before the value is cached.
    async fn heat(&mut self, get: &str, value: &str) -> Result<(), Failure> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let outcome = self.ask(get, HOT_GETS).await?;
            outcome.expect_reply(value)?;
            let last = outcome.answerers.last().map_or("nobody", |(name, _)| name);
            let checked = expect_answerer(last, &self.forwarding_plane());
            if checked.is_ok() || Instant::now() > deadline {
                print_row(&format!("get {}, {HOT_GETS} times", ITEMS[0].0), &outcome);
                return Ok(checked?);
            }
        }
    }

    /// Sends a request so many times, each after the reply to the one before.
    async fn ask(&mut self, request: &str, times: u64) -> Result<Outcome, Failure> {
        let mut counters = Counters::start(self.http, self.rack).await?;
        let mut datagram = Vec::new();
        let mut sender = None;
        for _ in 0..times {
            datagram = self.exchange(request).await?;
            sender = self.source_mac(&datagram);
        }
        let is_complete = |counters: &Counters| {
            counters.growth("pool_hits") + counters.growth("pool_server_requests") >= times
        };
        counters.wait("the requests to the pool", is_complete).await?;
        let mut answerers = Vec::new();
        for server in &self.rack.servers {
            let name = &server.host.name;
            let requests = counters.labelled_growth("pool_server_requests", &format!("server=\"{name}\""));
            answerers.push((name.clone(), requests));
        }
        answerers.push((self.forwarding_plane(), counters.growth("pool_hits")));
        answerers.retain(|(_, count)| *count > 0);
        let text = String::from_utf8_lossy(datagram.get(HEADER_BYTES..).unwrap_or_default());
        let reply = text.lines().find(|line| !line.starts_with("VALUE ")).unwrap_or_default().to_owned();
        Ok(Outcome { reply, sender: sender.unwrap_or_else(|| "unknown".to_owned()), answerers })
    }

    /// Returns the datagram that answers a request.
    async fn exchange(&mut self, request: &str) -> Result<Vec<u8>, Failure> {
        let deadline = Instant::now() + TIMEOUT;
        while Instant::now() < deadline {
            self.request_id = self.request_id.wrapping_add(1);
            let id = self.request_id.to_be_bytes();
            // After the id: this is datagram 0 of 1.
            self.socket.send(&[&id[..], &[0, 0, 0, 1, 0, 0], request.as_bytes(), b"\r\n"].concat()).await?;
            if let Ok(reply) = timeout(RESEND_INTERVAL, self.receive(id)).await {
                return Ok(reply?);
            }
        }
        Err(format!("{VIP} does not answer `{request}`").into())
    }

    async fn receive(&self, id: [u8; 2]) -> io::Result<Vec<u8>> {
        let mut buffer = [0; MAX_FRAME_BYTES];
        loop {
            let len = self.socket.recv(&mut buffer).await?;
            if buffer[..len].starts_with(&id) {
                return Ok(buffer[..len].to_vec());
            }
        }
    }

    /// Returns the source MAC of the frame that has brought `datagram`.
    fn source_mac(&mut self, datagram: &[u8]) -> Option<String> {
        let mut buffer = [0; MAX_FRAME_BYTES];
        loop {
            let len = self.frames.read(&mut buffer).ok()?;
            if buffer[..len].ends_with(datagram) {
                let bytes: Vec<String> = buffer[6..12].iter().map(|byte| format!("{byte:02x}")).collect();
                return Some(bytes.join(":"));
            }
        }
    }
}

impl Outcome {
    /// Returns who has answered, with numbers if there were several.
    fn answered_by(&self) -> String {
        if let [(name, _)] = self.answerers.as_slice() {
            return name.clone();
        }
        let counts: Vec<String> =
            self.answerers.iter().map(|(name, count)| format!("{name} ({count})")).collect();
        counts.join(", then ")
    }

    fn expect_reply(&self, expected: &str) -> Result<(), String> {
        if self.reply == expected {
            return Ok(());
        }
        Err(format!("the pool replied `{}` instead of `{expected}`", self.reply))
    }
}
